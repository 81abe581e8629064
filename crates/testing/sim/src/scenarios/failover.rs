//! Scenarios for leader failover, and for the requests that are in flight when it happens. Some
//! comments name a *planted bug*: a deliberate bug that can be enabled to verify that the test
//! fails.

use std::time::Duration;

use bytes::Bytes;
use node::frame;
use proto::etcdserverpb::RangeRequest;
use units::NodeId;

use super::snapshots::write_until_trimmed;
use super::{MILLISECOND, Scenario, count, put, with_peer_down_reports};
use crate::consensus_kind::ConsensusKind;
use crate::parameters::Parameters;
use crate::workload::{ClientRequest, Query};
use crate::world::{World, WorldEvent};

const SECOND: Duration = Duration::from_secs(1);

/// A frame with its sender and its receiver.
type SentFrame = (NodeId, NodeId, Bytes);

impl Scenario {
    /// Starts a cluster whose members all have the same log. Also returns its leader.
    fn in_sync(parameters: Parameters) -> (Self, u64) {
        let mut scenario = Self::with_parameters(parameters);
        scenario.put("a", "what all know");
        scenario.run_for(200 * MILLISECOND);
        let leader = scenario.leader();
        (scenario, leader)
    }

    /// Sends a put and a linearizable read to each of these members. Returns the value that the
    /// count of completed requests must reach.
    fn send_to_each(&mut self, ids: impl IntoIterator<Item = u64>) -> u64 {
        let mut expected = self.0.clients.completed;
        for id in ids {
            let range = RangeRequest { key: Bytes::from_static(b"a"), ..RangeRequest::default() };
            let read = ClientRequest::Read(Query::Range(range));
            self.send(id, put("b", &id.to_string()));
            self.expect_ok(|world| world.send_request(0, NodeId(id), read));
            expected += 2;
        }
        expected
    }

    /// Waits until this many requests have completed, and asserts that none has failed.
    #[track_caller]
    fn wait_for_responses(&mut self, expected: u64) {
        self.wait_until("the requests are answered", |world| world.clients.completed >= expected);
        for error in ["outcome unknown", "request given up", "request refused"] {
            assert_eq!(self.count(error), 0, "{error}");
        }
    }

    /// Sends a put to a follower, and takes the forwarded proposal out of the network.
    fn intercept_put(&mut self, follower: u64) -> SentFrame {
        let before = self.count("proposal forwarded");
        self.send(follower, put("b", "forwarded"));
        self.wait_until("the put is forwarded", |world| {
            count(world, "proposal forwarded") > before
        });
        let mut taken = self.0.remove_events(|event| match event {
            WorldEvent::Frame { frame, .. } => frame::is_proposal(frame),
            _ => false,
        });
        let Some(WorldEvent::Frame { from, to, frame }) = taken.pop() else {
            self.fail("no proposal is on its way")
        };
        (from, to, frame)
    }

    fn deliver(&mut self, (from, to, frame): SentFrame) {
        self.0.schedule_after(Duration::ZERO, WorldEvent::Frame { from, to, frame });
        self.run_for(SECOND);
    }

    /// Returns how often the key "b" was put.
    fn put_count(&self) -> i64 {
        self.0.checks.model.keyspace.get(b"b").map_or(0, |record| record.version)
    }
}

fn followers(leader: u64, members: u64) -> impl Iterator<Item = u64> {
    (1..=members).filter(move |id| *id != leader)
}

fn has_new_leader(world: &World, old_leader: u64) -> bool {
    let others: Vec<NodeId> =
        world.live_ids().into_iter().filter(|id| id.0 != old_leader).collect();
    world.leader(&others).is_some()
}

#[test]
fn requests_at_followers_complete_within_350_ms_after_the_leader_is_killed() {
    for (consensus, members) in
        ConsensusKind::RAFTS.into_iter().flat_map(|consensus| [(consensus, 3), (consensus, 5)])
    {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, members));
        let expected = scenario.send_to_each(followers(leader, members as u64));
        let killed = scenario.0.now;
        scenario.kill(leader);
        scenario.wait_for_responses(expected);
        let pause = scenario.0.now.since(killed);
        assert!(pause <= 350 * MILLISECOND, "{pause:?} with {members} members of {consensus:?}");
        assert_eq!(scenario.put_count(), members as i64 - 1);
    }
}

/// When the old leader resumes, it finds the proposals that were sent to it, and appends them. They
/// are never committed.
#[test]
fn requests_at_followers_complete_while_the_leader_is_frozen() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        scenario.pause(leader, 5 * SECOND);
        let expected = scenario.send_to_each(followers(leader, 3));
        scenario.wait_for_responses(expected);
        assert!(scenario.0.paused(NodeId(leader)).is_some(), "the requests waited for the leader");
        scenario.run_for(6 * SECOND);
        scenario.wait_for_catch_up(leader);
        assert_eq!(scenario.put_count(), 2);
    }
}

#[test]
fn requests_at_a_deposed_leader_complete_when_it_reconnects() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        scenario.isolate(leader);
        let expected = scenario.send_to_each([leader]);
        scenario.wait_until("another member leads", |world| has_new_leader(world, leader));
        scenario.heal_network();
        scenario.wait_for_responses(expected);
        assert_eq!(scenario.put_count(), 1);
    }
}

/// The put is committed, but its proposer learns of the new leader before it learns of the commit.
/// The planted bug `ReproposedEarly` retries it at that point.
#[test]
fn a_proposal_that_the_next_leader_has_is_not_retried() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        let before = scenario.0.checks.last_committed();
        let expected = scenario.0.clients.completed + 1;
        scenario.send(leader % 3 + 1, put("b", "committed"));
        scenario.wait_until("the put is committed", |world| world.checks.last_committed() > before);
        scenario.0.remove_events(|event| matches!(event, WorldEvent::Frame { .. }));
        scenario.kill(leader);
        scenario.wait_for_responses(expected);
        scenario.run_for(SECOND);
        assert_eq!(scenario.put_count(), 1);
    }
}

/// The proposer receives a snapshot instead of its entry. The planted bug `ReproposedAfterSnapshot`
/// retries the put.
#[test]
fn a_proposal_that_a_snapshot_may_contain_has_an_unknown_outcome() {
    for consensus in ConsensusKind::RAFTS {
        let parameters = Parameters { kept_entries: 0, ..with_peer_down_reports(consensus, 3) };
        let (mut scenario, leader) = Scenario::in_sync(parameters);
        let follower = leader % 3 + 1;
        let ids = scenario.0.live_ids();
        scenario.0.network.block_incoming(NodeId(follower), &ids);
        scenario.send(follower, put("b", "in the snapshot"));
        write_until_trimmed(&mut scenario);
        scenario.heal_network();
        scenario.wait_for_next("outcome unknown");
        scenario.wait_for_catch_up(follower);
        assert_eq!(scenario.count("snapshot installed"), 1);
        scenario.kill(leader);
        scenario.run_for(3 * SECOND);
        assert_eq!(scenario.put_count(), 1);
    }
}

/// The planted bug `ForwardTakenTwice` appends both copies.
#[test]
fn a_duplicated_proposal_is_appended_once() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        let expected = scenario.0.clients.completed + 1;
        let sent = scenario.intercept_put(leader % 3 + 1);
        scenario.deliver(sent.clone());
        scenario.wait_for_responses(expected);
        scenario.deliver(sent);
        assert_eq!(scenario.put_count(), 1);
    }
}

/// The put is retried in the next term, and its first frame arrives in the term after that. The
/// planted bug `ForwardOutlivesTerm` appends it.
#[test]
fn a_delayed_proposal_is_dropped_although_its_receiver_leads_again() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        let expected = scenario.0.clients.completed + 1;
        let sent = scenario.intercept_put(leader % 3 + 1);
        scenario.move_leader((leader + 1) % 3 + 1);
        scenario.wait_for_responses(expected);
        scenario.move_leader(leader);
        scenario.deliver(sent);
        assert_eq!(scenario.put_count(), 1);
    }
}

/// A deposed leader that runs an earlier release forwards a delayed proposal to its successor. So
/// the proposer cannot know that the proposal is lost. The planted bug `UnboundReproposed` retries
/// it.
#[test]
fn a_proposal_to_a_leader_without_term_binding_is_not_retried() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, proposer) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        let old = proposer % 3 + 1;
        let next = (proposer + 1) % 3 + 1;
        scenario.kill(old);
        scenario.0.member(NodeId(old)).binds_proposals = false;
        scenario.restart(old);
        scenario.run_for(SECOND);
        scenario.move_leader(old);
        let sent = scenario.intercept_put(proposer);
        assert!(!frame::is_bound(&sent.2));
        scenario.move_leader(next);
        scenario.run_for(SECOND);
        assert_eq!((scenario.count("outcome unknown"), scenario.put_count()), (1, 0));
        scenario.deliver(sent);
        assert_eq!(scenario.put_count(), 1);
    }
}

/// The reports come at different times between two heartbeats.
#[test]
fn a_false_leader_down_report_to_one_follower_causes_no_election() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        let elections = scenario.count("election");
        for follower in followers(leader, 3) {
            for _ in 0..5 {
                scenario.0.report_down(NodeId(follower), NodeId(leader));
                scenario.run_for(1_230 * MILLISECOND);
            }
        }
        assert!(scenario.count("leader forgotten") > 0, "no report had any effect");
        assert_eq!((scenario.leader(), scenario.count("election")), (leader, elections));
    }
}

#[test]
fn a_leader_whose_log_stalls_transfers_leadership_within_two_seconds() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        scenario.0.stall_log(NodeId(leader), 8 * SECOND);
        let expected = scenario.send_to_each(followers(leader, 3));
        let stalled = scenario.0.now;
        scenario.wait_until("another member leads", |world| has_new_leader(world, leader));
        scenario.wait_for_responses(expected);
        let pause = scenario.0.now.since(stalled);
        assert!(pause <= 2 * SECOND, "{pause:?} with {consensus:?}");
        scenario.run_for(8 * SECOND);
        scenario.wait_for_catch_up(leader);
        assert_eq!((scenario.count("stalled leader hands over"), scenario.put_count()), (1, 2));
    }
}

#[test]
fn a_leader_does_not_transfer_leadership_if_all_logs_are_slow() {
    for consensus in ConsensusKind::RAFTS {
        let (mut scenario, leader) = Scenario::in_sync(with_peer_down_reports(consensus, 3));
        scenario.0.slow_down_logs(60 * SECOND);
        for value in 0..10 {
            scenario.put("b", &value.to_string());
        }
        assert_eq!((scenario.count("stalled leader hands over"), scenario.leader()), (0, leader));
    }
}
