//! A journal that has lost acknowledged entries.

use consensus::Loss;
use journal::{Journal, Memory, Mishap};
use units::{ClusterId, Index, Position, Term};

use crate::world::{CLUSTER, World};

#[test]
fn all_members_stop_when_the_journal_ends_too_early() {
    let mut world = World::of(3);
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
    let mut world = World::of(1);
    let saved = world.journal.durable().clone();
    world.put(1, "a");
    let former = world.kill(1);
    world.journal.restore(saved);
    world.history.clear();
    world.start(2);
    world.run(1000);
    world.put(2, "b");
    world.restart(3, &former);
    world.settle();
    let known = Position { term: Term(1), index: Index(2) };
    assert_eq!(world.member(3).loss, Some(Loss::History { known }));
    assert_eq!(world.leader(), Some(2));
}

#[test]
fn the_witness_tells_two_leaders_of_one_term_apart() {
    let mut world = World::empty(1);
    let saved = world.journal.durable().clone();
    world.start(1);
    world.settle();
    world.put(1, "a");
    let former = world.kill(1);
    world.journal.restore(saved);
    world.history.clear();
    world.start(2);
    world.settle();
    world.put(2, "b");
    assert_eq!(world.member(2).handed, former.handed);
    world.restart(3, &former);
    world.settle();
    assert_eq!(world.member(3).loss, Some(Loss::History { known: former.handed }));
}

#[test]
fn members_stop_when_the_cluster_is_deleted_or_created_again() {
    let mut other = Memory::default();
    other.create(ClusterId(CLUSTER.0 + 1), None).unwrap();
    for replacement in [Memory::default(), other] {
        let mut world = World::of(2);
        world.journal.restore(replacement);
        world.run(2000);
        assert!(world.ids().into_iter().all(|id| world.member(id).loss == Some(Loss::Cluster)));
    }
}

#[test]
fn an_old_page_of_a_replaced_primary_stops_no_member() {
    let mut world = World::of(2);
    world.journal.fail_over();
    world.put(1, "a");
    world.member(2).mishap = Mishap::Deposed;
    world.cut.insert((1, 2));
    world.run(5000);
    world.member(2).mishap = Mishap::None;
    world.cut.clear();
    world.run(1200);
    world.put(2, "b");
    assert_eq!(world.commands(), ["a", "b"]);
    world.assert_led_by(1);
}
