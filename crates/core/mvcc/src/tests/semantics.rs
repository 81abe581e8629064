//! Tests that revisions, reads and compactions behave as in etcd.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use backend::{Backend, Direction, Projection};
use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;
use units::{LeaseId, Revision};

use super::world::{Op, World, decode, delete, interval, put};
use crate::{Hash, HashScope, Interval, Refused, Walk};

fn keys(kvs: &[KeyValue]) -> Vec<String> {
    kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

#[test]
fn a_new_store_is_at_revision_1_and_compacts_once_at_0() {
    let mut world = World::new();
    assert_eq!((world.key_view.revision().0, world.key_view.compacted().0), (1, -1));
    assert_eq!(world.schedule_compaction(-1), Err(Refused::Compacted));
    assert_eq!(world.schedule_compaction(0), Ok(()));
    assert_eq!(world.schedule_compaction(0), Err(Refused::Compacted));
    assert_eq!(world.run(&[put("a", "1")]), 2);
}

#[test]
fn a_command_is_one_revision_and_its_changes_are_numbered() {
    let mut world = World::new();
    let revision = world.run(&[put("b", "1"), put("a", "1"), put("c", "1"), delete("b")]);
    assert_eq!(revision, 2);
    assert_eq!(world.history(2), ["2 put b", "2 put a", "2 put c", "2 delete b"]);
    assert_eq!(world.run(&[Op::Delete("a".into(), "z".into())]), 3);
    assert_eq!(world.history(3), ["3 delete a", "3 delete c"]);
}

#[test]
fn a_command_without_changes_does_not_raise_the_revision() {
    let mut world = World::new();
    assert_eq!(world.run(&[]), 1);
    assert_eq!(world.run(&[delete("a"), Op::Delete("a".into(), vec![0])]), 1);
    assert_eq!(world.disk.unsynced(), 0, "a command without changes must not write a batch");
}

#[test]
fn version_and_create_revision_restart_when_a_key_is_recreated() {
    let mut world = World::new();
    let state = |world: &World| {
        let kv = world.newest_value("k").expect("it lives");
        (kv.create_revision, kv.mod_revision, kv.version)
    };
    world.run(&[put("k", "1")]);
    assert_eq!(state(&world), (2, 2, 1));
    world.run(&[put("k", "2")]);
    assert_eq!(state(&world), (2, 3, 2));
    world.run(&[delete("k")]);
    world.run(&[put("k", "3")]);
    assert_eq!(state(&world), (5, 5, 1));
}

#[test]
fn an_identical_put_is_a_change() {
    let mut world = World::new();
    world.run(&[put("k", "1")]);
    assert_eq!(world.run(&[put("k", "1")]), 3);
    assert_eq!(world.newest_value("k").map(|kv| kv.version), Some(2));
    assert_eq!(world.history(3), ["3 put k"]);
}

#[test]
fn a_put_replaces_the_lease_and_returns_the_previous_one() {
    let mut world = World::new();
    world.run(&[Op::Put("k".into(), vec![], 5)]);
    let mut group = world.group();
    let previous = group.put(&Bytes::from("k"), b"", LeaseId::NONE).expect("no faults");
    assert_eq!(previous.map(|previous| previous.lease), Some(LeaseId(5)));
    group.end();
    world.commit(group);
    assert_eq!(world.newest_value("k").map(|kv| kv.lease), Some(0));
}

#[test]
fn a_tombstone_contains_only_the_key() {
    let mut world = World::new();
    world.run(&[put("k", "1")]);
    world.run(&[delete("k")]);
    let record = world.key_view.reader().version(crate::RevisionKey::first(Revision(3)));
    let deleted = KeyValue { key: "k".into(), ..KeyValue::default() };
    assert_eq!(record.expect("it is there").bytes, deleted.encode_to_vec());
}

#[test]
fn a_key_can_be_put_and_deleted_in_one_revision() {
    let mut world = World::new();
    world.run(&[put("k", "before")]);
    let changes = world.apply(&[vec![put("k", "within"), delete("k")]]);
    assert_eq!(world.get("k", 2).map(|kv| kv.value), Some("before".into()));
    assert_eq!(world.get("k", 3), None);
    assert_eq!(world.count(&interval("k", "l"), 3), 0);
    let seen = changes[0].as_ref().expect("it changed");
    let read = world.key_view.changes(Revision(3), Revision(3), usize::MAX).expect("no faults");
    // Both events carry the value from before the whole revision.
    for event in seen.events.iter().chain(&read[0].events) {
        let previous = world.key_view.previous(Revision(3), event).expect("no faults");
        assert_eq!(previous.map(|kv| decode(&kv).value), Some("before".into()), "{event:?}");
    }
}

#[test]
fn a_key_exists_only_at_the_revisions_of_its_generations() {
    let mut world = World::new();
    world.run(&[put("k", "1")]);
    world.run(&[delete("k")]);
    world.run(&[put("x", "1")]);
    world.run(&[put("k", "2")]);
    world.run(&[delete("k")]);
    let exists: Vec<bool> = (1..=6).map(|at| world.get("k", at).is_some()).collect();
    assert_eq!(exists, [false, true, false, false, true, false]);
}

#[test]
fn a_read_at_an_old_revision_returns_the_version_of_that_revision() {
    let mut world = World::new();
    world.put_each("k", &["1", "2", "3", "4"]);
    world.compact(4);
    let versions: Vec<_> = (4..=5).map(|at| world.get("k", at).map(|kv| kv.version)).collect();
    assert_eq!(versions, [Some(3), Some(4)]);
}

#[test]
fn a_read_at_the_compacted_revision_is_complete() {
    let mut world = World::new();
    world.run(&[put("a", "1"), put("b", "1")]);
    world.put_each("a", &["2", "3"]);
    world.compact(3);
    let reader = world.key_view.reader();
    assert_eq!(reader.resolve(Revision(2)), Err(Refused::Compacted));
    assert_eq!(reader.resolve(Revision(3)), Ok(Revision(3)));
    assert_eq!(reader.resolve(Revision(5)), Err(Refused::Future));
    assert_eq!(reader.resolve(Revision(0)), Ok(Revision(4)));
    assert_eq!(reader.resolve(Revision(-7)), Ok(Revision(4)));
    let all = world.scan(&Interval::all(), 3, Direction::Ascending);
    assert_eq!(keys(&all), ["a", "b"]);
    assert_eq!(all[0].value, "2");
}

#[test]
fn reads_below_a_compaction_are_refused_once_it_is_scheduled() {
    let mut world = World::new();
    world.put_each("a", &["1", "2"]);
    world.schedule_compaction(3).expect("it can be compacted");
    assert_eq!(world.key_view.reader().resolve(Revision(2)), Err(Refused::Compacted));
    assert_eq!(world.schedule_compaction(3), Err(Refused::Compacted));
    assert_eq!(world.schedule_compaction(4), Err(Refused::Future));
}

#[test]
fn a_watch_from_the_compacted_revision_receives_the_delete() {
    let mut world = World::new();
    world.put_each("k", &["1", "2", "3"]);
    let deleted = world.apply(&[vec![delete("k")]]);
    world.run(&[put("k", "4")]);
    let deleted = &deleted[0].as_ref().expect("it changed").events[0];
    assert!(world.key_view.previous(Revision(5), deleted).expect("no faults").is_some());
    world.compact(5);
    assert_eq!(world.history(5), ["5 delete k", "6 put k"]);
    assert_eq!(world.key_view.previous(Revision(5), deleted), Ok(None), "though it is in memory");
    let changes = world.key_view.changes(Revision(5), Revision(5), usize::MAX).expect("no faults");
    assert_eq!(world.key_view.previous(Revision(5), &changes[0].events[0]), Ok(None));
    // The next compaction removes the tombstone.
    world.compact(6);
    assert_eq!(world.history(5), ["6 put k"]);
}

/// If a command changes a key several times, every event carries the value from before the whole
/// command, whether the event is in memory or read from the engine.
#[test]
fn previous_values_are_found_if_a_command_changes_a_key_many_times() {
    let mut world = World::new();
    world.run(&[put("k", "1")]);
    let ops = [delete("k"), put("k", "2"), put("k", "3"), delete("k"), put("k", "4")];
    let seen = world.apply(&[ops.to_vec()]).remove(0).expect("it changed something");
    let read = world.key_view.changes(Revision(3), Revision(3), usize::MAX).expect("no faults");
    let before = world.get("k", 2);
    for event in seen.events.iter().chain(&read[0].events) {
        let previous = world.key_view.previous(Revision(3), event).expect("no faults");
        assert_eq!(previous.map(|kv| decode(&kv)), before, "{event:?}");
    }
}

#[test]
fn each_key_of_a_revision_with_many_creations_has_its_own_previous_value() {
    let mut world = World::new();
    world.run(&[put("k", "1")]);
    let created = (0..500).map(|number| put(&format!("n{number}"), ""));
    let again = [put("k", "2"), put("n7", "2")];
    let ops = [delete("k")].into_iter().chain(created).chain(again).collect();
    let seen = world.apply(&[ops, vec![put("k", "3"), put("k", "4")]]);
    let read = world.key_view.changes(Revision(3), Revision(4), usize::MAX).expect("no faults");
    let previous = |changes: &crate::Changes| {
        let of = |event| world.key_view.previous(changes.revision, event).expect("no faults");
        changes.events.iter().map(of).collect::<Vec<_>>()
    };
    assert!(seen.iter().flatten().map(|it| previous(it)).eq(read.iter().map(|it| previous(it))));
}

#[test]
fn a_compaction_keeps_a_delete_that_is_the_newest_change() {
    let mut world = World::new();
    world.run(&[put("k", "1")]);
    world.run(&[delete("k")]);
    world.compact(3);
    assert_eq!(world.history(3), ["3 delete k"]);
    assert_eq!(world.run(&[put("k", "2")]), 4);
    assert_eq!(world.newest_value("k").map(|kv| (kv.create_revision, kv.version)), Some((4, 1)));
    world.compact(4);
    assert_eq!(world.history(3), ["4 put k"]);
}

#[test]
fn a_key_and_a_range_end_select_one_key_an_interval_or_all_keys() {
    let mut world = World::new();
    world.run(&["a", "b", "ba", "c"].map(|key| put(key, "")));
    let found =
        |start: &str, end: &str| keys(&world.scan(&interval(start, end), 2, Direction::Ascending));
    assert_eq!(found("b", ""), ["b"]);
    assert_eq!(found("b", "\0"), ["b", "ba", "c"]);
    assert_eq!(found("\0", "\0"), ["a", "b", "ba", "c"]);
    assert_eq!(found("b", "c"), ["b", "ba"]);
    assert!(found("c", "b").is_empty());
    assert!(found("b", "b").is_empty());
    assert_eq!(world.count(&interval("c", "b"), 2), 0);
}

#[test]
fn a_count_spans_many_blocks() {
    let mut world = World::new();
    for number in 0..500 {
        world.run(&[put(&format!("{number:03}"), "")]);
    }
    for number in (0..500).step_by(3) {
        world.run(&[delete(&format!("{number:03}"))]);
    }
    for (from, to) in [(0u32, 500), (17, 390), (100, 101), (250, 250), (3, 4), (499, 500)] {
        let keys = interval(format!("{from:03}"), format!("{to:03}"));
        let expected = (from..to).filter(|number| number % 3 != 0).count() as u64;
        let newest = world.key_view.revision().0;
        assert_eq!(world.count(&keys, newest), expected, "{from}..{to}");
        for read in [0, 1, 5, 20, 400] {
            let counted = world.count_with_counter(&keys, newest, read);
            assert_eq!(counted.unwrap_or(expected), expected, "{from}..{to} after {read}");
        }
        assert_eq!(world.count(&keys, 501), u64::from(to.abs_diff(from)), "{from}..{to}");
    }
    let all_keys = interval("", "\0");
    assert!(
        world.count_with_counter(&all_keys, world.key_view.revision().0, 20).is_some(),
        "there are many blocks"
    );
    // Delete and compact all keys, which merges their blocks again.
    world.run(&[Op::Delete("0".into(), vec![0])]);
    world.compact(world.key_view.revision().0);
    world.run(&[put("x", "")]);
    world.compact(world.key_view.revision().0);
    assert_eq!(world.count(&Interval::all(), world.key_view.revision().0), 1);
}

#[test]
fn keys_only_omits_the_value_and_the_lease() {
    let mut world = World::new();
    let large = "v".repeat(5000);
    world.run(&[Op::Put("a".into(), b"small".to_vec(), 9)]);
    world.run(&[Op::Put("b".into(), large.into_bytes(), 9)]);
    let mut seen = Vec::new();
    let reader = world.key_view.reader();
    let walk =
        Walk { order: Direction::Ascending, projection: Projection::Keys, ahead: usize::MAX };
    reader
        .scan(&Interval::all(), Revision(3), walk, &mut |found| {
            seen.push(decode(found.key_only()));
            ControlFlow::Continue(())
        })
        .expect("no faults");
    let kv = |key: &'static str, revision| KeyValue {
        key: key.into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        ..KeyValue::default()
    };
    assert_eq!(seen, [kv("a", 2), kv("b", 3)]);
}

#[test]
fn keys_are_deleted_in_order_and_their_previous_values_are_returned() {
    let mut world = World::new();
    world.run(&[put("c", "3"), put("a", "1"), put("b", &"2".repeat(3000))]);
    let mut group = world.group();
    let deleted = group.delete_range(&interval("a", "z")).expect("no faults");
    let values: Vec<usize> = deleted
        .iter()
        .map(|version| group.reader().record(version).expect("no faults").value().len())
        .collect();
    assert_eq!(values, [1, 3000, 1]);
    assert_eq!(group.reader().newest(), Revision(3));
    group.end();
    world.commit(group);
    assert_eq!(world.history(3), ["3 delete a", "3 delete b", "3 delete c"]);
}

#[test]
fn a_command_reads_its_own_writes_and_older_revisions() {
    let mut world = World::new();
    world.run(&[put("a", "1")]);
    let mut group = world.group();
    group.put(&Bytes::from("a"), b"2", LeaseId::NONE).expect("no faults");
    group.put(&Bytes::from("b"), b"2", LeaseId::NONE).expect("no faults");
    let reader = group.reader();
    assert_eq!(reader.newest(), Revision(3));
    let value = |key: &[u8], at| {
        reader.get(key, Revision(at)).expect("no faults").map(|record| record.value())
    };
    assert_eq!(value(b"a", 3), Some("2".into()));
    assert_eq!(value(b"a", 2), Some("1".into()));
    assert_eq!(value(b"b", 2), None);
    assert_eq!(reader.count(&Interval::all(), Revision(3)), Ok(2));
    assert_eq!(reader.count(&Interval::all(), Revision(2)), Ok(1));
    group.end();
    world.commit(group);
}

#[test]
fn an_empty_store_and_a_negative_revision_hash_as_in_etcd() {
    for (ops, requested, hashed) in
        [(vec![], 0, Revision(1)), (vec![put("a", "1")], -5, Revision(-5))]
    {
        let mut world = World::new();
        world.run(&ops);
        let hash = world.key_view.reader().hash(HashScope::Revision(Revision(requested)));
        let expected = Hash { hash: 1_084_519_789, compacted: Revision(-1), revision: hashed };
        assert_eq!(hash, Ok(Ok(expected)), "revision {requested}");
    }
}

#[test]
fn a_hash_of_an_unavailable_revision_is_refused() {
    let mut world = World::new();
    world.put_each("a", &["1", "2"]);
    world.compact(3);
    let hash = |at| world.key_view.reader().hash(HashScope::Revision(Revision(at)));
    assert_eq!(hash(2), Ok(Err(Refused::Compacted)));
    assert_eq!(hash(4), Ok(Err(Refused::Future)));
}

#[test]
fn keys_longer_than_the_engine_limit_can_be_read_and_deleted() {
    let long_key = "m".repeat(69_999);
    let absent_key = "m".repeat(70_000);
    let absent_end = "m".repeat(70_001);
    let mut world = World::new();
    world.run(&[put("a", "1"), put(&long_key, "1"), put("n", "1")]);
    world.run(&[put("a", "2"), put(&long_key, "2"), delete("n"), put("o", "2")]);
    assert_eq!((world.get(&absent_key, 2), world.newest_value(&absent_key)), (None, None));
    let up_to = interval("a", &absent_key);
    let open = interval(&absent_key, b"\0");
    let from = interval(&absent_key, "z");
    for (keys, then, now) in [
        (Interval::single(absent_key.clone().into()), vec![], vec![]),
        (interval(&absent_key, &absent_end), vec![], vec![]),
        (interval(&absent_end, &absent_key), vec![], vec![]),
        (up_to, vec!["a", &long_key], vec!["a", &long_key]),
        (interval(&long_key, &absent_key), vec![&long_key], vec![&long_key]),
        (open, vec!["n"], vec!["o"]),
        (from, vec!["n"], vec!["o"]),
    ] {
        for (at, expected) in [(2, then), (3, now)] {
            if keys.as_single().is_none() {
                for order in [Direction::Ascending, Direction::Descending] {
                    let mut found = self::keys(&world.scan(&keys, at, order));
                    found.sort_unstable();
                    assert_eq!(found, expected);
                }
            }
            assert_eq!(world.count(&keys, at), expected.len() as u64);
            if let Some(count) = world.count_with_counter(&keys, at, 1) {
                assert_eq!(count, expected.len() as u64);
            }
        }
    }
    let nothing = [delete(&absent_key), Op::Delete(absent_key.clone().into(), absent_end.into())];
    assert_eq!(world.run(&nothing), 3);
    world.run(&[Op::Delete("b".into(), absent_key.clone().into())]);
    assert_eq!(world.history(4), [format!("4 delete {long_key}")]);
    world.run(&[Op::Delete(absent_key.into(), vec![0])]);
    assert_eq!(world.history(5), ["5 delete o"]);
}

#[test]
fn the_size_falls_as_soon_as_history_is_compacted() {
    let mut world = World::new();
    let value = "v".repeat(10_000);
    world.put_each("k", &[value.as_str(); 50]);
    assert!(world.key_view.size() > 500_000);
    world.compact(51);
    assert!((10_000..11_000).contains(&world.key_view.size()), "{}", world.key_view.size());
    world.run(&[delete("k")]);
    world.run(&[put("l", "")]);
    world.compact(53);
    assert!(world.key_view.size() < 100, "{}", world.key_view.size());
}

/// Covers a data directory without a stored size, and one that was modified by an older release
/// that does not maintain the size.
#[test]
fn a_missing_or_stale_size_is_recomputed() {
    use crate::tables::{CURRENT, KEYSPACE, SIZE};
    let mut world = World::new();
    world.run(&[put("a", "1"), put("b", "2")]);
    world.run(&[put("a", "3")]);
    let size = world.key_view.size();
    let wrong = [&3_i64.to_be_bytes()[..], &[0xff; 16], &5_u64.to_be_bytes()].concat();
    let stored =
        world.key_view.view().get(KEYSPACE, SIZE).expect("no faults").expect("the size is stored");
    assert_eq!(stored[..24], wrong[..24], "the stored revisions are not the test's");
    for (current, record, expected) in
        [(3_i64, None, size), (4, Some(&wrong), size), (3, Some(&wrong), 5)]
    {
        let mut batch = backend::Batch::new();
        batch.put(KEYSPACE, CURRENT, current.to_be_bytes().to_vec());
        match record {
            Some(record) => batch.put(KEYSPACE, SIZE, record.clone()),
            None => batch.delete(KEYSPACE, SIZE),
        }
        world.backend.write(batch).expect("no faults");
        let opened = crate::KeyView::open(world.backend.view()).expect("no faults");
        assert_eq!(opened.size(), expected);
    }
}

/// The marker is a suffix on the stored revision. Older releases reject a revision that is not
/// exactly eight bytes long.
#[test]
fn a_long_key_marks_the_store_permanently() {
    use crate::tables::{CURRENT, KEYSPACE};
    let mut world = World::new();
    let long = "k".repeat(crate::PLAIN_KEY_BYTES_MAX + 1);
    for (key, is_marked) in [(&long[1..], false), (&long, true), ("a", true)] {
        world.run(&[put(key, "")]);
        world.key_view = crate::KeyView::open(world.backend.view()).expect("no faults");
        let stored = world.key_view.view().get(KEYSPACE, CURRENT).expect("no faults");
        assert_eq!(stored.expect("the revision is stored").len() != 8, is_marked);
    }
}

#[test]
fn a_scan_skips_a_deleted_range_before_and_after_its_compaction() {
    let mut world = World::new();
    world.run(&[put("a", ""), put("c", "")]);
    world.run(&Vec::from_iter((0..300).map(|number| put(&format!("b{number:03}"), ""))));
    world.run(&[Op::Delete("b".into(), "c".into())]);
    let revision = world.run(&[put("d", "")]);
    let check = |world: &World| {
        let deleted = interval("b020", "b280");
        assert_eq!(world.key_view.store().fences.occupied_ranges(&deleted), Some(Vec::new()));
        let listed =
            |order: Direction| keys(&world.scan(&Interval::all(), revision, order)).concat();
        assert_eq!([Direction::Ascending, Direction::Descending].map(listed), ["acd", "dca"]);
    };
    check(&world);
    world.compact(revision);
    check(&world);
}
