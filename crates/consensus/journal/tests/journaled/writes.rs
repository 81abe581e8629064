//! Commands and reads under one leader.

use std::time::Duration;

use consensus::{Body, Consensus, Refused};
use journal::Mishap;
use units::{Index, Term};

use crate::world::World;

#[test]
fn a_batch_takes_one_call_and_one_message_for_each_follower() {
    let mut world = World::of(3);
    let calls = world.calls();
    world.delivered.clear();
    for command in ["a", "b", "c"] {
        world.propose(1, command).unwrap();
    }
    world.settle();
    assert_eq!(world.commands(), ["a", "b", "c"]);
    assert_eq!((world.calls() - calls, world.delivered.len()), (1, 2));
    world.assert_led_by(1);
}

#[test]
fn proposals_gather_while_a_write_is_in_flight() {
    let mut world = World::of(2);
    world.latency = Duration::from_millis(20);
    let calls = world.calls();
    for (id, command) in [(1, "a"), (2, "b"), (1, "c")] {
        world.put(id, command);
    }
    assert!(world.commands().is_empty());
    world.run(40);
    assert_eq!(world.commands(), ["a", "b", "c"]);
    assert_eq!(world.calls() - calls, 2);
}

#[test]
fn an_idle_cluster_makes_two_calls_in_a_second_at_any_size() {
    for count in [1, 9] {
        let mut world = World::of(count);
        let calls = world.calls();
        world.run(10_000);
        assert_eq!(world.calls() - calls, 20);
    }
}

#[test]
fn a_command_is_committed_once_after_any_mishap() {
    use Mishap::{AnswerLost, Full, HeldBack, NotDurable, RequestLost, Twice};
    for mishap in [AnswerLost, Full, HeldBack, NotDurable, RequestLost, Twice] {
        let mut world = World::of(2);
        world.member(1).mishaps.push_back(mishap);
        world.put(1, "a");
        world.put(2, "b");
        assert!((0..world.journal.held()).all(|_| !world.journal.release(0)));
        world.run(1000);
        assert_eq!(world.commands(), ["a", "b"], "{mishap:?}");
        assert_eq!(world.head().term, Term(1));
        world.assert_led_by(1);
    }
}

#[test]
fn a_late_write_that_overtakes_its_repetition_is_not_repeated() {
    let mut world = World::of(2);
    world.member(1).mishaps.extend([Mishap::HeldBack, Mishap::RequestLost]);
    world.put(1, "a");
    world.put(1, "b");
    assert!(world.commands().is_empty() && world.journal.release(0));
    world.run(200);
    assert_eq!(world.commands(), ["a", "b"]);
    world.assert_led_by(1);
}

#[test]
fn a_visible_batch_is_not_applied_and_is_written_again_after_a_failover() {
    let mut world = World::of(2);
    // The repetition is fenced, a read shows the batch, and the next write fails.
    let mishaps = [Mishap::NotDurable, Mishap::None, Mishap::None, Mishap::RequestLost];
    world.member(1).mishaps.extend(mishaps);
    world.put(1, "a");
    world.start(3);
    world.settle();
    assert_eq!((world.head().last, world.commands().len()), (Index(2), 0));
    world.journal.fail_over();
    assert_eq!(world.head().last, Index(1));
    world.run(300);
    assert_eq!(world.commands(), ["a"]);
    world.assert_led_by(1);
}

#[test]
fn a_read_waits_for_a_write_that_is_requested_after_it() {
    let mut world = World::of(2);
    world.latency = Duration::from_millis(20);
    world.put(1, "a");
    world.read(1, 10).unwrap();
    world.read(2, 11).unwrap();
    world.run(20);
    assert_eq!(world.commands(), ["a"]);
    assert!(world.member(1).reads.is_empty() && world.member(2).reads.is_empty());
    world.run(20);
    assert_eq!(world.member(1).reads[&10], Some(Index(2)));
    assert_eq!(world.member(2).reads[&11], Some(Index(2)));
}

#[test]
fn a_deposed_leader_answers_no_read() {
    let mut world = World::of(2);
    world.cut.extend([(1, 2), (2, 1)]);
    world.member(1).is_frozen = true;
    world.run(3000);
    world.put(2, "a");
    world.member(1).is_frozen = false;
    world.read(1, 10).unwrap();
    world.settle();
    assert_eq!(world.member(1).reads[&10], None);
    assert_eq!(world.read(1, 11), Err(Refused::NoLeader));
}

#[test]
fn a_leader_with_a_lagging_state_machine_refuses_commands_and_stays() {
    let mut world = World::of(2);
    world.member(1).holds_entries = true;
    let accepted = (0..100).take_while(|_| world.put_large(1).is_ok()).count();
    assert!((16..30).contains(&accepted), "{accepted}");
    assert_eq!(world.put_large(1), Err(Refused::TooMuchUncommitted));
    world.run(5000);
    assert!(world.commands().len() < 10);
    world.member(1).holds_entries = false;
    world.run(200);
    assert_eq!((world.commands().len(), world.head().term), (accepted, Term(1)));
    world.assert_led_by(1);
}

#[test]
fn a_follower_answers_only_heartbeats() {
    let mut world = World::of(2);
    world.delivered.clear();
    for _ in 0..10 {
        world.put(1, "a");
    }
    world.run(100);
    let answers =
        world.delivered.iter().filter(|one| matches!(one.body, Body::AppendAccepted { .. }));
    assert_eq!(answers.count(), 1);
    let peer = world.member(1).machine.status().peers[0];
    assert!(peer.active && peer.matched == Index(11));
    world.kill(2);
    world.run(1100);
    assert!(!world.member(1).machine.status().peers[0].active);
}
