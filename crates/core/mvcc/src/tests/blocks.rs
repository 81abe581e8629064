//! Tests how the keyspace is divided into blocks, and that the blocks keep counts cheap. In tests,
//! a block has at most 16 keys.

use alloc::vec::Vec;
use core::iter;

use units::Revision;

use super::counting_view::CountingView;
use super::world::{World, delete_numbered, numbered_interval, numbered_key, put};
use crate::{Interval, KeyView};

/// Returns the number of live keys in each block.
fn block_sizes(world: &World) -> Vec<u64> {
    let fences = &world.key_view.store().fences;
    let blocks = iter::successors(Some(fences.block(b"")), |block| fences.next_block(block));
    blocks.map(|block| block.live).collect()
}

/// Returns a count, and the numbers of heads and of versions that it reads.
fn count_with_cost(world: &World, keys: &Interval, at: i64) -> (u64, (usize, usize)) {
    let (counting, key_view) = CountingView::wrap(world);
    (key_view.reader().count(keys, Revision(at)).expect("no faults"), counting.take_counts())
}

/// Overwrites the key `last`, and compacts all tombstones.
fn purge(world: &mut World, last: usize) {
    let revision = world.run(&[put(&numbered_key(last), "")]);
    world.compact(revision);
}

#[test]
fn a_block_is_split_in_half_once_it_is_too_large() {
    let sizes = [16, 17, 25].map(|keys| block_sizes(&World::with_keys(keys, |_| 0)));
    assert_eq!(sizes, [&[16][..], &[8, 9], &[8, 8, 9]]);
}

#[test]
fn a_nearly_empty_block_is_merged_if_the_result_is_at_most_half_full() {
    // The keys that stay in the first two blocks, and the resulting blocks.
    let cases: [(usize, usize, &[u64]); 6] = [
        (3, 2, &[3, 2, 9]),
        (7, 1, &[8, 9]),
        (8, 1, &[8, 1, 9]),
        (3, 0, &[3, 0, 9]),
        (0, 1, &[0, 1, 9]),
        (0, 0, &[0, 9]),
    ];
    for (first, second, expected) in cases {
        let mut world = World::with_keys(25, |_| 0);
        world.run(&[delete_numbered(first..8), delete_numbered(8 + second..16)]);
        purge(&mut world, 24);
        assert_eq!(block_sizes(&world), expected, "{first} and {second} keys");
    }
}

#[test]
fn a_compaction_frees_the_blocks_of_a_deleted_range() {
    let mut world = World::with_keys(401, |_| 0);
    world.run(&[delete_numbered(8..392)]);
    let before = block_sizes(&world).len();
    purge(&mut world, 400);
    let after = block_sizes(&world);
    assert!(before == 50 && after.len() <= 27, "{before} blocks, and then {after:?}");
    assert_eq!(world.count(&Interval::all(), 4), 17);
}

#[test]
fn a_count_reads_only_the_short_sides_of_the_blocks_at_its_ends() {
    let world = World::with_keys(200, |_| 0);
    // The blocks start at multiples of eight.
    for (keys, heads) in [(8..160, 2), (9..160, 3), (15..161, 6), (10..14, 4)] {
        let expected = (keys.len() as u64, (heads, 0));
        assert_eq!(count_with_cost(&world, &numbered_interval(keys), 2), expected);
    }
}

#[test]
fn a_counter_does_not_read_the_keys_of_a_page_again() {
    let world = World::with_keys(200, |_| 0);
    let (counting, key_view) = CountingView::wrap(&world);
    let reader = key_view.reader();
    let keys = Interval::all().from(numbered_key(2).into());
    for (page_keys, heads) in [(0, 6), (4, 2), (10, 0)] {
        let mut counter = reader.counter(&keys, Revision(2)).expect("the range spans blocks");
        (2..2 + page_keys).for_each(|index| counter.add_key(numbered_key(index).as_bytes()));
        assert_eq!(reader.count_on(&keys, &counter), Ok(198));
        assert_eq!(counting.take_counts(), (heads, 0), "after {page_keys} keys");
    }
}

#[test]
fn a_count_at_an_old_revision_takes_the_cheapest_way() {
    let mut world = World::with_keys(200, |_| 0);
    world.run(&[delete_numbered(0..2)]);
    world.put_each("new", &[""; 9]);
    let all = Interval::all();
    let few = numbered_interval(16..20);
    assert!(world.key_view.reader().counts_quickly(Revision(2)));
    let (count, (heads, versions)) = count_with_cost(&world, &all, 2);
    assert_eq!((count, heads, versions), (200, 0, 0), "the recent changes are in memory");

    world.key_view = KeyView::open(world.key_view.view().clone()).expect("no faults");
    let reader = world.key_view.reader();
    assert_eq!([2, 12].map(|at| reader.counts_quickly(Revision(at))), [false, true]);
    assert_eq!(count_with_cost(&world, &all, 2), (200, (0, 11)), "few changes are undone");
    assert_eq!(count_with_cost(&world, &few, 2), (4, (8, 0)), "few keys are scanned");
}

#[test]
fn only_a_range_of_the_requested_size_has_a_middle() {
    let world = World::with_keys(200, |_| 0);
    // The estimate leaves out the first block, so it is 80 keys.
    let middle = |counts| world.key_view.reader().middle(&numbered_interval(0..88), counts);
    assert_eq!([0..80, 80..81, 81..200].map(middle), [None, Some(numbered_key(48).into()), None]);
}
