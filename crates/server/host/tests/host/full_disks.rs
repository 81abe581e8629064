//! Tests which requests a member with a full disk refuses, and which it still serves.

use host::{Error, MemberHandle, TimeoutCause};
use state::{Command, Outcome, Refusal};
use tokio::task::yield_now;
use units::NodeId;

use crate::cluster::{TestCluster, poll, put, read, read_local, until_idle, within, write};

const NO_SPACE: Error = Error::Refused(Refusal::NoSpace);

fn delete(key: &str) -> Command {
    let mut command = Command::default();
    let delete = command.delete_range.get_or_insert_default();
    delete.key = key.as_bytes().to_vec().into();
    command
}

/// Proposes a command repeatedly until it is refused for lack of space.
async fn until_refused(handle: &MemberHandle, command: impl Fn() -> Command) {
    within("a refusal", async {
        loop {
            match handle.keyspace().propose(command()).await {
                Err(NO_SPACE) => return,
                Ok(_) | Err(Error::NoLeader | Error::TimedOut(_)) => yield_now().await,
                other => panic!("a proposal failed: {other:?}"),
            }
        }
    })
    .await;
}

/// Retries a put until the member has space for it.
async fn write_when_space_is_free(handle: &MemberHandle, key: &str, value: &str) {
    within("room", async {
        while handle.keyspace().propose(put(key, value)).await == Err(NO_SPACE) {
            yield_now().await;
        }
    })
    .await;
    write(handle, key, value).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_disk_fills_up_refuses_only_requests_that_need_space() {
    let (mut cluster, one) = TestCluster::with_leader(1).await;
    write(cluster.member(one), "a", "1").await;
    assert!(cluster.slots[&one].disk.has_reserve());

    cluster.slots[&one].disk.fill();
    until_refused(cluster.member(one), || put("b", "1")).await;
    assert_eq!(read(cluster.member(one), "a").await.as_deref(), Some("1"));
    let deleted = within("a delete", cluster.member(one).keyspace().propose(delete("b"))).await;
    assert!(matches!(deleted, Ok(Outcome::DeleteRange(_))), "{deleted:?}");
    assert!(!cluster.slots[&one].disk.has_reserve(), "it was removed");

    cluster.crash_and_restart(one);
    assert_eq!(cluster.member(one).keyspace().propose(put("c", "1")).await, Err(NO_SPACE));
    assert_eq!(read(cluster.member(one), "a").await.as_deref(), Some("1"));

    cluster.slots[&one].disk.free_all();
    write_when_space_is_free(cluster.member(one), "c", "1").await;
    assert!(cluster.slots[&one].disk.has_reserve(), "it was created again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_enters_the_log_when_the_reserve_is_used_up() {
    let (mut cluster, one) = TestCluster::with_leader(1).await;
    write(cluster.member(one), "a", "1").await;
    cluster.slots[&one].disk.fill_including_reserve();
    until_refused(cluster.member(one), || delete("b")).await;
    assert_eq!(read(cluster.member(one), "a").await.as_deref(), Some("1"));

    cluster.crash_and_restart(one);
    assert_eq!(read(cluster.member(one), "a").await.as_deref(), Some("1"));
    until_refused(cluster.member(one), || delete("b")).await;
    cluster.slots[&one].disk.free_all();
    write_when_space_is_free(cluster.member(one), "a", "2").await;
    assert_eq!(read(cluster.member(one), "a").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_full_disk_transfers_leadership() {
    let (cluster, full) = TestCluster::with_leader(3).await;
    write(cluster.member(full), "a", "1").await;
    cluster.slots[&full].disk.fill_including_reserve();
    let other = cluster.other_than(full);
    let mut status = cluster.member(other).cluster().watch_leader_status();
    let new_leader =
        status.wait_for(|status| status.leadership.leader.is_some_and(|leader| leader != full));
    drop(within("another leader", new_leader).await.expect("the member runs"));
    // Leadership can change before the member has stopped accepting log entries.
    until_refused(cluster.member(full), || delete("b")).await;
    for number in 2..22 {
        write(cluster.member(other), "a", &format!("{number}")).await;
    }
    assert_eq!(
        read_local(cluster.member(full), "a").as_deref(),
        Some("1"),
        "nothing enters its log"
    );

    cluster.slots[&full].disk.free_all();
    write(cluster.member(other), "a", "last").await;
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_full_disk_finds_the_only_voter_with_space() {
    let (cluster, leader) = TestCluster::with_leader(5).await;
    let with_space = cluster.other_than(leader);
    write(cluster.member(leader), "a", "1").await;
    cluster.assert_equal().await;
    let followers = (1..=5).map(NodeId).filter(|id| ![leader, with_space].contains(id));
    for id in followers.chain([leader]) {
        cluster.slots[&id].disk.fill_including_reserve();
        poll("a full disk", || cluster.member(id).is_disk_full().then_some(())).await;
    }
    let mut status = cluster.member(with_space).cluster().watch_leader_status();
    let elected = status.wait_for(|status| status.leadership.leader == Some(with_space));
    drop(within("the new leader", elected).await.expect("the member runs"));
}

/// Every check of the simulated disk finds the same small amount of free space, as if all entries
/// arrived between two checks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_accepts_no_more_entries_than_fit_on_its_disk() {
    let cluster = TestCluster::with_config(3, |config| {
        config.trim.kept_entries_max = 100_000;
        config.trim.kept_bytes_max = 100 << 20;
    });
    let leader = cluster.leader().await;
    let id = cluster.other_than(leader);
    let follower = cluster.member(id);
    let slot = &cluster.slots[&id];
    write(follower, "a", "1").await;
    slot.disk.fill();
    until_refused(follower, || put("b", "1")).await;
    slot.engine.fill();

    let value = "x".repeat(100_000);
    let mut written = 0;
    while follower.keyspace().linearize().await != Err(Error::TimedOut(TimeoutCause::Applying)) {
        assert!(written < 16 << 20, "the follower has accepted more than its disk can hold");
        write(cluster.member(leader), "large", &value).await;
        written += value.len();
    }
    assert_eq!(read_local(follower, "a").as_deref(), Some("1"));

    slot.disk.free_all();
    slot.engine.make_room();
    write(cluster.member(leader), "a", "2").await;
    assert_eq!(read(follower, "a").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_full_disks_still_elect_a_leader_and_serve_reads() {
    // The member that notices its full disk first falls behind. Retain the log for it, because it
    // has no space for a snapshot.
    let mut cluster = TestCluster::with_config(3, |config| config.trim.kept_entries_max = 100_000);
    let old_leader = cluster.leader().await;
    write(cluster.member(old_leader), "a", "1").await;
    for id in [1, 2, 3].map(NodeId) {
        cluster.slots[&id].disk.fill_including_reserve();
    }
    for id in [1, 2, 3].map(NodeId) {
        until_refused(cluster.member(id), || delete("b")).await;
    }
    cluster.kill(old_leader);
    for (_, handle) in cluster.running() {
        assert_eq!(read(handle, "a").await.as_deref(), Some("1"));
    }
    cluster.start(old_leader);
    for id in [1, 2, 3].map(NodeId) {
        cluster.slots[&id].disk.free_all();
    }
    for id in [1, 2, 3].map(NodeId) {
        write_when_space_is_free(cluster.member(id), "a", "2").await;
    }
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_refused_once_the_engine_runs_out_of_space() {
    let (mut cluster, one) = TestCluster::with_leader(1).await;
    write(cluster.member(one), "a", "1").await;
    // With nothing left to sync, the member can notice the full disk only after the next write.
    until_idle(cluster.member(one)).await;
    poll("a sync", || (cluster.slots[&one].engine.unsynced() == 0).then_some(())).await;
    cluster.slots[&one].engine.fill();
    until_refused(cluster.member(one), || put("b", "1")).await;
    assert_eq!(read(cluster.member(one), "a").await.as_deref(), Some("1"));

    // The log holds what the engine could not sync.
    cluster.crash_and_restart(one);
    assert_eq!(read(cluster.member(one), "b").await.as_deref(), Some("1"));
    cluster.slots[&one].engine.make_room();
    write_when_space_is_free(cluster.member(one), "c", "1").await;
    cluster.stop(one).await;
    assert_eq!(cluster.slots[&one].engine.unsynced(), 0, "all of it is durable");
}
