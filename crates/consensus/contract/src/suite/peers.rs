//! Conformance tests for multi-member clusters. They check outcomes, not individual messages.
//!
//! Each test takes `make`, the constructor of the consensus implementation under test, and drives a
//! simulated [`Cluster`]. The tests inject failures through these parts of the simulation:
//!
//! - `cut` lists the partitioned links.
//! - `held_disks`, `held_appliers`, `held_readers` and `held_snapshots` stall log writes, applies,
//!   log reads and snapshot transfers.
//! - `crash(n)` stops a member after `n` of its pending writes have reached the disk.
//!
//! A member's `disk` is its durable log, and `given` is its log including pending writes. The
//! cluster's `seen` is the trace of all effects. `idle_for` takes a number of election timeouts.

use alloc::vec::Vec;

use bytes::Bytes;
use units::{EntryKind, Index, NodeId, Term};

use super::{
    Cluster, ELECTION_TIMEOUT, HEARTBEAT, Make, Member, Seen, commands, config, elect, encode,
    idle_for, propose, start_cluster, start_with_leader, take_effects,
};
use crate::{Body, Effect, Message, PeerState, ReadTicket, Role, Status};

pub(super) fn status(cluster: &mut Cluster, id: NodeId) -> Status {
    cluster.member(id).status().expect("the member must be running")
}

pub(super) fn others(cluster: &Cluster, except: NodeId) -> Vec<NodeId> {
    cluster.ids().into_iter().filter(|id| *id != except).collect()
}

pub(super) fn isolate(cluster: &mut Cluster, id: NodeId) {
    for other in others(cluster, id) {
        cluster.cut.extend([(id, other), (other, id)]);
    }
}

/// Proposes a configuration change, such as `add 4` or `learn 4` (add member 4 as a learner), and
/// runs the cluster until it is idle.
fn propose_change(cluster: &mut Cluster, id: NodeId, kind: EntryKind, text: &str) {
    let data = encode(text);
    let result = cluster.call(id, |machine, now| machine.propose_change(now, kind, data));
    assert_eq!(result, Some(Ok(())), "{text}");
    cluster.run();
}

/// Advances time until another member becomes the leader while `old_leader` is partitioned.
fn wait_for_new_leader(cluster: &mut Cluster, old_leader: NodeId) -> NodeId {
    let remaining = others(cluster, old_leader);
    for _ in 0..100 {
        cluster.elapse(&remaining, HEARTBEAT);
        let is_leader = |id: &&NodeId| {
            let status = cluster.members[*id].status();
            status.is_some_and(|status| status.role == Role::Leader)
        };
        if let Some(leader) = remaining.iter().find(is_leader) {
            return *leader;
        }
    }
    panic!("no member has replaced {old_leader} as leader");
}

pub(super) fn request_read_index(cluster: &mut Cluster, id: NodeId, ticket: u64) {
    let ticket = ReadTicket(ticket);
    let result = cluster.call(id, |machine, now| machine.read_index(now, ticket));
    assert_eq!(result, Some(Ok(())));
}

/// Every member applies the same entries and knows the leader.
pub fn entries_reach_everybody(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 5);
    propose(&mut cluster, leader, &["a", "b"]).expect("the leader must accept the proposal");
    propose(&mut cluster, leader, &["c"]).expect("the leader must accept the proposal");
    idle_for(&mut cluster, 1);
    for id in cluster.ids() {
        assert_eq!(commands(&mut cluster, id), ["a", "b", "c"], "at {id}");
        assert_eq!(status(&mut cluster, id).leader, Some(leader));
        assert_eq!(cluster.members[&id].history, cluster.members[&leader].history);
    }
}

/// A leader without a quorum commits nothing, no matter how long it waits.
pub fn a_leader_without_quorum_commits_nothing(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    for other in others(&cluster, leader) {
        cluster.member(other).crash(usize::MAX);
    }
    let commit = status(&mut cluster, leader).commit;
    propose(&mut cluster, leader, &["x"]).expect("the leader must not have stepped down yet");
    idle_for(&mut cluster, 5);
    assert_eq!(status(&mut cluster, leader).commit, commit);
    assert!(commands(&mut cluster, leader).is_empty());
}

/// A peer that has lost acknowledged entries rejects every append. The leader continues without it,
/// and does not respond to each rejection with another append.
pub fn a_leader_is_calm_if_a_peer_loses_entries(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let peer = others(&cluster, leader)[0];
    let old_disk = cluster.member(peer).disk.clone();
    propose(&mut cluster, leader, &["a"]).expect("the leader must accept the proposal");
    cluster.run();
    cluster.member(peer).crash(0);
    cluster.member(peer).disk = old_disk;
    cluster.with(peer, Member::start);
    propose(&mut cluster, leader, &["b"]).expect("the leader must accept the proposal");
    // This panics if the members exchange messages forever.
    idle_for(&mut cluster, 1);
    assert_eq!(commands(&mut cluster, leader), ["a", "b"]);
}

/// Committed entries survive a leader change, and the new leader appends after them.
pub fn what_is_committed_outlives_its_leader(make: Make) {
    let (mut cluster, first) = start_with_leader(make, 3);
    propose(&mut cluster, first, &["a"]).expect("the leader must accept the proposal");
    cluster.run();
    cluster.member(first).crash(usize::MAX);
    let second = elect(&mut cluster);
    assert_ne!(first, second);
    propose(&mut cluster, second, &["b"]).expect("the leader must accept the proposal");
    cluster.run();
    cluster.member(first).flush_engine();
    cluster.with(first, Member::start);
    idle_for(&mut cluster, 3);
    for id in cluster.ids() {
        assert_eq!(commands(&mut cluster, id), ["a", "b"], "at {id}");
    }
}

/// The caller may pass a message to the consensus instance, and then report a timeout before it
/// polls for effects. If the message won the election, that timeout must not depose the new leader.
pub fn an_election_and_a_timeout_may_come_together(make: Make) {
    let (mut cluster, old) = start_with_leader(make, 3);
    idle_for(&mut cluster, 3);
    cluster.member(old).crash(usize::MAX);
    let survivors = others(&cluster, old);
    let candidate = survivors[0];
    cluster.skip(&survivors, ELECTION_TIMEOUT * 2);
    cluster.time_out(candidate);
    while !cluster.network.is_empty() {
        for message in core::mem::take(&mut cluster.network) {
            if message.to != candidate {
                cluster.deliver(message);
                continue;
            }
            cluster.call(candidate, |machine, now| {
                machine.step(now, message);
                if machine.deadline().is_some_and(|deadline| deadline <= now) {
                    machine.handle_timeout(now);
                }
            });
        }
        for id in &survivors {
            cluster.with(*id, |member| member.sync(usize::MAX));
        }
    }
    let status = status(&mut cluster, candidate);
    assert_eq!((status.role, status.commit), (Role::Leader, status.last.index), "{status:?}");
}

/// Every acknowledged write survives a simultaneous crash of all members.
pub fn all_may_restart_at_once(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    propose(&mut cluster, leader, &["a", "b"]).expect("the leader must accept the proposal");
    cluster.run();
    assert_eq!(commands(&mut cluster, leader), ["a", "b"]);
    for id in cluster.ids() {
        cluster.member(id).crash(0);
    }
    for id in cluster.ids() {
        cluster.with(id, Member::start);
    }
    let leader = elect(&mut cluster);
    propose(&mut cluster, leader, &["c"]).expect("the leader must accept the proposal");
    idle_for(&mut cluster, 1);
    for id in cluster.ids() {
        assert_eq!(commands(&mut cluster, id), ["a", "b", "c"], "at {id}");
    }
}

/// A member whose disk hangs sends no acknowledgement and no vote.
pub fn a_follower_promises_only_what_is_durable(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let slow = others(&cluster, leader)[0];
    cluster.held_disks.insert(slow);
    let before = cluster.member(slow).disk.last().index;
    propose(&mut cluster, leader, &["x"]).expect("the leader must accept the proposal");
    cluster.run();
    cluster.member(leader).crash(usize::MAX);
    cluster.seen.clear();
    let fast: Vec<_> = others(&cluster, leader).into_iter().filter(|id| *id != slow).collect();
    cluster.member(slow).now = cluster.member(slow).now + ELECTION_TIMEOUT * 2;
    cluster.elapse(&fast, ELECTION_TIMEOUT * 4);
    for effect in take_effects(&mut cluster, slow) {
        let Effect::Send(message) = effect else { continue };
        match message.body {
            Body::AppendAccepted { matched } => assert!(matched <= before, "{message:?}"),
            Body::VoteAnswer { granted, .. } => assert!(!granted, "{message:?}"),
            _ => {}
        }
    }
    cluster.held_disks.clear();
    let new_leader = elect(&mut cluster);
    propose(&mut cluster, new_leader, &["y"]).expect("the leader must accept the proposal");
    cluster.run();
    assert_eq!(commands(&mut cluster, new_leader), ["x", "y"], "the committed entry must survive");
}

/// A follower forwards proposals and reads to its leader.
pub fn followers_pass_on_what_they_are_asked(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let follower = others(&cluster, leader)[0];
    propose(&mut cluster, follower, &["x"]).expect("the follower must know its leader");
    idle_for(&mut cluster, 1);
    assert_eq!(commands(&mut cluster, follower), ["x"]);
    let applied = cluster.member(leader).applied.index;
    take_effects(&mut cluster, follower);
    request_read_index(&mut cluster, follower, 1);
    cluster.run();
    let ready = take_effects(&mut cluster, follower).into_iter().find_map(|effect| match effect {
        Effect::ReadReady { index, .. } => Some(index),
        _ => None,
    });
    assert!(ready.is_some_and(|index| index >= applied), "{ready:?}, but {applied} is applied");
}

/// A deposed leader that has not noticed the new term serves no reads. It reports a pending read as
/// lost when it steps down.
pub fn a_stale_leader_answers_no_read(make: Make) {
    let (mut cluster, old) = start_with_leader(make, 3);
    isolate(&mut cluster, old);
    let new = wait_for_new_leader(&mut cluster, old);
    propose(&mut cluster, new, &["newer"]).expect("the leader must accept the proposal");
    cluster.run();
    take_effects(&mut cluster, old);
    request_read_index(&mut cluster, old, 1);
    cluster.run();
    cluster.cut.clear();
    idle_for(&mut cluster, 3);
    let outcomes: Vec<_> = take_effects(&mut cluster, old)
        .into_iter()
        .filter(|effect| matches!(effect, Effect::ReadReady { .. } | Effect::ReadLost { .. }))
        .collect();
    assert_eq!(outcomes, [Effect::ReadLost { ticket: ReadTicket(1) }]);
}

/// A learner can obtain a read index, but the learner and the leader do not form a quorum.
pub fn a_learner_reads_only_through_a_quorum(make: Make) {
    let (mut cluster, old) = start_with_leader(make, 3);
    let voters = others(&cluster, old);
    let learner = NodeId(4);
    propose_change(&mut cluster, old, EntryKind::ConfChange, "learn 4");
    cluster.add(config(learner));
    idle_for(&mut cluster, 1);
    let read = |cluster: &mut Cluster, ticket| {
        take_effects(cluster, learner);
        request_read_index(cluster, learner, ticket);
        cluster.run();
        take_effects(cluster, learner).into_iter().find_map(|effect| match effect {
            Effect::ReadReady { index, .. } => Some(index),
            _ => None,
        })
    };
    let commit = status(&mut cluster, old).commit;
    assert_eq!(read(&mut cluster, 1), Some(commit));
    for voter in voters {
        cluster.cut.extend([(voter, old), (old, voter), (voter, learner), (learner, voter)]);
    }
    assert_eq!(read(&mut cluster, 2), None);
    assert_eq!(status(&mut cluster, old).role, Role::Leader);
}

/// A leader that receives nothing from a quorum steps down by itself.
pub fn a_stale_leader_steps_down(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    isolate(&mut cluster, leader);
    cluster.elapse(&[leader], ELECTION_TIMEOUT * 3);
    let status = status(&mut cluster, leader);
    assert!(status.role != Role::Leader && status.leader.is_none(), "{status:?}");
}

/// A member that rejoins after a long partition follows the leader without raising the term.
pub fn a_returning_member_raises_no_term(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let absent = others(&cluster, leader)[0];
    let term = status(&mut cluster, leader).term;
    isolate(&mut cluster, absent);
    idle_for(&mut cluster, 10);
    cluster.cut.clear();
    idle_for(&mut cluster, 2);
    let status = status(&mut cluster, absent);
    assert_eq!((status.term, status.leader), (term, Some(leader)));
}

/// The leader transfers its leadership to the requested voter.
pub fn a_successor_is_chosen(make: Make) {
    let (mut cluster, old) = start_with_leader(make, 3);
    propose(&mut cluster, old, &["a"]).expect("the leader must accept the proposal");
    cluster.run();
    let transferee = others(&cluster, old)[1];
    let result = cluster.call(old, |machine, now| machine.transfer(now, transferee));
    assert_eq!(result, Some(Ok(())));
    cluster.run();
    idle_for(&mut cluster, 1);
    assert_eq!(status(&mut cluster, transferee).role, Role::Leader);
    assert_eq!(status(&mut cluster, old).leader, Some(transferee));
    propose(&mut cluster, transferee, &["b"]).expect("the leader must accept the proposal");
    idle_for(&mut cluster, 1);
    assert_eq!(commands(&mut cluster, old), ["a", "b"]);
}

/// A learner receives all entries without counting towards the quorum. Once promoted, it is needed
/// for a quorum.
pub fn a_learner_becomes_a_voter(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 1);
    let newcomer = NodeId(2);
    propose(&mut cluster, leader, &["a"]).expect("the leader must accept the proposal");
    propose_change(&mut cluster, leader, EntryKind::ConfChange, "learn 2");
    let conf = status(&mut cluster, leader).conf_state;
    assert_eq!((conf.voters, conf.learners), (alloc::vec![leader], alloc::vec![newcomer]));
    propose(&mut cluster, leader, &["b"]).expect("the leader must accept the proposal");
    cluster.run();
    assert_eq!(commands(&mut cluster, leader).last().map(|last| &last[..]), Some(&b"b"[..]));
    cluster.add(config(newcomer));
    idle_for(&mut cluster, 1);
    assert_eq!(cluster.members[&newcomer].applied, cluster.members[&leader].applied);
    propose_change(&mut cluster, leader, EntryKind::ConfChange, "add 2");
    assert_eq!(status(&mut cluster, leader).conf_state.voters, [leader, newcomer]);
    cluster.member(newcomer).crash(usize::MAX);
    propose(&mut cluster, leader, &["c"]).expect("the leader must accept the proposal");
    cluster.run();
    let last = commands(&mut cluster, leader).pop();
    assert_eq!(last.as_deref(), Some(&b"add 2"[..]), "one of two voters must not commit");
}

/// The only voter promotes a learner. It then crashes and loses the tail of its log, before it has
/// announced that the promotion is committed. The new voter now has the longer log, but does not
/// know that it may campaign. It must learn that from the old voter's vote request.
pub fn a_new_voter_learns_that_it_is_one(make: Make) {
    let (mut cluster, old) = start_with_leader(make, 1);
    let new = NodeId(2);
    propose_change(&mut cluster, old, EntryKind::ConfChange, "learn 2");
    cluster.add(config(new));
    idle_for(&mut cluster, 1);
    cluster.held_disks.insert(old);
    propose_change(&mut cluster, old, EntryKind::ConfChange, "add 2");
    cluster.with(old, |member| member.sync(usize::MAX));
    propose(&mut cluster, old, &["x"]).expect("the leader must accept the proposal");
    cluster.run();
    isolate(&mut cluster, old);
    cluster.with(old, |member| member.sync(1));
    cluster.run();
    assert!(cluster.member(old).disk.last() < cluster.member(new).disk.last());
    cluster.member(old).crash(0);
    cluster.held_disks.clear();
    cluster.cut.clear();
    cluster.with(old, Member::start);
    let leader = elect(&mut cluster);
    propose(&mut cluster, leader, &["y"]).expect("the leader must accept the proposal");
    idle_for(&mut cluster, 1);
    for id in [old, new] {
        assert_eq!(status(&mut cluster, id).conf_state.voters, [old, new]);
        assert_eq!(commands(&mut cluster, id).last().map(|last| &last[..]), Some(&b"y"[..]));
    }
}

/// A removed voter is not needed for a quorum.
pub fn a_removed_voter_is_not_needed(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let others = others(&cluster, leader);
    propose_change(
        &mut cluster,
        leader,
        EntryKind::ConfChange,
        &alloc::format!("remove {}", others[0]),
    );
    idle_for(&mut cluster, 1);
    cluster.member(others[0]).crash(usize::MAX);
    propose(&mut cluster, leader, &["x"]).expect("the leader must accept the proposal");
    idle_for(&mut cluster, 1);
    assert_eq!(commands(&mut cluster, others[1]).last().map(|last| &last[..]), Some(&b"x"[..]));
    assert_eq!(status(&mut cluster, leader).conf_state.voters.len(), 2);
}

/// The only voter must persist a new term before it sends entries of that term. If it lost the term
/// in a crash and started the same term again, it would write different entries at indexes that a
/// learner has already received.
pub fn a_term_is_durable_before_it_has_entries(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 1);
    propose_change(&mut cluster, leader, EntryKind::ConfChange, "learn 2");
    cluster.add(config(NodeId(2)));
    idle_for(&mut cluster, 1);
    cluster.member(leader).flush_engine();
    cluster.member(leader).crash(usize::MAX);
    cluster.held_disks.insert(leader);
    cluster.with(leader, Member::start);
    cluster.run();
    propose(&mut cluster, leader, &["forgotten"]).ok();
    let before = cluster.member(leader).disk.last();
    idle_for(&mut cluster, 3);
    assert_eq!(cluster.member(leader).given.last(), before, "no entry before the term is durable");
    assert_eq!(cluster.members[&NodeId(2)].given.last(), before);
    cluster.held_disks.clear();
    cluster.member(leader).crash(0);
    cluster.with(leader, Member::start);
    idle_for(&mut cluster, 3);
    propose(&mut cluster, leader, &["x"]).expect("the leader must accept the proposal");
    idle_for(&mut cluster, 1);
    assert_eq!(cluster.members[&NodeId(2)].history, cluster.members[&leader].history);
}

/// Several voters change at once through a joint configuration, which the leader leaves
/// automatically.
pub fn a_joint_change_is_left_by_itself(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let old_followers = others(&cluster, leader);
    cluster.add(config(NodeId(4)));
    cluster.add(config(NodeId(5)));
    let text =
        alloc::format!("add 4, add 5, remove {}, remove {}", old_followers[0], old_followers[1]);
    propose_change(&mut cluster, leader, EntryKind::ConfChangeV2, &text);
    idle_for(&mut cluster, 1);
    let status = status(&mut cluster, leader);
    assert_eq!(status.conf_state.voters, [leader, NodeId(4), NodeId(5)]);
    assert!(!status.conf_state.is_joint() && !status.conf_state.auto_leave, "{status:?}");
    propose(&mut cluster, leader, &["x"]).expect("the leader must accept the proposal");
    idle_for(&mut cluster, 1);
    assert_eq!(cluster.members[&NodeId(5)].applied, cluster.members[&leader].applied);
}

/// A peer that needs trimmed entries receives a snapshot, and later entries from the log.
pub fn a_laggard_is_brought_back_by_a_snapshot(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let absent = others(&cluster, leader)[0];
    fall_behind(&mut cluster, leader, absent);
    cluster.cut.clear();
    idle_for(&mut cluster, 2);
    propose(&mut cluster, leader, &["z"]).expect("the leader must accept the proposal");
    idle_for(&mut cluster, 1);
    let is_requested = cluster.seen.iter().any(
        |seen| matches!(seen, Seen::Effect(_, Effect::SnapshotWanted { to }) if *to == absent),
    );
    assert!(is_requested, "the leader must request a snapshot");
    assert_eq!(cluster.members[&absent].applied, cluster.members[&leader].applied);
    assert_eq!(commands(&mut cluster, absent).last().map(|last| &last[..]), Some(&b"z"[..]));
}

/// The leader's log may be trimmed while the leader reads entries for a peer. An append needs the
/// term of the preceding entry, which the trim has removed. The leader must then send the peer a
/// snapshot instead.
pub fn a_log_may_be_trimmed_while_it_is_read(make: Make) {
    let mut cluster = start_cluster(make, 3, |config| config.limits.cached_bytes_max = 0);
    let leader = elect(&mut cluster);
    let absent = others(&cluster, leader)[0];
    isolate(&mut cluster, absent);
    for command in ["w", "x", "y"] {
        propose(&mut cluster, leader, &[command]).expect("the leader must accept the proposal");
        cluster.run();
    }
    cluster.held_readers.insert(leader);
    cluster.cut.clear();
    idle_for(&mut cluster, 1);
    let read = cluster.member(leader).begin_read();
    let (first, entries) = read.expect("the leader must read the peer's missing entries");
    cluster.member(leader).flush_engine();
    cluster.with(leader, |member| member.trim(first));
    cluster.call(leader, |machine, now| machine.entries_read(now, first, entries));
    cluster.held_readers.clear();
    idle_for(&mut cluster, 3);
    assert_eq!(cluster.members[&absent].applied, cluster.members[&leader].applied);
}

/// If a snapshot transfer fails, the leader requests another snapshot, but only after the first
/// transfer has ended.
pub fn a_lost_snapshot_is_wanted_again(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let absent = others(&cluster, leader)[0];
    fall_behind(&mut cluster, leader, absent);
    cluster.held_snapshots = true;
    cluster.cut.clear();
    cluster.seen.clear();
    idle_for(&mut cluster, 3);
    assert_eq!(count_snapshot_requests(&cluster), 1, "only one snapshot may be in flight per peer");
    let peer = status(&mut cluster, leader).peers.into_iter().find(|peer| peer.id == absent);
    assert_eq!(peer.map(|peer| peer.state), Some(PeerState::Snapshot));
    cluster.end_snapshot(leader, absent, false);
    cluster.held_snapshots = false;
    idle_for(&mut cluster, 3);
    assert!(count_snapshot_requests(&cluster) > 1);
    assert_eq!(cluster.members[&absent].applied, cluster.members[&leader].applied);
}

/// While a snapshot is being installed, the state machine may still apply entries that were
/// delivered earlier. A configuration change among those entries must modify the earlier
/// configuration, not the snapshot's.
pub fn a_snapshot_is_not_mixed_with_what_came_before(make: Make) {
    let (mut cluster, leader) = start_with_leader(make, 3);
    let absent = others(&cluster, leader)[0];
    cluster.held_appliers.insert(absent);
    propose_change(&mut cluster, leader, EntryKind::ConfChange, "learn 4");
    idle_for(&mut cluster, 1);
    isolate(&mut cluster, absent);
    propose_change(&mut cluster, leader, EntryKind::ConfChange, "remove 4");
    propose_change(&mut cluster, leader, EntryKind::ConfChange, "learn 5");
    fall_behind(&mut cluster, leader, absent);
    cluster.held_disks.insert(absent);
    cluster.seen.clear();
    cluster.cut.clear();
    idle_for(&mut cluster, 2);
    let is_install = |effect: &Effect| matches!(effect, Effect::InstallSnapshot { .. });
    assert!(
        take_effects(&mut cluster, absent).iter().any(is_install),
        "the member must receive a snapshot"
    );
    while cluster.member(absent).applies() > 0 {
        cluster.with(absent, Member::apply);
    }
    let applied = cluster.member(absent).applied.index;
    let follower_member = &cluster.members[&absent];
    let leader_member = &cluster.members[&leader];
    assert_eq!(follower_member.conf_at(applied).learners, [NodeId(4)]);
    assert_eq!(follower_member.conf_at(applied), leader_member.conf_at(applied));
    cluster.held_appliers.clear();
    cluster.held_disks.clear();
    idle_for(&mut cluster, 1);
    assert_eq!(status(&mut cluster, absent).conf_state.learners, [NodeId(5)]);
}

/// Partitions a follower, commits more entries and trims the leader's log, so that the follower
/// needs a snapshot.
fn fall_behind(cluster: &mut Cluster, leader: NodeId, absent: NodeId) {
    isolate(cluster, absent);
    for _ in 0..3 {
        propose(cluster, leader, &["x", "y"]).expect("the leader must accept the proposal");
        cluster.run();
    }
    idle_for(cluster, 1);
    let applied = cluster.member(leader).applied.index;
    assert!(applied > Index(6), "the two connected members must commit the entries");
    cluster.member(leader).flush_engine();
    cluster.with(leader, |member| member.trim(applied));
}

fn count_snapshot_requests(cluster: &Cluster) -> usize {
    let is_request = |seen: &&Seen| matches!(seen, Seen::Effect(_, Effect::SnapshotWanted { .. }));
    cluster.seen.iter().filter(is_request).count()
}

/// A heartbeat must not commit a stale entry. Suppose that a new leader replaces an entry in a
/// member's log, and the member acknowledges the replacement. The member then restarts from an
/// older copy of its log, which still has the stale entry. The leader's heartbeats carry a commit
/// index that covers that entry, because the leader has received the acknowledgement.
///
/// This only applies to implementations that exchange Raft messages, so `suite_of_peers!` does not
/// include it.
pub fn a_heartbeat_commits_no_entry_of_an_old_copy(make: Make) {
    let (mut cluster, old) = start_with_leader(make, 3);
    let new_leader = others(&cluster, old)[0];
    isolate(&mut cluster, old);
    propose(&mut cluster, old, &["replaced"]).expect("the leader must accept the proposal");
    cluster.run();
    let before = status(&mut cluster, old);
    assert!(before.commit < before.persisted);

    let body = Body::Heartbeat { commit: before.persisted, context: Bytes::new() };
    let heartbeat =
        Message { from: new_leader, to: old, term: Some(Term(before.term.0 + 1)), body };
    cluster.call(old, |machine, now| machine.step(now, heartbeat));
    cluster.run();
    let after = status(&mut cluster, old);
    assert_eq!((after.leader, after.commit), (Some(new_leader), before.commit));
    assert!(commands(&mut cluster, old).is_empty());
}
