//! Tests members that are so far behind that they need a snapshot.

use backend::Backend;
use host::StopReason;
use units::{Index, NodeId};

use crate::cluster::{TestCluster, read, read_local, until, until_idle, value_in, within, write};

/// Writes until the entries that a stopped member needs are trimmed from all logs. Returns the
/// leader.
async fn trim_all_logs(cluster: &mut TestCluster) -> NodeId {
    let running: Vec<_> = cluster.running().map(|(id, _)| id).collect();
    cluster.write_until_trimmed(&running).await;
    cluster.leader().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_down_for_too_long_gets_a_snapshot() {
    let (mut cluster, leader) = TestCluster::with_leader(3).await;
    write(cluster.member(leader), "before", "1").await;
    let lagging = cluster.other_than(leader);
    cluster.kill(lagging);
    let leader = trim_all_logs(&mut cluster).await;
    write(cluster.member(leader), "after", "1").await;
    cluster.start(lagging);
    let member = cluster.member(lagging);
    until(member, "the snapshot and the rest", |state| value_in(state, "after").is_some()).await;
    assert_eq!(read_local(member, "before").as_deref(), Some("1"));
    assert_eq!(read(member, "after").await.as_deref(), Some("1"));
    // The engine installs a snapshot before the log does. A new entry is applied after both.
    write(member, "installed", "1").await;
    cluster.assert_equal().await;
    // The member continues from the snapshot, even after a crash, and can become the leader.
    cluster.kill(lagging);
    assert!(cluster.marker(lagging).index > Index(100), "its log begins after the snapshot");
    cluster.start(lagging);
    let leader = cluster.leader().await;
    if leader != lagging {
        let moved = cluster.member(leader).cluster().transfer_leader(lagging);
        within("a transfer", moved).await.expect("it has everything");
    }
    write(cluster.member(lagging), "later", "1").await;
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_begins_with_a_snapshot() {
    let mut cluster = TestCluster::new(1);
    let one = NodeId(1);
    let new = NodeId(2);
    let leader = trim_all_logs(&mut cluster).await;
    until_idle(cluster.member(one)).await;
    let added = state::MemberChange::Add(crate::cluster::member(new));
    within("the addition", cluster.member(leader).cluster().change_members(added))
        .await
        .expect("it is alone");
    cluster.join(new);
    let member = cluster.member(new);
    until(member, "the snapshot", |state| value_in(state, "many").is_some()).await;
    within("it to be known", member.ready()).await.expect("it runs");
    cluster.assert_equal().await;
}

/// The engine is ahead of the log while a snapshot is being installed. At any other time, that
/// means that the log has lost its tail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_ahead_of_its_log_starts_only_after_an_interrupted_install() {
    let (mut cluster, leader) = TestCluster::with_leader(3).await;
    let lagging = cluster.other_than(leader);
    write(cluster.member(leader), "a", "1").await;
    cluster.assert_equal().await;
    cluster.kill(lagging);
    let other = cluster.other_than(leader);
    write(cluster.member(leader), "a", "2").await;
    cluster.assert_equal().await;
    cluster.stop(other).await;
    // Give the lagging member the engine contents of another member, but not its log.
    let ahead = backend::MemBackend::open(&cluster.slots[&other].engine).expect("it is stopped");
    let behind = backend::MemBackend::open(&cluster.slots[&lagging].engine).expect("it is stopped");
    let published = state::ReplicatedState::open(std::sync::Arc::new(ahead), state_config(lagging));
    let published = std::sync::Arc::clone(published.expect("it is sound").published());
    behind.replace(&mut state::StateExport::new(&published)).expect("the disk is sound");
    drop((published, behind));
    let refused = cluster.try_start(lagging).err();
    assert!(matches!(refused, Some(StopReason::LogAndEngineMismatch(_))), "{refused:?}");
    cluster.slots[&lagging].log.crash(0);
    cluster.slots[&lagging].engine.crash(0);
    let directory = cluster.slots[&lagging].snapshots();
    let index = applied_index(&cluster, lagging);
    std::fs::write(directory.join(format!("{index}.installing")), b"").expect("there is room");
    cluster.start(lagging);
    cluster.start(other);
    assert_eq!(read(cluster.member(lagging), "a").await.as_deref(), Some("2"));
    cluster.assert_equal().await;
    assert_eq!(std::fs::read_dir(directory).expect("it is there").count(), 0);
}

fn state_config(node: NodeId) -> state::Config {
    host::testing::config(node, std::path::PathBuf::new()).state
}

fn applied_index(cluster: &TestCluster, id: NodeId) -> Index {
    let engine = backend::MemBackend::open(&cluster.slots[&id].engine).expect("it is stopped");
    let machine = state::ReplicatedState::open(std::sync::Arc::new(engine), state_config(id));
    machine.expect("it is sound").published().applied.index
}
