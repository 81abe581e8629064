//! Tests the hash where etcd's rules depend on whether any key is left, and the cost of a cached
//! hash.

use alloc::vec::Vec;

use units::Revision;

use super::counting_view::CountingView;
use super::model::Model;
use super::world::{Op, World, numbered_key, put};
use crate::{HashCache, HashScope};

fn delete_all() -> Op {
    Op::Delete([0].into(), [0].into())
}

/// Puts two keys, compacts revision 3, and runs `ops` as revision 4.
fn after_compaction(ops: &[Op]) -> (World, Model) {
    let mut world = World::new();
    let mut model = Model::new();
    for command in [&[put("a", "1")], &[put("b", "1")], ops] {
        world.run(command);
        model.apply(command);
    }
    world.compact(3);
    (world, model)
}

#[test]
fn the_hash_before_a_compaction_counts_a_live_key_or_a_tombstone_as_kept() {
    for op in [put("a", "2"), delete_all()] {
        let (mut world, model) = after_compaction(&[op]);
        world.schedule_compaction(4).expect("it can be compacted");
        let scope = HashScope::BeforeCompaction { former: Revision(3), to: Revision(4) };
        let hash = world.key_view.reader().hash(scope).expect("no faults");
        assert_eq!(hash.map(|hash| hash.hash), Ok(model.hash(4, 3, true)));
    }
}

#[test]
fn the_former_hash_differs_only_if_a_revision_deletes_every_key_that_it_puts() {
    let cases: [(&[Op], bool); 4] = [
        (&[put("a", "2")], false),
        (&[delete_all()], false),
        (&[delete_all(), put("c", "1")], false),
        (&[delete_all(), put("a", "2")], true),
    ];
    for (ops, differs) in cases {
        let (world, model) = after_compaction(ops);
        let reader = world.key_view.reader();
        let scope = HashScope::Revision(Revision(4));
        let [current, former] = [reader.hash(scope), reader.former_hash(scope)]
            .map(|hash| hash.expect("no faults").expect("the revision exists").hash);
        assert_eq!((former, current != former), (model.hash(4, 3, false), differs), "{ops:?}");
    }
}

#[test]
fn a_cached_hash_reads_only_the_versions_near_a_change() {
    let mut world = World::with_keys(200, |_| 0);
    let mut cache = HashCache::default();
    world.compact(2);
    let mut versions_read = |world: &World| {
        let (counting, key_view) = CountingView::wrap(world);
        let cached = cache.hash(&key_view.reader(), Revision(0)).expect("no faults");
        let stored = world.key_view.reader().hash(HashScope::Revision(Revision(0)));
        assert_eq!(Ok(cached), stored.map(Result::ok));
        counting.take_counts().1
    };
    assert!(versions_read(&world) >= 200);
    for key in [100, 200, 7].map(numbered_key) {
        world.run(&[put(&key, "1")]);
        let read = versions_read(&world);
        assert!(read <= 10, "{read} versions were read after a put of {key}");
    }
}

#[test]
fn the_cache_merges_blocks_that_have_shrunk_in_either_order() {
    for order in [Vec::from_iter(0..72), Vec::from_iter((0..72).rev())] {
        let mut world = World::with_keys(72, |_| 0);
        let mut cache = HashCache::default();
        world.compact(2);
        for key in order.into_iter().filter(|key| key % 3 != 0).map(numbered_key) {
            world.run(&[put(&key, "1")]);
            cache.hash(&world.key_view.reader(), Revision(0)).expect("no faults");
        }
        let mut fresh = HashCache::default();
        fresh.hash(&world.key_view.reader(), Revision(0)).expect("no faults");
        let counts = [cache, fresh].map(|it| it.block_count());
        assert!(3 * counts[0] <= 4 * counts[1], "{counts:?}");
    }
}
