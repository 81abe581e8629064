//! Tests of disk stall detection. Times are in milliseconds, and the election timeout is 1,000.

use core::time::Duration;

use bytes::Bytes;
use consensus::{Body, FailoverTiming, Message, PeerState, PeerStatus, Role, Status};
use units::{ConfState, Index, NodeId, Position, Term, Time};

use super::{DiskStallDetector, SAMPLES_MAX};

/// The write latency of a disk that never completes a write.
const STALLED: u64 = u64::MAX;

/// Member 1, the leader. It appends one entry per millisecond, so its last index equals the current
/// time.
struct Leader {
    detector: DiskStallDetector,
    status: Status,
    heartbeat: u64,
    now: u64,
    /// A peer that does not respond to heartbeats.
    silent: Option<NodeId>,
}

impl Leader {
    fn new() -> Self {
        Self::with(3, 100)
    }

    fn with(voters: u64, heartbeat: u64) -> Self {
        let peer = |id| PeerStatus {
            id: NodeId(id),
            matched: Index(0),
            next: Index(1),
            state: PeerState::Replicate,
            active: true,
            learner: false,
        };
        let status = Status {
            id: NodeId(1),
            term: Term(1),
            vote: Some(NodeId(1)),
            leader: Some(NodeId(1)),
            role: Role::Leader,
            commit: Index(0),
            applied: Index(0),
            last: Position::default(),
            persisted: Index(0),
            conf_state: ConfState {
                voters: (1..=voters).map(NodeId).collect(),
                ..ConfState::default()
            },
            transferee: None,
            peers: (2..=voters).map(peer).collect(),
        };
        let timing = FailoverTiming::new(Duration::from_millis(heartbeat), Duration::from_secs(1));
        Self { detector: DiskStallDetector::new(timing), status, heartbeat, now: 0, silent: None }
    }

    /// Samples at each heartbeat for `span` milliseconds. `delays` is each member's write latency,
    /// the leader's first. Stops at the first transfer, and returns its target and the leader's
    /// lag.
    fn run<const N: usize>(&mut self, span: u64, delays: [u64; N]) -> Option<(u64, u128)> {
        (0..span / self.heartbeat).find_map(|_| {
            self.now += self.heartbeat;
            let durable = delays.map(|delay| Index(self.now.saturating_sub(delay)));
            self.status.last.index = Index(self.now);
            self.status.persisted = self.status.persisted.max(durable[0]);
            for (peer, durable) in self.status.peers.iter_mut().zip(&durable[1..]) {
                peer.matched = peer.matched.max(*durable);
            }
            self.sample()
        })
    }

    fn sample(&mut self) -> Option<(u64, u128)> {
        let now = Time(Duration::from_millis(self.now));
        for peer in self.status.peers.iter().filter(|peer| Some(peer.id) != self.silent) {
            let to = self.status.id;
            let term = Some(self.status.term);
            let body = Body::HeartbeatAnswer { context: Bytes::new() };
            self.detector.observe_received(now, &Message { from: peer.id, to, term, body });
        }
        let (to, lag) = self.detector.sample(now, &self.status)?;
        Some((to.0, lag.as_millis()))
    }
}

#[test]
fn a_leader_transfers_at_a_lag_of_half_an_election_timeout() {
    let mut leader = Leader::new();
    assert_eq!(leader.run(20_000, [0, 0, 0]), None);
    assert_eq!(leader.run(10_000, [STALLED, 0, 0]), Some((2, 500)));
    assert_eq!(leader.now, 20_600);
    assert_eq!(leader.detector.samples.len(), SAMPLES_MAX);
}

#[test]
fn a_smaller_lag_is_tolerated() {
    assert_eq!(Leader::new().run(20_000, [450, 0, 0]), None);
}

#[test]
fn a_stall_is_detected_with_a_short_heartbeat_interval() {
    assert_eq!(Leader::with(3, 1).run(10_000, [STALLED, 0, 0]), Some((2, 500)));
}

#[test]
fn an_idle_cluster_has_no_lag() {
    let mut leader = Leader::new();
    leader.run(1_000, [0, 0, 0]);
    for _ in 0..200 {
        leader.now += 100;
        assert_eq!(leader.sample(), None);
    }
    assert_eq!(leader.run(100, [50, 0, 0]), None);
}

#[test]
fn the_voter_with_the_smallest_worst_lag_is_chosen() {
    let mut leader = Leader::new();
    leader.run(1_000, [0, 150, 0]);
    assert_eq!(leader.run(10_000, [STALLED, 0, 50]), Some((3, 500)));
}

#[test]
fn a_tie_goes_to_the_longest_log() {
    assert_eq!(Leader::new().run(10_000, [STALLED, 20, 10]), Some((3, 500)));
}

#[test]
fn the_leaders_lag_must_be_four_times_that_of_a_quorum() {
    assert_eq!(Leader::new().run(10_000, [STALLED, 350, 450]), Some((2, 1_600)));
}

#[test]
fn a_voters_lag_counts_for_five_election_timeouts() {
    let mut leader = Leader::new();
    leader.run(3_000, [0, STALLED, STALLED]);
    assert!(leader.run(10_000, [STALLED, 0, 0]).is_some());
    assert_eq!(leader.now, 8_100);
}

#[test]
fn disks_that_are_all_slow_cause_no_transfer() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut leader = Leader::new();
    for _ in 0..3_000 {
        let delays = [(); 3].map(|()| random.u64(500..1_500));
        assert_eq!(leader.run(100, delays), None);
    }
}

#[test]
fn disks_that_stall_together_cause_no_transfer() {
    for span in [600, 2_000, 20_000] {
        let mut leader = Leader::new();
        assert_eq!(leader.run(span, [STALLED; 3]), None);
        // The leader's disk is the last one to recover.
        assert_eq!(leader.run(300, [STALLED, 0, 0]), None);
        assert_eq!(leader.run(10_000, [0, 0, 0]), None);
    }
}

#[test]
fn only_a_replicating_voter_of_the_incoming_half_is_chosen() {
    let changes: [fn(&mut Status); 4] = [
        |status| status.peers[0].state = PeerState::Probe,
        |status| status.peers[0].state = PeerState::Snapshot,
        |status| {
            status.peers[0].learner = true;
            status.conf_state.learners.push(status.conf_state.voters.remove(1));
        },
        |status| {
            status.conf_state.voters_outgoing = status.conf_state.voters.clone();
            status.conf_state.voters.remove(1);
        },
    ];
    for change in changes {
        let mut leader = Leader::with(5, 100);
        change(&mut leader.status);
        assert_eq!(leader.run(10_000, [STALLED, 0, 110, 150, 150]), Some((3, 500)));
    }
}

#[test]
fn a_leader_without_other_voters_keeps_its_leadership() {
    let mut leader = Leader::new();
    leader.status.conf_state.learners = leader.status.conf_state.voters.split_off(1);
    assert_eq!(leader.run(10_000, [STALLED, 0, 0]), None);
}

#[test]
fn a_transfer_needs_a_healthy_quorum_without_the_leader() {
    assert_eq!(Leader::with(2, 100).run(10_000, [STALLED, 0]), None);
    assert_eq!(Leader::new().run(10_000, [STALLED, 0, STALLED]), None);
    assert_eq!(Leader::with(4, 100).run(10_000, [STALLED, 0, 0, STALLED]), None);
    assert_eq!(Leader::with(5, 100).run(10_000, [STALLED, 0, 0, STALLED, STALLED]), None);
    assert_eq!(Leader::with(5, 100).run(10_000, [STALLED, 0, 0, 0, STALLED]), Some((2, 500)));
}

#[test]
fn a_voter_without_lag_is_healthy_only_while_it_responds() {
    let changes: [fn(&mut Leader); 3] = [
        |leader| leader.silent = Some(NodeId(3)),
        |leader| leader.status.peers[1].state = PeerState::Probe,
        |leader| leader.status.peers[1].state = PeerState::Snapshot,
    ];
    for change in changes {
        let mut leader = Leader::new();
        assert_eq!(leader.run(300, [STALLED, 0, 0]), None);
        change(&mut leader);
        assert_eq!(leader.run(2_700, [STALLED, 0, 0]), None);
        leader.silent = None;
        leader.status.peers[1].state = PeerState::Replicate;
        assert_eq!(leader.run(100, [STALLED, 0, 0]), Some((2, 3_000)));
    }
}

#[test]
fn a_learner_does_not_count_for_the_quorum() {
    let mut leader = Leader::new();
    leader.status.peers[1].learner = true;
    leader.status.conf_state.learners = leader.status.conf_state.voters.split_off(2);
    assert_eq!(leader.run(10_000, [STALLED, 0, 0]), None);
}

#[test]
fn both_halves_of_a_joint_configuration_need_a_healthy_quorum() {
    for (delays, transfer) in [
        ([STALLED, 0, 0, 0], Some((2, 500))),
        ([STALLED, 0, STALLED, 0], None),
        ([STALLED, 0, 0, STALLED], None),
    ] {
        let mut leader = Leader::with(4, 100);
        leader.status.conf_state.voters = [1, 2, 3].map(NodeId).into();
        leader.status.conf_state.voters_outgoing = [1, 2, 4].map(NodeId).into();
        assert_eq!(leader.run(10_000, delays), transfer, "{delays:?}");
    }
}

#[test]
fn a_transfer_in_progress_is_not_disturbed() {
    let mut leader = Leader::new();
    leader.status.transferee = Some(NodeId(3));
    assert_eq!(leader.run(1_000, [STALLED, 0, 0]), None);
    leader.status.transferee = None;
    assert_eq!(leader.run(100, [STALLED, 0, 0]), Some((2, 1_000)));
}

#[test]
fn after_a_failed_transfer_the_leader_waits_and_prefers_another_voter() {
    let mut leader = Leader::new();
    assert_eq!(leader.run(10_000, [STALLED, 0, 150]), Some((2, 500)));
    leader.status.transferee = Some(NodeId(2));
    assert_eq!(leader.run(900, [STALLED, 0, 150]), None);
    leader.status.transferee = None;
    assert_eq!(leader.run(10_000, [STALLED, 0, 150]), Some((3, 4_500)));
}

#[test]
fn a_failed_target_is_retried_if_no_other_voter_is_eligible() {
    let mut leader = Leader::new();
    leader.status.conf_state.voters_outgoing = leader.status.conf_state.voters.clone();
    leader.status.conf_state.voters = [NodeId(2)].into();
    assert_eq!(leader.run(10_000, [STALLED, 0, 0]), Some((2, 500)));
    assert_eq!(leader.run(10_000, [STALLED, 0, 0]), Some((2, 3_600)));
}

#[test]
fn only_a_long_stall_causes_a_transfer_during_the_cooldown() {
    for (healthy, lag) in [(0, 3_000), (26_000, 3_000), (30_000, 500)] {
        let mut leader = Leader::new();
        assert_eq!(leader.run(10_000, [STALLED, 0, 0]), Some((2, 500)));
        leader.status.term = Term(3);
        assert_eq!(leader.run(healthy, [0, 0, 0]), None);
        assert_eq!(leader.run(10_000, [STALLED, 0, 0]), Some((2, lag)), "after {healthy}");
    }
}

#[test]
fn samples_before_a_gap_or_of_an_earlier_term_do_not_count() {
    let changes: [fn(&mut Leader); 2] =
        [|leader| leader.now += 400, |leader| leader.status.term = Term(3)];
    for change in changes {
        let mut leader = Leader::new();
        assert_eq!(leader.run(500, [STALLED, 0, 0]), None);
        change(&mut leader);
        assert_eq!(leader.run(500, [STALLED, 0, 0]), None);
        assert_eq!(leader.run(100, [STALLED, 0, 0]), Some((2, 500)));
    }
}
