//! Conformance tests for storage engines: write batches are atomic and ordered, and read views are
//! immutable. Each test opens its engine through a [`Subject`] fixture, and uses the tables `LEFT`
//! and `RIGHT`.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

use super::{
    ALL, LEFT, RIGHT, Subject, all_records, filler_value, get, open, read_u32, scan_records,
};
use crate::{Backend, Batch, Direction};

/// The number of batches that a test writes. With [`filler_value`], that is a few hundred
/// kilobytes.
const ROUNDS: u32 = 2000;
/// The number of threads that take views while another one writes.
const READERS: usize = 2;

/// Within a batch, later operations override earlier ones, for every combination of operations.
pub fn a_batch_takes_effect_in_its_order(subject: &dyn Subject) {
    let engine = open(subject);
    let mut batch = Batch::new();
    batch.put(LEFT, "twice", "1");
    batch.put(LEFT, "twice", "2");
    batch.put(LEFT, "gone", "1");
    batch.delete(LEFT, "gone");
    batch.delete(LEFT, "back");
    batch.put(LEFT, "back", "1");
    batch.put(LEFT, "range", "1");
    batch.delete_range(LEFT, "r", Some(Bytes::from("s")));
    batch.put(LEFT, "rest", "1");
    engine.write(batch).expect("the write should succeed");
    let expected = [("back", "1"), ("rest", "1"), ("twice", "2")];
    let expected =
        expected.map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec()));
    assert_eq!(all_records(&*engine, LEFT), expected);
    engine.write(Batch::new()).expect("an empty batch is accepted");
    engine.sync().expect("the sync should succeed");
    assert_eq!(all_records(&*engine, LEFT), expected);
}

/// A range delete includes its start and excludes its end. Without an end, it extends to the end of
/// the table. Other tables are unaffected.
pub fn a_range_delete_deletes_its_range(subject: &dyn Subject) {
    let engine = open(subject);
    let fill = || {
        let mut batch = Batch::new();
        for number in 0..50 {
            batch.put(LEFT, format!("{number:02}"), filler_value(number));
            batch.put(RIGHT, format!("{number:02}"), filler_value(number));
        }
        engine.write(batch).expect("the write should succeed");
    };
    let keys = || -> Vec<u32> {
        let number = |key: Vec<u8>| {
            let text = core::str::from_utf8(&key).expect("the key should be a decimal number");
            text.parse().expect("the key should be a decimal number")
        };
        all_records(&*engine, LEFT).into_iter().map(|(key, _)| number(key)).collect()
    };
    let delete = |start: &'static str, end: Option<&'static str>| {
        let mut batch = Batch::new();
        batch.delete_range(LEFT, start, end.map(Bytes::from));
        engine.write(batch).expect("the write should succeed");
    };
    fill();
    engine.sync().expect("the sync should succeed");
    delete("10", Some("20"));
    assert_eq!(keys(), (0..10).chain(20..50).collect::<Vec<_>>());
    delete("20", Some("20"));
    delete("30", Some("20"));
    delete("5", Some("9"));
    assert_eq!(keys(), (0..10).chain(20..50).collect::<Vec<_>>(), "an empty range deletes nothing");
    let before = engine.view();
    delete("155", Some("21\0"));
    assert_eq!(keys(), (0..10).chain(22..50).collect::<Vec<_>>());
    fill();
    delete("40", None);
    assert_eq!(keys(), (0..40).collect::<Vec<_>>());
    delete("", None);
    assert_eq!(keys(), Vec::<u32>::new());
    assert_eq!(scan_records(&*before, LEFT, ALL, Direction::Ascending).len(), 40);
    assert_eq!(all_records(&*engine, RIGHT).len(), 50);
}

/// A view does not change when records are written, deleted, synced or replaced.
pub fn views_do_not_change(subject: &dyn Subject) {
    let engine = open(subject);
    let mut views = vec![];
    for round in 0..ROUNDS {
        if round % 100 == 0 {
            views.push((round, engine.view()));
        }
        let mut batch = Batch::new();
        batch.put(LEFT, (round % 150).to_be_bytes().to_vec(), filler_value(round));
        if round % 3 == 0 {
            batch.delete(LEFT, (round % 70).to_be_bytes().to_vec());
        }
        engine.write(batch).expect("the write should succeed");
        if round % 500 == 499 {
            engine.sync().expect("the sync should succeed");
        }
    }
    let mut model = alloc::collections::BTreeMap::new();
    let mut replayed = 0;
    for (view_round, view) in views {
        while replayed < view_round {
            model.insert((replayed % 150).to_be_bytes().to_vec(), filler_value(replayed));
            if replayed % 3 == 0 {
                model.remove(&(replayed % 70).to_be_bytes()[..]);
            }
            replayed += 1;
        }
        let expected: Vec<_> = model.clone().into_iter().collect();
        assert_eq!(
            scan_records(&*view, LEFT, ALL, Direction::Ascending),
            expected,
            "as of {view_round}"
        );
        for key in 0..150_u32 {
            let key = key.to_be_bytes();
            assert_eq!(get(&*view, LEFT, &key).as_deref(), model.get(&key[..]).map(Vec::as_slice));
        }
    }
}

/// While one thread writes and another syncs, every view contains a prefix of complete batches,
/// including each batch whose `write` had returned.
pub fn views_are_whole_batches(subject: &dyn Subject) {
    let engine = open(subject);
    let written = AtomicU32::new(0);
    // The readers stop when `running` is dropped. Unlike a flag, this also works if this thread
    // panics, so the scope cannot hang.
    let running = Arc::new(());
    let weak_running = Arc::downgrade(&running);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 1..=ROUNDS {
                let mut batch = Batch::new();
                batch.put(LEFT, "first", number.to_be_bytes().to_vec());
                batch.put(LEFT, format!("filler {}", number % 64), filler_value(number));
                batch.put(RIGHT, "last", number.to_be_bytes().to_vec());
                engine.write(batch).expect("the write should succeed");
                written.store(number, Ordering::SeqCst);
            }
        });
        for _ in 0..READERS {
            scope.spawn(|| {
                let mut latest = 0;
                while weak_running.strong_count() > 0 {
                    latest = check_view(&*engine, latest, &written);
                }
            });
        }
        while !writer.is_finished() {
            engine.sync().expect("the sync should succeed");
        }
        drop(running);
    });
    assert_eq!(check_view(&*engine, 0, &written), ROUNDS);
}

/// Takes a view, checks that it is consistent and not older than batch `latest`, and returns the
/// number of its last batch.
fn check_view(engine: &dyn Backend, latest: u32, written: &AtomicU32) -> u32 {
    let at_least = written.load(Ordering::SeqCst);
    let view = engine.view();
    let first = get(&*view, LEFT, b"first");
    assert_eq!(first, get(&*view, RIGHT, b"last"), "a batch is atomic over all tables");
    let found = read_u32(&*view, LEFT, b"first");
    assert!(
        found >= at_least.max(latest),
        "the view ends at batch {found}, but {at_least} were written and an earlier view had \
                 {latest}"
    );
    let scanned = scan_records(&*view, RIGHT, ALL, Direction::Descending);
    let scanned = scanned.into_iter().next().map(|(_, value)| Bytes::from(value));
    assert_eq!(scanned, first, "a scan and a get return the same record");
    found
}

/// The reported sizes roughly match the records, and `live_bytes` is never above `disk_bytes`.
pub fn stats_grow_with_records(subject: &dyn Subject) {
    let engine = open(subject);
    let before = engine.stats();
    for round in 0..ROUNDS {
        let mut batch = Batch::new();
        batch.put(LEFT, round.to_be_bytes().to_vec(), filler_value(round));
        engine.write(batch).expect("the write should succeed");
    }
    engine.sync().expect("the sync should succeed");
    let after = engine.stats();
    assert!(after.disk_bytes > before.disk_bytes + u64::from(ROUNDS) * 50, "{before:?}, {after:?}");
    assert!(after.live_bytes <= after.disk_bytes && before.live_bytes <= before.disk_bytes);
    assert!(after.live_bytes > before.live_bytes);
}
