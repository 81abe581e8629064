//! Tests adding, promoting and removing members.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use consensus::Role;
use host::{Error, MemberHandle, StopReason};
use state::{Member, MemberChange, Refusal, Version};
use units::NodeId;

use crate::cluster::{
    TestCluster, member, poll, read, retry_on_timeout, until, value_in, within, write,
};
use crate::elections::NEVER;

const NEW: NodeId = NodeId(4);

fn add_learner(id: NodeId) -> MemberChange {
    MemberChange::Add(Member { is_learner: true, ..member(id) })
}

/// Retries a membership change until it is allowed, because members must have been connected for a
/// while.
async fn change(cluster: &TestCluster, at: NodeId, change: MemberChange) {
    within("a change of members", async {
        loop {
            match cluster.member(at).cluster().change_members(change.clone()).await {
                Ok(_) => return,
                Err(
                    Error::Unhealthy
                    | Error::NotEnoughStarted
                    | Error::LearnerNotReady
                    | Error::TimedOut(_),
                ) => tokio::task::yield_now().await,
                Err(error) => panic!("the change failed: {error}"),
            }
        }
    })
    .await;
}

/// Waits until every member has published its name, and sees the names of all others.
async fn wait_until_all_published(cluster: &TestCluster) {
    let have_names = |state: &state::Published| {
        state.members.current.values().all(|member| !member.name.is_empty())
    };
    for (_, member) in cluster.running() {
        within("it to be known", member.ready()).await.expect("it runs");
        until(member, "all names", have_names).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_election_does_not_wait_for_a_whole_election_timeout() {
    let cluster = TestCluster::with_config(3, |config| config.consensus.election_timeout = NEVER);
    let campaigns =
        |member: &MemberHandle| member.cluster().leader_status().leadership.role != Role::Follower;
    poll("a campaign", || cluster.running().find(|(_, member)| campaigns(member))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_publish_their_names_urls_and_version() {
    let cluster = TestCluster::new(3);
    for (id, member) in cluster.running() {
        within("it to be known", member.ready()).await.expect("it runs");
        let known = member.cluster().published().members.current[&id].clone();
        assert_eq!(known.name, format!("member-{id}"));
        assert_eq!(known.client_urls, [format!("client://{id}")]);
    }
    let version = Version { major: 3, minor: 7, patch: 0 };
    for (_, member) in cluster.running() {
        let agreed = |state: &state::Published| state.cluster_version == Some(version);
        until(member, "the cluster's version", agreed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_joins_and_is_promoted() {
    let (mut cluster, leader) = TestCluster::with_leader(3).await;
    write(cluster.member(leader), "a", "1").await;
    change(&cluster, leader, add_learner(NEW)).await;
    cluster.join(NEW);
    within("it to be known", cluster.member(NEW).ready()).await.expect("it runs");
    until(cluster.member(NEW), "the write", |state| value_in(state, "a").is_some()).await;
    // Only the leader knows whether the learner is ready, so the follower forwards the request.
    let other = cluster.other_than(leader);
    change(&cluster, other, MemberChange::Promote { id: NEW }).await;
    let voters = |state: &state::Published| state.conf_state.voters.contains(&NEW);
    until(cluster.member(NEW), "the promotion", voters).await;
    write(cluster.member(NEW), "a", "2").await;
    assert_eq!(read(cluster.member(leader), "a").await.as_deref(), Some("2"));
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_membership_change_can_immediately_follow_the_previous_one() {
    let cluster = TestCluster::with_config(1, |config| config.inline.apply = false);
    let one = cluster.leader().await;
    for round in 0..1000 {
        let refused =
            cluster.member(one).cluster().change_members(MemberChange::Remove { id: NEW }).await;
        assert_eq!(refused.err(), Some(Error::Refused(Refusal::MemberNotFound)), "{round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_addition_waits_for_connections_that_are_almost_old_enough() {
    let (cluster, leader) = TestCluster::with_leader(3).await;
    wait_until_all_published(&cluster).await;
    let set_age = |age_ms| {
        *cluster.transports.connection_age.lock() = Some(Duration::from_millis(age_ms));
    };
    let add = || cluster.member(leader).cluster().change_members(MemberChange::Add(member(NEW)));
    // Connections that keep breaking never reach the required five seconds.
    set_age(4_900);
    assert_eq!(add().await.err(), Some(Error::Unhealthy));

    let mut adding = pin!(add());
    assert!(adding.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    set_age(5_000);
    assert_ne!(adding.await.err(), Some(Error::Unhealthy));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_stops() {
    let (cluster, leader) = TestCluster::with_leader(3).await;
    wait_until_all_published(&cluster).await;
    let removed_id = cluster.other_than(leader);
    change(&cluster, leader, MemberChange::Remove { id: removed_id }).await;
    assert_eq!(within("its end", cluster.member(removed_id).stopped()).await, StopReason::Removed);
    write(cluster.member(leader), "a", "1").await;
    let refused = cluster
        .member(leader)
        .cluster()
        .change_members(MemberChange::Add(member(removed_id)))
        .await;
    // The ID of a removed member is never reused. The change may also be rejected because the
    // members have not been connected long enough.
    let refusals = [Error::Refused(Refusal::MemberNotFound), Error::Unhealthy];
    assert!(refused.is_err_and(|error| refusals.contains(&error)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_leader_stops_and_another_one_is_elected() {
    let (mut cluster, leader) = TestCluster::with_leader(3).await;
    wait_until_all_published(&cluster).await;
    change(&cluster, leader, MemberChange::Remove { id: leader }).await;
    assert_eq!(within("its end", cluster.member(leader).stopped()).await, StopReason::Removed);
    cluster.kill(leader);
    assert!(matches!(cluster.try_start(leader), Err(StopReason::Removed)), "it cannot come back");
    write(cluster.member(cluster.other_than(leader)), "a", "1").await;
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_could_cost_the_quorum_are_refused() {
    let (mut cluster, leader) = TestCluster::with_leader(3).await;
    wait_until_all_published(&cluster).await;
    let down = cluster.other_than(leader);
    cluster.kill(down);
    let survivor =
        cluster.running().map(|(id, _)| id).find(|id| *id != leader).expect("three less one");
    let removed = cluster
        .member(leader)
        .cluster()
        .change_members(MemberChange::Remove { id: survivor })
        .await;
    assert_eq!(removed.err(), Some(Error::Unhealthy));
    let added =
        cluster.member(leader).cluster().change_members(MemberChange::Add(member(NEW))).await;
    assert_eq!(added.err(), Some(Error::Unhealthy));
    let promoted = cluster
        .member(leader)
        .cluster()
        .change_members(MemberChange::Promote { id: survivor })
        .await;
    assert_eq!(promoted.err(), Some(Error::Refused(Refusal::MemberNotLearner)));
    let promoted = retry_on_timeout(|| {
        cluster.member(survivor).cluster().change_members(MemberChange::Promote { id: NEW })
    })
    .await;
    assert_eq!(promoted.err(), Some(Error::Refused(Refusal::MemberNotFound)));
    // A member that is disconnected can be removed.
    change(&cluster, leader, MemberChange::Remove { id: down }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_to_the_named_voter() {
    let (cluster, leader) = TestCluster::with_leader(3).await;
    let next = cluster.other_than(leader);
    assert_eq!(cluster.member(next).cluster().transfer_leader(next).await, Err(Error::NotLeader));
    assert_eq!(
        cluster.member(leader).cluster().transfer_leader(NEW).await,
        Err(Error::BadTransferee)
    );
    within("a transfer", cluster.member(leader).cluster().transfer_leader(next))
        .await
        .expect("it is a voter");
    assert_eq!(cluster.leader().await, next);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_has_stopped_or_hangs_is_not_promoted_automatically() {
    let [leader, stopped, hanging, healthy] = [1, 2, 3, 4].map(NodeId);
    let mut cluster = TestCluster::with_config(1, |config| config.state.learners_max = 3);
    write(cluster.member(leader), "a", "1").await;
    cluster.adjust(|config| {
        config.state.learners_max = 3;
        config.checks.learners = Some(Duration::from_millis(100));
        config.request_timeout = Duration::from_secs(1);
        // Without inline applies, a learner whose engine hangs still receives the log.
        config.inline.apply = false;
    });
    for id in [stopped, hanging, healthy] {
        change(&cluster, leader, add_learner(id)).await;
        cluster.join(id);
        within("it to be known", cluster.member(id).ready()).await.expect("it runs");
    }
    // The leader promotes automatically only after this restart, and considers the healthy learner
    // last.
    cluster.stop(leader).await;
    cluster.stop(stopped).await;
    cluster.slots[&hanging].stall.begin();
    cluster.start(leader);
    until(cluster.member(leader), "a promotion", |state| state.members.voters() > 1).await;
    let members = cluster.member(leader).cluster().published().members.clone();
    cluster.slots[&hanging].stall.end();
    let learners = [stopped, hanging, healthy].map(|id| members.current[&id].is_learner);
    assert_eq!(learners, [true, true, false]);
}
