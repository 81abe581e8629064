//! Requests while the leader is lost. Requests and calls have no timeout that a test reaches.

use host::testing::ELECTION_TIMEOUT;
use host::{Cause, Config, Error, Handle, Inline, Keys};
use state::Verdict;
use tokio::time::timeout;
use units::NodeId;

use crate::elections::{NEVER, NOTICES_STALLS};
use crate::leases::{LEASE, grant};
use crate::world::{World, put, until_idle, until_status, within, write};

/// A TTL that no test outlasts.
const TTL_S: i64 = 3600;

/// Three idle members with a lease, their leader, and the followers.
async fn cluster(adjust: fn(&mut Config)) -> (World, NodeId, Vec<NodeId>) {
    let world = World::with(3, adjust);
    world.network.set_call_timeout(NEVER);
    let first = world.leader().await;
    within("a lease", world.member(first).execute(grant(TTL_S))).await.expect("it is granted");
    for (_, member) in world.running() {
        until_idle(member).await;
    }
    let leader = world.leader().await;
    let followers = world.running().map(|(id, _)| id).filter(|id| *id != leader).collect();
    (world, leader, followers)
}

fn patient(config: &mut Config) {
    config.request_timeout = NEVER;
}

/// Puts a value, reads, and renews the lease, all at once.
async fn use_member(member: &Handle, key: &str) {
    let (written, read, renewed) =
        tokio::join!(member.execute(put(key, "1")), member.linearize(), member.keep_alive(LEASE));
    assert!(matches!(written, Ok(Verdict::Put(_))), "{written:?}");
    assert_eq!((read, renewed), (Ok(()), Ok(Some(TTL_S))));
}

/// Waits until the member knows another leader.
async fn until_replaced(member: &Handle, former: NodeId) {
    let mut leading = member.watch_leading();
    let replaced = leading.wait_for(|seen| seen.leadership.leader.is_some_and(|id| id != former));
    drop(replaced.await.expect("the member runs"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_at_a_follower_and_at_the_leader_survive_a_cut_and_are_applied_once() {
    let (world, former, followers) = cluster(patient).await;
    for id in &followers {
        world.network.cut(former, *id);
        world.network.cut(*id, former);
    }
    let deposed = world.member(former);
    let at_follower = async {
        use_member(world.member(followers[0]), "follower").await;
        world.network.mend();
    };
    let left = deposed.time_to_live(LEASE, Keys::Omitted);
    let all = async { tokio::join!(use_member(deposed, "leader"), left, at_follower) };
    let ((), left, ()) = within("all answers", all).await;
    assert_eq!(left.map(|left| left.map(|left| left.ttl_s)), Ok(Some(TTL_S)));
    for (_, member) in world.running() {
        // A repeated proposal would precede this one.
        within("a write", member.execute(put("last", "1"))).await.expect("there is a leader");
    }
    assert_eq!(within("a read", deposed.linearize()).await, Ok(()));
    // The first revision, two puts during the cut, and three after it.
    assert_eq!(deposed.published().snapshot.revision().0, 6);
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alives_that_a_leader_does_not_answer_go_to_its_successor() {
    let (world, former, followers) = cluster(|config| {
        patient(config);
        config.inline = Inline { apply: false, keep: false };
    })
    .await;
    let (stuck, follower) = (world.member(former), world.member(followers[0]));
    world.seats[&former].stall.begin();
    write(follower, "a", "1").await;
    until_status(stuck, "an entry that is not applied", |commit, applied| commit > applied).await;
    let transfer = async {
        while stuck.transfer(followers[1]).await == Err(Error::TimedOut(Cause::Transfer)) {}
    };
    let all = async { tokio::join!(stuck.keep_alive(LEASE), follower.keep_alive(LEASE), transfer) };
    let (here, there, ()) = within("both renewals", all).await;
    world.seats[&former].stall.end();
    assert_eq!((here, there), (Ok(Some(TTL_S)), Ok(Some(TTL_S))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_reported_as_down_is_replaced_without_an_election_timeout() {
    let (mut world, former, followers) = cluster(patient).await;
    world.adjust(|config| {
        patient(config);
        config.consensus.election_timeout = NEVER;
    });
    for id in &followers {
        world.crash_and_restart(*id);
        write(world.member(*id), "a", "1").await;
    }
    world.kill(former);
    let follower = world.member(followers[0]);
    // A late frame of the leader cancels a report.
    let report = async {
        loop {
            followers.iter().for_each(|id| world.network.report_down(former, *id));
            if timeout(ELECTION_TIMEOUT, until_replaced(follower, former)).await.is_ok() {
                break;
            }
        }
    };
    within("an election", async { tokio::join!(use_member(follower, "b"), report) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_log_stalls_hands_over() {
    let (world, former, followers) = cluster(|config| {
        patient(config);
        config.consensus.election_timeout = NOTICES_STALLS;
    })
    .await;
    let follower = world.member(followers[0]);
    world.seats[&former].log_stall.begin();
    within("answers during the stall", use_member(follower, "a")).await;
    within("another leader", until_replaced(follower, former)).await;
    within("answers of the next leader", use_member(follower, "b")).await;
    world.seats[&former].log_stall.end();
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_does_not_choose_a_successor_that_lags() {
    for (lagging, current) in [(0, 1), (1, 0)] {
        let (mut world, former, followers) = cluster(|config| {
            patient(config);
            config.consensus.election_timeout = harness::PATIENCE;
        })
        .await;
        world.network.lose(former, followers[lagging], usize::MAX);
        write(world.member(former), "a", "1").await;
        // The lagging member could never accept a transfer, so the stop would not end in time.
        world.stop(former).await;
        assert_eq!(world.leader().await, followers[current]);
    }
}
