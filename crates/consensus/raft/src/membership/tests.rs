//! Checks that every change of every small configuration is safe (§4.1, §4.3).

extern crate std;

use std::vec;
use std::vec::Vec;

use consensus::kit::is_sound;
use consensus::{Change, ChangeStep, Transition};
use units::{ConfChangeKind, ConfState, NodeId};

use super::{apply_change, members};
use crate::quorum;

const NODES: u64 = 4;
const KINDS: [ConfChangeKind; 4] = [
    ConfChangeKind::AddNode,
    ConfChangeKind::AddLearnerNode,
    ConfChangeKind::RemoveNode,
    ConfChangeKind::UpdateNode,
];

/// Returns every simple configuration of up to four members with at least one voter.
fn simple_configurations() -> Vec<ConfState> {
    let mut all = Vec::new();
    for roles in 0..3_u64.pow(NODES as u32) {
        let with_role = |role: u64| {
            let nodes = (0..NODES).filter(|node| roles / 3_u64.pow(*node as u32) % 3 == role);
            nodes.map(|node| NodeId(node + 1)).collect::<Vec<_>>()
        };
        let conf =
            ConfState { voters: with_role(1), learners: with_role(2), ..ConfState::default() };
        if !conf.voters.is_empty() {
            all.push(conf);
        }
    }
    all
}

fn steps() -> Vec<ChangeStep> {
    let nodes = (1..=NODES).map(NodeId);
    nodes.flat_map(|node| KINDS.map(|kind| ChangeStep { kind, node })).collect()
}

/// Returns every change of up to two steps.
fn changes() -> Vec<Change> {
    let mut all = Vec::new();
    for transition in [Transition::Auto, Transition::JointImplicit, Transition::JointExplicit] {
        for first in steps() {
            all.push(Change { transition, steps: vec![first] });
            for second in steps() {
                all.push(Change { transition, steps: vec![first, second] });
            }
        }
    }
    all
}

/// Returns whether every quorum of `a` shares a member with every quorum of `b`.
fn quorums_overlap(a: &ConfState, b: &ConfState) -> bool {
    let groups = 0..1_u64 << NODES;
    let is_quorum = |conf: &ConfState, group: u64| {
        quorum::is_quorum(conf, |node| group >> (node.0 - 1) & 1 == 1)
    };
    groups.clone().filter(|group| is_quorum(a, *group)).all(|group| {
        let complement = !group & ((1 << NODES) - 1);
        // Checking the complement is enough: if any subset of it is a quorum, then so is the
        // complement itself.
        !is_quorum(b, complement)
    })
}

fn assert_valid_roles(conf: &ConfState) {
    assert!(is_sound(conf), "{conf:?}");
    let disjoint = |a: &[NodeId], b: &[NodeId]| a.iter().all(|node| !b.contains(node));
    assert!(disjoint(&conf.voters, &conf.learners), "{conf:?}");
    assert!(disjoint(&conf.voters_outgoing, &conf.learners), "{conf:?}");
    assert!(disjoint(&conf.voters, &conf.learners_next), "{conf:?}");
    let next_are_outgoing =
        conf.learners_next.iter().all(|node| conf.voters_outgoing.contains(node));
    assert!(next_are_outgoing, "{conf:?}");
    assert!(!conf.auto_leave || conf.is_joint(), "{conf:?}");
}

#[test]
fn quorums_of_consecutive_configurations_overlap() {
    let leave = Change::default();
    for old in simple_configurations() {
        for change in changes() {
            let next = apply_change(&old, &change);
            assert_valid_roles(&next);
            assert!(quorums_overlap(&old, &next), "{old:?} to {next:?} by {change:?}");
            if !next.is_joint() {
                continue;
            }
            assert_eq!(next.voters_outgoing, old.voters);
            assert_eq!(next.auto_leave, change.transition != Transition::JointExplicit);
            assert_eq!(
                apply_change(&next, &change),
                next,
                "a joint configuration accepts no further change"
            );
            let new = apply_change(&next, &leave);
            assert_valid_roles(&new);
            assert!(!new.is_joint());
            assert!(quorums_overlap(&next, &new), "{next:?} to {new:?}");
        }
        assert_eq!(apply_change(&old, &leave), old, "a simple configuration cannot be left");
    }
}

#[test]
fn a_joint_change_has_the_same_result_as_single_steps() {
    for old in simple_configurations() {
        for change in changes() {
            let mut by_steps = old.clone();
            let mut voters_remain = true;
            for step in &change.steps {
                let single = Change { transition: Transition::Auto, steps: vec![*step] };
                let next = apply_change(&by_steps, &single);
                let removes = step.kind != ConfChangeKind::AddNode;
                voters_remain &= !(removes && by_steps.voters == [step.node]);
                by_steps = next;
            }
            let next = apply_change(&old, &change);
            let end = if next.is_joint() { apply_change(&next, &Change::default()) } else { next };
            if voters_remain {
                assert_eq!(end, by_steps, "{old:?} by {change:?}");
            }
        }
    }
}

#[test]
fn one_voter_changes_without_a_joint_configuration() {
    for change in changes().iter().filter(|change| change.transition == Transition::Auto) {
        for old in simple_configurations() {
            let next = apply_change(&old, change);
            if change.steps.len() == 1 {
                assert!(!next.is_joint(), "{old:?} by {change:?}");
            }
        }
    }
}

#[test]
fn members_are_listed_without_duplicates() {
    let conf = apply_change(
        &ConfState { voters: vec![NodeId(1), NodeId(3)], ..ConfState::default() },
        &Change {
            transition: Transition::JointExplicit,
            steps: vec![
                ChangeStep { kind: ConfChangeKind::AddLearnerNode, node: NodeId(3) },
                ChangeStep { kind: ConfChangeKind::AddLearnerNode, node: NodeId(2) },
            ],
        },
    );
    assert_eq!(members(&conf), [NodeId(1), NodeId(2), NodeId(3)]);
}
