//! Tests writes and reads, while members stop and start.

use std::time::Duration;

use host::{Error, StopReason};
use state::{Command, Outcome, Refusal};
use units::NodeId;

use crate::cluster::{TestCluster, poll, put, read, read_local, until, value_in, within, write};

const ONE: NodeId = NodeId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_writes_and_reads() {
    let cluster = TestCluster::new(1);
    let member = cluster.member(ONE);
    write(member, "a", "1").await;
    write(member, "a", "2").await;
    assert_eq!(read(member, "a").await.as_deref(), Some("2"));
    assert_eq!(read(member, "b").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_writes_and_reads() {
    let (cluster, _) = TestCluster::with_leader(3).await;
    for (id, member) in cluster.running() {
        write(member, &format!("key-{id}"), "value").await;
        for (_, other) in cluster.running() {
            assert_eq!(read(other, &format!("key-{id}")).await.as_deref(), Some("value"));
        }
    }
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_on_all_members_are_applied() {
    let (cluster, _) = TestCluster::with_leader(3).await;
    let mut writers = Vec::new();
    for (id, member) in cluster.running() {
        for number in 0..100 {
            let member = member.clone();
            let key = format!("{id}-{number}");
            writers.push(tokio::spawn(async move { write(&member, &key, "value").await }));
        }
    }
    for writer in writers {
        within("a writer", writer).await.expect("it does not panic");
    }
    for (_, member) in cluster.running() {
        assert_eq!(read(member, "1-99").await.as_deref(), Some("value"));
        assert_eq!(member.keyspace().published().snapshot.revision().0, 301);
    }
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_transfers_leadership() {
    // A stopping leader waits one election timeout for its successor, so make it long.
    let mut cluster =
        TestCluster::with_config(3, |config| config.consensus.election_timeout = harness::WAIT_MAX);
    let old_leader = cluster.leader().await;
    write(cluster.member(old_leader), "a", "1").await;
    let term =
        cluster.member(cluster.other_than(old_leader)).cluster().leader_status().leadership.term;
    cluster.stop(old_leader).await;
    let survivor = cluster.other_than(old_leader);
    let leader = cluster.leader().await;
    assert_ne!(leader, old_leader);
    assert_eq!(
        cluster.member(survivor).cluster().leader_status().leadership.term,
        term.next(),
        "one election"
    );
    write(cluster.member(survivor), "a", "2").await;
    cluster.start(old_leader);
    assert_eq!(read(cluster.member(old_leader), "a").await.as_deref(), Some("2"));
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_killed_is_replaced_and_nothing_is_lost() {
    let mut cluster = TestCluster::new(3);
    for round in 0..3 {
        let old_leader = cluster.leader().await;
        let value = format!("{round}");
        write(cluster.member(old_leader), "a", &value).await;
        cluster.kill(old_leader);
        let survivor = cluster.other_than(old_leader);
        assert_eq!(read(cluster.member(survivor), "a").await, Some(value.clone()));
        write(cluster.member(survivor), "b", &value).await;
        cluster.start(old_leader);
        assert_eq!(read(cluster.member(old_leader), "b").await, Some(value));
    }
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_power_loss_of_all_members() {
    let (mut cluster, _) = TestCluster::with_leader(3).await;
    for number in 0..100 {
        write(cluster.member(ONE), &format!("{number}"), "value").await;
    }
    let ids = [1, 2, 3].map(NodeId);
    ids.into_iter().for_each(|id| cluster.kill(id));
    ids.into_iter().for_each(|id| cluster.start(id));
    for number in 0..100 {
        let key = format!("{number}");
        assert_eq!(read(cluster.member(ONE), &key).await.as_deref(), Some("value"), "{key}");
    }
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_member_serves_only_stale_local_reads() {
    let (cluster, leader) = TestCluster::with_leader(3).await;
    write(cluster.member(leader), "a", "1").await;
    let alone = cluster.other_than(leader);
    until(cluster.member(alone), "the write", |state| value_in(state, "a").is_some()).await;
    for (id, _) in cluster.running().filter(|(id, _)| *id != alone) {
        cluster.network.cut(id, alone);
        cluster.network.cut(alone, id);
    }
    write(cluster.member(leader), "a", "2").await;
    let mut status = cluster.member(alone).cluster().watch_leader_status();
    let gone = status.wait_for(|status| status.leadership.leader.is_none());
    drop(within("the leader to be missed", gone).await);
    let member = cluster.member(alone);
    let (write, read) =
        tokio::join!(member.keyspace().propose(put("a", "3")), member.keyspace().linearize());
    assert!(matches!(write, Err(Error::NoLeader)), "{write:?}");
    assert!(matches!(read, Err(Error::TimedOut(_))), "{read:?}");
    assert_eq!(read_local(member, "a").as_deref(), Some("1"));
    cluster.network.heal();
    cluster.leader().await;
    assert_eq!(crate::cluster::read(member, "a").await.as_deref(), Some("2"));
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_waits_until_a_leader_is_elected() {
    let mut cluster = TestCluster::new(3);
    let ids = [1, 2, 3].map(NodeId);
    cluster.leader().await;
    for id in &ids[1..] {
        cluster.stop(*id).await;
    }
    let mut status = cluster.member(ONE).cluster().watch_leader_status();
    let gone = status.wait_for(|status| status.leadership.leader.is_none());
    drop(within("the leader to be missed", gone).await);
    let member = cluster.member(ONE).clone();
    let waiting = tokio::spawn(async move { member.keyspace().propose(put("late", "1")).await });
    ids[1..].iter().for_each(|id| cluster.start(*id));
    let outcome = within("the write", waiting).await.expect("it does not panic");
    assert!(matches!(outcome, Ok(Outcome::Put(_))), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_reach_their_caller() {
    let cluster = TestCluster::new(1);
    let member = cluster.member(ONE);
    let mut revoke = Command::default();
    revoke.lease_revoke.get_or_insert_default().id = 7;
    let refused = within("an answer", member.keyspace().propose(revoke)).await;
    assert_eq!(refused, Err(Error::Refused(Refusal::LeaseNotFound)));
    let large = "x".repeat(2_000_000);
    let refused = within("an answer", member.keyspace().propose(put("a", &large))).await;
    assert_eq!(refused, Err(Error::TooLarge));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_member_refuses_requests() {
    let mut cluster = TestCluster::new(1);
    let member = cluster.member(ONE).clone();
    write(&member, "a", "1").await;
    cluster.stop(ONE).await;
    assert_eq!(member.keyspace().propose(put("a", "2")).await, Err(Error::Stopped));
    assert_eq!(member.keyspace().linearize().await, Err(Error::Stopped));
    assert!(member.keyspace().watch().is_err());
    assert_eq!(member.stopped().await, StopReason::Requested);
    cluster.start(ONE);
    assert_eq!(read(cluster.member(ONE), "a").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_proposal_fails_when_the_member_stops() {
    let (mut cluster, _) = TestCluster::with_leader(3).await;
    cluster.stop(NodeId(2)).await;
    cluster.stop(NodeId(3)).await;
    let member = cluster.member(ONE).clone();
    let waiting = tokio::spawn(async move { member.keyspace().propose(put("a", "1")).await });
    tokio::task::yield_now().await;
    cluster.stop(ONE).await;
    let outcome = within("an answer", waiting).await.expect("it does not panic");
    assert_eq!(outcome, Err(Error::Stopped));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_trimmed_after_the_engine_has_synced() {
    let mut cluster = TestCluster::new(1);
    cluster.write_until_trimmed(&[ONE]).await;
    assert_eq!(read(cluster.member(ONE), "many").await.as_deref(), Some("199"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_bytes_in_few_entries_make_the_engine_sync_early() {
    let cluster = TestCluster::with_config(1, |config| {
        config.sync_every = Duration::MAX;
        config.trim.step_entries = u64::MAX;
        config.trim.step_bytes = 10_000;
    });
    let value = "x".repeat(1_000);
    let mut before = 0;
    let mut syncs = 0;
    within("syncs", async {
        // The first two syncs are caused by startup and its entries.
        while syncs < 3 {
            write(cluster.member(ONE), "key", &value).await;
            let unsynced = cluster.slots[&ONE].engine.unsynced();
            syncs += usize::from(unsynced <= before);
            before = unsynced;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_entries_are_synced_despite_a_long_sync_interval() {
    let cluster = TestCluster::with_config(1, |config| {
        config.sync_every = Duration::MAX;
        config.trim.step_entries = u64::MAX;
        config.trim.step_bytes = u64::MAX;
    });
    // This read completes only after the bootstrap entries are applied.
    assert_eq!(read(cluster.member(ONE), "key").await, None);
    poll("a sync", || (cluster.slots[&ONE].engine.unsynced() == 0).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_cluster_defers_engine_syncs_but_a_single_voter_does_not() {
    let alone = TestCluster::new(1);
    let (quiet, leader) = TestCluster::with_leader(3).await;
    let synced =
        |cluster: &TestCluster, id| (cluster.slots[&id].engine.unsynced() == 0).then_some(());
    within("a write that stays unsynced during five syncs of the only voter", async {
        loop {
            write(quiet.member(leader), "key", "value").await;
            for _ in 0..5 {
                write(alone.member(ONE), "key", "value").await;
                poll("a sync", || synced(&alone, ONE)).await;
            }
            if synced(&quiet, leader).is_none() {
                break;
            }
        }
    })
    .await;
    poll("the sync that was put off", || synced(&quiet, leader)).await;
}
