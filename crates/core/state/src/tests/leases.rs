//! Tests of leases, their attached keys, and lease checkpoints.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use lease::RenewalOutcome;
use mvcc::EventKind;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmType, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, PutRequest,
};
use proto::membershippb::ClusterVersionSetRequest;
use units::{Entry, EntryKind, LeaseId, Term, Time};

use super::alarms::alarm_command;
use super::world::{CONFIG, World, delete, op, put, txn_of};
use crate::level::ETCDD_ONLY_ID;
use crate::{Command, Config, Level, Refusal};

fn at(seconds: u64) -> Time {
    Time::ZERO + Duration::from_secs(seconds)
}

pub(super) fn checkpoint(id: i64, remaining_ttl: i64) -> Command {
    let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl }];
    let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
    Command { lease_checkpoint, ..Command::default() }
}

#[test]
fn a_grant_is_refused_for_a_used_id_or_too_long_a_ttl() {
    let mut world = World::new();
    assert_eq!(world.grant(-3, 10), Ok(10));
    assert_eq!(world.grant(-3, 10), Err(Refusal::LeaseExists));
    assert_eq!(world.grant(4, 9_000_000_001), Err(Refusal::LeaseTtlTooLarge));
    assert_eq!(world.grant(4, 9_000_000_000), Ok(9_000_000_000));
    for (id, ttl) in [(5, 1), (6, 0), (7, -9)] {
        assert_eq!(world.grant(id, ttl), Ok(2), "the TTL is raised to the minimum");
    }
    assert_eq!(world.revision(), 1);
}

#[test]
fn a_revoke_deletes_keys_in_order_in_one_revision() {
    let mut world = World::new();
    assert_eq!(world.revoke(5), Err(Refusal::LeaseNotFound));
    world.grant(5, 10).expect("it is new");
    for key in ["c", "a", "b"] {
        world.put_leased(key, 5).expect("the lease is there");
    }
    let lease_revoke = Some(LeaseRevokeRequest { id: 5 });
    let applied = world.apply(Command { lease_revoke, ..Command::default() });
    let [changes] = &applied.events[..] else { unreachable!("{:?}", applied.events) };
    let deleted_keys: Vec<_> = changes.events.iter().map(|event| &event.key[..]).collect();
    assert_eq!((changes.revision.0, deleted_keys), (5, vec![&b"a"[..], b"b", b"c"]));
    assert!(changes.events.iter().all(|event| event.kind == EventKind::Delete));
    assert_eq!(world.revoke(5), Err(Refusal::LeaseNotFound));
    // Revoking a lease without keys does not change the revision.
    world.grant(5, 10).expect("it is gone");
    assert_eq!(world.revoke(5), Ok(5));
}

#[test]
fn a_key_is_attached_to_at_most_one_lease() {
    let mut world = World::new();
    world.grant(1, 10).expect("it is new");
    world.grant(2, 10).expect("it is new");
    assert_eq!(world.put_leased("k", 3), Err(Refusal::LeaseNotFound));
    world.put_leased("k", 1).expect("the lease is there");
    world.put_leased("k", 2).expect("the lease is there");
    assert_eq!((world.lease_keys(1), world.lease_keys(2)), (vec![], vec!["k".into()]));
    world.revoke(1).expect("it is there");
    assert!(world.get("k").is_some());
    world.put("k", "without");
    world.revoke(2).expect("it is there");
    assert!(world.get("k").is_some());
}

#[test]
fn every_write_of_a_key_updates_its_lease() {
    let mut world = World::new();
    world.grant(1, 10).expect("it is new");
    let leased = |key: &str| PutRequest { lease: 1, ..put(key, "") };
    world.txn(txn_of(["a", "b", "c", "d"].map(|key| op(leased(key))))).expect("it is done");
    world.txn(txn_of([op(delete("a", "")), op(put("b", ""))])).expect("it is done");
    assert_eq!(world.lease_keys(1), ["c", "d"]);
    world.delete(delete("c", "d")).expect("it is done");
    assert_eq!(world.lease_keys(1), ["d"]);
    world.put_request(PutRequest { ignore_lease: true, ..put("d", "2") }).expect("it is there");
    assert_eq!(world.lease_keys(1), ["d"]);
}

#[test]
fn positive_and_negative_lease_ids_survive_a_restart() {
    let mut world = World::new();
    let ids = [-5, i64::MIN, i64::MAX, -1, 1];
    for id in ids {
        world.grant(id, 10).expect("it is new");
        world.put_leased(&alloc::format!("{id}"), id).expect("the lease is there");
    }
    let mut world = world.restart(usize::MAX);
    let mut sorted = ids.map(LeaseId);
    sorted.sort_unstable();
    assert_eq!(world.machine.leases(), sorted);
    for id in ids {
        assert_eq!(world.lease_keys(id), [alloc::format!("{id}")]);
        world.revoke(id).expect("it is there");
    }
    assert!(world.keys().is_empty());
}

#[test]
fn an_expired_lease_stays_until_its_revocation_is_applied() {
    let mut world = World::new();
    world.grant(1, 5).expect("it is new");
    world.put_leased("k", 1).expect("the lease is there");
    assert_eq!(world.machine.deadline(), None, "a member that is not the leader has no deadlines");
    world.machine.promote(at(0));
    assert_eq!(world.machine.keep_alive(at(1), LeaseId(1)), RenewalOutcome::Renewed { ttl_s: 5 });
    assert!(world.machine.handle_timeout(at(5)).is_empty());
    let proposals = world.machine.handle_timeout(at(7));
    assert_eq!(proposals.len(), 1);
    assert!(world.get("k").is_some());
    assert_eq!(world.machine.keep_alive(at(7), LeaseId(1)), RenewalOutcome::Expired);
    world.now = at(8);
    world.run(proposals[0].clone()).expect("it is there");
    assert_eq!(world.get("k"), None);
    assert_eq!(world.machine.keep_alive(at(8), LeaseId(1)), RenewalOutcome::Unknown);
}

#[test]
fn a_new_leader_gives_leases_their_ttl_plus_two_election_timeouts() {
    let mut world = World::new();
    world.grant(1, 20).expect("it is new");
    world.machine.promote(at(100));
    let left = |world: &World, now| {
        world.machine.time_to_live(now, LeaseId(1)).map(|left| (left.remaining_s, left.ttl_s))
    };
    assert_eq!(left(&world, at(100)), Some((22, 20)));
    assert_eq!(left(&world, at(110)), Some((12, 20)));
    world.machine.demote();
    assert_eq!(world.machine.keep_alive(at(110), LeaseId(1)), RenewalOutcome::NotPrimary);
    world.machine.promote(at(110));
    assert_eq!(left(&world, at(110)), Some((22, 20)));
    let mut world = world.restart(usize::MAX);
    world.machine.promote(at(3));
    assert_eq!(left(&world, at(3)), Some((22, 20)));
    assert_eq!(world.machine.time_to_live(at(3), LeaseId(2)), None);
}

#[test]
fn checkpoints_are_persisted_from_3_6_or_when_configured() {
    for (version, store_checkpoints, remaining) in
        [("3.5.0", false, 62), ("3.5.0", true, 30), ("3.6.0", false, 30), ("3.7.0", false, 30)]
    {
        let mut world = World::with(Config { store_checkpoints, ..CONFIG });
        let cluster_version_set = Some(ClusterVersionSetRequest { ver: version.into() });
        world.run(Command { cluster_version_set, ..Command::default() }).expect("it is one");
        world.grant(1, 60).expect("it is new");
        world.run(checkpoint(1, 30)).expect("it is noted");
        world.run(checkpoint(99, 30)).expect("a lease that does not exist is ignored");
        world.machine.promote(at(0));
        let left = |world: &World| {
            world.machine.time_to_live(at(0), LeaseId(1)).expect("it is there").remaining_s
        };
        assert_eq!(left(&world), 30);
        let mut world = world.restart(usize::MAX);
        world.machine.promote(at(0));
        assert_eq!(left(&world), remaining, "{version} {store_checkpoints}");
    }
}

#[test]
fn a_renewal_first_clears_the_checkpoint() {
    let mut world = World::new();
    world.grant(1, 60).expect("it is new");
    world.run(checkpoint(1, 30)).expect("it is noted");
    world.machine.promote(at(0));
    let renew = |world: &mut World| world.machine.keep_alive(at(1), LeaseId(1));
    assert_eq!(renew(&mut world), RenewalOutcome::NeedsCheckpoint);
    world.run(crate::ReplicatedState::clear_checkpoint(LeaseId(1))).expect("it is noted");
    assert_eq!(renew(&mut world), RenewalOutcome::Renewed { ttl_s: 60 });
}

#[test]
fn a_checkpointed_lease_is_renewed_during_a_nospace_alarm() {
    let mut world = World::new();
    world.grant(1, 60).expect("it is new");
    world.run(checkpoint(1, 30)).expect("it is noted");
    world.run(alarm_command(AlarmAction::Activate, 1, AlarmType::Nospace)).expect("it is raised");
    assert_eq!(world.grant(2, 60), Err(Refusal::NoSpace));
    world.machine.promote(at(0));
    assert_eq!(world.machine.keep_alive(at(1), LeaseId(1)), RenewalOutcome::NeedsCheckpoint);
    let removal = world.machine.handle_timeout(at(1)).remove(0);
    // A member that is low on disk space proposes only commands with a quota cost of 0.
    assert_eq!(crate::records::quota::cost(&removal), 0);
    world.run(removal).expect("the alarm allows it");
    assert_eq!(world.machine.keep_alive(at(1), LeaseId(1)), RenewalOutcome::Renewed { ttl_s: 60 });
}

/// Applies the first entry of a term.
fn start_term(world: &mut World, term: u64, now: Time) {
    let entry = Entry { term: Term(term), ..world.entry(EntryKind::Normal, Vec::new()) };
    world.machine.apply(now, &[entry]).expect("no faults");
}

#[test]
fn inherited_leases_are_checkpointed_after_a_short_term_unless_etcd_may_be_a_member() {
    for (level, elected_s, expected) in [
        (Level::MIGRATION, 5, vec![Command { id: ETCDD_ONLY_ID, ..checkpoint(1, 11) }]),
        (Level::MIGRATION, 60, vec![]),
        (Level::V2, 5, vec![]),
    ] {
        let mut world = World::new();
        world.raise_level(level);
        world.grant(1, 10).expect("it is new");
        start_term(&mut world, 2, at(elected_s));
        world.machine.promote(at(elected_s));
        assert_eq!(world.machine.handle_timeout(at(elected_s + 1)), expected, "{level}");
    }
}

#[test]
fn an_abandoned_lease_expires_even_if_the_leader_keeps_restarting() {
    let mut world = World::new();
    world.raise_level(Level::MIGRATION);
    world.grant(1, 5).expect("it is new");
    for _ in 0..7 {
        assert_eq!(world.machine.leases(), [LeaseId(1)]);
        world = world.restart(usize::MAX);
        world.machine.promote(at(0));
        for command in world.machine.handle_timeout(at(1)) {
            world.run(command).expect("the lease exists");
        }
    }
    assert!(world.machine.leases().is_empty());
}

#[test]
fn a_lease_without_keys_is_client_data() {
    let mut world = World::new();
    assert!(!world.published().has_client_data());
    world.grant(1, 60).unwrap();
    assert!(world.published().has_client_data());
}
