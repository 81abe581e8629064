//! Members whose programs know different commands.

use std::time::Duration;

use backend::{Backend, Batch, MemBackend};
use host::{Ending, Error, Handle, UpgradeAction};
use proto::etcdserverpb::{DowngradeVersionTestRequest, LeaseGrantRequest};
use state::{Command, Level, Published, TABLES, Verdict, Version, downgrade_to};
use units::LeaseId;

use crate::world::{World, until, within, write};

/// Repeats the operator's command until this member has the newest level.
async fn finish_upgrade(member: &Handle) {
    let finished = async {
        while member.published().level < Level::NEWEST {
            // It fails while members connect or elect a leader.
            drop(member.upgrade(UpgradeAction::Finish).await);
        }
    };
    within("the end of the upgrade", finished).await;
}

/// A command that programs without levels do not know.
fn newest() -> Command {
    let downgrade_version_test = Some(DowngradeVersionTestRequest { ver: "3.7.0".into() });
    Command { downgrade_version_test, ..Command::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_commands_are_used_once_all_members_know_them() {
    let mut world = World::with(3, |config| {
        if config.name == "member-2" {
            config.state.level = Level::FIRST;
        }
    });
    world.leader().await;
    for (_, member) in world.running() {
        until(member, "a version", |seen: &Published| seen.cluster_version.is_some()).await;
        assert_eq!(member.published().level, Level::FIRST);
        assert_eq!(member.execute(newest()).await, Err(Error::NotCapable));
    }
    let older = units::NodeId(2);
    world.stop(older).await;
    world.adjust(|_| {});
    world.start(older);
    finish_upgrade(world.member(older)).await;
    for (_, member) in world.running() {
        until(member, "a level", |seen: &Published| seen.level == Level::NEWEST).await;
        assert_eq!(member.execute(newest()).await, Ok(Verdict::Done));
    }
    // The level cannot be lowered, so the older program cannot start any more.
    write(world.member(older), "a", "1").await;
    world.stop(older).await;
    world.adjust(|config| config.state.level = Level::FIRST);
    let ending = world.try_start(older).map(|_| ()).expect_err("it is too old");
    assert!(matches!(&ending, Ending::Unfit(why) if why.contains("too old")), "{ending}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgrade_ends_when_all_members_have_its_version() {
    const TARGET: Version = Version { major: 3, minor: 6, patch: 0 };
    let (mut world, leader) = World::with_leader(2).await;
    until(world.member(leader), "a level", |seen| seen.level == Level::NEWEST).await;
    assert_eq!(world.member(leader).execute(downgrade_to(Some(TARGET))).await, Ok(Verdict::Done));
    world.adjust(|config| {
        config.version = Version { patch: 5, ..TARGET };
        config.checks.downgrade = Some(Duration::from_millis(1));
    });
    for id in [leader, world.other_than(leader)] {
        until(world.member(id), "the version", |seen| seen.cluster_version == Some(TARGET)).await;
        write(world.member(id), "a", "1").await;
        assert_eq!(world.member(id).published().downgrade, Some(TARGET));
        world.stop(id).await;
        world.start(id);
    }
    until(world.member(leader), "the end", |seen| seen.downgrade.is_none()).await;
    assert_eq!(world.member(leader).published().cluster_version, Some(TARGET));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_of_a_missing_lease_is_granted_once_all_members_detach_its_keys() {
    const LEASE: LeaseId = LeaseId(7);
    const BEFORE: Level = Level(Level::IMPORTED.0 - 1);
    let mut world = World::with(1, |config| config.state.level = BEFORE);
    let id = world.leader().await;
    until(world.member(id), "a level", |seen| seen.level == BEFORE).await;
    world.stop(id).await;
    // Loading a database of etcd leaves this record for a key that names a missing lease.
    let table = TABLES.into_iter().find(|table| table.name == "lease-keys").expect("it exists");
    let mut batch = Batch::new();
    batch.put(table, [&LEASE.0.to_be_bytes()[..], b"key"].concat(), Vec::new());
    let engine = MemBackend::open(&world.seats[&id].engine).expect("the member is stopped");
    engine.write(batch).and_then(|()| engine.sync()).expect("the disk is sound");
    drop(engine);
    let lease_grant = Some(LeaseGrantRequest { id: LEASE.0, ttl: 600 });
    let grant = Command { lease_grant, ..Command::default() };
    world.start(id);
    assert_eq!(world.member(id).execute(grant.clone()).await, Err(Error::NotCapable));
    world.stop(id).await;
    world.adjust(|_| {});
    world.start(id);
    finish_upgrade(world.member(id)).await;
    world.member(id).execute(grant).await.expect("it is granted");
    assert_eq!(state::read::lease_keys(&world.member(id).published(), LEASE), Ok(Vec::new()));
}
