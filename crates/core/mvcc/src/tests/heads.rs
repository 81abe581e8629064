//! Tests that the head cache, inline records and scan read-ahead keep engine reads to a minimum.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use backend::{Direction, Projection};
use bytes::Bytes;
use units::{LeaseId, Revision};

use super::counting_view::CountingView;
use super::world::{World, decode, delete, interval, put};
use crate::{Group, Heads, Interval, Walk};

fn put_command(group: &mut Group, key: &'static str, value: &[u8]) {
    group.put(&Bytes::from(key), value, LeaseId::NONE).expect("no faults");
    group.end().expect("a put changes something");
}

#[test]
fn only_the_first_write_of_a_key_reads_its_head_from_the_engine() {
    let mut world = World::new();
    world.run(&[put("a", "1"), put("b", "1")]);
    world.heads = Heads::new();
    let (counting, key_view) = CountingView::wrap(&world);
    let mut group = Group::new(&key_view, Heads::new());
    put_command(&mut group, "a", b"2");
    assert_eq!(counting.take_counts(), (1, 0));
    put_command(&mut group, "a", &[0; 3000]);
    assert_eq!(counting.take_counts(), (0, 0));
    let (_, _, heads) = group.finish();
    world.run(&[put("a", "2")]);
    world.run(&[put("a", "3")]);
    let (counting, key_view) = CountingView::wrap(&world);
    let mut group = Group::new(&key_view, heads);
    put_command(&mut group, "a", b"4");
    let deleted = group.delete_range(&interval("a", "")).expect("no faults");
    assert_eq!(deleted.len(), 1);
    group.end();
    put_command(&mut group, "a", b"5");
    assert_eq!(counting.take_counts(), (0, 0), "the head of a deleted key is cached too");
    let newest = group.reader().newest();
    let record = group.reader().get(b"a", newest).expect("no faults").expect("it lives");
    assert_eq!((&record.value()[..], record.meta.version), (&b"5"[..], 1));
}

#[test]
fn a_compaction_removes_deleted_keys_from_the_head_cache() {
    let mut world = World::new();
    world.run(&[put("a", "1")]);
    world.run(&[delete("a")]);
    world.run(&[put("b", "1")]);
    world.compact(4);
    assert!(world.heads.find(b"a").is_none());
    world.run(&[put("a", "2")]);
    assert_eq!(world.newest_value("a").map(|kv| (kv.create_revision, kv.version)), Some((5, 1)));
    assert_eq!(world.count(&Interval::all(), 5), 2);
}

/// Watchers receive a group's events before the group is published, so an event embeds its previous
/// version if that is not readable yet.
#[test]
fn the_previous_value_can_come_from_the_same_group() {
    let mut world = World::new();
    world.run(&[put("k", "1")]);
    let before = world.key_view.clone();
    let commands = [[put("k", "2")], [put("k", "3")], [delete("k")]].map(Vec::from);
    let changes = world.apply(&commands);
    for (changes, value) in changes.into_iter().flatten().zip(["1", "2", "3"]) {
        for key_view in [&before, &world.key_view] {
            let previous = key_view.previous(changes.revision, &changes.events[0]);
            let previous = previous.expect("no faults").map(|kv| decode(&kv).value);
            assert_eq!(previous, Some(value.into()));
        }
    }
}

#[test]
fn a_scan_does_not_read_ahead_beyond_its_limit() {
    let mut world = World::new();
    let large = "v".repeat(1500);
    for number in (0..40).rev() {
        world.run(&[put(&format!("{number:02}"), &large)]);
    }
    let (counting, key_view) = CountingView::wrap(&world);
    for order in [Direction::Ascending, Direction::Descending] {
        for limit in [1, 2, 3, 7, 40] {
            let mut seen: Vec<String> = Vec::new();
            let walk = Walk { order, projection: Projection::Records, ahead: limit };
            let all_keys = Interval::all();
            let mut visit = |record: crate::ScannedRecord<'_>| {
                assert_eq!(record.value(), large.as_bytes());
                seen.push(String::from_utf8_lossy(record.key()).into_owned());
                if seen.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            key_view.reader().scan(&all_keys, Revision(41), walk, &mut visit).expect("no faults");
            let mut keys: Vec<_> = (0..40).map(|number| format!("{number:02}")).collect();
            if order == Direction::Descending {
                keys.reverse();
            }
            assert_eq!(seen, keys[..limit]);
            assert_eq!(counting.take_counts(), (limit, limit), "{order:?}");
        }
    }
    let walk = Walk { order: Direction::Ascending, projection: Projection::Keys, ahead: 1 };
    let mut all = 0;
    let mut visit = |record: crate::ScannedRecord<'_>| {
        all += usize::from(record.meta.version == 1 && record.value().is_empty());
        ControlFlow::Continue(())
    };
    let all_keys = Interval::all();
    key_view.reader().scan(&all_keys, Revision(41), walk, &mut visit).expect("no faults");
    assert_eq!((all, counting.take_counts()), (40, (40, 0)), "a scan of keys reads no versions");
}

/// The buffer holds three records, and stops fetching at 1,500 bytes.
#[test]
fn read_ahead_is_limited_in_bytes_and_grows_beyond_the_first_window() {
    // Versions that are over eight revisions apart are looked up, and the others are scanned.
    for revisions_between in [0, 8] {
        // The size of the values, the expected and the consumed records, and the versions read.
        for (value_bytes, ahead, consumed, read) in
            [(1_500, 3, 1, 1), (800, 3, 1, 2), (600, 3, 1, 3), (600, 1, 2, 3), (600, 1, 4, 6)]
        {
            let mut world = World::new();
            for key in ["a", "b", "c", "d", "e", "f", "g"] {
                world.run(&[put(key, &"v".repeat(value_bytes))]);
                world.put_each("z", &[""; 8][..revisions_between]);
            }
            let (counting, key_view) = CountingView::wrap(&world);
            let walk = Walk { order: Direction::Ascending, projection: Projection::Records, ahead };
            let mut remaining = consumed;
            let mut visit = |_: crate::ScannedRecord<'_>| {
                remaining -= 1;
                if remaining > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            let reader = key_view.reader();
            let keys = Interval::all();
            reader.scan(&keys, reader.newest(), walk, &mut visit).expect("no faults");
            let case = (revisions_between, value_bytes, ahead, consumed);
            assert_eq!(counting.take_counts().1, read, "{case:?}");
        }
    }
}

#[test]
fn small_values_are_inlined_even_if_larger_ones_exceed_the_budget() {
    let mut world = World::new();
    for key in ["a", "b", "c", "d"] {
        world.run(&[put(key, "1")]);
    }
    world.run(&[put("a", &"v".repeat(100))]);
    world.run(&[put("b", "2")]);
    let (counting, key_view) = CountingView::wrap(&world);
    let reader = key_view.reader();
    for (key, versions) in [(b"a", 1), (b"b", 0)] {
        assert!(reader.get(key, reader.newest()).expect("no faults").is_some());
        assert_eq!(counting.take_counts(), (1, versions));
    }
}

#[test]
fn a_store_just_over_the_inline_budget_still_inlines_most_overwrites() {
    let mut world = World::new();
    // Each record is 13 bytes, so 15 of these 20 fit in the inline budget.
    let keys: Vec<String> = (0..20).map(|number| format!("{number:02}")).collect();
    let mut put_all_and_count_pointers = || {
        keys.iter().for_each(|key| _ = world.run(&[put(key, "1")]));
        let (counting, key_view) = CountingView::wrap(&world);
        let reader = key_view.reader();
        for key in &keys {
            assert!(reader.get(key.as_bytes(), reader.newest()).expect("no faults").is_some());
        }
        counting.take_counts().1
    };
    assert_eq!(put_all_and_count_pointers(), 4, "no key is created inline beyond the budget");
    let pointers = put_all_and_count_pointers();
    assert!((4..=6).contains(&pointers), "{pointers} keys have no copy");
}

#[test]
fn a_cache_with_little_memory_keeps_fewer_heads() {
    let cached = |heads| {
        let mut world = World::new();
        world.heads = heads;
        for key in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"] {
            world.run(&[put(key, "1")]);
        }
        world.heads.iter().count()
    };
    assert_eq!([Heads::within(0), Heads::within(usize::MAX), Heads::new()].map(cached), [3, 12, 6]);
}
