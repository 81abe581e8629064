//! Tests requests that are in flight during a leader failover. Request and peer RPC timeouts are so
//! long that no test reaches them.

use host::testing::ELECTION_TIMEOUT;
use host::{Config, Error, Inline, LeaseKeys, MemberHandle, TimeoutCause};
use state::Outcome;
use tokio::time::timeout;
use units::NodeId;

use crate::cluster::{TestCluster, put, until_idle, until_status, within, write};
use crate::elections::{NEVER, STALL_DETECTING_TIMEOUT};
use crate::leases::{LEASE, grant};

/// A lease TTL that is longer than any test.
const TTL_S: i64 = 3600;

/// Starts three members, grants a lease, and waits until they are idle. Returns the cluster, its
/// leader and its followers.
async fn cluster_with_lease(adjust: fn(&mut Config)) -> (TestCluster, NodeId, Vec<NodeId>) {
    let cluster = TestCluster::with_config(3, adjust);
    cluster.network.set_call_timeout(NEVER);
    let first = cluster.leader().await;
    within("a lease", cluster.member(first).keyspace().propose(grant(TTL_S)))
        .await
        .expect("it is granted");
    for (_, member) in cluster.running() {
        until_idle(member).await;
    }
    let leader = cluster.leader().await;
    let followers = cluster.running().map(|(id, _)| id).filter(|id| *id != leader).collect();
    (cluster, leader, followers)
}

fn disable_timeout(config: &mut Config) {
    config.request_timeout = NEVER;
}

/// Puts a value, makes a linearizable read, and renews the lease, concurrently.
async fn write_read_and_renew(member: &MemberHandle, key: &str) {
    let (written, read, renewed) = tokio::join!(
        member.keyspace().propose(put(key, "1")),
        member.keyspace().linearize(),
        member.keyspace().keep_alive(LEASE)
    );
    assert!(matches!(written, Ok(Outcome::Put(_))), "{written:?}");
    assert_eq!((read, renewed), (Ok(()), Ok(Some(TTL_S))));
}

/// Waits until the member knows a leader other than `old_leader`.
async fn until_replaced(member: &MemberHandle, old_leader: NodeId) {
    let mut status = member.cluster().watch_leader_status();
    let replaced =
        status.wait_for(|current| current.leadership.leader.is_some_and(|id| id != old_leader));
    drop(replaced.await.expect("the member runs"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_survive_a_partition_of_the_leader_and_are_applied_once() {
    let (cluster, old_leader, followers) = cluster_with_lease(disable_timeout).await;
    for id in &followers {
        cluster.network.cut(old_leader, *id);
        cluster.network.cut(*id, old_leader);
    }
    let deposed = cluster.member(old_leader);
    let at_follower = async {
        write_read_and_renew(cluster.member(followers[0]), "follower").await;
        cluster.network.heal();
    };
    let ttl = deposed.keyspace().time_to_live(LEASE, LeaseKeys::Omitted);
    let all = async { tokio::join!(write_read_and_renew(deposed, "leader"), ttl, at_follower) };
    let ((), ttl, ()) = within("all answers", all).await;
    assert_eq!(ttl.map(|ttl| ttl.map(|ttl| ttl.ttl_s)), Ok(Some(TTL_S)));
    for (_, member) in cluster.running() {
        // If a proposal had been duplicated, the duplicate would be applied before this write.
        within("a write", member.keyspace().propose(put("last", "1")))
            .await
            .expect("there is a leader");
    }
    assert_eq!(within("a read", deposed.keyspace().linearize()).await, Ok(()));
    // The initial revision, two puts during the partition, and three after it.
    assert_eq!(deposed.keyspace().published().snapshot.revision().0, 6);
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alives_that_a_stalled_leader_cannot_serve_go_to_its_successor() {
    let (cluster, old_leader, followers) = cluster_with_lease(|config| {
        disable_timeout(config);
        config.inline = Inline { apply: false, write_log: false };
    })
    .await;
    let stuck = cluster.member(old_leader);
    let follower = cluster.member(followers[0]);
    cluster.slots[&old_leader].stall.begin();
    write(follower, "a", "1").await;
    until_status(stuck, "an entry that is not applied", |commit, applied| commit > applied).await;
    let transfer = async {
        while stuck.cluster().transfer_leader(followers[1]).await
            == Err(Error::TimedOut(TimeoutCause::Transfer))
        {}
    };
    let all = async {
        tokio::join!(
            stuck.keyspace().keep_alive(LEASE),
            follower.keyspace().keep_alive(LEASE),
            transfer
        )
    };
    let (at_leader, via_follower, ()) = within("both renewals", all).await;
    cluster.slots[&old_leader].stall.end();
    assert_eq!((at_leader, via_follower), (Ok(Some(TTL_S)), Ok(Some(TTL_S))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_reported_as_down_is_replaced_without_an_election_timeout() {
    let (mut cluster, old_leader, followers) = cluster_with_lease(disable_timeout).await;
    cluster.adjust(|config| {
        disable_timeout(config);
        config.consensus.election_timeout = NEVER;
    });
    for id in &followers {
        cluster.crash_and_restart(*id);
        write(cluster.member(*id), "a", "1").await;
    }
    cluster.kill(old_leader);
    let follower = cluster.member(followers[0]);
    // Report repeatedly, because a late frame from the leader cancels a report.
    let report = async {
        loop {
            followers.iter().for_each(|id| cluster.network.report_down(old_leader, *id));
            if timeout(ELECTION_TIMEOUT, until_replaced(follower, old_leader)).await.is_ok() {
                break;
            }
        }
    };
    within("an election", async { tokio::join!(write_read_and_renew(follower, "b"), report) })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_log_stalls_transfers_leadership() {
    let (cluster, old_leader, followers) = cluster_with_lease(|config| {
        disable_timeout(config);
        config.consensus.election_timeout = STALL_DETECTING_TIMEOUT;
    })
    .await;
    let follower = cluster.member(followers[0]);
    cluster.slots[&old_leader].log_stall.begin();
    within("answers during the stall", write_read_and_renew(follower, "a")).await;
    within("another leader", until_replaced(follower, old_leader)).await;
    within("answers of the next leader", write_read_and_renew(follower, "b")).await;
    cluster.slots[&old_leader].log_stall.end();
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_does_not_choose_a_successor_that_lags() {
    for (lagging, current) in [(0, 1), (1, 0)] {
        let (mut cluster, old_leader, followers) = cluster_with_lease(|config| {
            disable_timeout(config);
            config.consensus.election_timeout = harness::WAIT_MAX;
        })
        .await;
        cluster.network.lose(old_leader, followers[lagging], usize::MAX);
        write(cluster.member(old_leader), "a", "1").await;
        // The lagging member can never catch up, so the stop would time out if it were chosen.
        cluster.stop(old_leader).await;
        assert_eq!(cluster.leader().await, followers[current]);
    }
}
