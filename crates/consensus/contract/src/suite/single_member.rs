//! Conformance tests for a single-member cluster, in which a durable entry is committed and then
//! applied.
//!
//! Each test takes `make`, the constructor of the consensus implementation under test, and drives a
//! simulated [`Cluster`]. Its `held_disks` and `held_appliers` stall a member's log writes and
//! applies. `crash(n)` stops a member after `n` of its pending writes have reached the disk, and
//! `flush_engine` makes its applied state durable. `idle_for` takes a number of election timeouts.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use units::{EntryKind, Index, NodeId, Term};

use super::{
    Cluster, Make, Member, commands, encode, idle_for, propose, start_cluster, start_with_leader,
    take_effects,
};
use crate::{Body, Change, Effect, Message, ReadTicket, Refused, Role};

const MEMBER: NodeId = NodeId(1);

/// The only voter becomes the leader without waiting for a timeout, and reports the leader change.
pub fn a_sole_voter_leads(make: Make) {
    let mut cluster = start_cluster(make, 1, |_| {});
    cluster.run();
    let status = cluster.member(MEMBER).status().expect("the member must be running");
    assert_eq!((status.id, status.role, status.leader), (MEMBER, Role::Leader, Some(MEMBER)));
    assert_eq!(status.conf_state.voters, [MEMBER]);
    assert!(status.peers.is_empty(), "the only member has no peers");
    let reported =
        take_effects(&mut cluster, MEMBER).into_iter().rev().find_map(|effect| match effect {
            Effect::Changed(leadership) => Some(leadership),
            _ => None,
        });
    let reported = reported.expect("the member must report that it is the leader");
    assert_eq!(
        (reported.term, reported.leader, reported.role),
        (status.term, Some(MEMBER), Role::Leader)
    );
}

/// Commands are applied once and in order, and entry indexes have no gaps.
pub fn proposals_are_applied_in_their_order(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, MEMBER, &["a", "b"]).expect("the leader must accept the proposal");
    cluster.run();
    propose(&mut cluster, MEMBER, &["c"]).expect("the leader must accept the proposal");
    cluster.run();
    assert_eq!(commands(&mut cluster, MEMBER), ["a", "b", "c"]);
    let indexes: Vec<_> =
        cluster.member(MEMBER).history.iter().map(|entry| entry.index.0).collect();
    assert_eq!(indexes, (1..=indexes.len() as u64).collect::<Vec<_>>());
}

/// All proposals between two polls are batched into one log write.
pub fn proposals_of_a_round_share_a_write(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    take_effects(&mut cluster, MEMBER);
    for _ in 0..100 {
        let result =
            cluster.member(MEMBER).call(|machine, now| machine.propose(now, vec!["x".into()]));
        assert_eq!(result, Some(Ok(())));
    }
    cluster.drain(MEMBER);
    let writes = take_effects(&mut cluster, MEMBER).into_iter().filter_map(|effect| match effect {
        Effect::Append { entries, sync, .. } if !entries.is_empty() => Some((entries.len(), sync)),
        _ => None,
    });
    assert_eq!(writes.collect::<Vec<_>>(), [(100, true)]);
}

/// An entry is not applied before it is durable.
pub fn nothing_is_applied_before_it_is_durable(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    cluster.held_disks.insert(MEMBER);
    propose(&mut cluster, MEMBER, &["x"]).expect("the leader must accept the proposal");
    cluster.run();
    assert!(commands(&mut cluster, MEMBER).is_empty(), "only durable entries may be applied");
    cluster.with(MEMBER, |member| member.sync(usize::MAX));
    cluster.run();
    assert_eq!(commands(&mut cluster, MEMBER), ["x"]);
}

/// A crash loses only entries that are not durable. Later proposals follow the surviving entries.
pub fn a_crash_loses_only_what_is_not_durable(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, MEMBER, &["kept"]).expect("the leader must accept the proposal");
    cluster.run();
    cluster.held_disks.insert(MEMBER);
    propose(&mut cluster, MEMBER, &["lost"]).expect("the leader must accept the proposal");
    cluster.run();
    cluster.member(MEMBER).flush_engine();
    cluster.member(MEMBER).crash(0);
    cluster.held_disks.clear();
    cluster.with(MEMBER, Member::start);
    idle_for(&mut cluster, 3);
    propose(&mut cluster, MEMBER, &["later"]).expect("the member must be the leader again");
    cluster.run();
    assert_eq!(commands(&mut cluster, MEMBER), ["kept", "later"]);
}

/// After a restart, the entries that the storage engine had not flushed are applied again from the
/// log, unchanged and before any new ones.
pub fn a_restart_applies_what_is_missing(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, MEMBER, &["a"]).expect("the leader must accept the proposal");
    cluster.run();
    cluster.member(MEMBER).flush_engine();
    propose(&mut cluster, MEMBER, &["b", "c"]).expect("the leader must accept the proposal");
    cluster.run();
    let before = cluster.member(MEMBER).history.clone();
    cluster.member(MEMBER).crash(usize::MAX);
    cluster.with(MEMBER, Member::start);
    idle_for(&mut cluster, 3);
    propose(&mut cluster, MEMBER, &["d"]).expect("the member must be the leader again");
    cluster.run();
    assert_eq!(commands(&mut cluster, MEMBER), ["a", "b", "c", "d"]);
    assert_eq!(cluster.member(MEMBER).history[..before.len()], before, "entries must not change");
}

/// Every restart begins a new term, so that entries from different runs can be distinguished.
pub fn a_restart_begins_a_newer_term(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    let before = cluster.member(MEMBER).status().expect("the member must be running").term;
    cluster.member(MEMBER).flush_engine();
    cluster.member(MEMBER).crash(usize::MAX);
    cluster.with(MEMBER, Member::start);
    idle_for(&mut cluster, 3);
    let status = cluster.member(MEMBER).status().expect("the member must be running");
    assert!(status.term > before, "term {} after {before}", status.term);
    assert_eq!(status.role, Role::Leader);
}

/// A member works with a trimmed log, and can restart from it.
pub fn a_trimmed_log_is_no_obstacle(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, MEMBER, &["a", "b"]).expect("the leader must accept the proposal");
    cluster.run();
    let applied = cluster.member(MEMBER).applied.index;
    cluster.member(MEMBER).flush_engine();
    cluster.with(MEMBER, |member| member.trim(applied));
    propose(&mut cluster, MEMBER, &["c"]).expect("the leader must accept the proposal");
    cluster.run();
    cluster.member(MEMBER).crash(usize::MAX);
    cluster.with(MEMBER, Member::start);
    idle_for(&mut cluster, 3);
    propose(&mut cluster, MEMBER, &["d"]).expect("the member must be the leader again");
    cluster.run();
    assert_eq!(commands(&mut cluster, MEMBER), ["a", "b", "c", "d"]);
}

/// The total size of the entries that wait in the state machine is limited. A single entry is
/// delivered even if it exceeds the limit.
pub fn groups_to_apply_are_bounded(make: Make) {
    const LARGE: &str = "a command that is larger than what may be handed out at once, by far";
    let mut cluster = start_cluster(make, 1, |config| config.limits.apply_bytes_max = 32);
    cluster.run();
    take_effects(&mut cluster, MEMBER);
    cluster.held_appliers.insert(MEMBER);
    propose(&mut cluster, MEMBER, &[LARGE, LARGE, LARGE, LARGE])
        .expect("the leader must accept the proposal");
    cluster.run();
    let batch_lengths: Vec<_> = take_effects(&mut cluster, MEMBER)
        .into_iter()
        .filter_map(|effect| match effect {
            Effect::Apply { entries } => Some(entries.len()),
            _ => None,
        })
        .collect();
    assert_eq!(batch_lengths, [1], "the first entry exceeds the limit, so the rest must wait");
    cluster.held_appliers.clear();
    while cluster.member(MEMBER).applies() > 0 {
        cluster.with(MEMBER, Member::apply);
        cluster.run();
    }
    assert_eq!(commands(&mut cluster, MEMBER).len(), 4);
}

/// The total size of uncommitted entries is limited, but a proposal is never rejected if no other
/// is pending.
pub fn too_much_uncommitted_is_refused(make: Make) {
    let mut cluster = start_cluster(make, 1, |config| config.limits.uncommitted_bytes_max = 16);
    cluster.run();
    cluster.held_disks.insert(MEMBER);
    propose(&mut cluster, MEMBER, &["larger than the limit, but alone"])
        .expect("a lone proposal must be accepted");
    let second = propose(&mut cluster, MEMBER, &["another one, which is too much"]);
    assert_eq!(second, Err(Refused::TooMuchUncommitted));
    let change = encode("update 1, and many words to go with it");
    let change = cluster
        .call(MEMBER, |machine, now| machine.propose_change(now, EntryKind::ConfChange, change));
    assert_eq!(change, Some(Err(Refused::TooMuchUncommitted)));
    cluster.with(MEMBER, |member| member.sync(usize::MAX));
    propose(&mut cluster, MEMBER, &["now there is room"])
        .expect("a lone proposal must be accepted");
}

/// A configuration change is delivered with its data and kind unchanged. A change without steps
/// leaves the configuration as it is.
pub fn a_change_is_handed_out_as_proposed(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    let data = encode("update 1");
    let result = cluster.call(MEMBER, |machine, now| {
        machine.propose_change(now, EntryKind::ConfChange, data.clone())
    });
    assert_eq!(result, Some(Ok(())));
    propose(&mut cluster, MEMBER, &["after it"]).expect("the leader must accept the proposal");
    cluster.run();
    let kinds: Vec<_> = cluster
        .member(MEMBER)
        .history
        .iter()
        .map(|entry| (entry.kind, entry.data.clone()))
        .collect();
    let tail = [(EntryKind::ConfChange, data), (EntryKind::Normal, Bytes::from("after it"))];
    assert_eq!(kinds[kinds.len() - 2..], tail);
    let before = cluster.member(MEMBER).status().expect("the member must be running").conf_state;
    let conf = cluster.call(MEMBER, |machine, now| machine.apply_change(now, &Change::default()));
    assert_eq!(conf, Some(before), "a change without steps has no effect");
}

/// A read index covers every entry that was applied before the request, also after a restart.
pub fn reads_cover_what_is_applied(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, MEMBER, &["a", "b"]).expect("the leader must accept the proposal");
    cluster.run();
    let applied = cluster.member(MEMBER).applied.index;
    assert!(read_index(&mut cluster, 1) >= applied);
    cluster.member(MEMBER).crash(usize::MAX);
    cluster.with(MEMBER, Member::start);
    idle_for(&mut cluster, 3);
    assert!(
        read_index(&mut cluster, 2) >= applied,
        "the read index after a restart must cover all acknowledged writes"
    );
}

/// Requests a read index, and returns it after checking that exactly one result arrives.
fn read_index(cluster: &mut Cluster, ticket: u64) -> Index {
    let ticket = ReadTicket(ticket);
    take_effects(cluster, MEMBER);
    let result = cluster.call(MEMBER, |machine, now| machine.read_index(now, ticket));
    assert_eq!(result, Some(Ok(())));
    cluster.run();
    let indexes = take_effects(cluster, MEMBER).into_iter().filter_map(|effect| match effect {
        Effect::ReadReady { ticket: ready_ticket, index } if ready_ticket == ticket => Some(index),
        _ => None,
    });
    let indexes: Vec<_> = indexes.collect();
    assert_eq!(indexes.len(), 1, "a read index request must have exactly one result");
    indexes[0]
}

/// Leadership cannot be transferred to a member that is not a voter. A transfer to the leader
/// itself has no effect.
pub fn only_voters_can_lead(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    let to_unknown = cluster.call(MEMBER, |machine, now| machine.transfer(now, NodeId(9)));
    assert_eq!(to_unknown, Some(Err(Refused::BadTransferee)));
    let to_self = cluster.call(MEMBER, |machine, now| machine.transfer(now, MEMBER));
    assert_eq!(to_self, Some(Ok(())));
    propose(&mut cluster, MEMBER, &["x"]).expect("the member must still be the leader");
}

/// Messages addressed to another member and reports about unknown peers have no effect.
pub fn messages_for_others_change_nothing(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    let before = cluster.member(MEMBER).status();
    let body = Body::Heartbeat { commit: Index(9), context: Bytes::new() };
    let message = Message { from: NodeId(2), to: NodeId(3), term: Some(Term(99)), body };
    cluster.call(MEMBER, |machine, now| machine.step(now, message));
    cluster.call(MEMBER, |machine, _| machine.unreachable(NodeId(2)));
    cluster.end_snapshot(MEMBER, NodeId(2), true);
    cluster.start_snapshot(MEMBER, NodeId(2));
    cluster.run();
    assert_eq!(cluster.member(MEMBER).status(), before);
}
