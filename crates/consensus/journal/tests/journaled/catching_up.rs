//! Tests how members that lack entries catch up from the journal, the log in the external database.

use consensus::Consensus;
use units::{Index, NodeId, Term};

use crate::world::World;

#[test]
fn a_missed_entry_costs_the_follower_one_journal_read() {
    let mut world = World::with_leader(2);
    world.broken_links.insert((1, 2));
    world.put(1, "a");
    world.broken_links.clear();
    let calls = world.member(2).calls;
    world.put(1, "b");
    world.assert_led_by(1);
    world.put(1, "c");
    world.run(3000);
    assert_eq!(world.member(2).calls, calls + 1);
    world.assert_led_by(1);
}

#[test]
fn a_follower_without_a_leader_applies_the_committed_entries_of_the_journal() {
    let mut world = World::with_leader(2);
    world.broken_links.insert((1, 2));
    world.put(1, "a");
    world.run(1500);
    assert_eq!((world.member(2).last_applied.index, world.leader_of(2)), (Index(2), None));
}

#[test]
fn an_unregistered_member_catches_up_and_follows_the_leader() {
    let mut world = World::with_leader(1);
    for _ in 0..50 {
        world.put_large(1).unwrap();
    }
    world.start(2);
    world.run_until_idle();
    world.put(2, "a");
    world.assert_led_by(1);
    let peers = world.member(1).machine.status().peers;
    assert!(matches!(peers[..], [peer] if peer.id == NodeId(2) && peer.active));
    world.kill(2);
    world.run(2200);
    assert!(world.member(1).machine.status().peers.is_empty());
}

#[test]
fn a_member_behind_a_trim_installs_the_checkpoint() {
    let mut world = World::with_leader(2);
    world.broken_links.insert((1, 2));
    world.put(1, "a");
    world.trim(1);
    world.broken_links.clear();
    world.put(1, "b");
    world.assert_led_by(1);
    assert_eq!(world.member(2).fetches, 1);
}

#[test]
fn a_failed_checkpoint_fetch_is_retried_after_a_delay() {
    let mut world = World::with_leader(1);
    world.put(1, "a");
    world.trim(1);
    world.start(2);
    world.member(2).failing_fetches = 2;
    world.run_until_idle();
    assert_eq!(world.member(2).fetches, 1);
    world.run(2000);
    assert_eq!(world.member(2).fetches, 3);
    world.assert_led_by(1);
}

#[test]
fn a_cluster_continues_after_all_members_and_their_disks_are_gone() {
    let mut world = World::with_leader(1);
    world.put(1, "a");
    world.trim(1);
    world.put(1, "b");
    world.kill(1);
    world.start(2);
    world.run(1000);
    world.put(2, "c");
    assert_eq!(world.commands(), ["a", "b", "c"]);
    world.assert_led_by(2);
}

#[test]
fn entries_and_checkpoints_wait_until_the_leader_record_is_durable() {
    for is_trimmed in [false, true] {
        let mut world = World::with_leader(1);
        if is_trimmed {
            world.trim(1);
        }
        world.start(2);
        world.member(2).is_log_stalled = true;
        world.run(300);
        let member = world.member(2);
        assert_eq!((member.hard_state.term, member.hard_state.vote), (Term(1), Some(NodeId(1))));
        assert_eq!((member.last_applied.index, member.fetches), (Index(0), 0));
        member.is_log_stalled = false;
        world.run(300);
        world.assert_led_by(1);
    }
}

#[test]
fn a_follower_with_a_lagging_state_machine_buffers_few_entries() {
    let mut world = World::with_leader(2);
    world.member(2).is_apply_stalled = true;
    for _ in 0..100 {
        world.put_large(1).unwrap();
    }
    world.run(1000);
    assert!(world.member(2).machine.status().last.index < Index(10));
    world.member(2).is_apply_stalled = false;
    world.run_until_idle();
    world.assert_led_by(1);
}
