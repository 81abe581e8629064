//! Adding, promoting and removing members.

use std::time::Duration;

use consensus::Role;
use host::{Ending, Error, Handle, StopReason};
use state::{Member, MemberChange, Refusal, Version};
use units::NodeId;

use crate::elections::NEVER;
use crate::world::{World, in_time, member, poll, read, until, value_in, within, write};

const NEW: NodeId = NodeId(4);

fn learner(id: NodeId) -> MemberChange {
    MemberChange::Add(Member { is_learner: true, ..member(id) })
}

/// Repeats a change until it is allowed, because members must have been connected for a while.
async fn change(world: &World, at: NodeId, change: MemberChange) {
    within("a change of members", async {
        loop {
            match world.member(at).change(change.clone()).await {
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

/// Waits until every member knows that all members have started.
async fn all_are_known(world: &World) {
    let have_names = |seen: &state::Published| {
        seen.members.current.values().all(|member| !member.name.is_empty())
    };
    for (_, member) in world.running() {
        within("it to be known", member.ready()).await.expect("it runs");
        until(member, "all names", have_names).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_start_together_do_not_wait_as_if_they_had_lost_a_leader() {
    let world = World::with(3, |config| config.consensus.election_timeout = NEVER);
    let campaigns = |member: &Handle| member.leading().leadership.role != Role::Follower;
    poll("a campaign", || world.running().find(|(_, member)| campaigns(member))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_make_themselves_known() {
    let world = World::new(3);
    for (id, member) in world.running() {
        within("it to be known", member.ready()).await.expect("it runs");
        let known = member.published().members.current[&id].clone();
        assert_eq!(known.name, format!("member-{id}"));
        assert_eq!(known.client_urls, [format!("client://{id}")]);
    }
    let version = Version { major: 3, minor: 7, patch: 0 };
    for (_, member) in world.running() {
        let agreed = |seen: &state::Published| seen.cluster_version == Some(version);
        until(member, "the cluster's version", agreed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_joins_and_is_promoted() {
    let (mut world, leader) = World::with_leader(3).await;
    write(world.member(leader), "a", "1").await;
    change(&world, leader, learner(NEW)).await;
    world.join(NEW);
    within("it to be known", world.member(NEW).ready()).await.expect("it runs");
    until(world.member(NEW), "the write", |seen| value_in(seen, "a").is_some()).await;
    // Only the leader knows whether the learner is ready; other members ask it.
    let other = world.other_than(leader);
    change(&world, other, MemberChange::Promote { id: NEW }).await;
    let voters = |seen: &state::Published| seen.conf_state.voters.contains(&NEW);
    until(world.member(NEW), "the promotion", voters).await;
    write(world.member(NEW), "a", "2").await;
    assert_eq!(read(world.member(leader), "a").await.as_deref(), Some("2"));
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_can_follow_the_answer_to_the_previous_one_at_once() {
    let world = World::with(1, |config| config.inline.apply = false);
    let one = world.leader().await;
    for round in 0..1000 {
        let refused = world.member(one).change(MemberChange::Remove { id: NEW }).await;
        assert_eq!(refused.err(), Some(Error::Refused(Refusal::MemberNotFound)), "{round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_ends() {
    let (world, leader) = World::with_leader(3).await;
    all_are_known(&world).await;
    let gone = world.other_than(leader);
    change(&world, leader, MemberChange::Remove { id: gone }).await;
    assert_eq!(within("its end", world.member(gone).stopped()).await, StopReason::Removed);
    write(world.member(leader), "a", "1").await;
    let refused = world.member(leader).change(MemberChange::Add(member(gone))).await;
    // The id of a removed member is never used again. The change may also be refused because
    // members were not connected long enough.
    let refusals = [Error::Refused(Refusal::MemberNotFound), Error::Unhealthy];
    assert!(refused.is_err_and(|error| refusals.contains(&error)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_leader_ends_and_another_one_is_elected() {
    let (mut world, leader) = World::with_leader(3).await;
    all_are_known(&world).await;
    change(&world, leader, MemberChange::Remove { id: leader }).await;
    assert_eq!(within("its end", world.member(leader).stopped()).await, StopReason::Removed);
    world.kill(leader);
    assert!(matches!(world.try_start(leader), Err(Ending::Removed)), "it cannot come back");
    write(world.member(world.other_than(leader)), "a", "1").await;
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_could_cost_the_quorum_are_refused() {
    let (mut world, leader) = World::with_leader(3).await;
    all_are_known(&world).await;
    let gone = world.other_than(leader);
    world.kill(gone);
    let stays = world.running().map(|(id, _)| id).find(|id| *id != leader).expect("three less one");
    let removed = world.member(leader).change(MemberChange::Remove { id: stays }).await;
    assert_eq!(removed.err(), Some(Error::Unhealthy));
    let added = world.member(leader).change(MemberChange::Add(member(NEW))).await;
    assert_eq!(added.err(), Some(Error::Unhealthy));
    let promoted = world.member(leader).change(MemberChange::Promote { id: stays }).await;
    assert_eq!(promoted.err(), Some(Error::Refused(Refusal::MemberNotLearner)));
    let promoted = in_time(|| world.member(stays).change(MemberChange::Promote { id: NEW })).await;
    assert_eq!(promoted.err(), Some(Error::Refused(Refusal::MemberNotFound)));
    // A member that is disconnected can be removed.
    change(&world, leader, MemberChange::Remove { id: gone }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_to_the_named_voter() {
    let (world, leader) = World::with_leader(3).await;
    let next = world.other_than(leader);
    assert_eq!(world.member(next).transfer(next).await, Err(Error::NotLeader));
    assert_eq!(world.member(leader).transfer(NEW).await, Err(Error::BadTransferee));
    within("a transfer", world.member(leader).transfer(next)).await.expect("it is a voter");
    assert_eq!(world.leader().await, next);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_has_stopped_or_hangs_is_not_promoted_automatically() {
    let [leader, stopped, hanging, healthy] = [1, 2, 3, 4].map(NodeId);
    let mut world = World::with(1, |config| config.state.learners_max = 3);
    write(world.member(leader), "a", "1").await;
    world.adjust(|config| {
        config.state.learners_max = 3;
        config.checks.learners = Some(Duration::from_millis(100));
        config.request_timeout = Duration::from_secs(1);
        // A learner whose engine hangs then still receives the log.
        config.inline.apply = false;
    });
    for id in [stopped, hanging, healthy] {
        change(&world, leader, learner(id)).await;
        world.join(id);
        within("it to be known", world.member(id).ready()).await.expect("it runs");
    }
    // The leader promotes only after this restart, and looks at the healthy learner last.
    world.stop(leader).await;
    world.stop(stopped).await;
    world.seats[&hanging].stall.begin();
    world.start(leader);
    until(world.member(leader), "a promotion", |seen| seen.members.voters() > 1).await;
    let members = world.member(leader).published().members.clone();
    world.seats[&hanging].stall.end();
    let learners = [stopped, hanging, healthy].map(|id| members.current[&id].is_learner);
    assert_eq!(learners, [true, true, false]);
}
