//! Tests of early elections. Times are in milliseconds. The heartbeat interval is 100, and the
//! election timeout is 1,000.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Body, FailoverTiming, Leadership, Message, Role};
use units::{ConfState, Index, NodeId, Position, Term, Time};

use super::EarlyElectionStep::{Campaign, ForgetLeader};
use super::{EarlyElection, EarlyElectionStep, REPORTS_MAX};

/// The term in which member 1 leads.
const TERM: u64 = 5;

struct Follower {
    election: EarlyElection,
    conf: ConfState,
    /// The result that consensus returns from `forget_leader`.
    can_forget_leader: bool,
    now: Time,
}

impl Follower {
    /// Creates a follower of member 1, in a cluster with the voters `1..=voters`.
    fn new(id: u64, voters: u64) -> Self {
        let timing = FailoverTiming::new(Duration::from_millis(100), Duration::from_secs(1));
        let mut follower = Self {
            election: EarlyElection::new(NodeId(id), timing),
            conf: ConfState { voters: (1..=voters).map(NodeId).collect(), ..ConfState::default() },
            can_forget_leader: true,
            now: Time::ZERO,
        };
        follower.set_leadership(TERM, Some(1));
        follower
    }

    /// Like `new`, with the leader reported down at time 0.
    fn after_report(id: u64, voters: u64) -> Self {
        let mut follower = Self::new(id, voters);
        follower.report_down(1);
        follower
    }

    /// Creates member 2 of three, which has seen member 3 go down at time 0, and a leader heartbeat
    /// at time 100.
    fn after_restart_of_peer() -> Self {
        let mut follower = Self::new(2, 3);
        follower.report_down(3);
        follower.run(100);
        follower.receive_heartbeat(1, TERM);
        follower
    }

    fn report_down(&mut self, peer: u64) {
        self.election.handle_peer_down(self.now, NodeId(peer));
    }

    fn set_leadership(&mut self, term: u64, leader: Option<u64>) {
        let leadership =
            Leadership { term: Term(term), leader: leader.map(NodeId), role: Role::Follower };
        self.election.observe_leadership(self.now, leadership);
    }

    fn receive(&mut self, from: u64, term: u64, body: Body) {
        let from = NodeId(from);
        let to = self.election.id;
        self.election
            .observe_received(self.now, &Message { from, to, term: Some(Term(term)), body });
    }

    fn receive_heartbeat(&mut self, from: u64, term: u64) {
        self.receive(from, term, Body::Heartbeat { commit: Index(0), context: Bytes::new() });
    }

    fn receive_pre_vote(&mut self, from: u64, term: u64) {
        let last = Position::default();
        self.receive(from, term, Body::PreVote { last, transfer: false, committed: last });
    }

    fn grant(&mut self, candidate: u64, term: u64) {
        let response = Body::PreVoteAnswer { granted: true, committed: Position::default() };
        self.respond(candidate, term, response);
    }

    fn reject(&mut self, candidate: u64, term: u64) {
        let response = Body::PreVoteAnswer { granted: false, committed: Position::default() };
        self.respond(candidate, term, response);
    }

    fn respond(&mut self, candidate: u64, term: u64, body: Body) {
        self.receive_pre_vote(candidate, term);
        let from = self.election.id;
        let to = NodeId(candidate);
        self.election.observe_sent(self.now, &Message { from, to, term: Some(Term(term)), body });
    }

    /// Advances the clock to `end`, and performs the steps as the node would. Returns each step
    /// with its time.
    fn run(&mut self, end: u64) -> Vec<(u128, EarlyElectionStep)> {
        let end = Time(Duration::from_millis(end));
        let mut steps = Vec::new();
        while let Some(at) = self.election.deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            while let Some(step) = self.election.next_step(self.now, &self.conf) {
                steps.push((self.now.0.as_millis(), step));
                if step == ForgetLeader {
                    self.election.finish_forgetting(self.now, self.can_forget_leader);
                    self.set_leadership(
                        self.election.term.0,
                        (!self.can_forget_leader).then_some(1),
                    );
                }
            }
            assert!(self.election.deadline().is_none_or(|at| at > self.now));
        }
        self.now = end;
        steps
    }
}

#[test]
fn voters_campaign_in_the_order_of_their_ids() {
    for (id, first) in [(2, 20), (3, 50), (4, 80), (5, 110)] {
        let steps = Follower::after_report(id, 5).run(239);
        assert_eq!(steps, [(20, ForgetLeader), (first, Campaign), (first + 120, Campaign)]);
    }
}

#[test]
fn early_campaigns_stop_after_an_election_timeout() {
    let mut follower = Follower::after_report(2, 3);
    assert_eq!(follower.run(10_000).last(), Some(&(980, Campaign)));
    assert_eq!(follower.election.deadline(), None);
}

#[test]
fn a_late_timer_does_not_make_up_for_missed_slots() {
    let mut follower = Follower::after_report(2, 3);
    follower.run(20);
    follower.now = Time(Duration::from_millis(500));
    assert_eq!(follower.run(560), [(500, Campaign), (560, Campaign)]);
}

#[test]
fn a_report_about_a_non_leader_starts_no_election() {
    let mut follower = Follower::new(2, 3);
    follower.report_down(3);
    assert_eq!(follower.run(10_000), []);
    let mut leader = Follower::new(1, 3);
    leader.report_down(1);
    assert_eq!(leader.run(10_000), []);
}

#[test]
fn a_second_report_does_not_extend_the_wait() {
    let mut follower = Follower::after_report(3, 3);
    follower.run(10);
    follower.report_down(1);
    assert_eq!(follower.run(20), [(20, ForgetLeader)]);
}

#[test]
fn any_message_from_the_leader_cancels_a_report() {
    let mut follower = Follower::after_report(2, 3);
    follower.run(19);
    follower.receive(1, TERM, Body::TimeoutNow);
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn messages_from_followers_and_former_leaders_do_not_cancel_a_report() {
    let mut follower = Follower::after_report(3, 3);
    follower.receive(2, TERM, Body::AppendAccepted { matched: Index(0) });
    follower.receive_heartbeat(2, TERM - 1);
    assert_eq!(follower.run(20), [(20, ForgetLeader)]);
}

#[test]
fn a_new_leader_is_not_forgotten_in_place_of_the_reported_one() {
    let mut follower = Follower::after_report(2, 3);
    follower.receive_heartbeat(3, TERM + 1);
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn a_report_counts_before_its_leader_is_announced() {
    let mut follower = Follower::new(2, 3);
    follower.receive_heartbeat(3, TERM + 1);
    follower.report_down(3);
    follower.set_leadership(TERM + 1, Some(3));
    assert_eq!(follower.run(50), [(20, ForgetLeader), (50, Campaign)]);
}

#[test]
fn the_leader_is_kept_if_the_live_voters_are_not_a_quorum() {
    let mut follower = Follower::after_report(2, 3);
    follower.run(19);
    follower.report_down(3);
    assert_eq!(follower.run(10_000), []);
    assert_eq!(Follower::after_report(2, 2).run(10_000), []);

    let mut follower = Follower::after_report(3, 5);
    follower.report_down(5);
    assert_eq!(follower.run(20), [(20, ForgetLeader)]);
    follower.report_down(4);
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn a_report_expires_after_an_election_timeout() {
    for (at, count) in [(979, 0), (980, 1)] {
        let mut follower = Follower::new(3, 3);
        follower.report_down(2);
        follower.run(at);
        follower.report_down(1);
        assert_eq!(follower.run(at + 20).len(), count, "at {at}");
    }
}

#[test]
fn a_message_from_a_peer_clears_its_report() {
    // The message arrives either while the follower waits for the leader, or afterwards.
    for (arrival, at) in [(110, 120), (150, 150)] {
        let mut follower = Follower::after_restart_of_peer();
        follower.report_down(1);
        assert_eq!(follower.run(arrival), []);
        follower.receive_pre_vote(3, TERM + 1);
        assert_eq!(follower.run(160), [(at, ForgetLeader), (at, Campaign)]);
    }
}

#[test]
fn a_returning_peer_starts_no_election_if_the_leader_is_back_too() {
    let mut follower = Follower::after_restart_of_peer();
    follower.report_down(1);
    assert_eq!(follower.run(150), []);
    follower.receive_heartbeat(1, TERM);
    follower.receive_pre_vote(3, TERM + 1);
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn a_returning_peer_starts_no_early_election_after_the_election_timeout() {
    let mut follower = Follower::after_restart_of_peer();
    follower.report_down(1);
    assert_eq!(follower.run(1_100), []);
    follower.grant(3, TERM + 1);
    assert_eq!(follower.run(10_000), []);
}

/// A proxy that carries all connections restarts, and the leader is the last to reconnect.
#[test]
fn a_peer_that_was_lost_together_with_the_leader_stays_reported() {
    for arrival in [110, 200] {
        let mut follower = Follower::new(2, 3);
        follower.run(100);
        follower.receive_heartbeat(1, TERM);
        follower.report_down(3);
        follower.report_down(1);
        assert_eq!(follower.run(arrival), []);
        follower.receive_pre_vote(3, TERM + 1);
        assert_eq!(follower.run(10_000), []);
    }
}

#[test]
fn both_halves_of_a_joint_configuration_need_a_quorum_and_get_slots() {
    let joint = || {
        let mut follower = Follower::after_report(4, 3);
        follower.conf.voters_outgoing = [1, 3, 4].map(NodeId).into();
        follower
    };
    assert_eq!(joint().run(170), [(20, ForgetLeader), (80, Campaign), (170, Campaign)]);
    for peer in [2, 3] {
        let mut follower = joint();
        follower.report_down(peer);
        assert_eq!(follower.run(10_000), []);
    }
    let mut follower = joint();
    follower.conf.voters_outgoing = [1, 4].map(NodeId).into();
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn a_learner_forgets_the_leader_but_does_not_campaign() {
    let mut learner = Follower::after_report(4, 3);
    learner.conf.learners.push(NodeId(4));
    assert_eq!(learner.run(100), [(20, ForgetLeader)]);
    learner.reject(2, TERM + 1);
    assert_eq!(learner.run(10_000), []);
}

#[test]
fn no_campaign_starts_if_consensus_keeps_its_leader() {
    let mut follower = Follower::after_report(2, 3);
    follower.can_forget_leader = false;
    assert_eq!(follower.run(10_000), [(20, ForgetLeader)]);
}

#[test]
fn a_granted_pre_vote_postpones_the_next_campaign_and_a_rejected_one_does_not() {
    let mut follower = Follower::after_report(3, 3);
    follower.run(21);
    follower.grant(2, TERM + 1);
    assert_eq!(follower.run(150), [(150, Campaign)]);
    follower.reject(2, TERM + 1);
    assert_eq!(follower.run(270), [(210, Campaign), (270, Campaign)]);
}

#[test]
fn a_known_leader_stops_early_campaigns() {
    let mut follower = Follower::after_report(2, 3);
    follower.run(30);
    follower.set_leadership(TERM + 1, Some(2));
    assert_eq!(follower.run(10_000), []);

    let mut follower = Follower::after_report(2, 3);
    follower.run(30);
    follower.receive_heartbeat(1, TERM);
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn a_new_term_without_a_leader_leaves_one_final_campaign() {
    for (id, at) in [(2, 230), (3, 290)] {
        let mut follower = Follower::after_report(id, 3);
        follower.run(30);
        follower.set_leadership(TERM + 1, None);
        assert_eq!(follower.run(300), [(at, Campaign)]);
        follower.set_leadership(TERM + 2, None);
        assert_eq!(follower.run(10_000), []);
    }
}

#[test]
fn another_new_term_cancels_the_final_campaign() {
    let mut follower = Follower::after_report(3, 3);
    follower.run(30);
    follower.set_leadership(TERM + 1, None);
    follower.set_leadership(TERM + 2, None);
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn a_member_that_rejects_a_pre_vote_for_the_next_term_campaigns_once() {
    // Member 1 is the former leader, so it comes last.
    for (id, at) in [(2, 30), (3, 60), (4, 90), (1, 150)] {
        let mut follower = Follower::new(id, 5);
        follower.reject(5, TERM + 1);
        assert_eq!(follower.run(10_000), [(at, Campaign)]);
    }
}

#[test]
fn a_rejected_candidate_that_starts_its_term_is_not_disturbed() {
    let mut follower = Follower::new(2, 5);
    follower.reject(5, TERM + 1);
    assert_eq!(follower.run(29), []);
    follower.set_leadership(TERM + 1, None);
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn granted_or_stale_pre_votes_start_no_campaign() {
    let mut follower = Follower::new(2, 3);
    follower.grant(3, TERM + 1);
    follower.reject(3, TERM);
    follower.reject(3, TERM - 1);
    assert_eq!(follower.run(10_000), []);
}

#[test]
fn the_number_of_reports_is_limited() {
    let mut follower = Follower::new(2, 3);
    (10..1_000).for_each(|peer| follower.report_down(peer));
    assert_eq!(follower.election.down_reports.len(), REPORTS_MAX);
}
