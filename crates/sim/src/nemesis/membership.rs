//! Membership changes, as an operator requests them.

use node::Event;
use state::MemberChange;
use units::NodeId;

use crate::checks::Violation;
use crate::kinds::FaultKind;
use crate::member::described;
use crate::world::World;

/// The maximum number of members, not counting removed and lost ones.
pub(super) const MEMBERS_MAX: usize = 7;

impl World {
    /// Requests a membership change from this member. Returns whether such a change is possible.
    pub(super) fn change(&mut self, kind: FaultKind, by: NodeId) -> Result<bool, Violation> {
        let Some(running) = self.members[&by].running.as_ref() else { return Ok(false) };
        let conf_state = running.machine.applied().conf_state;
        let members: Vec<NodeId> =
            conf_state.voters.iter().chain(&conf_state.learners).copied().collect();
        let change = match kind {
            FaultKind::AddMember | FaultKind::AddLearner if self.ids().len() < MEMBERS_MAX => {
                let id = self.unused_id();
                self.make(id);
                self.start(id)?;
                let is_learner = kind == FaultKind::AddLearner;
                MemberChange::Add(state::Member { is_learner, ..described(id) })
            }
            FaultKind::Promote if !conf_state.learners.is_empty() => {
                MemberChange::Promote { id: *self.nemesis.pick(&conf_state.learners) }
            }
            FaultKind::Remove if members.len() > 1 => {
                MemberChange::Remove { id: *self.nemesis.pick(&members) }
            }
            _ => return Ok(false),
        };
        self.propose_change(by, &change)?;
        // A script does not always wait for one change before it requests the next.
        if self.nemesis.permille(300) {
            self.change(kind, by)?;
        }
        Ok(true)
    }

    pub(crate) fn propose_change(
        &mut self,
        by: NodeId,
        change: &MemberChange,
    ) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{by} is asked for {change:?}"));
        let ticket = self.clients.ticket();
        let change = change.to_conf_change(ticket.0);
        self.send_to_node(by, Event::ProposeChange { ticket, change })
    }
}
