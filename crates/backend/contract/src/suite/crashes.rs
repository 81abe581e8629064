//! Conformance tests for storage engines: the data that an engine recovers after a clean shutdown
//! or a crash. Each test opens and crashes its engine through a [`Subject`] fixture, and uses the
//! tables `LEFT` and `RIGHT`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bytes::Bytes;

use super::{KeyValuePair, LEFT, RIGHT, Subject, all_records, filler_value, get, open, read_u32};
use crate::{Backend, Batch, Fault, Records, Table};

const BATCHES: u32 = 1500;

/// Builds a batch that sets a counter to `number` and adds a record to a second table, so that a
/// partial batch is detectable.
fn numbered_batch(number: u32) -> Batch {
    let mut batch = Batch::new();
    batch.put(LEFT, "count", number.to_be_bytes().to_vec());
    batch.put(RIGHT, number.to_be_bytes().to_vec(), filler_value(number));
    batch
}

fn write_numbered(engine: &dyn Backend, numbers: RangeInclusive<u32>) {
    for number in numbers {
        engine.write(numbered_batch(number)).expect("the write should succeed");
    }
}

/// Returns how many numbered batches the engine contains. Panics unless they are complete and form
/// a prefix.
fn count_batches(engine: &dyn Backend) -> u32 {
    let total = read_u32(&*engine.view(), LEFT, b"count");
    let history = all_records(engine, RIGHT);
    let expected: Vec<KeyValuePair> =
        (1..=total).map(|number| (number.to_be_bytes().to_vec(), filler_value(number))).collect();
    assert!(
        history == expected,
        "the {} stored records do not match the counter of {total} batches",
        history.len()
    );
    total
}

/// All data survives a sync followed by a clean shutdown, across several restarts.
pub fn a_clean_stop_loses_nothing(subject: &dyn Subject) {
    for round in 0..3 {
        let engine = open(subject);
        assert_eq!(count_batches(&*engine), round * 200);
        write_numbered(&*engine, round * 200 + 1..=(round + 1) * 200);
        engine.sync().expect("the sync should succeed");
    }
    let engine = open(subject);
    assert_eq!(count_batches(&*engine), 600);
}

/// After a crash, the engine contains a prefix of the batches that includes all synced ones. It
/// then accepts writes, and recovers from further crashes.
pub fn a_crash_leaves_a_prefix(subject: &dyn Subject) {
    let mut written = 0;
    for (batches, sync_after) in [(BATCHES, 700), (1, 1), (BATCHES, 1), (300, 300)] {
        let engine = open(subject);
        let start = count_batches(&*engine);
        let mut synced = start;
        for number in start + 1..=start + batches {
            engine.write(numbered_batch(number)).expect("the write should succeed");
            if number - start == sync_after {
                engine.sync().expect("the sync should succeed");
                synced = number;
            }
        }
        written = start + batches;
        subject.crash(engine);
        let engine = open(subject);
        let survivors = count_batches(&*engine);
        assert!(
            (synced..=written).contains(&survivors),
            "{survivors} of {written} batches survived, and {synced} were synced"
        );
        subject.crash(engine);
    }
    assert_eq!(
        count_batches(&*open(subject)),
        written,
        "all batches of the last round were synced"
    );
}

/// Writes continue while another thread syncs. Batches that were written before a sync survive a
/// crash.
pub fn a_sync_runs_beside_writes(subject: &dyn Subject) {
    let engine = open(subject);
    let written = core::sync::atomic::AtomicU32::new(0);
    let order = core::sync::atomic::Ordering::SeqCst;
    let synced = std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 1..=BATCHES {
                engine.write(numbered_batch(number)).expect("the write should succeed");
                written.store(number, order);
            }
        });
        let mut synced = 0;
        for _ in 0..5 {
            let written_before_sync = written.load(order);
            engine.sync().expect("the sync should succeed");
            synced = written_before_sync;
        }
        synced
    });
    assert_eq!(count_batches(&*engine), BATCHES);
    subject.crash(engine);
    let survivors = count_batches(&*open(subject));
    assert!(
        (synced..=BATCHES).contains(&survivors),
        "{survivors} of {BATCHES} batches survived, and {synced} were synced"
    );
}

/// A record source that yields its records, and then optionally fails.
struct FallibleSource(vec::IntoIter<(Table, Bytes, Bytes)>, Option<Fault>);

impl FallibleSource {
    fn with_batches(total: u32, fault: Option<Fault>) -> Self {
        let encode = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
        let counter = (total > 0).then(|| (LEFT, Bytes::from("count"), encode(total)));
        let history =
            (1..=total).map(|number| (RIGHT, encode(number), Bytes::from(filler_value(number))));
        let records: Vec<_> = counter.into_iter().chain(history).collect();
        Self(records.into_iter(), fault)
    }
}

impl Records for FallibleSource {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        match self.0.next() {
            Some(record) => Ok(Some(record)),
            None => self.1.take().map_or(Ok(None), Err),
        }
    }
}

/// `replace` removes all old records, and its result survives a crash. Earlier views keep the old
/// records, and later writes apply on top of the new ones.
pub fn a_replacement_is_durable(subject: &dyn Subject) {
    let engine = open(subject);
    write_numbered(&*engine, 1..=BATCHES);
    let before = engine.view();
    engine
        .replace(&mut FallibleSource::with_batches(900, None))
        .expect("the replacement should succeed");
    assert_eq!(count_batches(&*engine), 900);
    let old = get(&*before, RIGHT, &BATCHES.to_be_bytes());
    assert_eq!(
        old.as_deref(),
        Some(&*filler_value(BATCHES)),
        "an earlier view keeps the old content"
    );
    subject.crash(engine);
    let engine = open(subject);
    assert_eq!(count_batches(&*engine), 900);
    write_numbered(&*engine, 901..=1000);
    engine.sync().expect("the sync should succeed");
    drop(engine);
    let engine = open(subject);
    assert_eq!(count_batches(&*engine), 1000);
    engine
        .replace(&mut FallibleSource::with_batches(0, None))
        .expect("the replacement should succeed");
    assert_eq!(count_batches(&*engine), 0, "the replacement may be empty");
    subject.crash(engine);
    assert_eq!(count_batches(&*open(subject)), 0);
}

/// If the record source fails during `replace`, the engine keeps its old content, even after a
/// crash.
pub fn a_failed_replacement_changes_nothing(subject: &dyn Subject) {
    let fault = Fault::Io { doing: "receiving".to_string(), error: "the peer is gone".to_string() };
    let engine = open(subject);
    write_numbered(&*engine, 1..=600);
    for record_count in [0, 1, 900] {
        let mut source = FallibleSource::with_batches(record_count, Some(fault.clone()));
        assert_eq!(engine.replace(&mut source), Err(fault.clone()));
        assert_eq!(count_batches(&*engine), 600);
    }
    engine.write(numbered_batch(601)).expect("the engine still accepts writes");
    engine.sync().expect("the sync should succeed");
    subject.crash(engine);
    assert_eq!(count_batches(&*open(subject)), 601);
}

/// After random writes, syncs, restarts and crashes, the engine matches a `BTreeMap` model.
pub fn random_histories_match_a_model(subject: &dyn Subject) {
    let mut random = fastrand::Rng::with_seed(17);
    let mut engine = open(subject);
    let mut states = vec![BTreeMap::<Vec<u8>, Vec<u8>>::new()];
    for step in 0..4000_u32 {
        let mut model = states.last().expect("the list of model states is never empty").clone();
        match random.usize(..100) {
            0 => {
                engine.sync().expect("the sync should succeed");
                states.drain(..states.len() - 1);
            }
            1 if step % 2 == 0 => {
                subject.crash(engine);
                engine = open(subject);
                check_recovered_state(&*engine, &mut states);
            }
            2 => {
                engine.sync().expect("the sync should succeed");
                drop(engine);
                engine = open(subject);
                states.drain(..states.len() - 1);
            }
            _ => {
                engine
                    .write(random_batch(&mut random, step, &mut model))
                    .expect("the write should succeed");
                states.push(model);
            }
        }
        if step % 97 == 0 {
            let expected = states.last().expect("the list of model states is never empty");
            assert_eq!(all_records(&*engine, LEFT), to_records(expected), "after step {step}");
        }
    }
}

/// Checks that the engine recovered one of the model states since the last sync, and discards the
/// others.
fn check_recovered_state(engine: &dyn Backend, states: &mut Vec<BTreeMap<Vec<u8>, Vec<u8>>>) {
    let found = all_records(engine, LEFT);
    let position = states.iter().rposition(|state| to_records(state) == found);
    let position = position.unwrap_or_else(|| {
        panic!("the {} recovered records match no model state since the last sync", found.len())
    });
    states.truncate(position + 1);
    states.drain(..position);
    // Without this sync, the next crash could restore an even older state.
    engine.sync().expect("the sync should succeed");
}

fn random_batch(
    random: &mut fastrand::Rng,
    step: u32,
    model: &mut BTreeMap<Vec<u8>, Vec<u8>>,
) -> Batch {
    let mut batch = Batch::new();
    // Storing the step number makes every state unique.
    batch.put(LEFT, "step", step.to_be_bytes().to_vec());
    model.insert(b"step".to_vec(), step.to_be_bytes().to_vec());
    for _ in 0..random.usize(..6) {
        let key = format!("{:03}", random.usize(..200)).into_bytes();
        match random.usize(..12) {
            0 => {
                let end = format!("{:03}", random.usize(..200)).into_bytes();
                batch.delete_range(LEFT, key.clone(), Some(Bytes::from(end.clone())));
                model.retain(|other, _| *other < key || *other >= end);
            }
            1..=3 => {
                batch.delete(LEFT, key.clone());
                model.remove(&key);
            }
            _ => {
                batch.put(LEFT, key.clone(), filler_value(step));
                model.insert(key, filler_value(step));
            }
        }
    }
    batch
}

fn to_records(state: &BTreeMap<Vec<u8>, Vec<u8>>) -> Vec<KeyValuePair> {
    state.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
}
