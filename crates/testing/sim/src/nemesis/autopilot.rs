//! The operator and the machines of a cluster with the autopilot.

use proto::autopilotpb::Registry;
use state::{MemberChange, Published, set_registry};
use units::NodeId;

use crate::checks::Violation;
use crate::kinds::FaultKind;
use crate::member::described;
use crate::world::World;

impl World {
    /// Gives the autopilot a reason to act. Returns whether that is possible.
    pub(super) fn provoke_autopilot(
        &mut self,
        kind: FaultKind,
        one: NodeId,
    ) -> Result<bool, Violation> {
        let Some(state) = self.published_at(one).filter(|it| it.registry().voters > 0) else {
            return Ok(false);
        };
        let mut registry = Registry::clone(state.registry());
        match kind {
            FaultKind::Drain if registry.drained.is_empty() => registry.drained.push(one.0),
            FaultKind::Drain => registry.drained.clear(),
            FaultKind::SetVoters => registry.voters = *self.nemesis.pick(&[1, 2, 3, 3, 4, 5, 5]),
            _ if state.members.current.keys().any(|id| self.members[id].lost) => return Ok(false),
            _ => {
                self.member(one).lost = true;
                return self.crash(one).map(|()| true);
            }
        }
        self.propose(one, set_registry(registry), None).map(|()| true)
    }

    /// Ends removed members, and keeps one machine more than the wanted voters. A lost machine
    /// returns only while there is no leader.
    pub(super) fn provide_machines(&mut self) -> Result<(), Violation> {
        let Some(state) = self.parameters.autopilot.and(self.newest_state.clone()) else {
            return Ok(());
        };
        let mut voters = state.conf_state.voters.clone();
        voters.retain(|id| !self.members[id].lost);
        let Some(leader) = self.leader(&voters) else {
            for id in self.members.keys().copied().collect::<Vec<_>>() {
                if self.members[&id].lost && self.nemesis.permille(250) {
                    self.revive(id)?;
                }
            }
            return Ok(());
        };
        for id in self.ids() {
            let knows = |voter: &NodeId| {
                self.published_at(*voter).is_some_and(|it| it.members.removed.contains(&id))
            };
            if voters.iter().all(knows) {
                self.member(id).removed = true;
                self.crash(id)?;
            }
        }
        // In a healed cluster, a drain lasts until its member has handed the leadership over.
        let mut registry = Registry::clone(state.registry());
        let is_done = |drained| drained != leader.0 || voters.len() == 1;
        if !self.injects_faults && registry.drained.pop().is_some_and(is_done) {
            self.propose(leader, set_registry(registry), None)?;
        }
        self.enlist(leader, &state)
    }

    /// The end of all faults skips a lost member, so its faults end here.
    fn revive(&mut self, id: NodeId) -> Result<(), Violation> {
        let now = self.now;
        self.member(id).lost = false;
        self.member(id).clock.mend(now);
        self.start(id)
    }

    /// Lets a new machine ask for its addition as a learner, until it is listed.
    fn enlist(&mut self, by: NodeId, state: &Published) -> Result<(), Violation> {
        let mut machines = self.ids();
        machines.retain(|id| !state.members.removed.contains(id));
        if machines.len() <= state.registry().voters as usize {
            let id = self.unused_id();
            self.make(id);
            return self.start(id);
        }
        machines
            .retain(|id| !state.members.current.contains_key(id) && state.registry().voters > 0);
        let Some(id) = machines.first() else { return Ok(()) };
        self.propose_change(
            by,
            &MemberChange::Add(state::Member { is_learner: true, ..described(*id) }),
        )
    }
}
