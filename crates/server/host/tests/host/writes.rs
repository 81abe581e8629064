//! Writes and reads, while members stop and start.

use std::time::Duration;

use host::{Error, StopReason};
use state::{Command, Refusal, Verdict};
use units::NodeId;

use crate::world::{World, local, poll, put, read, until, value_in, within, write};

const ONE: NodeId = NodeId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_writes_and_reads() {
    let world = World::new(1);
    let member = world.member(ONE);
    write(member, "a", "1").await;
    write(member, "a", "2").await;
    assert_eq!(read(member, "a").await.as_deref(), Some("2"));
    assert_eq!(read(member, "b").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_writes_and_reads() {
    let (world, _) = World::with_leader(3).await;
    for (id, member) in world.running() {
        write(member, &format!("key-{id}"), "value").await;
        for (_, other) in world.running() {
            assert_eq!(read(other, &format!("key-{id}")).await.as_deref(), Some("value"));
        }
    }
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_write_at_once() {
    let (world, _) = World::with_leader(3).await;
    let mut writers = Vec::new();
    for (id, member) in world.running() {
        for number in 0..100 {
            let member = member.clone();
            let key = format!("{id}-{number}");
            writers.push(tokio::spawn(async move { write(&member, &key, "value").await }));
        }
    }
    for writer in writers {
        within("a writer", writer).await.expect("it does not panic");
    }
    for (_, member) in world.running() {
        assert_eq!(read(member, "1-99").await.as_deref(), Some("value"));
        assert_eq!(member.published().snapshot.revision().0, 301);
    }
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_hands_over() {
    // A member that stops waits for its successor for this time.
    let mut world = World::with(3, |config| config.consensus.election_timeout = harness::PATIENCE);
    let former = world.leader().await;
    write(world.member(former), "a", "1").await;
    let term = world.member(world.other_than(former)).leading().leadership.term;
    world.stop(former).await;
    let stays = world.other_than(former);
    let leader = world.leader().await;
    assert_ne!(leader, former);
    assert_eq!(world.member(stays).leading().leadership.term, term.next(), "one election");
    write(world.member(stays), "a", "2").await;
    world.start(former);
    assert_eq!(read(world.member(former), "a").await.as_deref(), Some("2"));
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_killed_is_replaced_and_nothing_is_lost() {
    let mut world = World::new(3);
    for round in 0..3 {
        let former = world.leader().await;
        let value = format!("{round}");
        write(world.member(former), "a", &value).await;
        world.kill(former);
        let stays = world.other_than(former);
        assert_eq!(read(world.member(stays), "a").await, Some(value.clone()));
        write(world.member(stays), "b", &value).await;
        world.start(former);
        assert_eq!(read(world.member(former), "b").await, Some(value));
    }
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_may_lose_power_at_once() {
    let (mut world, _) = World::with_leader(3).await;
    for number in 0..100 {
        write(world.member(ONE), &format!("{number}"), "value").await;
    }
    let ids = [1, 2, 3].map(NodeId);
    ids.into_iter().for_each(|id| world.kill(id));
    ids.into_iter().for_each(|id| world.start(id));
    for number in 0..100 {
        let key = format!("{number}");
        assert_eq!(read(world.member(ONE), &key).await.as_deref(), Some("value"), "{key}");
    }
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_writes_nothing_and_reads_only_the_past() {
    let (world, leader) = World::with_leader(3).await;
    write(world.member(leader), "a", "1").await;
    let alone = world.other_than(leader);
    until(world.member(alone), "the write", |seen| value_in(seen, "a").is_some()).await;
    for (id, _) in world.running().filter(|(id, _)| *id != alone) {
        world.network.cut(id, alone);
        world.network.cut(alone, id);
    }
    write(world.member(leader), "a", "2").await;
    let mut leading = world.member(alone).watch_leading();
    let gone = leading.wait_for(|leading| leading.leadership.leader.is_none());
    drop(within("the leader to be missed", gone).await);
    let member = world.member(alone);
    let (write, read) = tokio::join!(member.execute(put("a", "3")), member.linearize());
    assert!(matches!(write, Err(Error::NoLeader)), "{write:?}");
    assert!(matches!(read, Err(Error::TimedOut(_))), "{read:?}");
    assert_eq!(local(member, "a").as_deref(), Some("1"));
    world.network.mend();
    world.leader().await;
    assert_eq!(crate::world::read(member, "a").await.as_deref(), Some("2"));
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_waits_until_a_leader_is_elected() {
    let mut world = World::new(3);
    let ids = [1, 2, 3].map(NodeId);
    world.leader().await;
    for id in &ids[1..] {
        world.stop(*id).await;
    }
    let mut leading = world.member(ONE).watch_leading();
    let gone = leading.wait_for(|leading| leading.leadership.leader.is_none());
    drop(within("the leader to be missed", gone).await);
    let member = world.member(ONE).clone();
    let waiting = tokio::spawn(async move { member.execute(put("late", "1")).await });
    ids[1..].iter().for_each(|id| world.start(*id));
    let outcome = within("the write", waiting).await.expect("it does not panic");
    assert!(matches!(outcome, Ok(Verdict::Put(_))), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_reach_their_caller() {
    let world = World::new(1);
    let member = world.member(ONE);
    let mut revoke = Command::default();
    revoke.lease_revoke.get_or_insert_default().id = 7;
    let refused = within("an answer", member.execute(revoke)).await;
    assert_eq!(refused, Err(Error::Refused(Refusal::LeaseNotFound)));
    let large = "x".repeat(2_000_000);
    let refused = within("an answer", member.execute(put("a", &large))).await;
    assert_eq!(refused, Err(Error::TooLarge));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_member_refuses_requests() {
    let mut world = World::new(1);
    let member = world.member(ONE).clone();
    write(&member, "a", "1").await;
    world.stop(ONE).await;
    assert_eq!(member.execute(put("a", "2")).await, Err(Error::Stopped));
    assert_eq!(member.linearize().await, Err(Error::Stopped));
    assert!(member.watch().is_err());
    assert_eq!(member.stopped().await, StopReason::Requested);
    world.start(ONE);
    assert_eq!(read(world.member(ONE), "a").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_proposal_fails_when_the_member_stops() {
    let (mut world, _) = World::with_leader(3).await;
    world.stop(NodeId(2)).await;
    world.stop(NodeId(3)).await;
    let member = world.member(ONE).clone();
    let waiting = tokio::spawn(async move { member.execute(put("a", "1")).await });
    tokio::task::yield_now().await;
    world.stop(ONE).await;
    let outcome = within("an answer", waiting).await.expect("it does not panic");
    assert_eq!(outcome, Err(Error::Stopped));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_trimmed_behind_the_engine() {
    let mut world = World::new(1);
    world.write_until_trimmed(&[ONE]).await;
    assert_eq!(read(world.member(ONE), "many").await.as_deref(), Some("199"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_bytes_in_few_entries_make_the_engine_sync_early() {
    let world = World::with(1, |config| {
        config.sync_every = Duration::MAX;
        (config.trim.step_entries, config.trim.step_bytes) = (u64::MAX, 10_000);
    });
    let (value, mut before, mut syncs) = ("x".repeat(1_000), 0, 0);
    within("syncs", async {
        // Two syncs belong to the start and to its entries.
        while syncs < 3 {
            write(world.member(ONE), "key", &value).await;
            let unsynced = world.seats[&ONE].engine.unsynced();
            syncs += usize::from(unsynced <= before);
            before = unsynced;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_interval_does_not_delay_the_first_entries_of_a_new_member() {
    let world = World::with(1, |config| {
        config.sync_every = Duration::MAX;
        (config.trim.step_entries, config.trim.step_bytes) = (u64::MAX, u64::MAX);
    });
    // This read follows those entries.
    assert_eq!(read(world.member(ONE), "key").await, None);
    poll("a sync", || (world.seats[&ONE].engine.unsynced() == 0).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_cluster_puts_off_its_syncs_and_the_only_voter_does_not() {
    let (alone, (cluster, leader)) = (World::new(1), World::with_leader(3).await);
    let synced = |world: &World, id| (world.seats[&id].engine.unsynced() == 0).then_some(());
    within("a write that stays unsynced during five syncs of the only voter", async {
        loop {
            write(cluster.member(leader), "key", "value").await;
            for _ in 0..5 {
                write(alone.member(ONE), "key", "value").await;
                poll("a sync", || synced(&alone, ONE)).await;
            }
            if synced(&cluster, leader).is_none() {
                break;
            }
        }
    })
    .await;
    poll("the sync that was put off", || synced(&cluster, leader)).await;
}
