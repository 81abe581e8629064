//! Conformance tests for a single-member cluster, in which a durable entry is committed and then
//! applied.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use units::{EntryKind, Index, NodeId, Term};

use super::{
    Cluster, Make, Member, commands, encode, idle_for, propose, start_cluster, start_with_leader,
    take_effects,
};
use crate::{Body, Change, Effect, Message, ReadTicket, Refused, Role};

const ME: NodeId = NodeId(1);

/// The only voter becomes leader without waiting, and reports it.
pub fn a_sole_voter_leads(make: Make) {
    let mut cluster = start_cluster(make, 1, |_| {});
    cluster.run();
    let status = cluster.member(ME).status().expect("the member runs");
    assert_eq!((status.id, status.role, status.leader), (ME, Role::Leader, Some(ME)));
    assert_eq!(status.conf_state.voters, [ME]);
    assert!(status.peers.is_empty(), "the only member has no peers");
    let reported =
        take_effects(&mut cluster, ME).into_iter().rev().find_map(|effect| match effect {
            Effect::Changed(leadership) => Some(leadership),
            _ => None,
        });
    let reported = reported.expect("the machine reports that it leads");
    assert_eq!(
        (reported.term, reported.leader, reported.role),
        (status.term, Some(ME), Role::Leader)
    );
}

/// Commands are applied once and in order, and entry indexes have no gaps.
pub fn proposals_are_applied_in_their_order(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, ME, &["a", "b"]).expect("the member leads");
    cluster.run();
    propose(&mut cluster, ME, &["c"]).expect("the member leads");
    cluster.run();
    assert_eq!(commands(&mut cluster, ME), ["a", "b", "c"]);
    let indexes: Vec<_> = cluster.member(ME).history.iter().map(|entry| entry.index.0).collect();
    assert_eq!(indexes, (1..=indexes.len() as u64).collect::<Vec<_>>());
}

/// All proposals between two polls are batched into one log write.
pub fn proposals_of_a_round_share_a_write(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    take_effects(&mut cluster, ME);
    for _ in 0..100 {
        let result = cluster.member(ME).call(|machine, now| machine.propose(now, vec!["x".into()]));
        assert_eq!(result, Some(Ok(())));
    }
    cluster.drain(ME);
    let writes = take_effects(&mut cluster, ME).into_iter().filter_map(|effect| match effect {
        Effect::Append { entries, sync, .. } if !entries.is_empty() => Some((entries.len(), sync)),
        _ => None,
    });
    assert_eq!(writes.collect::<Vec<_>>(), [(100, true)]);
}

/// An entry is not applied before it is durable.
pub fn nothing_is_applied_before_it_is_durable(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    cluster.held_disks.insert(ME);
    propose(&mut cluster, ME, &["x"]).expect("the member leads");
    cluster.run();
    assert!(commands(&mut cluster, ME).is_empty(), "the entry is not durable yet");
    cluster.with(ME, |member| member.sync(usize::MAX));
    cluster.run();
    assert_eq!(commands(&mut cluster, ME), ["x"]);
}

/// A crash loses only entries that are not durable. Later proposals follow the surviving entries.
pub fn a_crash_loses_only_what_is_not_durable(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, ME, &["kept"]).expect("the member leads");
    cluster.run();
    cluster.held_disks.insert(ME);
    propose(&mut cluster, ME, &["lost"]).expect("the member leads");
    cluster.run();
    cluster.member(ME).flush_engine();
    cluster.member(ME).crash(0);
    cluster.held_disks.clear();
    cluster.with(ME, Member::start);
    idle_for(&mut cluster, 3);
    propose(&mut cluster, ME, &["later"]).expect("the member leads again");
    cluster.run();
    assert_eq!(commands(&mut cluster, ME), ["kept", "later"]);
}

/// After a restart, the engine receives the entries that it lacks from the log, unchanged and
/// before any new ones.
pub fn a_restart_applies_what_is_missing(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, ME, &["a"]).expect("the member leads");
    cluster.run();
    cluster.member(ME).flush_engine();
    propose(&mut cluster, ME, &["b", "c"]).expect("the member leads");
    cluster.run();
    let before = cluster.member(ME).history.clone();
    cluster.member(ME).crash(usize::MAX);
    cluster.with(ME, Member::start);
    idle_for(&mut cluster, 3);
    propose(&mut cluster, ME, &["d"]).expect("the member leads again");
    cluster.run();
    assert_eq!(commands(&mut cluster, ME), ["a", "b", "c", "d"]);
    assert_eq!(cluster.member(ME).history[..before.len()], before, "entries never change");
}

/// Every restart begins a new term, so that entries from different runs can be distinguished.
pub fn a_restart_begins_a_newer_term(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    let before = cluster.member(ME).status().expect("the member runs").term;
    cluster.member(ME).flush_engine();
    cluster.member(ME).crash(usize::MAX);
    cluster.with(ME, Member::start);
    idle_for(&mut cluster, 3);
    let status = cluster.member(ME).status().expect("the member runs");
    assert!(status.term > before, "term {} after {before}", status.term);
    assert_eq!(status.role, Role::Leader);
}

/// A member works with a trimmed log, and can restart from it.
pub fn a_trimmed_log_is_no_obstacle(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, ME, &["a", "b"]).expect("the member leads");
    cluster.run();
    let applied = cluster.member(ME).applied.index;
    cluster.member(ME).flush_engine();
    cluster.with(ME, |member| member.trim(applied));
    propose(&mut cluster, ME, &["c"]).expect("the member leads");
    cluster.run();
    cluster.member(ME).crash(usize::MAX);
    cluster.with(ME, Member::start);
    idle_for(&mut cluster, 3);
    propose(&mut cluster, ME, &["d"]).expect("the member leads again");
    cluster.run();
    assert_eq!(commands(&mut cluster, ME), ["a", "b", "c", "d"]);
}

/// The bytes that are delivered but not yet applied are limited, though one entry is always
/// allowed.
pub fn groups_to_apply_are_bounded(make: Make) {
    const LARGE: &str = "a command that is larger than what may be handed out at once, by far";
    let mut cluster = start_cluster(make, 1, |config| config.limits.apply_bytes_max = 32);
    cluster.run();
    take_effects(&mut cluster, ME);
    cluster.held_appliers.insert(ME);
    propose(&mut cluster, ME, &[LARGE, LARGE, LARGE, LARGE]).expect("the member leads");
    cluster.run();
    let batch_lengths: Vec<_> = take_effects(&mut cluster, ME)
        .into_iter()
        .filter_map(|effect| match effect {
            Effect::Apply { entries } => Some(entries.len()),
            _ => None,
        })
        .collect();
    assert_eq!(batch_lengths, [1], "one exceeds the limit, so the others wait for it");
    cluster.held_appliers.clear();
    while cluster.member(ME).applies() > 0 {
        cluster.with(ME, Member::apply);
        cluster.run();
    }
    assert_eq!(commands(&mut cluster, ME).len(), 4);
}

/// Uncommitted bytes are limited, but a proposal is never rejected if no other is pending.
pub fn too_much_uncommitted_is_refused(make: Make) {
    let mut cluster = start_cluster(make, 1, |config| config.limits.uncommitted_bytes_max = 16);
    cluster.run();
    cluster.held_disks.insert(ME);
    propose(&mut cluster, ME, &["larger than the limit, but alone"])
        .expect("no other proposal waits");
    let more = propose(&mut cluster, ME, &["another one, which is too much"]);
    assert_eq!(more, Err(Refused::TooMuchUncommitted));
    let change = encode("update 1, and many words to go with it");
    let change =
        cluster.call(ME, |machine, now| machine.propose_change(now, EntryKind::ConfChange, change));
    assert_eq!(change, Some(Err(Refused::TooMuchUncommitted)));
    cluster.with(ME, |member| member.sync(usize::MAX));
    propose(&mut cluster, ME, &["now there is room"]).expect("no other proposal waits");
}

/// A configuration change is delivered with its data and kind unchanged. A change without steps
/// leaves the configuration as it is.
pub fn a_change_is_handed_out_as_proposed(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    let data = encode("update 1");
    let result = cluster
        .call(ME, |machine, now| machine.propose_change(now, EntryKind::ConfChange, data.clone()));
    assert_eq!(result, Some(Ok(())));
    propose(&mut cluster, ME, &["after it"]).expect("the member leads");
    cluster.run();
    let kinds: Vec<_> =
        cluster.member(ME).history.iter().map(|entry| (entry.kind, entry.data.clone())).collect();
    let tail = [(EntryKind::ConfChange, data), (EntryKind::Normal, Bytes::from("after it"))];
    assert_eq!(kinds[kinds.len() - 2..], tail);
    let before = cluster.member(ME).status().expect("the member runs").conf_state;
    let conf = cluster.call(ME, |machine, now| machine.apply_change(now, &Change::default()));
    assert_eq!(conf, Some(before), "a change without steps has no effect");
}

/// A read index covers every entry that was applied before the request, also after a restart.
pub fn reads_cover_what_is_applied(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    propose(&mut cluster, ME, &["a", "b"]).expect("the member leads");
    cluster.run();
    let applied = cluster.member(ME).applied.index;
    assert!(read_index(&mut cluster, 1) >= applied);
    cluster.member(ME).crash(usize::MAX);
    cluster.with(ME, Member::start);
    idle_for(&mut cluster, 3);
    assert!(
        read_index(&mut cluster, 2) >= applied,
        "a read after a restart covers all answered writes"
    );
}

/// Requests a read index, and returns it after checking that exactly one result arrives.
fn read_index(cluster: &mut Cluster, ticket: u64) -> Index {
    let ticket = ReadTicket(ticket);
    take_effects(cluster, ME);
    let result = cluster.call(ME, |machine, now| machine.read_index(now, ticket));
    assert_eq!(result, Some(Ok(())));
    cluster.run();
    let indexes = take_effects(cluster, ME).into_iter().filter_map(|effect| match effect {
        Effect::ReadReady { ticket: of, index } if of == ticket => Some(index),
        _ => None,
    });
    let indexes: Vec<_> = indexes.collect();
    assert_eq!(indexes.len(), 1, "a request has one answer");
    indexes[0]
}

/// Leadership cannot be transferred to a member that is not a voter. A transfer to the leader
/// itself has no effect.
pub fn only_voters_can_lead(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    let to_unknown = cluster.call(ME, |machine, now| machine.transfer(now, NodeId(9)));
    assert_eq!(to_unknown, Some(Err(Refused::BadTransferee)));
    let to_self = cluster.call(ME, |machine, now| machine.transfer(now, ME));
    assert_eq!(to_self, Some(Ok(())));
    propose(&mut cluster, ME, &["x"]).expect("the member still leads");
}

/// Messages addressed to another member and reports about unknown peers have no effect.
pub fn messages_for_others_change_nothing(make: Make) {
    let (mut cluster, _) = start_with_leader(make, 1);
    let before = cluster.member(ME).status();
    let body = Body::Heartbeat { commit: Index(9), context: Bytes::new() };
    let message = Message { from: NodeId(2), to: NodeId(3), term: Some(Term(99)), body };
    cluster.call(ME, |machine, now| machine.step(now, message));
    cluster.call(ME, |machine, _| machine.unreachable(NodeId(2)));
    cluster.end_snapshot(ME, NodeId(2), true);
    cluster.start_snapshot(ME, NodeId(2));
    cluster.run();
    assert_eq!(cluster.member(ME).status(), before);
}
