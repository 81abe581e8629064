//! Tests leader election and leadership transfer through the journal, the log in the external
//! database.

use std::time::Duration;

use consensus::{Change, ChangeStep, Consensus, Refused, Transition};
use journal::Mishap;
use units::{ConfChangeKind, NodeId, Term};

use crate::world::World;

fn transfer(world: &mut World, id: u64, to: u64) -> Result<(), Refused> {
    world.with_machine(id, |machine, now| machine.transfer(now, NodeId(to)))
}

#[test]
fn the_first_member_leads_at_once_without_being_registered() {
    let mut world = World::empty(0);
    world.start(1);
    world.run_until_idle();
    world.put(1, "a");
    assert_eq!(world.commands(), ["a"]);
    world.assert_led_by(1);
}

#[test]
fn a_lone_member_leads_again_within_an_election_timeout() {
    let mut world = World::with_leader(1);
    world.put(1, "a");
    let former = world.kill(1);
    world.restart(2, &former);
    world.run(750);
    world.assert_led_by(2);
}

#[test]
fn a_new_member_that_cannot_reach_a_lone_leader_does_not_depose_it() {
    let mut world = World::with_leader(1);
    world.broken_links.extend([(1, 2), (2, 1)]);
    world.start(2);
    world.run(10_000);
    assert_eq!((world.head().term, world.leader_of(2)), (Term(1), None));
}

#[test]
fn a_leader_that_is_reported_as_down_is_replaced_within_half_a_second() {
    for count in [2, 3] {
        let mut world = World::with_leader(count);
        world.put(1, "a");
        world.kill(1);
        for id in world.ids() {
            assert!(world.with_machine(id, |machine, now| machine.forget_leader(now)));
        }
        world.run(450);
        world.assert_led_by(2);
        assert_eq!(world.head().term, Term(2));
    }
}

#[test]
fn a_follower_with_a_broken_link_does_not_depose_the_leader() {
    for links in [&[(1, 2)][..], &[(1, 2), (2, 1)]] {
        for phase in (0..500).step_by(50) {
            let mut world = World::with_leader(2);
            world.run(phase);
            world.broken_links.extend(links.iter().copied());
            assert!(world.with_machine(2, |machine, now| machine.forget_leader(now)));
            world.run(6000);
            assert_eq!((world.head().term, world.leader_of(2)), (Term(1), None));
            world.broken_links.clear();
            world.run(200);
            world.assert_led_by(1);
        }
    }
}

#[test]
fn a_leader_partitioned_from_two_peers_lets_them_take_over() {
    let mut world = World::with_leader(3);
    world.run(1000);
    world.broken_links.extend([(1, 2), (2, 1), (1, 3), (3, 1)]);
    world.run(20_000);
    assert_eq!((world.head().term, world.leader_of(1)), (Term(2), None));
    world.put(2, "a");
    world.put(3, "b");
    assert_eq!(world.commands(), ["a", "b"]);
}

#[test]
fn a_leader_steps_down_once_for_silent_peers_but_not_for_peers_known_to_be_down() {
    for (reported, term) in [(None, 2), (Some(NodeId(2)), 1)] {
        let mut world = World::with_leader(3);
        world.run(1000);
        let _gone = [world.kill(2), world.kill(3)];
        world.with_machine(1, |machine, _| {
            reported.into_iter().for_each(|id| machine.peer_is_down(id))
        });
        world.run(30_000);
        assert_eq!((world.head().term, world.leader_of(1)), (Term(term), Some(1)));
    }
}

#[test]
fn a_frozen_leader_is_replaced_and_follows_afterwards() {
    let mut world = World::with_leader(2);
    world.member(1).is_frozen = true;
    world.run(3000);
    world.put(2, "a");
    world.member(1).is_frozen = false;
    world.run(200);
    world.assert_led_by(2);
}

#[test]
fn an_idle_leader_finds_its_successor_in_the_journal() {
    let mut world = World::with_leader(2);
    transfer(&mut world, 1, 2).unwrap();
    world.broken_links.insert((2, 1));
    world.run_until_idle();
    assert_eq!((world.leader_of(1), world.leader_of(2)), (Some(1), Some(2)));
    world.run(500);
    assert_eq!(world.leader_of(1), None);
}

#[test]
fn a_slow_journal_causes_no_leader_change() {
    for millis in [300, 900] {
        let mut world = World::with_leader(3);
        world.latency = Duration::from_millis(millis);
        world.run(10_000);
        for _ in 0..20 {
            world.put(2, "a");
            world.run(200);
        }
        world.run(3000);
        assert_eq!((world.commands().len(), world.head().term), (20, Term(1)));
        world.assert_led_by(1);
    }
}

#[test]
fn writes_slower_than_the_leader_timeout_succeed() {
    let mut world = World::with_leader(3);
    world.latency = Duration::from_millis(1700);
    world.run(20_000);
    let term = world.head().term;
    for _ in 0..5 {
        world.put(2, "a");
        world.run(4000);
    }
    assert_eq!((world.commands().len(), world.head().term), (5, term));
}

#[test]
fn there_is_no_leader_until_a_failed_journal_recovers() {
    for mishap in [Mishap::Unreachable, Mishap::ReadOnly, Mishap::Full] {
        let mut world = World::with_leader(3);
        world.set_mishap(mishap);
        world.run(6000);
        let calls = world.calls();
        world.run(10_000);
        assert!(world.calls() - calls <= 3 * 22, "{mishap:?}: {}", world.calls() - calls);
        assert!(world.ids().into_iter().all(|id| world.propose(id, "a") == Err(Refused::NoLeader)));
        world.set_mishap(Mishap::None);
        world.run(1200);
        world.put(3, "b");
        assert_eq!((world.commands(), world.head().term), (vec!["b"], Term(2)));
        world.assert_led_by(world.leader().unwrap());
    }
}

#[test]
fn a_new_term_is_acquired_if_the_response_to_an_acquire_is_lost() {
    let mut world = World::empty(1);
    world.start(1);
    world.member(1).mishaps.extend([Mishap::None, Mishap::AnswerLost]);
    world.run(300);
    assert_eq!(world.head().term, Term(2));
    world.assert_led_by(1);
}

#[test]
fn a_term_that_a_failover_rolls_back_is_never_reported() {
    let mut world = World::empty(2);
    world.start(1);
    world.member(1).mishaps.extend([Mishap::None, Mishap::NotDurable]);
    world.start(2);
    world.member(2).is_frozen = true;
    world.run_until_idle();
    world.kill(1);
    world.member(2).is_frozen = false;
    world.run(100);
    assert_eq!((world.head().term, world.member(2).machine.status().term), (Term(1), Term(0)));
    world.journal.fail_over();
    world.run(300);
    world.assert_led_by(2);
}

#[test]
fn a_transfer_commits_the_accepted_commands_first() {
    for requester in [1, 2, 3] {
        let mut world = World::with_leader(3);
        world.latency = Duration::from_millis(20);
        world.put(1, "a");
        world.put(1, "b");
        transfer(&mut world, requester, 3).unwrap();
        world.run_until_idle();
        assert_eq!(world.propose(1, "c"), Err(Refused::Transferring));
        world.run(100);
        assert_eq!(world.commands(), ["a", "b"]);
        world.assert_led_by(3);
    }
}

#[test]
fn a_transfer_needs_a_registered_member_and_times_out() {
    let mut world = World::with_leader(2);
    assert_eq!(transfer(&mut world, 1, 9), Err(Refused::BadTransferee));
    world.kill(2);
    transfer(&mut world, 1, 2).unwrap();
    world.run(1000);
    world.put(1, "a");
    assert_eq!((world.commands(), world.head().term), (vec!["a"], Term(1)));
}

#[test]
fn a_removed_leader_names_a_successor_and_never_leads_again() {
    let mut world = World::with_leader(2);
    let steps = vec![ChangeStep { kind: ConfChangeKind::RemoveNode, node: NodeId(1) }];
    let change = Change { transition: Transition::Auto, steps };
    let conf = world.with_machine(1, |machine, now| machine.apply_change(now, &change));
    assert_eq!(conf.voters, [NodeId(2)]);
    world.run_until_idle();
    assert_eq!(world.leader(), Some(2));
    world.kill(2);
    world.run(5000);
    assert_eq!(world.leader(), None);
}
