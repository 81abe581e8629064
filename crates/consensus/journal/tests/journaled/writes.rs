//! Tests commands and linearizable reads under a single leader, with a journal.

use std::time::Duration;

use consensus::{Body, Consensus, Refused};
use journal::Mishap;
use units::{Index, Term};

use crate::world::World;

#[test]
fn a_batch_takes_one_call_and_one_message_for_each_follower() {
    let mut world = World::with_leader(3);
    let calls = world.calls();
    world.delivered.clear();
    for command in ["a", "b", "c"] {
        world.propose(1, command).unwrap();
    }
    world.run_until_idle();
    assert_eq!(world.commands(), ["a", "b", "c"]);
    assert_eq!((world.calls() - calls, world.delivered.len()), (1, 2));
    world.assert_led_by(1);
}

#[test]
fn proposals_are_batched_while_a_write_is_in_flight() {
    let mut world = World::with_leader(2);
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
fn an_idle_cluster_of_any_size_makes_two_journal_calls_per_second() {
    for count in [1, 9] {
        let mut world = World::with_leader(count);
        let calls = world.calls();
        world.run(10_000);
        assert_eq!(world.calls() - calls, 20);
    }
}

#[test]
fn a_command_is_committed_exactly_once_after_any_journal_fault() {
    use Mishap::{AnswerLost, Full, HeldBack, NotDurable, RequestLost, Twice};
    for mishap in [AnswerLost, Full, HeldBack, NotDurable, RequestLost, Twice] {
        let mut world = World::with_leader(2);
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
fn a_delayed_write_that_overtakes_its_retry_is_not_duplicated() {
    let mut world = World::with_leader(2);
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
    let mut world = World::with_leader(2);
    // The retry is fenced, a read returns the batch, and the next write fails.
    let mishaps = [Mishap::NotDurable, Mishap::None, Mishap::None, Mishap::RequestLost];
    world.member(1).mishaps.extend(mishaps);
    world.put(1, "a");
    world.start(3);
    world.run_until_idle();
    assert_eq!((world.head().last, world.commands().len()), (Index(2), 0));
    world.journal.fail_over();
    assert_eq!(world.head().last, Index(1));
    world.run(300);
    assert_eq!(world.commands(), ["a"]);
    world.assert_led_by(1);
}

#[test]
fn a_read_waits_for_a_write_that_is_requested_after_it() {
    let mut world = World::with_leader(2);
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
fn a_deposed_leader_serves_no_read() {
    let mut world = World::with_leader(2);
    world.broken_links.extend([(1, 2), (2, 1)]);
    world.member(1).is_frozen = true;
    world.run(3000);
    world.put(2, "a");
    world.member(1).is_frozen = false;
    world.read(1, 10).unwrap();
    world.run_until_idle();
    assert_eq!(world.member(1).reads[&10], None);
    assert_eq!(world.read(1, 11), Err(Refused::NoLeader));
}

#[test]
fn a_leader_with_a_lagging_state_machine_rejects_commands_but_keeps_leading() {
    let mut world = World::with_leader(2);
    world.member(1).is_apply_stalled = true;
    let accepted = (0..100).take_while(|_| world.put_large(1).is_ok()).count();
    assert!((16..30).contains(&accepted), "{accepted}");
    assert_eq!(world.put_large(1), Err(Refused::TooMuchUncommitted));
    world.run(5000);
    assert!(world.commands().len() < 10);
    world.member(1).is_apply_stalled = false;
    world.run(200);
    assert_eq!((world.commands().len(), world.head().term), (accepted, Term(1)));
    world.assert_led_by(1);
}

#[test]
fn a_follower_acknowledges_only_heartbeats() {
    let mut world = World::with_leader(2);
    world.delivered.clear();
    for _ in 0..10 {
        world.put(1, "a");
    }
    world.run(100);
    let responses = world
        .delivered
        .iter()
        .filter(|message| matches!(message.body, Body::AppendAccepted { .. }));
    assert_eq!(responses.count(), 1);
    let peer = world.member(1).machine.status().peers[0];
    assert!(peer.active && peer.matched == Index(11));
    world.kill(2);
    world.run(1100);
    assert!(!world.member(1).machine.status().peers[0].active);
}
