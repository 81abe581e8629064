//! Conformance tests for fast failover when the leader has failed or is slow. They only apply to
//! implementations that return a [`FailoverTiming`](crate::FailoverTiming), and pass trivially on
//! others.
//!
//! A follower that is told that its leader is down "forgets" the leader, and so stops ignoring vote
//! requests. An "early campaign" requests pre-votes before the election timeout. In the simulated
//! cluster, a member in `held_disks` completes no writes, and `crash(n)` stops a member so that
//! only its first `n` pending writes survive.

use units::{NodeId, Term};

use super::peers::{isolate, others, request_read_index, status};
use super::{
    Cluster, ELECTION_TIMEOUT, HEARTBEAT, Make, Member, commands, elect, idle_for, propose,
    start_cluster, take_effects,
};
use crate::{Body, Config, Effect, ReadPolicy, Role};

/// If one follower is wrongly told that the leader is down, neither the leader nor the term
/// changes.
pub fn one_follower_that_forgets_deposes_nobody(make: Make) {
    run_with_leader(make, 3, with_defaults, |cluster, leader| {
        let term = status(cluster, leader).term;
        let followers = others(cluster, leader);
        assert!(!forget_leader(cluster, leader), "a leader does not forget itself");
        assert!(forget_leader(cluster, followers[0]));
        assert!(
            !forget_leader(cluster, followers[0]),
            "the follower has already forgotten the leader"
        );
        assert_eq!(status(cluster, followers[0]).leader, None);
        for id in cluster.ids() {
            campaign(cluster, id);
        }
        assert_eq!(role_and_term(cluster, leader), (Role::Leader, term));
        assert_eq!(role_and_term(cluster, followers[0]), (Role::PreCandidate, term));
        assert_eq!(role_and_term(cluster, followers[1]), (Role::Follower, term));
        idle_for(cluster, 1);
        for id in cluster.ids() {
            let status = status(cluster, id);
            assert_eq!((status.term, status.leader), (term, Some(leader)), "on member {id}");
        }
        // The follower has heard from the leader again, so it refuses to campaign early.
        campaign(cluster, followers[0]);
        assert_eq!(role_and_term(cluster, followers[0]), (Role::Follower, term));
    });
}

/// Once a quorum has forgotten the leader, a new one is elected without waiting for a timeout.
pub fn a_quorum_that_forgets_elects_at_once(make: Make) {
    for voters in [3, 5] {
        run_with_leader(make, voters, with_defaults, |cluster, old_leader| {
            let term = status(cluster, old_leader).term;
            let survivors = others(cluster, old_leader);
            cluster.member(old_leader).crash(usize::MAX);
            for id in &survivors[..=survivors.len() / 2] {
                assert!(forget_leader(cluster, *id));
            }
            campaign(cluster, survivors[0]);
            assert_eq!(role_and_term(cluster, survivors[0]), (Role::Leader, term.next()));
            propose(cluster, survivors[0], &["a"]).expect("the leader must accept the proposal");
            cluster.run();
            assert_eq!(commands(cluster, survivors[0]), ["a"]);
        });
    }
}

/// A member can campaign early again while it waits for pre-votes, and while it waits for votes.
pub fn an_early_campaign_can_be_repeated(make: Make) {
    run_with_leader(make, 3, with_defaults, |cluster, old_leader| {
        let term = status(cluster, old_leader).term;
        let survivors = others(cluster, old_leader);
        let candidate = survivors[0];
        let voter = survivors[1];
        cluster.member(old_leader).crash(usize::MAX);
        assert!(forget_leader(cluster, candidate));
        campaign(cluster, candidate);
        assert_eq!(role_and_term(cluster, candidate), (Role::PreCandidate, term));

        assert!(forget_leader(cluster, voter));
        cluster.held_disks.insert(voter);
        campaign(cluster, candidate);
        assert_eq!(role_and_term(cluster, candidate), (Role::Candidate, term.next()));

        // The vote is lost, because it never becomes durable.
        cluster.member(voter).crash(0);
        cluster.held_disks.clear();
        cluster.with(voter, Member::start);
        campaign(cluster, candidate);
        assert_eq!(role_and_term(cluster, candidate), (Role::Leader, term.next().next()));
    });
}

/// An early campaign that gets no responses does not delay the regular election.
pub fn an_early_campaign_leaves_the_timer_running(make: Make) {
    run_with_leader(make, 3, with_defaults, |cluster, leader| {
        let follower = others(cluster, leader)[0];
        isolate(cluster, follower);
        let deadline = cluster.member(follower).deadline();
        cluster.skip(&[follower], HEARTBEAT);
        assert!(forget_leader(cluster, follower));
        campaign(cluster, follower);
        assert_eq!(status(cluster, follower).role, Role::PreCandidate);
        assert_eq!(cluster.member(follower).deadline(), deadline);
    });
}

/// A follower does not forget its leader if reads are lease-based, or if a false failure report
/// could depose the leader.
pub fn a_leader_is_not_forgotten_if_that_is_unsafe(make: Make) {
    let settings: [fn(&mut Config); 3] =
        [with_lease_reads, without_pre_votes, without_check_quorum];
    for adjust in settings {
        run_with_leader(make, 3, adjust, |cluster, leader| {
            let follower = others(cluster, leader)[0];
            assert!(!forget_leader(cluster, follower));
            campaign(cluster, follower);
            let status = status(cluster, follower);
            assert_eq!((status.role, status.leader), (Role::Follower, Some(leader)));
        });
    }
}

/// A member whose leader has been silent for an election timeout can campaign early, but only with
/// pre-vote and `check_quorum` enabled.
pub fn an_early_campaign_needs_pre_votes_and_check_quorum(make: Make) {
    let check = |adjust: fn(&mut Config), expected: Role| {
        run_with_leader(make, 3, adjust, |cluster, leader| {
            let follower = others(cluster, leader)[0];
            isolate(cluster, follower);
            cluster.skip(&[follower], ELECTION_TIMEOUT);
            campaign(cluster, follower);
            assert_eq!(status(cluster, follower).role, expected);
        });
    };
    check(with_defaults, Role::PreCandidate);
    check(without_pre_votes, Role::Follower);
    check(without_check_quorum, Role::Follower);
}

/// While the leader's disk is stalled, entries still commit on its followers, and leadership can be
/// transferred to one of them.
pub fn a_transfer_needs_no_write_of_the_leader(make: Make) {
    run_with_leader(make, 3, with_defaults, |cluster, old_leader| {
        let followers = others(cluster, old_leader);
        let transferee = followers[0];
        cluster.held_disks.insert(old_leader);
        propose(cluster, old_leader, &["a"]).expect("the leader must accept the proposal");
        idle_for(cluster, 1);
        assert_eq!(commands(cluster, transferee), ["a"]);

        let result = cluster.call(old_leader, |consensus, now| consensus.transfer(now, transferee));
        assert_eq!(result, Some(Ok(())));
        cluster.run();
        assert_eq!(cluster.leader(), Some(transferee));
        assert_eq!(status(cluster, old_leader).leader, Some(transferee));
        propose(cluster, transferee, &["b"]).expect("the leader must accept the proposal");
        idle_for(cluster, 3);
        assert_eq!(cluster.leader(), Some(transferee));
        for id in followers {
            assert_eq!(commands(cluster, id), ["a", "b"], "on member {id}");
        }
        assert!(
            commands(cluster, old_leader).is_empty(),
            "the old leader must apply nothing while its disk is stalled"
        );
    });
}

/// Writes and reads complete without any timeout while one follower is unresponsive.
pub fn a_silent_follower_delays_nothing(make: Make) {
    run_with_leader(make, 3, with_defaults, |cluster, leader| {
        let followers = others(cluster, leader);
        isolate(cluster, followers[0]);
        for (count, id) in [(1, leader), (2, followers[1])] {
            propose(cluster, id, &["x"]).expect("a member with a leader must accept the proposal");
            cluster.run();
            assert_eq!(commands(cluster, id).len(), count, "on member {id}");
            cluster.seen.clear();
            request_read_index(cluster, id, id.0);
            cluster.run();
            let is_ready = |effect: &Effect| matches!(effect, Effect::ReadReady { .. });
            assert!(take_effects(cluster, id).iter().any(is_ready), "on member {id}");
        }
    });
}

/// A former leader whose disk is stalled acknowledges nothing. The new leader does not resend the
/// same entries to it with every read.
pub fn reads_do_not_flood_a_stalled_follower(make: Make) {
    run_with_leader(make, 3, with_defaults, |cluster, old_leader| {
        let transferee = others(cluster, old_leader)[0];
        cluster.held_disks.insert(old_leader);
        let result = cluster.call(old_leader, |consensus, now| consensus.transfer(now, transferee));
        assert_eq!(result, Some(Ok(())));
        cluster.run();
        propose(cluster, transferee, &["a"]).expect("the leader must accept the proposal");
        cluster.run();

        cluster.seen.clear();
        for ticket in 1..=10 {
            request_read_index(cluster, transferee, ticket);
            cluster.run();
        }
        let is_append = |effect: &Effect| match effect {
            Effect::Send(sent) => sent.to == old_leader && matches!(sent.body, Body::Append { .. }),
            _ => false,
        };
        let appends = take_effects(cluster, transferee).into_iter().filter(is_append).count();
        assert!(appends <= 1, "ten reads caused {appends} append messages; at most one is allowed");

        cluster.held_disks.clear();
        cluster.run();
        idle_for(cluster, 1);
        assert_eq!(commands(cluster, old_leader), ["a"]);
    });
}

/// Runs `test` on a cluster and its leader, if the implementation supports fast failover.
fn run_with_leader(
    make: Make,
    voters: u64,
    adjust: fn(&mut Config),
    test: impl FnOnce(&mut Cluster, NodeId),
) {
    let mut cluster = start_cluster(make, voters, adjust);
    let timing = cluster.call(NodeId(1), |consensus, _| consensus.failover_timing());
    if let Some(timing) = timing.expect("the member must be running") {
        assert_eq!((timing.heartbeat, timing.election_timeout), (HEARTBEAT, ELECTION_TIMEOUT));
        let leader = elect(&mut cluster);
        test(&mut cluster, leader);
    }
}

fn with_defaults(_: &mut Config) {}

fn with_lease_reads(config: &mut Config) {
    config.reads = ReadPolicy::Lease;
}

fn without_pre_votes(config: &mut Config) {
    config.pre_vote = false;
}

fn without_check_quorum(config: &mut Config) {
    config.check_quorum = false;
}

fn forget_leader(cluster: &mut Cluster, id: NodeId) -> bool {
    cluster
        .call(id, |consensus, now| consensus.forget_leader(now))
        .expect("the member must be running")
}

/// Campaigns early and delivers all messages. No time passes.
fn campaign(cluster: &mut Cluster, id: NodeId) {
    cluster.call(id, |consensus, now| consensus.campaign_early(now));
    cluster.run();
}

fn role_and_term(cluster: &mut Cluster, id: NodeId) -> (Role, Term) {
    let leadership = cluster
        .call(id, |consensus, _| consensus.leadership())
        .expect("the member must be running");
    (leadership.role, leadership.term)
}
