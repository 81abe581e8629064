//! The work of an engine whose disk records images, and what each image must contain.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;

use backend::{Backend, Batch, Direction, Fault, Projection, Records, Step, Table};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::OpenEngineFn;

const TABLE: Table = Table { id: 3, name: "power-cuts" };
/// Each key is overwritten a few times, but a lost batch stays visible for long.
const KEYS: u64 = 400;
/// The number of batches before most syncs. They fill several small memtables.
const SMALL_ROUND_BATCHES: u64 = 20;
/// The same for one sync. These batches fill several segments of `sled`.
const LARGE_ROUND_BATCHES: u64 = 200;

type ModelState = BTreeMap<Bytes, Bytes>;

/// The contents that an engine has had.
pub struct EngineHistory {
    states: Vec<ModelState>,
    /// For each acknowledged sync, the disk's number of syncs and the position of the content.
    acknowledged: Vec<(u64, usize)>,
}

impl EngineHistory {
    /// Creates an engine, and lets it write, sync, merge, defragment and replace. `disk_syncs`
    /// returns the number of syncs that the disk has completed.
    pub fn record(open: OpenEngineFn<'_>, directory: &Path, disk_syncs: &dyn Fn() -> u64) -> Self {
        let mut this = Self { states: vec![ModelState::new()], acknowledged: vec![(0, 0)] };
        let engine = open(directory).expect("the engine is created");
        for batches in
            [SMALL_ROUND_BATCHES, SMALL_ROUND_BATCHES, LARGE_ROUND_BATCHES, SMALL_ROUND_BATCHES]
        {
            this.write_and_sync(&*engine, batches, disk_syncs);
        }
        engine.defragment().expect("there is room");
        this.write_and_sync(&*engine, SMALL_ROUND_BATCHES, disk_syncs);
        let replacement: ModelState =
            (0..KEYS / 8).map(|number| (key(number), incompressible_value(number))).collect();
        engine.replace(&mut Replacement(replacement.clone())).expect("there is room");
        this.acknowledged.push((disk_syncs(), this.states.len()));
        this.states.push(replacement);
        this.write_and_sync(&*engine, SMALL_ROUND_BATCHES, disk_syncs);
        this
    }

    /// Checks an engine whose disk has lost its power after this number of syncs. The engine must
    /// have the last acknowledged content or a later one. It must also keep that content and a
    /// further batch when `crash` ends it with another power cut.
    ///
    /// # Errors
    ///
    /// The engine refuses to open.
    pub fn check(
        &self,
        open: OpenEngineFn<'_>,
        directory: &Path,
        disk_syncs: u64,
        crash: &dyn Fn(Box<dyn Backend>),
    ) -> Result<(), Fault> {
        let engine = open(directory)?;
        let mut found = read(&*engine);
        let position = self.states.iter().rposition(|state| *state == found);
        let position = position.expect("the content is a prefix of the batches");
        let acknowledged = self.acknowledged.iter().rfind(|(syncs, _)| *syncs <= disk_syncs);
        let (_, synced) = acknowledged.expect("the empty content needs no sync");
        assert!(position >= *synced, "{synced} batches were synced, {position} are left");
        write(&*engine, &mut found, self.states.len() as u64);
        engine.sync().expect("it is synced");
        crash(engine);
        assert!(read(&*open(directory)?) == found, "the second power cut has changed the content");
        Ok(())
    }

    fn write_and_sync(&mut self, engine: &dyn Backend, batches: u64, disk_syncs: &dyn Fn() -> u64) {
        for number in 0..batches {
            if (1..=2).contains(&number) {
                engine.sync_incrementally().expect("it is synced");
                self.acknowledged.push((disk_syncs(), self.states.len() - 1));
            }
            let mut state = self.states.last().expect("there is a first content").clone();
            write(engine, &mut state, self.states.len() as u64);
            self.states.push(state);
        }
        engine.sync().expect("it is synced");
        self.acknowledged.push((disk_syncs(), self.states.len() - 1));
    }
}

/// A value that cannot be compressed. Most have up to 2 KiB, and one in 200 has 160 KiB, which some
/// stores keep in a file of its own.
#[must_use]
pub fn incompressible_value(seed: u64) -> Bytes {
    let words = if seed % 200 == 199 { 20 << 10 } else { 1 + xxh3_64_with_seed(&[], seed) % 256 };
    let word = |at: u64| xxh3_64_with_seed(&[], (seed << 16) + at).to_le_bytes();
    (0..words).map(word).collect::<Vec<_>>().into_flattened().into()
}

fn key(seed: u64) -> Bytes {
    format!("{:03}", xxh3_64_with_seed(b"key", seed) % KEYS).into()
}

/// Applies the batch with this number to an engine and to its model.
fn write(engine: &dyn Backend, state: &mut ModelState, number: u64) {
    let (mut batch, first) = (Batch::new(), 5 * number);
    batch.delete(TABLE, key(first));
    state.remove(&key(first));
    for (key, value) in (first + 1..first + 5).map(|seed| (key(seed), incompressible_value(seed))) {
        batch.put(TABLE, key.clone(), value.clone());
        state.insert(key, value);
    }
    engine.write(batch).expect("it is written");
}

fn read(engine: &dyn Backend) -> ModelState {
    let (mut found, all) = (ModelState::new(), (Bound::Unbounded, Bound::Unbounded));
    let mut keep = |key: &[u8], value: &[u8]| {
        found.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        Step::Next
    };
    let scanned =
        engine.view().scan(TABLE, all, Direction::Ascending, Projection::Records, &mut keep);
    scanned.expect("an engine that opens is readable");
    found
}

struct Replacement(ModelState);

impl Records for Replacement {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(self.0.pop_first().map(|(key, value)| (TABLE, key, value)))
    }
}
