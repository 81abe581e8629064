//! Applies membership changes to raft-rs's configuration. raft-rs (the "library" in function names)
//! keeps the configuration in its `ProgressTracker`, which `prs()` returns.

use consensus::{Change, ChangeStep, Transition};
use raftrs::eraftpb::{ConfChangeSingle, ConfChangeType};
use raftrs::{Changer, INVALID_ID, ProgressTracker, StateRole};
use units::{ConfChangeKind, ConfState};

use crate::raftrs::Raftrs;
use crate::translate::conf_from_library;

impl Raftrs {
    /// Returns the current configuration. While a snapshot is being installed, this is the
    /// configuration from before the snapshot.
    pub(crate) fn conf_state(&self) -> ConfState {
        conf_state_of(self.pre_snapshot_tracker.as_ref().unwrap_or(self.raw.raft.prs()))
    }

    /// Applies a configuration change. An invalid change has no effect.
    ///
    /// raft-rs adopts a snapshot's configuration before the snapshot is installed, but the node may
    /// still apply earlier entries in the meantime. Changes in those entries apply to the
    /// pre-snapshot configuration.
    pub(crate) fn apply_conf_change(&mut self, change: &Change) {
        let raft = &mut self.raw.raft;
        let last = raft.raft_log.last_index();
        match &mut self.pre_snapshot_tracker {
            Some(tracker) => _ = apply_to_tracker(change, tracker, last),
            None => {
                if apply_to_tracker(change, raft.mut_prs(), last) {
                    raft.post_conf_change();
                    self.step_down_if_ineligible();
                }
            }
        }
    }

    /// Steps down if this member is no longer a voter. raft-rs would otherwise elect a candidate
    /// that is not a voter, or let a learner remain the leader.
    ///
    /// A removed leader stays the leader until its node stops, so that the other members receive
    /// all committed entries and learn that they are committed. It steps down if its log contains
    /// uncommitted entries, because raft-rs would look up the leader's own progress to commit them,
    /// and panic.
    fn step_down_if_ineligible(&mut self) {
        let raft = &mut self.raw.raft;
        let is_all_committed = raft.raft_log.committed == raft.raft_log.last_index();
        let keeps_role = match raft.state {
            StateRole::Follower => true,
            StateRole::Candidate | StateRole::PreCandidate => false,
            StateRole::Leader => raft.prs().get(raft.id).is_none() && is_all_committed,
        };
        if !keeps_role && !raft.promotable() {
            raft.become_follower(raft.term, INVALID_ID);
        }
    }

    /// Returns whether this member is the leader but is not in the configuration. Such a leader
    /// appends no entries; see [`Self::step_down_if_ineligible`].
    pub(crate) fn is_removed_leader(&self) -> bool {
        self.is_leader() && self.raw.raft.prs().get(self.config.id.0).is_none()
    }
}

fn conf_state_of(tracker: &ProgressTracker) -> ConfState {
    conf_from_library(&tracker.conf().to_conf_state())
}

/// Applies the change to the progress tracker, and returns whether it was valid. `last` is the last
/// index of the log.
fn apply_to_tracker(change: &Change, tracker: &mut ProgressTracker, last: u64) -> bool {
    let is_joint = conf_state_of(tracker).is_joint();
    let steps: Vec<_> = change.steps.iter().filter_map(step_to_library).collect();
    let mut changer = Changer::new(tracker);
    let result = match (change.steps.is_empty(), is_joint, change.transition) {
        (true, true, _) => changer.leave_joint(),
        (true, false, _) | (false, true, _) => return false,
        // `Transition::Auto` needs a joint configuration only if several voters change, as in
        // raftpb. raft-rs would decide by the number of steps instead, so try a simple change
        // first.
        (false, false, Transition::Auto) => {
            changer.simple(&steps).or_else(|_| changer.enter_joint(true, &steps))
        }
        (false, false, Transition::JointImplicit) => changer.enter_joint(true, &steps),
        (false, false, Transition::JointExplicit) => changer.enter_joint(false, &steps),
    };
    let Ok((conf, changes)) = result else { return false };
    tracker.apply_conf(conf, changes, last);
    true
}

fn step_to_library(step: &ChangeStep) -> Option<ConfChangeSingle> {
    let change_type = match step.kind {
        ConfChangeKind::AddNode => ConfChangeType::AddNode,
        ConfChangeKind::AddLearnerNode => ConfChangeType::AddLearnerNode,
        ConfChangeKind::RemoveNode => ConfChangeType::RemoveNode,
        ConfChangeKind::UpdateNode => return None,
    };
    Some(ConfChangeSingle { change_type, node_id: step.node.0, ..ConfChangeSingle::default() })
}
