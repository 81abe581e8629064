//! Tests the memory limits and the counters of writes, and of reads of the history.

use alloc::vec;
use alloc::vec::Vec;

use backend::{Backend, Direction};
use bytes::Bytes;
use units::{LeaseId, Revision};

use super::counting_view::CountingView;
use super::world::{
    World, apply_command, delete, delete_numbered, numbered_interval, numbered_key, put,
};
use crate::{
    Arena, Budget, Compaction, Event, Group, Interval, KeyView, LargeRevision, Operations,
    Selection, change_memory,
};

#[test]
fn a_group_counts_its_operations() {
    let mut world = World::with_keys(5, |_| 0);
    let mut group = world.group();
    apply_command(&mut group, &[put("key", "value"), put("key", "other"), delete("none")]);
    let (_, rest) = group.delete_some(&numbered_interval(0..5), 0).expect("no faults");
    group.delete_range(&rest.expect("four keys are left")).expect("no faults");
    group.end();
    (0..5).for_each(|_| group.note_range());
    apply_command(&mut group, &[put("k", "")]);
    let expected = Operations { puts: 3, put_bytes: 17, deletes: 2, ranges: 5, dropped: 0 };
    assert_eq!((group.operations(), expected.count()), (expected, 10));
}

#[test]
fn a_compaction_step_stays_within_its_budget_and_counts_what_it_removes() {
    // Each version has between 100 and 150 bytes.
    for budget in [(4, usize::MAX), (usize::MAX, 450)] {
        let mut world = World::new();
        world.put_each("key", &[&"v".repeat(100)[..]; 9]);
        world.run(&[delete("key")]);
        let revision = world.run(&[put("other", "")]);
        world.schedule_compaction(revision).expect("it can be compacted");
        let mut compaction = Compaction::pending(world.key_view.store()).expect("it is due");
        let steps = [(); 3].map(|()| {
            let mut group = world.group();
            let (versions_max, bytes_max) = budget;
            let is_finished = compaction.step(&mut group, Budget { versions_max, bytes_max });
            let dropped = group.operations().dropped;
            world.commit(group);
            (is_finished.expect("no faults"), dropped)
        });
        assert_eq!(steps.map(|(is_finished, _)| is_finished), [false, false, true]);
        assert_eq!(steps.map(|(_, dropped)| dropped), [3, 4, 3], "{budget:?}");
    }
}

#[test]
fn a_group_is_full_once_its_finished_commands_reach_the_limit() {
    assert_eq!(change_memory(10, 100), 1_024 + 6 * 10 + 2 * 100);
    let mut group = World::new().group();
    let first = change_memory(3, 5);
    group.put(&Bytes::from("key"), b"value", LeaseId::NONE).expect("no faults");
    assert_eq!((group.command_bytes(), group.changes(), group.is_full(1)), (first, 1, false));
    group.end();
    assert_eq!([first, first + 1].map(|limit| group.is_full(limit)), [true, false]);
    // This event contains the previous record, which is not in the engine yet.
    let changes = apply_command(&mut group, &[put("key", "value")]).expect("it is a change");
    let event = &changes.events[0];
    let record_bytes = 18;
    assert_eq!(event.memory(), size_of::<Event>() + event.encoded.len() + record_bytes);
    let both = 2 * first + record_bytes;
    assert_eq!([both, both + 1].map(|limit| group.is_full(limit)), [true, false]);
}

#[test]
fn a_delete_in_chunks_can_resume_and_has_the_result_of_a_single_one() {
    let mut whole = World::with_keys(10, |_| 0);
    let mut world = World::with_keys(10, |_| 0);
    whole.run(&[delete_numbered(1..9)]);
    let mut group = world.group();
    let three_keys = 3 * change_memory(2, 0);
    let delete_chunk = |group: &mut Group, keys: &Interval| {
        let (deleted, rest) = group.delete_some(keys, three_keys).expect("no faults");
        group.write_chunk(&world.backend).expect("no faults");
        assert_eq!((deleted.len(), group.command_bytes(), group.has_chunks()), (3, 0, true));
        rest.expect("keys are left")
    };
    let rest = delete_chunk(&mut group, &numbered_interval(1..9));
    let stored = KeyView::open(world.backend.view()).expect("no faults");
    let mut group = Group::resume(&stored, group.changes());
    assert!(group.is_full(usize::MAX));
    let rest = delete_chunk(&mut group, &rest);
    group.delete_range(&rest).expect("no faults");
    assert_eq!(group.end(), None);
    let [lowest, highest] = [4, 8].map(|index| numbered_key(index).into());
    assert_eq!(group.unlisted(), Some(&LargeRevision { revision: Revision(3), lowest, highest }));
    world.commit(group);
    let state = |world: &World| {
        let changes = world.key_view.changes(Revision(3), Revision(3), usize::MAX);
        (changes, world.count(&Interval::all(), 3), world.key_view.size())
    };
    assert_eq!(state(&world), state(&whole));
}

#[test]
fn a_selection_ends_at_a_revision_once_it_exceeds_a_limit() {
    let mut world = World::new();
    let value = "v".repeat(1_000);
    let revisions = [&["a"][..], &["b"], &["c", "d"], &["e"]];
    world.apply(&revisions.map(|keys| keys.iter().map(|key| put(key, &value)).collect()));
    let first = world.key_view.changes(Revision(2), Revision(2), 0).expect("no faults");
    let event = first[0].events[0].memory();
    let none = usize::MAX;
    // The limits on kept bytes, read bytes and one revision, and the last complete revision.
    for ((kept_bytes_max, read_bytes_max, revision_bytes_max), through) in [
        ((2 * event - 1, none, none), 3),
        ((2 * event, none, none), 4),
        ((none, 1_900, none), 3),
        ((none, 2_200, none), 4),
        ((none, none, 2 * event - 1), 3),
        ((none, none, 2 * event), 5),
    ] {
        let wants = &mut |_, _: &[u8]| true;
        let selection = Selection { wants, kept_bytes_max, read_bytes_max, revision_bytes_max };
        let (changes, last) =
            world.key_view.select(Revision(2), Revision(5), selection).expect("no faults");
        let revisions = Vec::from_iter(changes.iter().map(|changes| changes.revision.0));
        assert_eq!((revisions, last.0), (Vec::from_iter(2..=through), through));
    }
}

#[test]
fn small_records_share_pages_and_large_ones_do_not_use_them() {
    let mut arena = Arena::new();
    let mut keep_between_large = |_| {
        assert_eq!(arena.keep(&[1; 4_096]), vec![1; 4_096]);
        arena.keep(&[2; 100])
    };
    let records = Vec::from_iter((0..200).map(&mut keep_between_large));
    let pages = records.chunk_by(|record, next| record.as_ptr_range().end == next.as_ptr());
    assert_eq!(Vec::from_iter(pages.map(<[Bytes]>::len)), [10, 163, 27]);
}

/// In tests, a key of three bytes is folded, and a scan sorts at most 200 bytes at a time.
#[test]
fn folded_keys_with_one_prefix_are_sorted_in_several_passes_if_they_are_large() {
    for (value_bytes, passes) in [(0, 1), (100, 2)] {
        let mut world = World::new();
        world.run(&["key1", "key2"].map(|key| put(key, &"v".repeat(value_bytes))));
        let (counting, key_view) = CountingView::wrap(&world);
        world.key_view = key_view;
        assert_eq!(world.scan(&Interval::all(), 2, Direction::Ascending).len(), 2);
        // The scan finds one key, and then each pass reads both.
        assert_eq!(counting.take_counts().0, 1 + 2 * passes, "values of {value_bytes} bytes");
    }
}
