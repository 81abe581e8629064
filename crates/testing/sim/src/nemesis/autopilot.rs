//! The operator in runs with the autopilot, which adds and removes members by itself. The operator
//! only provides machines, drains members and sets the desired number of voters.

use proto::autopilotpb::Registry;
use state::{MemberChange, OwnCommand, Published};
use units::NodeId;

use crate::checks::Violation;
use crate::fault_kinds::FaultKind;
use crate::member::member_record;
use crate::world::World;

impl World {
    /// Gives the autopilot a reason to act: a drain, a new voter count or a lost machine. Returns
    /// whether that was possible.
    pub(super) fn inject_for_autopilot(
        &mut self,
        kind: FaultKind,
        target: NodeId,
    ) -> Result<bool, Violation> {
        let Some(state) = self.published_at(target).filter(|it| it.registry().voters > 0) else {
            return Ok(false);
        };
        let mut registry = Registry::clone(state.registry());
        match kind {
            FaultKind::Drain if registry.drained.is_empty() => registry.drained.push(target.0),
            FaultKind::Drain => registry.drained.clear(),
            FaultKind::SetVoters => registry.voters = *self.nemesis.pick(&[1, 2, 3, 3, 4, 5, 5]),
            _ if state.members.current.keys().any(|id| self.members[id].lost) => return Ok(false),
            _ => {
                self.member(target).lost = true;
                return self.crash(target).map(|()| true);
            }
        }
        self.propose(target, OwnCommand::SetRegistry(Box::new(registry)).into(), None)
            .map(|()| true)
    }

    /// Shuts down removed members, and provides one more machine than the desired number of voters.
    /// A lost machine comes back only while there is no leader.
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
        for id in self.live_ids() {
            let knows_removal = |voter: &NodeId| {
                self.published_at(*voter).is_some_and(|it| it.members.removed.contains(&id))
            };
            if voters.iter().all(knows_removal) {
                self.member(id).removed = true;
                self.crash(id)?;
            }
        }
        // Once the faults have ended, a drain lasts until the drained member has transferred its
        // leadership.
        let mut registry = Registry::clone(state.registry());
        let is_done = |drained| drained != leader.0 || voters.len() == 1;
        if !self.injects_faults && registry.drained.pop().is_some_and(is_done) {
            self.propose(leader, OwnCommand::SetRegistry(Box::new(registry)).into(), None)?;
        }
        self.add_spare(leader, &state)
    }

    /// Restarts a lost member. `end_faults` skips lost members, so its clock is corrected here.
    fn revive(&mut self, id: NodeId) -> Result<(), Violation> {
        let now = self.now;
        self.member(id).lost = false;
        self.member(id).clock.correct(now);
        self.start(id)
    }

    /// Starts a spare machine if one is missing. Otherwise, proposes to add a machine that is not
    /// yet a member as a learner.
    fn add_spare(&mut self, by: NodeId, state: &Published) -> Result<(), Violation> {
        let mut machines = self.live_ids();
        machines.retain(|id| !state.members.removed.contains(id));
        if machines.len() <= state.registry().voters as usize {
            let id = self.unused_id();
            self.create_member(id);
            return self.start(id);
        }
        machines
            .retain(|id| !state.members.current.contains_key(id) && state.registry().voters > 0);
        let Some(id) = machines.first() else { return Ok(()) };
        self.propose_change(
            by,
            &MemberChange::Add(state::Member { is_learner: true, ..member_record(*id) }),
        )
    }
}
