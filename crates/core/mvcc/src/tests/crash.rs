//! Crash tests: the keyspace recovers after losing any number of its last unsynced batches.

use alloc::format;
use alloc::vec::Vec;

use backend::Direction;

use super::model::{Model, TestRng};
use super::world::{SMALL_BUDGET, World, delete, put};
use crate::tables::{CURRENT, KEYSPACE};
use crate::{Interval, KeyView};

/// The newest version is a tombstone, and the crash comes before or after each batch of the
/// compaction that could remove it.
#[test]
fn a_crash_in_a_compaction_does_not_lower_the_revision() {
    for surviving_batches in 0..4 {
        let mut world = World::new();
        world.run(&[put("a", "1")]);
        let revision = world.run(&[delete("a")]);
        backend::Backend::sync(&world.backend).expect("no faults");
        world.schedule_compaction(revision).expect("it can be compacted");
        while !world.compact_step(SMALL_BUDGET) {}
        let world = world.crash(surviving_batches);
        assert_eq!(world.key_view.revision().0, revision);
        let mut world = world;
        assert_eq!(world.run(&[put("b", "1")]), revision + 1);
    }
}

/// After a crash between batches, the resumed compaction must also keep the tombstone at its target
/// revision.
#[test]
fn a_resumed_compaction_keeps_the_tombstone_at_its_revision() {
    for surviving_batches in 0..8 {
        let mut world = World::new();
        for key in ["a", "b", "c", "d"] {
            world.run(&[put(key, "1")]);
        }
        let revision = world.run(&[delete("a")]);
        backend::Backend::sync(&world.backend).expect("no faults");
        world.schedule_compaction(revision).expect("it can be compacted");
        let one_version = crate::Budget { versions_max: 1, bytes_max: 1 << 20 };
        while !world.compact_step(one_version) {}
        let mut world = world.crash(surviving_batches);
        while !world.compact_step(one_version) {}
        assert_eq!(world.history(revision), [format!("{revision} delete a")]);
    }
}

/// After any crash the engine holds a prefix of the history, and an unfinished compaction
/// continues.
#[test]
fn a_crash_leaves_a_prefix_of_the_history_and_compaction_resumes() {
    for seed in 0..40 {
        let mut rng = TestRng::new(seed);
        let mut world = World::new();
        let mut models = alloc::vec![Model::new()];
        for _ in 0..20 {
            let mut model = models.last().expect("the list starts with one model").clone();
            match rng.below(6) {
                0 if model.revision() > model.compacted.max(0) => {
                    world.schedule_compaction(model.revision()).expect("it can be compacted");
                    model.compacted = model.revision();
                }
                1 | 2 => {
                    let before = world.disk.unsynced();
                    world.compact_step(SMALL_BUDGET);
                    if world.disk.unsynced() == before {
                        continue;
                    }
                }
                _ => {
                    let ops = rng.ops();
                    world.run(&ops);
                    let before = model.revision();
                    model.apply(&ops);
                    if model.revision() == before {
                        continue;
                    }
                }
            }
            models.push(model);
        }
        let surviving_batches = usize::try_from(rng.below(models.len() as u64)).expect("small");
        assert_eq!(world.disk.unsynced(), models.len() - 1);
        let mut world = world.crash(surviving_batches);
        let model = &models[surviving_batches];
        while !world.compact_step(SMALL_BUDGET) {}
        assert_eq!(world.key_view.revision().0, model.revision());
        assert_eq!(world.key_view.compacted().0, model.compacted);
        for at in model.compacted.max(1)..=model.revision() {
            let all: Vec<_> = model.at(at).values().cloned().collect();
            assert_eq!(world.scan(&Interval::all(), at, Direction::Ascending), all);
        }
    }
}

#[test]
fn the_revision_is_at_least_that_of_the_newest_version() {
    let mut world = World::new();
    world.put_each("key", &["1", "2"]);
    let mut group = world.group();
    group.tables_mut().delete(KEYSPACE, CURRENT.to_vec());
    world.commit(group);
    let reopened = KeyView::open(world.key_view.view().clone()).expect("no faults");
    assert_eq!(reopened.revision().0, 3);
}
