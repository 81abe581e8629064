//! Random membership changes (add, promote and remove), as an operator requests them.

use std::time::Duration;

use lifecycle::changes::ReconfigRules;
use node::Event;
use state::MemberChange;
use units::NodeId;

use crate::checks::{Violation, ensure};
use crate::fault_kinds::FaultKind;
use crate::member::member_record;
use crate::world::World;

/// The maximum number of members, not counting removed and lost ones.
pub(super) const MEMBERS_MAX: usize = 7;

impl World {
    /// Requests a membership change from this member. Returns whether such a change is possible.
    pub(super) fn change_members(
        &mut self,
        kind: FaultKind,
        by: NodeId,
    ) -> Result<bool, Violation> {
        let Some(running) = self.members[&by].running.as_ref() else { return Ok(false) };
        let conf_state = running.store.applied().conf_state;
        let members: Vec<NodeId> =
            conf_state.voters.iter().chain(&conf_state.learners).copied().collect();
        let change = match kind {
            FaultKind::AddMember | FaultKind::AddLearner if self.live_ids().len() < MEMBERS_MAX => {
                let is_learner = kind == FaultKind::AddLearner;
                MemberChange::Add(state::Member { is_learner, ..member_record(self.unused_id()) })
            }
            FaultKind::Promote if !conf_state.learners.is_empty() => {
                MemberChange::Promote { id: *self.nemesis.pick(&conf_state.learners) }
            }
            FaultKind::Remove if members.len() > 1 => {
                MemberChange::Remove { id: *self.nemesis.pick(&members) }
            }
            _ => return Ok(false),
        };
        if !self.is_change_accepted(by, &change)? {
            self.count("change of members rejected");
            return Ok(false);
        }
        if let MemberChange::Add(member) = &change {
            self.create_member(NodeId(member.id));
            self.start(NodeId(member.id))?;
        }
        self.propose_change(by, &change)?;
        // An operator's script does not always wait for one change before it requests the next.
        if self.nemesis.permille(300) {
            self.change_members(kind, by)?;
        }
        Ok(true)
    }

    /// Returns whether this member accepts the change. With `--strict-reconfig-check`, also checks
    /// that an accepted addition leaves a running quorum of the new voters, unless a single voter
    /// adds a second one.
    fn is_change_accepted(&self, by: NodeId, change: &MemberChange) -> Result<bool, Violation> {
        let is_strict = self.parameters.starts.is_strict;
        let rules = ReconfigRules { is_strict, members_max: None, members_self_register: false };
        let members = self.published_at(by).expect("the member runs").members.clone();
        let connected_for = |id| (id == by || self.is_connected(by, id)).then_some(Duration::MAX);
        if rules.check(change, &members, connected_for).is_err() {
            return Ok(false);
        }
        let voters = members.current.iter().filter(|(_, member)| !member.is_learner);
        let up = voters.filter(|(id, _)| self.members[id].is_up()).count();
        let adds_voter = matches!(change, MemberChange::Add(member) if !member.is_learner);
        let keeps_quorum = !adds_voter || members.voters() <= 1 || 2 * up > members.voters() + 1;
        ensure!(keeps_quorum || !is_strict, "{by} adds a voter while only {up} voters run");
        Ok(true)
    }

    pub(crate) fn propose_change(
        &mut self,
        by: NodeId,
        change: &MemberChange,
    ) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{by} is asked for {change:?}"));
        let ticket = self.clients.next_ticket();
        let change = change.to_conf_change(ticket.0);
        self.send_to_node(by, Event::ProposeChange { ticket, change, required_term: None })
    }
}
