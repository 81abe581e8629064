//! Tests of the `finish` command, which makes a mixed cluster etcdd-only, and of `reopen`, which
//! lets etcd join again.

use alloc::sync::Arc;
use core::num::NonZeroUsize;

use backend::{MemBackend, MemDisk};
use prost::Message;
use proto::etcdserverpb::AlarmType;
use units::LeaseId;

use super::{mixed, url, v2_request};
use crate::mixed::{ClusterTransition, seed, transition};
use crate::tests::leases::checkpoint;
use crate::tests::users::with_auth;
use crate::tests::v2::{remove, set};
use crate::tests::world::v2_command;
use crate::tests::world::{CONFIG, VERSION, World, member};
use crate::{
    Config, Halt, Level, Member, MemberChange, Members, Outcome, Refusal, ReplicatedState, Version,
    downgrade_to, encode,
};

fn etcdd_only() -> World {
    let mut world = World::with(Config { learners_max: 2, ..CONFIG });
    world.change(&MemberChange::Add(member(1, &url(1)))).unwrap();
    world.raise_level(Level::MIGRATION);
    world
}

/// Asserts that exactly one obstacle, containing `text`, prevents reopening the cluster for etcd
/// `3.minor`.
fn assert_reopen_blocked(world: &mut World, minor: u16, text: &str) {
    let version = Version::etcd(minor);
    let level = world.published().level;
    let obstacles = world.published().obstacles_to_reopen(version).unwrap();
    assert!(obstacles.len() == 1 && obstacles[0].contains(text), "{obstacles:?}");
    assert_eq!(
        world.run(ClusterTransition::Reopen(version).command(&world.published().members)),
        Err(Refusal::Unsupported)
    );
    assert_eq!((world.published().level, world.published().floor()), (level, None));
}

#[test]
fn finish_and_reopen_are_encoded_as_alarm_requests_without_the_level_marker() {
    let members = Members::default();
    let version = Version::etcd(5);
    for (command, expected) in [
        (ClusterTransition::Finish.command(&members), ClusterTransition::Finish),
        (ClusterTransition::Reopen(version).command(&members), ClusterTransition::Reopen(version)),
    ] {
        assert_eq!(encode(&command), command.encode_to_vec());
        assert_eq!(transition(&command), Some(expected));
        assert!(crate::describe::command(&command).contains("migrate_"));
        assert_eq!(transition(&crate::Command { id: 0, ..command }), None);
    }
}

#[test]
fn reopening_stops_the_checkpoints_of_inherited_leases() {
    let mut world = etcdd_only();
    world.grant(1, 60).unwrap();
    world.machine.promote(world.now);
    let first = world.machine.deadline().unwrap();
    assert_eq!(world.machine.handle_timeout(first).len(), 1);
    let second = world.machine.deadline().unwrap();
    let command = ClusterTransition::Reopen(Version::etcd(5)).command(&world.published().members);
    assert_eq!(world.run(command), Ok(Outcome::Done));
    assert!(world.machine.handle_timeout(second).is_empty());
}

/// Makes the member the leader, and returns the remaining TTL that it gives the lease.
fn ttl_after_election_s(world: &mut World, id: i64) -> i64 {
    world.machine.promote(world.now);
    world.machine.time_to_live(world.now, LeaseId(id)).unwrap().remaining_s
}

#[test]
fn reopening_removes_all_checkpoints_despite_crashes() {
    // One of these crashes happens between the two chunks of the command.
    for survivors in 0..12 {
        let mut world = etcdd_only();
        for id in [1, 2] {
            world.grant(id, 60).unwrap();
            world.run(checkpoint(id, 1)).unwrap();
        }
        assert_eq!(ttl_after_election_s(&mut world, 1), 1);
        world.machine = world.machine.with_batch_bytes_max(NonZeroUsize::MIN);
        assert_eq!(
            world.run(ClusterTransition::Reopen(VERSION).command(&world.published().members)),
            Ok(Outcome::Done)
        );
        assert_eq!([1, 2].map(|id| ttl_after_election_s(&mut world, id)), [62, 62]);
        // The second restart reads from the engine the state that the first one recovered.
        let mut world = world.restart(survivors).restart(usize::MAX);
        assert_eq!(world.published().mixed_version(), Some(VERSION));
        assert_eq!([1, 2].map(|id| ttl_after_election_s(&mut world, id)), [62, 62], "{survivors}");
    }
}

#[test]
fn a_checkpoint_proposed_before_reopening_is_ignored_but_one_from_etcd_applies() {
    let mut world = etcdd_only();
    world.grant(1, 60).unwrap();
    world.machine.promote(world.now);
    let due = world.machine.deadline().unwrap();
    let late = world.machine.handle_timeout(due).remove(0);
    assert_eq!(
        world.run(ClusterTransition::Reopen(VERSION).command(&world.published().members)),
        Ok(Outcome::Done)
    );
    assert_eq!(world.run(late), Ok(Outcome::Done));
    assert_eq!(ttl_after_election_s(&mut world, 1), 62);
    assert_eq!(world.run(checkpoint(1, 30)), Ok(Outcome::Done));
    assert_eq!(ttl_after_election_s(&mut world, 1), 30);
}

#[test]
fn reopen_and_finish_survive_crashes() {
    for survivors in [0, 1, usize::MAX] {
        let mut world = etcdd_only();
        let version = Version::etcd(5);
        let members = Members::clone(&world.published().members);
        assert_eq!(
            world.run(ClusterTransition::Finish.command(&members)),
            Err(Refusal::Unsupported)
        );
        assert_eq!(
            world.run(ClusterTransition::Reopen(version).command(&members)),
            Ok(Outcome::Done)
        );
        let mut world = world.restart(survivors);
        let state = world.published();
        assert_eq!((state.level, state.cluster_version), (Level::FIRST, Some(version)));
        assert_eq!((state.mixed_version(), state.floor()), (Some(version), Some(state.applied)));

        assert_eq!(
            world.run(ClusterTransition::Reopen(VERSION).command(&members)),
            Err(Refusal::Unsupported)
        );
        assert_eq!(world.run(ClusterTransition::Finish.command(&members)), Ok(Outcome::Done));
        let mut world = world.restart(survivors);
        let state = world.published();
        assert_eq!((state.level, state.cluster_version), (Level::MIGRATION, Some(VERSION)));
        assert_eq!((state.mixed_version(), state.floor()), (None, Some(state.applied)));
        // A member published its attributes as a v2 request before it saw that the cluster is
        // etcdd-only. That entry must still apply.
        world.apply_bytes(v2_request("PUT", "/0/members/1/attributes", "{}")).unwrap();
    }
}

#[test]
fn finish_and_reopen_are_refused_after_a_membership_change() {
    let mut open = mixed(6);
    let command = ClusterTransition::Finish.command(&open.published().members);
    open.change(&MemberChange::Add(member(2, &url(2)))).unwrap();
    assert_eq!(open.run(command), Err(Refusal::Unsupported));
    assert!(open.published().mixed_version().is_some());
    let mut world = etcdd_only();
    let command = ClusterTransition::Reopen(VERSION).command(&world.published().members);
    world.change(&MemberChange::Add(member(2, &url(2)))).unwrap();
    assert_eq!(world.run(command), Err(Refusal::Unsupported));
    assert_eq!(world.published().mixed_version(), None);
}

#[test]
fn a_level_proposed_before_reopening_leaves_the_cluster_mixed() {
    let mut world = etcdd_only();
    world.run(ClusterTransition::Reopen(VERSION).command(&world.published().members)).unwrap();
    let late = crate::CommonVersion { version: VERSION, level: Level::NEWEST };
    let late = late.command_at(Level::MIGRATION);
    assert_eq!(world.run(late.clone()), Err(Refusal::Unsupported));
    // A member that was loaded from etcd's database file has no log floor, and must make the same
    // decision.
    assert_eq!(mixed(7).run(late.clone()), Err(Refusal::Unsupported));
    assert_eq!(etcdd_only().run(late), Ok(Outcome::Done));
    assert_eq!(world.published().mixed_version(), Some(VERSION));
}

#[test]
fn each_obstacle_prevents_reopening() {
    assert_reopen_blocked(&mut etcdd_only(), 3, "from 3.4 to 3.7");
    assert_reopen_blocked(&mut etcdd_only(), 8, "from 3.4 to 3.7");
    assert_reopen_blocked(&mut World::new(), 7, "needs level 7");
    assert_reopen_blocked(&mut mixed(6), 7, "etcdctl migrate finish");
    assert_reopen_blocked(&mut with_auth(), 4, "authentication");
    let mut world = etcdd_only();
    world.change(&MemberChange::Add(member(2, "quic://m2:2380"))).unwrap();
    assert_reopen_blocked(&mut world, 7, "quic://m2:2380");
    let mut world = etcdd_only();
    for id in [2, 3] {
        let learner = Member { is_learner: true, ..member(id, &url(id)) };
        world.change(&MemberChange::Add(learner)).unwrap();
    }
    assert_reopen_blocked(&mut world, 5, "one learner");
    assert!(world.published().obstacles_to_reopen(Version::etcd(6)).unwrap().is_empty());
    let mut world = etcdd_only();
    world.run(downgrade_to(Some(Version::etcd(6)))).unwrap();
    assert_reopen_blocked(&mut world, 7, "downgrade");
    let mut world = etcdd_only();
    world.raise_alarm(AlarmType::Corrupt);
    assert_reopen_blocked(&mut world, 7, "CORRUPT");
}

#[test]
fn reopening_for_3_7_needs_an_empty_v2_store_and_removes_its_history() {
    let mut world = etcdd_only();
    let unused = world.published().v2_summary();
    world.run(v2_command(&set("/k", "v"))).unwrap();
    assert_reopen_blocked(&mut world, 7, "v2 API");
    world.run(v2_command(&remove("/k"))).unwrap();
    assert_eq!(
        world.run(ClusterTransition::Reopen(VERSION).command(&world.published().members)),
        Ok(Outcome::Done)
    );
    assert_eq!(world.published().v2_summary(), unused);
    assert_eq!(world.restart(usize::MAX).published().v2_summary(), unused);
}

#[test]
fn a_release_without_the_migration_level_halts_before_finish_applies() {
    let mut world = World::with(Config { level: Level::V2, ..CONFIG });
    let halt =
        world.apply_from_etcd(ClusterTransition::Finish.command(&Members::default())).unwrap_err();
    assert_eq!(halt, Halt::TooOld { level: Level::MIGRATION, known: Level::V2 });
}

#[test]
fn an_engine_that_has_applied_an_entry_is_not_seeded() {
    let backend = Arc::new(MemBackend::open(&MemDisk::new()).unwrap());
    let machine = ReplicatedState::open(backend.clone(), CONFIG).unwrap();
    World { machine, ..World::new() }.put("a", "1");
    seed(&*backend, VERSION).unwrap();
    assert_eq!(ReplicatedState::open(backend, CONFIG).unwrap().published().mixed_version(), None);
}
