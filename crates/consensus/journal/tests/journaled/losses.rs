//! Tests that members stop when the journal has lost acknowledged entries.

use consensus::Loss;
use journal::{Journal, Memory, Mishap};
use units::{ClusterId, Index, Position, Term};

use crate::world::{CLUSTER, World};

#[test]
fn all_members_stop_when_the_journal_loses_its_tail() {
    let mut world = World::with_leader(3);
    let saved = world.journal.durable().clone();
    world.put(1, "a");
    world.journal.restore(saved);
    world.run(2000);
    for id in world.ids() {
        let loss = Loss::Tail { known: Index(2), last: Index(1), term: Term(1) };
        assert_eq!((world.member(id).loss, world.leader_of(id)), (Some(loss), None));
    }
    assert_eq!((world.head().term, world.head().last), (Term(1), Index(1)));
}

#[test]
fn a_member_stops_when_another_leader_has_replaced_its_entries() {
    let mut world = World::with_leader(1);
    let saved = world.journal.durable().clone();
    world.put(1, "a");
    let former = world.kill(1);
    world.journal.restore(saved);
    world.history.clear();
    world.start(2);
    world.run(1000);
    world.put(2, "b");
    world.restart(3, &former);
    world.run_until_idle();
    let known = Position { term: Term(1), index: Index(2) };
    assert_eq!(world.member(3).loss, Some(Loss::History { known }));
    assert_eq!(world.leader(), Some(2));
}

#[test]
fn the_leader_record_distinguishes_two_leaders_of_one_term() {
    let mut world = World::empty(1);
    let saved = world.journal.durable().clone();
    world.start(1);
    world.run_until_idle();
    world.put(1, "a");
    let former = world.kill(1);
    world.journal.restore(saved);
    world.history.clear();
    world.start(2);
    world.run_until_idle();
    world.put(2, "b");
    assert_eq!(world.member(2).last_applied, former.last_applied);
    world.restart(3, &former);
    world.run_until_idle();
    assert_eq!(world.member(3).loss, Some(Loss::History { known: former.last_applied }));
}

#[test]
fn members_stop_when_the_cluster_is_deleted_or_created_again() {
    let mut other = Memory::default();
    other.create(ClusterId(CLUSTER.0 + 1), None).unwrap();
    for replacement in [Memory::default(), other] {
        let mut world = World::with_leader(2);
        world.journal.restore(replacement);
        world.run(2000);
        assert!(world.ids().into_iter().all(|id| world.member(id).loss == Some(Loss::Cluster)));
    }
}

#[test]
fn a_stale_read_from_a_replaced_primary_stops_no_member() {
    let mut world = World::with_leader(2);
    world.journal.fail_over();
    world.put(1, "a");
    world.member(2).mishap = Mishap::Deposed;
    world.broken_links.insert((1, 2));
    world.run(5000);
    world.member(2).mishap = Mishap::None;
    world.broken_links.clear();
    world.run(1200);
    world.put(2, "b");
    assert_eq!(world.commands(), ["a", "b"]);
    world.assert_led_by(1);
}
