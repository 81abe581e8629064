//! Tests command levels, which are enabled only once the releases of all members support them.

use std::time::Duration;

use backend::{Backend, Batch, MemBackend};
use host::{Error, MemberHandle, StopReason, UpgradeAction};
use proto::etcdserverpb::{DowngradeVersionTestRequest, LeaseGrantRequest};
use state::{Command, Level, Outcome, Published, TABLES, Version, downgrade_to};
use units::LeaseId;

use crate::cluster::{TestCluster, until, within, write};

/// Retries `upgrade finish` until this member has the newest command level.
async fn finish_upgrade(member: &MemberHandle) {
    let finished = async {
        while member.cluster().published().level < Level::NEWEST {
            // The request fails while members are connecting or electing a leader.
            drop(member.cluster().upgrade(UpgradeAction::Finish).await);
        }
    };
    within("the end of the upgrade", finished).await;
}

/// Returns a command that the first command level does not support.
fn newest_command() -> Command {
    let downgrade_version_test = Some(DowngradeVersionTestRequest { ver: "3.7.0".into() });
    Command { downgrade_version_test, ..Command::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_commands_are_accepted_once_all_members_support_them() {
    let mut cluster = TestCluster::with_config(3, |config| {
        if config.name == "member-2" {
            config.state.level = Level::FIRST;
        }
    });
    cluster.leader().await;
    for (_, member) in cluster.running() {
        until(member, "a version", |state: &Published| state.cluster_version.is_some()).await;
        assert_eq!(member.cluster().published().level, Level::FIRST);
        assert_eq!(member.keyspace().propose(newest_command()).await, Err(Error::NotCapable));
    }
    let older = units::NodeId(2);
    cluster.stop(older).await;
    cluster.adjust(|_| {});
    cluster.start(older);
    finish_upgrade(cluster.member(older)).await;
    for (_, member) in cluster.running() {
        until(member, "a level", |state: &Published| state.level == Level::NEWEST).await;
        assert_eq!(member.keyspace().propose(newest_command()).await, Ok(Outcome::Done));
    }
    // The level cannot be lowered, so the older release can no longer start.
    write(cluster.member(older), "a", "1").await;
    cluster.stop(older).await;
    cluster.adjust(|config| config.state.level = Level::FIRST);
    let reason = cluster.try_start(older).map(|_| ()).expect_err("it is too old");
    assert!(matches!(&reason, StopReason::Unfit(why) if why.contains("too old")), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgrade_ends_when_all_members_have_its_version() {
    const TARGET: Version = Version { major: 3, minor: 6, patch: 0 };
    let (mut cluster, leader) = TestCluster::with_leader(2).await;
    until(cluster.member(leader), "a level", |state| state.level == Level::NEWEST).await;
    assert_eq!(
        cluster.member(leader).keyspace().propose(downgrade_to(Some(TARGET))).await,
        Ok(Outcome::Done)
    );
    cluster.adjust(|config| {
        config.version = Version { patch: 5, ..TARGET };
        config.checks.downgrade = Some(Duration::from_millis(1));
    });
    for id in [leader, cluster.other_than(leader)] {
        until(cluster.member(id), "the version", |state| state.cluster_version == Some(TARGET))
            .await;
        write(cluster.member(id), "a", "1").await;
        assert_eq!(cluster.member(id).cluster().published().downgrade, Some(TARGET));
        cluster.stop(id).await;
        cluster.start(id);
    }
    until(cluster.member(leader), "the end", |state| state.downgrade.is_none()).await;
    assert_eq!(cluster.member(leader).cluster().published().cluster_version, Some(TARGET));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_of_a_missing_lease_is_granted_once_all_members_detach_its_keys() {
    const LEASE: LeaseId = LeaseId(7);
    const LEVEL_BEFORE: Level = Level(Level::IMPORTED.0 - 1);
    let mut cluster = TestCluster::with_config(1, |config| config.state.level = LEVEL_BEFORE);
    let id = cluster.leader().await;
    until(cluster.member(id), "a level", |state| state.level == LEVEL_BEFORE).await;
    cluster.stop(id).await;
    // Importing an etcd database leaves this record for a key that is attached to a missing lease.
    let table = TABLES.into_iter().find(|table| table.name == "lease-keys").expect("it exists");
    let mut batch = Batch::new();
    batch.put(table, [&LEASE.0.to_be_bytes()[..], b"key"].concat(), Vec::new());
    let engine = MemBackend::open(&cluster.slots[&id].engine).expect("the member is stopped");
    engine.write(batch).and_then(|()| engine.sync()).expect("the disk is sound");
    drop(engine);
    let lease_grant = Some(LeaseGrantRequest { id: LEASE.0, ttl: 600 });
    let grant = Command { lease_grant, ..Command::default() };
    cluster.start(id);
    assert_eq!(cluster.member(id).keyspace().propose(grant.clone()).await, Err(Error::NotCapable));
    cluster.stop(id).await;
    cluster.adjust(|_| {});
    cluster.start(id);
    finish_upgrade(cluster.member(id)).await;
    cluster.member(id).keyspace().propose(grant).await.expect("it is granted");
    assert_eq!(
        state::read::lease_keys(&cluster.member(id).keyspace().published(), LEASE),
        Ok(Vec::new())
    );
}
