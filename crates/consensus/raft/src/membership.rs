//! Computes the cluster configuration that results from a membership change (§4 of the Raft
//! dissertation). A change is a list of *steps*, each of which adds, removes or updates one member.

use alloc::vec::Vec;

use consensus::{Change, ChangeStep, Transition};
use units::{ConfChangeKind, ConfState, NodeId};

/// Returns the configuration after the change. An invalid change has no effect. A change is invalid
/// if it:
///
/// - has steps, while the configuration is joint;
/// - has no steps (which means "leave the joint configuration"), while the configuration is not
///   joint; or
/// - would remove the last voter.
///
/// All members apply the same changes in the same order, so they agree on the result.
pub(crate) fn apply_change(conf: &ConfState, change: &Change) -> ConfState {
    let next = match (change.steps.is_empty(), conf.is_joint()) {
        (true, true) => Some(leave_joint(conf)),
        (false, false) => apply_steps(conf, change),
        _ => None,
    };
    next.unwrap_or_else(|| conf.clone())
}

/// Returns the configuration after a change with steps, or `None` if no voter would remain. If at
/// most one voter changes, every majority of the old configuration overlaps every majority of the
/// new one (§4.1). Other changes need a joint configuration, in which decisions need a majority of
/// both (§4.3).
fn apply_steps(conf: &ConfState, change: &Change) -> Option<ConfState> {
    let mut simple = conf.clone();
    for step in &change.steps {
        apply_step(&mut simple, *step);
    }
    let mut joint = conf.clone();
    joint.voters_outgoing.clone_from(&conf.voters);
    for step in &change.steps {
        apply_step(&mut joint, *step);
    }
    joint.auto_leave = change.transition != Transition::JointExplicit;
    let is_simple = change.transition == Transition::Auto && voter_difference(conf, &simple) <= 1;
    // During bootstrap there are no old voters, so no joint configuration is needed.
    let next = if is_simple || conf.voters.is_empty() { simple } else { joint };
    (!next.voters.is_empty()).then_some(next)
}

/// Returns the simple configuration that follows a joint one. Outgoing voters in `learners_next`
/// become learners.
fn leave_joint(conf: &ConfState) -> ConfState {
    let mut next = conf.clone();
    for learner in core::mem::take(&mut next.learners_next) {
        insert(&mut next.learners, learner);
    }
    next.voters_outgoing.clear();
    next.auto_leave = false;
    next
}

/// Returns the configuration with its learners as voters. Only the deliberate test bug
/// `LearnerCounted` uses this.
pub(crate) fn with_learners_as_voters(conf: &ConfState) -> ConfState {
    let mut promoted = conf.clone();
    for learner in core::mem::take(&mut promoted.learners) {
        insert(&mut promoted.voters, learner);
    }
    promoted
}

fn apply_step(conf: &mut ConfState, step: ChangeStep) {
    let node = step.node;
    match step.kind {
        ConfChangeKind::AddNode => {
            remove(&mut conf.learners, node);
            remove(&mut conf.learners_next, node);
            insert(&mut conf.voters, node);
        }
        ConfChangeKind::AddLearnerNode => {
            remove(&mut conf.voters, node);
            // A voter of the outgoing half keeps its vote until the joint configuration is left
            // (§4.3).
            let is_outgoing = conf.voters_outgoing.binary_search(&node).is_ok();
            insert(if is_outgoing { &mut conf.learners_next } else { &mut conf.learners }, node);
        }
        ConfChangeKind::RemoveNode => {
            remove(&mut conf.voters, node);
            remove(&mut conf.learners, node);
            remove(&mut conf.learners_next, node);
        }
        ConfChangeKind::UpdateNode => {}
    }
}

/// Returns the number of voters that are in only one of the two configurations.
fn voter_difference(a: &ConfState, b: &ConfState) -> usize {
    let count_missing = |from: &ConfState, voters: &[NodeId]| {
        voters.iter().filter(|voter| from.voters.binary_search(voter).is_err()).count()
    };
    count_missing(a, &b.voters) + count_missing(b, &a.voters)
}

fn insert(nodes: &mut Vec<NodeId>, node: NodeId) {
    if let Err(position) = nodes.binary_search(&node) {
        nodes.insert(position, node);
    }
}

fn remove(nodes: &mut Vec<NodeId>, node: NodeId) {
    if let Ok(position) = nodes.binary_search(&node) {
        nodes.remove(position);
    }
}

/// Returns every member of the configuration, sorted and without duplicates.
pub(crate) fn members(conf: &ConfState) -> Vec<NodeId> {
    let mut members = Vec::new();
    for role in [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next] {
        for node in role {
            insert(&mut members, *node);
        }
    }
    members
}

#[cfg(test)]
mod tests;
