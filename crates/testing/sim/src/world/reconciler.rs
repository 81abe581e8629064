//! Connects simulated members to the autopilot's *reconciler*, with which the leader promotes
//! learners, removes dead or surplus members, and transfers leadership. This file also checks each
//! of those decisions.

use std::time::Duration;

use lifecycle::changes::ReconfigRules;
use state::{MemberChange, Published};
use units::{Index, NodeId, Term};
use upkeep::peer_rpc::PeerRequest;
use upkeep::{Event, Introduction, RequestError, SteeringConfig, Task, TaskId};

use super::pending::TaskResult;
use super::{MemberEvent, World};
use crate::checks::{Violation, ensure};

impl World {
    /// Passes the autopilot flags to a member that has just started.
    pub(super) fn configure_autopilot(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(autopilot) = self.parameters.autopilot else { return Ok(()) };
        let mut info = Introduction::default();
        let config = info.steering.insert(SteeringConfig::default());
        config.replace_after = Some(autopilot.replace_after);
        config.priority = self.priority(id);
        self.send_to_upkeep(id, Event::Configured(info))
    }

    /// Proposes a removal, after the same validation as in `host`.
    pub(super) fn propose_removal(
        &mut self,
        id: NodeId,
        task: TaskId,
        member: NodeId,
        term: Term,
    ) -> Result<(), Violation> {
        let Some(state) = self.published_at(id) else { return Ok(()) };
        let change = MemberChange::Remove { id: member };
        let is_strict = self.parameters.starts.is_strict;
        let rules = ReconfigRules { is_strict, members_max: None, members_self_register: false };
        let connected_for = |it| (it == id || self.is_connected(id, it)).then_some(Duration::MAX);
        let leads = self.leader(&[id]).ok_or(RequestError::NotLeader);
        if let Err(error) = leads.and(rules.check(&change, &state.members, connected_for)) {
            self.finish_after(id, task, Duration::ZERO, Err(error.into()));
            return Ok(());
        }
        self.wait_for_node((id, task), |ticket| node::Event::ProposeChange {
            ticket,
            change: change.to_conf_change(ticket.0),
            required_term: Some(term),
        })
    }

    /// Cancels the pending membership change of a member that has stopped leading, as `host` does.
    pub(super) fn withdraw_change(&mut self, id: NodeId) {
        let Some(tasks) = self.tasks.get(&id) else { return };
        let pending =
            tasks.tickets.iter().find(|(_, task)| Some(**task) == tasks.reconciler.change);
        if let Some((&ticket, _)) = pending {
            self.schedule_for(id, self.parameters.wake.clone(), MemberEvent::Timeout(ticket));
        }
    }

    /// Records and checks a reconciler task that is starting.
    pub(super) fn check_reconciler(
        &mut self,
        id: NodeId,
        task: TaskId,
        what: &Task,
    ) -> Result<(), Violation> {
        let Some(state) = self.parameters.autopilot.and_then(|_| self.published_at(id)) else {
            return Ok(());
        };
        let tasks = self.tasks.entry(id).or_default();
        let record = &mut tasks.reconciler;
        match *what {
            Task::Call { to, request: PeerRequest::ReconcilerSettings(()) } => {
                record.version = state.registry().version as usize;
                record.polls.insert(task, to);
                record.silent_since.entry(to).or_insert(self.now);
            }
            Task::Call { request: PeerRequest::Status(()), .. } => {
                record.chosen_at = Some(tasks.chosen_at)
            }
            Task::Promote(member, _) | Task::Remove(member, _) => {
                let is_busy =
                    record.change.replace(task).is_some_and(|it| tasks.in_flight.contains(&it));
                ensure!(!is_busy, "{id} begins {what:?} during another change");
                self.decisions.insert((member, state.conf_state.voters.clone()));
                if matches!(what, Task::Remove(..)) {
                    self.check_removal(id, member, &state)?;
                }
            }
            Task::TransferLeader(_) => self.count("autopilot: leadership moved"),
            _ => {}
        }
        Ok(())
    }

    /// Records the result of a task, if it is one of the reconciler's polls.
    pub(super) fn record_response(&mut self, id: NodeId, task: TaskId, result: &TaskResult) {
        let record = &mut self.tasks.entry(id).or_default().reconciler;
        let peer = record.polls.remove(&task).filter(|_| result.is_ok());
        record.silent_since.extend(peer.map(|peer| (peer, self.now)));
    }

    /// Checks the voter changes in the new entries up to `last`. Each must apply to the voter set
    /// for which it was decided, because a change that another one has overtaken could cost the
    /// quorum.
    pub(super) fn check_voters(&mut self, last: Index) -> Result<(), Violation> {
        if self.parameters.autopilot.is_none() {
            return Ok(());
        }
        for index in self.configuration.0.0.max(self.parameters.members as u64)..last.0 {
            let states = [index, index + 1]
                .map(|at| self.upkeep_checks.reference_at(&self.checks, Index(at)));
            let [before, after] = states.map(|state| state.conf_state.voters.clone());
            for id in self.members.keys().filter(|id| before.contains(id) != after.contains(id)) {
                ensure!(
                    self.decisions.contains(&(*id, before.clone())),
                    "the voters {before:?} become {after:?}, but that was decided for other voters"
                );
            }
        }
        Ok(())
    }

    /// Describes a task that the autopilot still has to finish after the faults have ended, or
    /// returns `None` if there is none.
    pub(crate) fn pending_reconciliation(&self, state: &Published) -> Option<&'static str> {
        let voters = &state.conf_state.voters;
        let Some(leader) = self.leader(voters) else { return Some("elect a leader") };
        // A member that has been the leader declines leadership for a minute.
        let is_preferred = |id: &NodeId| {
            self.priority(*id) > self.priority(leader)
                && !self.tasks.get(id).is_some_and(|tasks| tasks.reconciler.has_led)
        };
        if state.members.current.keys().any(|id| self.members[id].lost) {
            Some("remove a lost member")
        } else if voters.len() != state.registry().voters as usize {
            Some("reach the wanted number of voters")
        } else if !state.registry().drained.is_empty() {
            Some("move the leadership from a drained member")
        } else {
            voters.iter().any(is_preferred).then_some("move the leadership to a preferred member")
        }
    }

    fn check_removal(
        &mut self,
        id: NodeId,
        member: NodeId,
        state: &Published,
    ) -> Result<(), Violation> {
        ensure!(member != id, "{id} removes itself");
        ensure!(state.registry().replaced.contains(&member.0), "{id} removes {member} for good");
        let record = &self.tasks[&id].reconciler;
        let voters = &state.conf_state.voters;
        // The operator may have changed the desired number of voters during the round.
        let mut targets = self.checks.model.voter_targets[record.version..].iter();
        if voters.contains(&member) && targets.any(|targets| (1..voters.len()).contains(targets)) {
            self.count("autopilot: surplus voter");
            return Ok(());
        }
        let silence = record.silent_since.get(&member).map(|since| self.now.since(*since));
        let is_dead = silence >= self.parameters.autopilot.map(|it| it.replace_after);
        ensure!(
            is_dead || !self.parameters.has_accurate_clocks(),
            "{id} removes {member} after a silence of only {silence:?}"
        );
        if voters.contains(&member) {
            ensure!(!state.conf_state.learners.is_empty(), "{id} removes {member} without a spare");
            self.count("autopilot: dead voter");
        }
        Ok(())
    }

    fn priority(&self, id: NodeId) -> i64 {
        self.parameters.autopilot.map_or(0, |it| (id.0 % it.priorities).cast_signed())
    }
}
