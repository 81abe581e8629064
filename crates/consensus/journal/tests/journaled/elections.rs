//! When the leader changes, and when it does not.

use std::time::Duration;

use consensus::{Change, ChangeStep, Consensus, Refused, Transition};
use journal::Mishap;
use units::{ConfChangeKind, NodeId, Term};

use crate::world::World;

fn transfer(world: &mut World, id: u64, to: u64) -> Result<(), Refused> {
    world.with(id, |machine, now| machine.transfer(now, NodeId(to)))
}

#[test]
fn the_first_member_leads_at_once_without_being_registered() {
    let mut world = World::empty(0);
    world.start(1);
    world.settle();
    world.put(1, "a");
    assert_eq!(world.commands(), ["a"]);
    world.assert_led_by(1);
}

#[test]
fn a_lone_member_leads_again_within_an_election_timeout() {
    let mut world = World::of(1);
    world.put(1, "a");
    let former = world.kill(1);
    world.restart(2, &former);
    world.run(750);
    world.assert_led_by(2);
}

#[test]
fn a_newcomer_that_cannot_reach_a_lone_leader_does_not_depose_it() {
    let mut world = World::of(1);
    world.cut.extend([(1, 2), (2, 1)]);
    world.start(2);
    world.run(10_000);
    assert_eq!((world.head().term, world.leader_of(2)), (Term(1), None));
}

#[test]
fn a_leader_that_is_reported_as_down_is_replaced_within_half_a_second() {
    for count in [2, 3] {
        let mut world = World::of(count);
        world.put(1, "a");
        world.kill(1);
        for id in world.ids() {
            assert!(world.with(id, |machine, now| machine.forget_leader(now)));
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
            let mut world = World::of(2);
            world.run(phase);
            world.cut.extend(links.iter().copied());
            assert!(world.with(2, |machine, now| machine.forget_leader(now)));
            world.run(6000);
            assert_eq!((world.head().term, world.leader_of(2)), (Term(1), None));
            world.cut.clear();
            world.run(200);
            world.assert_led_by(1);
        }
    }
}

#[test]
fn a_leader_that_is_cut_off_from_two_peers_lets_them_take_over() {
    let mut world = World::of(3);
    world.run(1000);
    world.cut.extend([(1, 2), (2, 1), (1, 3), (3, 1)]);
    world.run(20_000);
    assert_eq!((world.head().term, world.leader_of(1)), (Term(2), None));
    world.put(2, "a");
    world.put(3, "b");
    assert_eq!(world.commands(), ["a", "b"]);
}

#[test]
fn a_leader_abstains_once_for_silent_peers_and_never_for_those_that_are_down() {
    for (reported, term) in [(None, 2), (Some(NodeId(2)), 1)] {
        let mut world = World::of(3);
        world.run(1000);
        let _gone = [world.kill(2), world.kill(3)];
        world.with(1, |machine, _| reported.into_iter().for_each(|id| machine.peer_is_down(id)));
        world.run(30_000);
        assert_eq!((world.head().term, world.leader_of(1)), (Term(term), Some(1)));
    }
}

#[test]
fn a_frozen_leader_is_replaced_and_follows_afterwards() {
    let mut world = World::of(2);
    world.member(1).is_frozen = true;
    world.run(3000);
    world.put(2, "a");
    world.member(1).is_frozen = false;
    world.run(200);
    world.assert_led_by(2);
}

#[test]
fn an_idle_leader_finds_its_successor_in_the_journal() {
    let mut world = World::of(2);
    transfer(&mut world, 1, 2).unwrap();
    world.cut.insert((2, 1));
    world.settle();
    assert_eq!((world.leader_of(1), world.leader_of(2)), (Some(1), Some(2)));
    world.run(500);
    assert_eq!(world.leader_of(1), None);
}

#[test]
fn a_slow_journal_causes_no_change_of_the_leader() {
    for millis in [300, 900] {
        let mut world = World::of(3);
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
fn writes_that_take_longer_than_a_tenure_succeed() {
    let mut world = World::of(3);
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
fn without_a_working_journal_there_is_no_leader_until_it_returns() {
    for mishap in [Mishap::Unreachable, Mishap::ReadOnly, Mishap::Full] {
        let mut world = World::of(3);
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
fn an_acquisition_with_a_lost_answer_is_followed_by_another() {
    let mut world = World::empty(1);
    world.start(1);
    world.member(1).mishaps.extend([Mishap::None, Mishap::AnswerLost]);
    world.run(300);
    assert_eq!(world.head().term, Term(2));
    world.assert_led_by(1);
}

#[test]
fn a_term_that_a_failover_takes_back_was_never_reported() {
    let mut world = World::empty(2);
    world.start(1);
    world.member(1).mishaps.extend([Mishap::None, Mishap::NotDurable]);
    world.start(2);
    world.member(2).is_frozen = true;
    world.settle();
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
    for asked in [1, 2, 3] {
        let mut world = World::of(3);
        world.latency = Duration::from_millis(20);
        world.put(1, "a");
        world.put(1, "b");
        transfer(&mut world, asked, 3).unwrap();
        world.settle();
        assert_eq!(world.propose(1, "c"), Err(Refused::Transferring));
        world.run(100);
        assert_eq!(world.commands(), ["a", "b"]);
        world.assert_led_by(3);
    }
}

#[test]
fn a_transfer_needs_a_registered_member_and_is_given_up() {
    let mut world = World::of(2);
    assert_eq!(transfer(&mut world, 1, 9), Err(Refused::BadTransferee));
    world.kill(2);
    transfer(&mut world, 1, 2).unwrap();
    world.run(1000);
    world.put(1, "a");
    assert_eq!((world.commands(), world.head().term), (vec!["a"], Term(1)));
}

#[test]
fn a_removed_leader_names_a_successor_and_never_leads_again() {
    let mut world = World::of(2);
    let steps = vec![ChangeStep { kind: ConfChangeKind::RemoveNode, node: NodeId(1) }];
    let change = Change { transition: Transition::Auto, steps };
    let conf = world.with(1, |machine, now| machine.apply_change(now, &change));
    assert_eq!(conf.voters, [NodeId(2)]);
    world.settle();
    assert_eq!(world.leader(), Some(2));
    world.kill(2);
    world.run(5000);
    assert_eq!(world.leader(), None);
}
