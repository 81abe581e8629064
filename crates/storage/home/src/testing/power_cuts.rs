//! A power failure test for engines. It runs a workload on a disk that records an image at every
//! sync, and then checks the data that the engine recovers from each image.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;

use backend::{Backend, Batch, Direction, Fault, Projection, Records, Step, Table};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::OpenEngineFn;

const TABLE: Table = Table { id: 3, name: "power-cuts" };
/// The number of distinct keys. Each is overwritten a few times, but rarely enough that a lost
/// batch stays detectable for a long time.
const KEYS: u64 = 400;
/// The number of batches between two syncs in a normal round, enough to fill several small
/// memtables.
const SMALL_ROUND_BATCHES: u64 = 20;
/// The number of batches in the one large round, enough to fill several `sled` segments.
const LARGE_ROUND_BATCHES: u64 = 200;

/// The keys and values that the engine is expected to contain.
type ModelState = BTreeMap<Bytes, Bytes>;

/// Every state that an engine went through during the workload, and which of them were synced.
pub struct EngineHistory {
    states: Vec<ModelState>,
    /// For each acknowledged engine sync: the disk's sync count, and the index into `states`.
    acknowledged_syncs: Vec<(u64, usize)>,
}

impl EngineHistory {
    /// Creates an engine, and makes it write, sync, compact, defragment and replace its data.
    /// `disk_syncs` returns the number of syncs that the disk has completed.
    pub fn record(open: OpenEngineFn<'_>, directory: &Path, disk_syncs: &dyn Fn() -> u64) -> Self {
        let mut this = Self { states: vec![ModelState::new()], acknowledged_syncs: vec![(0, 0)] };
        let engine = open(directory).expect("the engine is created");
        for batches in
            [SMALL_ROUND_BATCHES, SMALL_ROUND_BATCHES, LARGE_ROUND_BATCHES, SMALL_ROUND_BATCHES]
        {
            this.write_and_sync(&*engine, batches, disk_syncs);
        }
        engine.defragment().expect("the disk has space");
        this.write_and_sync(&*engine, SMALL_ROUND_BATCHES, disk_syncs);
        let replacement: ModelState =
            (0..KEYS / 8).map(|number| (key(number), incompressible_value(number))).collect();
        engine.replace(&mut ModelRecords(replacement.clone())).expect("the disk has space");
        this.acknowledged_syncs.push((disk_syncs(), this.states.len()));
        this.states.push(replacement);
        this.write_and_sync(&*engine, SMALL_ROUND_BATCHES, disk_syncs);
        this
    }

    /// Checks an engine whose disk lost power after `disk_syncs` syncs. The engine must have the
    /// last acknowledged state, or a later one. It must also keep that state, plus one more batch,
    /// when `crash` simulates a second power cut.
    ///
    /// # Errors
    ///
    /// Returns the engine's fault if it fails to open.
    pub fn check(
        &self,
        open: OpenEngineFn<'_>,
        directory: &Path,
        disk_syncs: u64,
        crash: &dyn Fn(Box<dyn Backend>),
    ) -> Result<(), Fault> {
        let engine = open(directory)?;
        let mut engine_state = read(&*engine);
        let position = self.states.iter().rposition(|state| *state == engine_state);
        let position = position.expect("the data matches the state after some batch");
        let acknowledged_syncs =
            self.acknowledged_syncs.iter().rfind(|(syncs, _)| *syncs <= disk_syncs);
        let (_, synced) = acknowledged_syncs.expect("the initial state needs no sync");
        assert!(position >= *synced, "{synced} batches were synced, but only {position} remain");
        write(&*engine, &mut engine_state, self.states.len() as u64);
        engine.sync().expect("the sync succeeds");
        crash(engine);
        assert!(read(&*open(directory)?) == engine_state, "the second power cut changed the data");
        Ok(())
    }

    fn write_and_sync(&mut self, engine: &dyn Backend, batches: u64, disk_syncs: &dyn Fn() -> u64) {
        for number in 0..batches {
            // Sync the first two batches separately, to cover incremental syncs too.
            if (1..=2).contains(&number) {
                engine.sync_incrementally().expect("the sync succeeds");
                self.acknowledged_syncs.push((disk_syncs(), self.states.len() - 1));
            }
            let mut state = self.states.last().expect("there is an initial state").clone();
            write(engine, &mut state, self.states.len() as u64);
            self.states.push(state);
        }
        engine.sync().expect("the sync succeeds");
        self.acknowledged_syncs.push((disk_syncs(), self.states.len() - 1));
    }
}

/// Returns an incompressible value. Most are up to 2 KiB, but one in 200 is 160 KiB, which some
/// databases store in a separate file.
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
    let mut batch = Batch::new();
    let first = 5 * number;
    batch.delete(TABLE, key(first));
    state.remove(&key(first));
    for (key, value) in (first + 1..first + 5).map(|seed| (key(seed), incompressible_value(seed))) {
        batch.put(TABLE, key.clone(), value.clone());
        state.insert(key, value);
    }
    engine.write(batch).expect("the write succeeds");
}

fn read(engine: &dyn Backend) -> ModelState {
    let mut engine_state = ModelState::new();
    let all = (Bound::Unbounded, Bound::Unbounded);
    let mut insert_record = |key: &[u8], value: &[u8]| {
        engine_state.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        Step::Next
    };
    let scanned = engine.view().scan(
        TABLE,
        all,
        Direction::Ascending,
        Projection::Records,
        &mut insert_record,
    );
    scanned.expect("an engine that opens is readable");
    engine_state
}

struct ModelRecords(ModelState);

impl Records for ModelRecords {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(self.0.pop_first().map(|(key, value)| (TABLE, key, value)))
    }
}
