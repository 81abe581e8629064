//! Conformance tests for the reads of a storage engine: point lookups, key order, scan bounds and
//! seeks. Each test opens its engine through a [`Subject`] fixture, and uses the tables `LEFT` and
//! `RIGHT`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::{Bound, RangeBounds};

use super::{ALL, KeyValuePair, LEFT, RIGHT, Subject, all_records, get, open, scan_records};
use crate::{Batch, Direction, Projection, Step};

/// A value size that exceeds any page, block or buffer. etcd allows such values if
/// `--max-request-bytes` is raised.
const BIG_BYTES: usize = 9 << 20;

/// Reads reflect puts, overwrites and deletes. A value may be empty.
pub fn what_is_put_is_found(subject: &dyn Subject) {
    let engine = open(subject);
    assert_eq!(get(&*engine.view(), LEFT, b"a"), None);
    assert_eq!(all_records(&*engine, LEFT), vec![]);
    let mut batch = Batch::new();
    batch.put(LEFT, "a", "1");
    batch.put(LEFT, "b", "");
    engine.write(batch).expect("the write should succeed");
    let view = engine.view();
    assert_eq!(get(&*view, LEFT, b"a").as_deref(), Some(&b"1"[..]));
    assert_eq!(
        get(&*view, LEFT, b"b").as_deref(),
        Some(&b""[..]),
        "an empty value is not a delete"
    );
    assert_eq!(get(&*view, LEFT, b"ab"), None);
    let mut batch = Batch::new();
    batch.put(LEFT, "a", "2");
    batch.delete(LEFT, "b");
    batch.delete(LEFT, "never there");
    engine.write(batch).expect("the write should succeed");
    assert_eq!(all_records(&*engine, LEFT), vec![(b"a".to_vec(), b"2".to_vec())]);
    assert_eq!(get(&*engine.view(), LEFT, b"b"), None);
}

/// Tables are isolated: they may contain the same keys, and a scan never crosses into another
/// table.
pub fn tables_are_apart(subject: &dyn Subject) {
    let engine = open(subject);
    let mut batch = Batch::new();
    for key in [&b""[..], b"k", b"\xff\xff\xff"] {
        batch.put(LEFT, key.to_vec(), "left");
        batch.put(RIGHT, key.to_vec(), "right");
    }
    batch.delete(RIGHT, "k");
    engine.write(batch).expect("the write should succeed");
    assert_eq!(get(&*engine.view(), LEFT, b"k").as_deref(), Some(&b"left"[..]));
    assert_eq!(get(&*engine.view(), RIGHT, b"k"), None);
    for (table, value, count) in [(LEFT, b"left".to_vec(), 3), (RIGHT, b"right".to_vec(), 2)] {
        let found = all_records(&*engine, table);
        assert_eq!(found.len(), count);
        assert!(found.iter().all(|(_, found)| *found == value));
        let reversed = scan_records(&*engine.view(), table, ALL, Direction::Descending);
        assert_eq!(reversed.len(), count);
    }
}

/// Keys sort lexicographically as unsigned bytes. A prefix sorts before longer keys, so the empty
/// key comes first.
pub fn keys_are_unsigned_bytes(subject: &dyn Subject) {
    let engine = open(subject);
    let keys: [&[u8]; 8] = [b"", b"\0", b"\0\0", b"\0\x01", b"a", b"a\0", b"\x7f", b"\x80\xff"];
    let mut batch = Batch::new();
    for key in keys.iter().rev() {
        batch.put(LEFT, key.to_vec(), key.to_vec());
    }
    engine.write(batch).expect("the write should succeed");
    let found: Vec<_> = all_records(&*engine, LEFT).into_iter().map(|(key, _)| key).collect();
    assert_eq!(found, keys);
    for key in keys {
        assert_eq!(get(&*engine.view(), LEFT, key).as_deref(), Some(key));
    }
}

/// Scans match a model for every pair of bounds, in both directions. Repeated syncs spread the
/// records over several files, if the engine has files.
pub fn ranges_match_a_model(subject: &dyn Subject) {
    let engine = open(subject);
    let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    let mut random = fastrand::Rng::with_seed(3);
    for round in 0..8 {
        let mut batch = Batch::new();
        for _ in 0..12 {
            let key = format!("{:02}", random.usize(..40)).into_bytes();
            if random.usize(..3) == 0 {
                batch.delete(LEFT, key.clone());
                model.remove(&key);
            } else {
                let value = format!("{round}").into_bytes();
                batch.put(LEFT, key.clone(), value.clone());
                model.insert(key, value);
            }
        }
        engine.write(batch).expect("the write should succeed");
        if round % 2 == 0 {
            engine.sync().expect("the sync should succeed");
        }
    }
    let view = engine.view();
    let boundary_keys: Vec<Vec<u8>> =
        ["", "0", "05", "055", "17", "20", "33", "39", "4"].map(|key| key.into()).into();
    let both_bounds =
        |key: &'_ Vec<u8>| [Bound::Included(key.clone()), Bound::Excluded(key.clone())];
    let bounds: Vec<Bound<Vec<u8>>> =
        boundary_keys.iter().flat_map(both_bounds).chain([Bound::Unbounded]).collect();
    for low in &bounds {
        for high in &bounds {
            let within = (as_slice(low), as_slice(high));
            let mut expected: Vec<KeyValuePair> = model
                .iter()
                .filter(|(key, _)| RangeBounds::<[u8]>::contains(&within, key.as_slice()))
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            let up = scan_records(&*view, LEFT, within, Direction::Ascending);
            assert_eq!(up, expected, "ascending within {low:?}, {high:?}");
            expected.reverse();
            let down = scan_records(&*view, LEFT, within, Direction::Descending);
            assert_eq!(down, expected, "descending within {low:?}, {high:?}");
        }
    }
}

/// With [`Projection::Keys`], a scan returns no values.
pub fn keys_come_without_values(subject: &dyn Subject) {
    let engine = open(subject);
    let mut batch = Batch::new();
    batch.put(LEFT, "a", "value");
    batch.put(LEFT, "b", "value");
    engine.write(batch).expect("the write should succeed");
    let mut found = Vec::new();
    let view = engine.view();
    let scan = view.scan(LEFT, ALL, Direction::Ascending, Projection::Keys, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        Step::Next
    });
    scan.expect("the scan should succeed");
    assert_eq!(found, vec![(b"a".to_vec(), vec![]), (b"b".to_vec(), vec![])]);
}

/// A seek continues with the first record at or beyond its target. If the target is not ahead of
/// the current key, the scan moves to the next record. A seek past the bounds ends the scan.
pub fn seeks_skip(subject: &dyn Subject) {
    let engine = open(subject);
    let mut batch = Batch::new();
    for number in 0..100 {
        batch.put(LEFT, format!("{number:02}"), "");
    }
    batch.put(RIGHT, "99", "");
    engine.write(batch).expect("the write should succeed");
    // Scans from "10" to "90". Each pair in `seeks` means: at the first key, seek to the second.
    let visited_keys = |direction, seeks: &[(&str, &str)]| {
        let mut found = Vec::<String>::new();
        let bounds = (Bound::Included(&b"10"[..]), Bound::Excluded(&b"90"[..]));
        let scan = engine.view().scan(LEFT, bounds, direction, Projection::Keys, &mut |key, _| {
            found.push(
                core::str::from_utf8(key).expect("the key should be a decimal number").into(),
            );
            let seek = seeks.iter().find(|(from, _)| from.as_bytes() == key);
            seek.map_or(Step::Next, |(_, to)| Step::Seek(to.as_bytes().to_vec()))
        });
        scan.expect("the scan should succeed");
        found
    };
    let up = [("10", "455"), ("46", "46"), ("47", "05"), ("48", "88"), ("88", "88\0")];
    assert_eq!(visited_keys(Direction::Ascending, &up), ["10", "46", "47", "48", "88", "89"]);
    let down = [("89", "455"), ("45", "45"), ("44", "99"), ("43", "11"), ("11", "10")];
    assert_eq!(visited_keys(Direction::Descending, &down), ["89", "45", "44", "43", "11", "10"]);
    assert_eq!(visited_keys(Direction::Ascending, &[("11", "90")]), ["10", "11"]);
    assert_eq!(visited_keys(Direction::Ascending, &[("10", "\u{7f}")]), ["10"]);
    assert_eq!(visited_keys(Direction::Descending, &[("88", "")]), ["89", "88"]);
}

/// [`Step::Stop`] ends a scan immediately, and a second scan of the same view starts from the
/// beginning.
pub fn stops_stop(subject: &dyn Subject) {
    let engine = open(subject);
    let mut batch = Batch::new();
    for number in 0..10 {
        batch.put(LEFT, format!("{number}"), "");
    }
    engine.write(batch).expect("the write should succeed");
    let view = engine.view();
    for direction in [Direction::Ascending, Direction::Descending] {
        let mut seen = 0;
        let scan = view.scan(LEFT, ALL, direction, Projection::Keys, &mut |_, _| {
            seen += 1;
            // Nested scans do not affect each other.
            assert_eq!(scan_records(&*view, LEFT, ALL, direction).len(), 10);
            if seen == 3 { Step::Stop } else { Step::Next }
        });
        scan.expect("the scan should succeed");
        assert_eq!(seen, 3);
    }
}

/// Values larger than any block, and keys of the maximum length, can be read back from memory and
/// from files.
pub fn big_values_are_kept(subject: &dyn Subject) {
    let mut random = fastrand::Rng::with_seed(5);
    let big_value: Vec<u8> = (0..BIG_BYTES).map(|_| random.u8(..)).collect();
    let long_key: Vec<u8> = (0..crate::KEY_BYTES_MAX).map(|_| random.u8(..)).collect();
    let engine = open(subject);
    let mut batch = Batch::new();
    batch.put(LEFT, "big", big_value.clone());
    batch.put(LEFT, long_key.clone(), "long");
    batch.put(LEFT, "small", "small");
    assert!(batch.bytes() > BIG_BYTES);
    engine.write(batch).expect("the write should succeed");
    let check = |engine: &dyn crate::Backend| {
        let view = engine.view();
        assert!(get(&*view, LEFT, b"big").is_some_and(|found| *found == *big_value));
        assert_eq!(get(&*view, LEFT, &long_key).as_deref(), Some(&b"long"[..]));
        assert_eq!(get(&*view, LEFT, b"small").as_deref(), Some(&b"small"[..]));
        let bytes: usize =
            all_records(engine, LEFT).iter().map(|(key, value)| key.len() + value.len()).sum();
        assert_eq!(bytes, 3 + big_value.len() + long_key.len() + 4 + 10);
    };
    check(&*engine);
    engine.sync().expect("the sync should succeed");
    check(&*engine);
    drop(engine);
    check(&*open(subject));
}

/// A lookup key, scan bound or seek target may be longer than `KEY_BYTES_MAX`, whether the records
/// are in memory or in files.
pub fn no_key_is_too_long_to_be_sought(subject: &dyn Subject) {
    let longest = alloc::vec![b'm'; crate::KEY_BYTES_MAX];
    let oversized = alloc::vec![b'm'; 200_000];
    let engine = open(subject);
    let mut batch = Batch::new();
    for key in [&b"a"[..], &longest, b"n"] {
        batch.put(LEFT, key.to_vec(), "");
    }
    engine.write(batch).expect("the write should succeed");
    let check = |engine: &dyn crate::Backend| {
        let view = engine.view();
        assert_eq!(get(&*view, LEFT, &oversized), None);
        let below = [&b"a"[..], &longest];
        let above = [&b"n"[..]];
        for direction in [Direction::Ascending, Direction::Descending] {
            let found = |bounds| {
                let mut found = scan_records(&*view, LEFT, bounds, direction);
                found.sort_unstable();
                found.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
            };
            for bound in [Bound::Included(&oversized[..]), Bound::Excluded(&oversized[..])] {
                assert_eq!(found((Bound::Unbounded, bound)), below);
                assert_eq!(found((bound, Bound::Unbounded)), above);
                assert!(found((bound, bound)).is_empty());
            }
            let mut seen = Vec::new();
            let scan = view.scan(LEFT, ALL, direction, Projection::Keys, &mut |key, _| {
                seen.push(key.first().copied());
                Step::Seek(oversized.clone())
            });
            scan.expect("the scan should succeed");
            let expected = match direction {
                Direction::Ascending => [Some(b'a'), Some(b'n')],
                Direction::Descending => [Some(b'n'), Some(b'm')],
            };
            assert_eq!(seen[..2], expected);
        }
    };
    check(&*engine);
    engine.sync().expect("the sync should succeed");
    drop(engine);
    check(&*open(subject));
}

fn as_slice(bound: &Bound<Vec<u8>>) -> Bound<&[u8]> {
    bound.as_ref().map(Vec::as_slice)
}
