//! Conformance tests for storage engines: an engine reclaims the disk space of deleted and
//! overwritten records. Each test opens its engine through a [`Subject`] fixture, and uses the
//! tables `LEFT` and `RIGHT`.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use super::{KeyValuePair, LEFT, RIGHT, Subject, all_records, filler_value, get, open, read_u32};
use crate::{Backend, Batch};

/// The number of records. With [`value`], they total about 3 MB.
const RECORDS: u32 = 3000;
/// One in this many records stays, and the others are deleted.
const KEEP_EVERY: u32 = 20;
/// The disk space that the records took must shrink by at least this factor.
const SHRINK_FACTOR: u64 = 4;
/// The number of keys that are overwritten repeatedly while the engine defragments.
const HOT_KEYS: u32 = 64;
/// The number of concurrent `defragment` calls.
const CONCURRENT_CALLS: usize = 2;
/// How long to wait for background work. Generous enough for any machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns 1,000 mostly incompressible bytes.
fn value(number: u32) -> Vec<u8> {
    (0..10).flat_map(|segment| filler_value(number * 10 + segment)).collect()
}

/// Puts all records and deletes most of them. Returns the size to which the files must shrink.
fn fill_and_delete(engine: &dyn Backend) -> u64 {
    let empty = engine.stats().disk_bytes;
    for number in 0..RECORDS {
        let mut batch = Batch::new();
        batch.put(LEFT, number.to_be_bytes().to_vec(), value(number));
        engine.write(batch).expect("the write should succeed");
    }
    engine.sync().expect("the sync should succeed");
    let full = engine.stats().disk_bytes;
    assert!(
        full > empty + u64::from(RECORDS) * 500,
        "the files only grew from {empty} to {full} bytes"
    );
    for number in (0..RECORDS).filter(|number| number % KEEP_EVERY != 0) {
        let mut batch = Batch::new();
        batch.delete(LEFT, number.to_be_bytes().to_vec());
        engine.write(batch).expect("the write should succeed");
    }
    empty + (full - empty) / SHRINK_FACTOR
}

fn check_remaining_records(engine: &dyn Backend) {
    let expected = (0..RECORDS).step_by(KEEP_EVERY as usize);
    let expected: Vec<KeyValuePair> =
        expected.map(|number| (number.to_be_bytes().to_vec(), value(number))).collect();
    assert!(
        all_records(engine, LEFT) == expected,
        "the engine must contain exactly the records that were not deleted"
    );
}

fn wait_until_shrunk(engine: &dyn Backend, target_bytes: u64, on_poll: impl Fn()) {
    let deadline = Instant::now() + TIMEOUT;
    while engine.stats().disk_bytes > target_bytes {
        let stats = engine.stats();
        assert!(
            Instant::now() < deadline,
            "{stats:?} did not shrink to {target_bytes} bytes in time"
        );
        on_poll();
    }
}

/// Builds a batch that stores `number`, and overwrites one of the hot keys.
fn hot_batch(number: u32) -> Batch {
    let mut batch = Batch::new();
    batch.put(RIGHT, "newest", number.to_be_bytes().to_vec());
    batch.put(RIGHT, format!("hot {}", number % HOT_KEYS), filler_value(number));
    batch
}

/// Returns the number of the newest [`hot_batch`], and checks that the batch is complete.
fn newest_hot_batch(engine: &dyn Backend) -> u32 {
    let view = engine.view();
    let number = read_u32(&*view, RIGHT, b"newest");
    let key = format!("hot {}", number % HOT_KEYS);
    let found = get(&*view, RIGHT, key.as_bytes());
    assert!(
        number == 0 || found.as_deref() == Some(&*filler_value(number)),
        "batch {number} is only partly visible"
    );
    number
}

/// `defragment` shrinks the files to about the size of the live records, even with a concurrent
/// writer, a concurrent reader, and several calls at once.
pub fn defragmenting_returns_space_beside_writes(subject: &dyn Subject) {
    let engine = open(subject);
    let target_bytes = fill_and_delete(&*engine);
    let written = AtomicU32::new(0);
    // The threads stop when `running` is dropped. Unlike a flag, this also works if this thread
    // panics, so the scope cannot hang.
    let running = Arc::new(());
    let weak_running = Arc::downgrade(&running);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while weak_running.strong_count() > 0 {
                let number = written.load(Ordering::SeqCst) + 1;
                engine.write(hot_batch(number)).expect("the write should succeed");
                written.store(number, Ordering::SeqCst);
                // This read slows the writer down to the speed of the reader.
                assert_eq!(newest_hot_batch(&*engine), number);
            }
        });
        scope.spawn(|| {
            while weak_running.strong_count() > 0 {
                let at_least = written.load(Ordering::SeqCst);
                assert!(newest_hot_batch(&*engine) >= at_least, "a written batch must be visible");
                check_remaining_records(&*engine);
            }
        });
        let calls: Vec<_> = (0..CONCURRENT_CALLS)
            .map(|_| scope.spawn(|| engine.defragment().expect("`defragment` should succeed")))
            .collect();
        for call in calls {
            call.join().expect("the `defragment` thread should not panic");
        }
        // The concurrent writes also take space, so more than one round may be needed.
        wait_until_shrunk(&*engine, target_bytes, || {
            engine.defragment().expect("`defragment` should succeed")
        });
        drop(running);
    });
    check_remaining_records(&*engine);
    assert_eq!(newest_hot_batch(&*engine), written.load(Ordering::SeqCst));
    engine.sync().expect("the sync should succeed");
    drop(engine);
    let engine = open(subject);
    check_remaining_records(&*engine);
    assert_eq!(
        newest_hot_batch(&*engine),
        written.load(Ordering::SeqCst),
        "the concurrent writes must be durable"
    );
}

/// After `merge_soon`, the engine reclaims space in the background, even if no write follows.
pub fn merging_soon_needs_no_further_write(subject: &dyn Subject) {
    let engine = open(subject);
    let target_bytes = fill_and_delete(&*engine);
    engine.merge_soon();
    wait_until_shrunk(&*engine, target_bytes, std::thread::yield_now);
    check_remaining_records(&*engine);
    engine.sync().expect("the sync should succeed");
    subject.crash(engine);
    check_remaining_records(&*open(subject));
}
