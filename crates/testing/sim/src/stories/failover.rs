//! Scenarios about a lost leader, and the requests that are under way at that moment.

use std::time::Duration;

use bytes::Bytes;
use node::frame;
use proto::etcdserverpb::RangeRequest;
use units::NodeId;

use super::snapshots::goes_on;
use super::{MILLISECOND, Story, count, put, with_reports};
use crate::parameters::Parameters;
use crate::part::ConsensusPart;
use crate::workload::{ClientRequest, Query};
use crate::world::{World, WorldEvent};

const SECOND: Duration = Duration::from_secs(1);

/// A frame with its sender and its receiver.
type Sent = (NodeId, NodeId, Bytes);

impl Story {
    /// Starts a cluster whose members all have the same log. Also returns its leader.
    fn settled(parameters: Parameters) -> (Self, u64) {
        let mut story = Self::like(parameters);
        story.put("a", "what all know");
        story.passes(200 * MILLISECOND);
        let leader = story.leader();
        (story, leader)
    }

    /// Sends a put and a linearizable read to each of these members. Returns the number of answered
    /// requests that includes them.
    fn asks_each(&mut self, ids: impl IntoIterator<Item = u64>) -> u64 {
        let mut expected = self.0.clients.answered;
        for id in ids {
            let range = RangeRequest { key: Bytes::from_static(b"a"), ..RangeRequest::default() };
            let read = ClientRequest::Read(Query::Range(range));
            self.asks(id, put("b", &id.to_string()));
            self.sound(|world| world.request(0, NodeId(id), read));
            expected += 2;
        }
        expected
    }

    /// Waits until this many requests are answered. None may have got an error.
    #[track_caller]
    fn answers(&mut self, expected: u64) {
        self.until("the requests are answered", |world| world.clients.answered >= expected);
        for error in ["outcome unknown", "request given up", "request refused"] {
            assert_eq!(self.count(error), 0, "{error}");
        }
    }

    /// Sends a put to a follower, and takes the forwarded proposal out of the network.
    fn intercepts_put(&mut self, follower: u64) -> Sent {
        let before = self.count("proposal forwarded");
        self.asks(follower, put("b", "forwarded"));
        self.until("the put is forwarded", |world| count(world, "proposal forwarded") > before);
        let mut taken = self.0.withdraw(|event| match event {
            WorldEvent::Frame { frame, .. } => frame::is_proposal(frame),
            _ => false,
        });
        let Some(WorldEvent::Frame { from, to, frame }) = taken.pop() else {
            self.fails("no proposal is on its way")
        };
        (from, to, frame)
    }

    fn delivers(&mut self, (from, to, frame): Sent) {
        self.0.after(Duration::ZERO, WorldEvent::Frame { from, to, frame });
        self.passes(SECOND);
    }

    /// How often the key "b" was put.
    fn puts(&self) -> i64 {
        self.0.checks.model.keyspace.get(b"b").map_or(0, |record| record.version)
    }
}

fn followers(leader: u64, members: u64) -> impl Iterator<Item = u64> {
    (1..=members).filter(move |id| *id != leader)
}

fn another_leads(world: &World, former: u64) -> bool {
    let others: Vec<NodeId> = world.ids().into_iter().filter(|id| id.0 != former).collect();
    world.leader(&others).is_some()
}

#[test]
fn requests_at_followers_are_answered_within_350_ms_after_the_leader_is_killed() {
    for (part, members) in ConsensusPart::RAFTS.into_iter().flat_map(|part| [(part, 3), (part, 5)])
    {
        let (mut story, leader) = Story::settled(with_reports(part, members));
        let (expected, killed) = (story.asks_each(followers(leader, members as u64)), story.0.now);
        story.kill(leader);
        story.answers(expected);
        let pause = story.0.now.since(killed);
        assert!(pause <= 350 * MILLISECOND, "{pause:?} with {members} members of {part:?}");
        assert_eq!(story.puts(), members as i64 - 1);
    }
}

/// When the former leader continues, it finds the proposals that were sent to it and appends them.
/// They are not committed.
#[test]
fn requests_at_followers_are_answered_while_the_leader_is_frozen() {
    for part in ConsensusPart::RAFTS {
        let (mut story, leader) = Story::settled(with_reports(part, 3));
        story.pause(leader, 5 * SECOND);
        let expected = story.asks_each(followers(leader, 3));
        story.answers(expected);
        assert!(story.0.paused(NodeId(leader)).is_some(), "the requests waited for the leader");
        story.passes(6 * SECOND);
        story.catches_up(leader);
        assert_eq!(story.puts(), 2);
    }
}

#[test]
fn the_clients_of_a_deposed_leader_are_answered_when_it_returns() {
    for part in ConsensusPart::RAFTS {
        let (mut story, leader) = Story::settled(with_reports(part, 3));
        story.cut_off(leader);
        let expected = story.asks_each([leader]);
        story.until("another member leads", |world| another_leads(world, leader));
        story.mend();
        story.answers(expected);
        assert_eq!(story.puts(), 1);
    }
}

/// The put is committed, but its proposer has not learned that when it learns of the new leader.
/// The planted bug `ReproposedEarly` repeats it then.
#[test]
fn a_proposal_that_the_next_leader_has_is_not_repeated() {
    for part in ConsensusPart::RAFTS {
        let (mut story, leader) = Story::settled(with_reports(part, 3));
        let (before, expected) = (story.0.checks.decided(), story.0.clients.answered + 1);
        story.asks(leader % 3 + 1, put("b", "committed"));
        story.until("the put is committed", |world| world.checks.decided() > before);
        story.0.withdraw(|event| matches!(event, WorldEvent::Frame { .. }));
        story.kill(leader);
        story.answers(expected);
        story.passes(SECOND);
        assert_eq!(story.puts(), 1);
    }
}

/// The proposer receives a snapshot instead of its entry. The planted bug `ReproposedAfterSnapshot`
/// repeats the put.
#[test]
fn a_proposal_that_a_snapshot_may_contain_has_an_unknown_outcome() {
    for part in ConsensusPart::RAFTS {
        let parameters = Parameters { kept_entries: 0, ..with_reports(part, 3) };
        let (mut story, leader) = Story::settled(parameters);
        let (follower, ids) = (leader % 3 + 1, story.0.ids());
        story.0.network.deafen(NodeId(follower), &ids);
        story.asks(follower, put("b", "in the snapshot"));
        goes_on(&mut story);
        story.mend();
        story.until_next("outcome unknown");
        story.catches_up(follower);
        assert_eq!(story.count("snapshot installed"), 1);
        story.kill(leader);
        story.passes(3 * SECOND);
        assert_eq!(story.puts(), 1);
    }
}

/// The planted bug `ForwardTakenTwice` appends both copies.
#[test]
fn a_duplicated_proposal_is_appended_once() {
    for part in ConsensusPart::RAFTS {
        let (mut story, leader) = Story::settled(with_reports(part, 3));
        let expected = story.0.clients.answered + 1;
        let sent = story.intercepts_put(leader % 3 + 1);
        story.delivers(sent.clone());
        story.answers(expected);
        story.delivers(sent);
        assert_eq!(story.puts(), 1);
    }
}

/// The put is repeated in the next term, and its first frame arrives in the term after that. The
/// planted bug `ForwardOutlivesTerm` appends it.
#[test]
fn a_delayed_proposal_is_dropped_although_its_receiver_leads_again() {
    for part in ConsensusPart::RAFTS {
        let (mut story, leader) = Story::settled(with_reports(part, 3));
        let expected = story.0.clients.answered + 1;
        let sent = story.intercepts_put(leader % 3 + 1);
        story.moves_leader((leader + 1) % 3 + 1);
        story.answers(expected);
        story.moves_leader(leader);
        story.delivers(sent);
        assert_eq!(story.puts(), 1);
    }
}

/// A former leader of an earlier release passes a delayed proposal on to its successor. So the
/// proposer cannot know that it is lost. The planted bug `UnboundReproposed` repeats it.
#[test]
fn a_proposal_for_a_leader_without_binding_is_not_repeated() {
    for part in ConsensusPart::RAFTS {
        let (mut story, proposer) = Story::settled(with_reports(part, 3));
        let (old, next) = (proposer % 3 + 1, (proposer + 1) % 3 + 1);
        story.kill(old);
        story.0.member(NodeId(old)).binds = false;
        story.restart(old);
        story.passes(SECOND);
        story.moves_leader(old);
        let sent = story.intercepts_put(proposer);
        assert!(!frame::is_bound(&sent.2));
        story.moves_leader(next);
        story.passes(SECOND);
        assert_eq!((story.count("outcome unknown"), story.puts()), (1, 0));
        story.delivers(sent);
        assert_eq!(story.puts(), 1);
    }
}

/// The reports come at different times between two heartbeats.
#[test]
fn a_false_report_to_one_follower_changes_no_term() {
    for part in ConsensusPart::RAFTS {
        let (mut story, leader) = Story::settled(with_reports(part, 3));
        let elections = story.count("election");
        for follower in followers(leader, 3) {
            for _ in 0..5 {
                story.0.report_down(NodeId(follower), NodeId(leader));
                story.passes(1_230 * MILLISECOND);
            }
        }
        assert!(story.count("leader forgotten") > 0, "no report had any effect");
        assert_eq!((story.leader(), story.count("election")), (leader, elections));
    }
}

#[test]
fn a_leader_whose_log_stalls_hands_over_within_two_seconds() {
    for part in ConsensusPart::RAFTS {
        let (mut story, leader) = Story::settled(with_reports(part, 3));
        story.0.stall_log(NodeId(leader), 8 * SECOND);
        let (expected, stalled) = (story.asks_each(followers(leader, 3)), story.0.now);
        story.until("another member leads", |world| another_leads(world, leader));
        story.answers(expected);
        let pause = story.0.now.since(stalled);
        assert!(pause <= 2 * SECOND, "{pause:?} with {part:?}");
        story.passes(8 * SECOND);
        story.catches_up(leader);
        assert_eq!((story.count("stalled leader hands over"), story.puts()), (1, 2));
    }
}

#[test]
fn a_leader_does_not_hand_over_if_all_logs_are_slow() {
    for part in ConsensusPart::RAFTS {
        let (mut story, leader) = Story::settled(with_reports(part, 3));
        story.0.slow_down_logs(60 * SECOND);
        for value in 0..10 {
            story.put("b", &value.to_string());
        }
        assert_eq!((story.count("stalled leader hands over"), story.leader()), (0, leader));
    }
}
