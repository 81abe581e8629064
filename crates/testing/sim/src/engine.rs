//! A member's storage engine in the simulator: the in-memory engine, with records that can be
//! corrupted.
//!
//! A real engine detects damage by a checksum when it reads. Here the checksum is simulated: once a
//! record is damaged, every read of it returns a fault.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::{
    Backend, Batch, Bounds, Direction, Fault, MemBackend, MemDisk, Projection, Records, Stats,
    Step, Table, View,
};
use bytes::Bytes;
use state::TABLES;

use crate::stop::{MemberStop, or_stop};

/// Records are hashed into this many buckets, and corruption affects all records in one bucket.
const BUCKETS: u64 = 50;

/// The table with every version of every key.
const REVISIONS: Table = mvcc::KEY_TABLES[0];

/// The table with the newest version of every key.
pub(crate) const HEADS: Table = mvcc::KEY_TABLES[1];

/// A shared handle to an engine's corruption, and to whether a read has detected it.
#[derive(Clone, Debug, Default)]
pub(crate) struct BitRot(Arc<BitRotState>);

#[derive(Debug, Default)]
struct BitRotState {
    /// The bucket of the corrupt records, or 0 if there is no corruption.
    bucket: AtomicU64,
    was_detected: AtomicBool,
}

impl BitRot {
    pub(crate) fn is_present(&self) -> bool {
        self.0.bucket.load(Ordering::Relaxed) != 0
    }

    /// Whether a read has returned a fault because of the damage.
    pub(crate) fn was_detected(&self) -> bool {
        self.0.was_detected.load(Ordering::Relaxed)
    }

    /// Removes all damage.
    pub(crate) fn clear(&self) {
        self.0.bucket.store(0, Ordering::Relaxed);
        self.0.was_detected.store(false, Ordering::Relaxed);
    }

    /// Corrupts a record, and all others in the same bucket.
    fn corrupt(&self, table: Table, key: &[u8]) {
        self.0.bucket.store(bucket(table, key), Ordering::Relaxed);
    }

    fn check(&self, table: Table, key: &[u8]) -> Result<(), Fault> {
        if self.0.bucket.load(Ordering::Relaxed) != bucket(table, key) {
            return Ok(());
        }
        self.0.was_detected.store(true, Ordering::Relaxed);
        Err(Fault::Corrupt { file: table.name.into(), what: "the checksum does not match".into() })
    }
}

fn bucket(table: Table, key: &[u8]) -> u64 {
    let sum =
        key.iter().fold(u64::from(table.id), |sum, byte| sum * 31 % 65_521 + u64::from(*byte));
    sum % BUCKETS + 1
}

/// The in-memory engine, whose records can be damaged.
pub(crate) struct Engine {
    memory: MemBackend,
    rot: BitRot,
}

impl Engine {
    pub(crate) fn open(disk: &MemDisk, rot: BitRot) -> Result<Self, MemberStop> {
        Ok(Self { memory: or_stop(MemBackend::open(disk))?, rot })
    }

    /// Damages the nth record, modulo the number of records. Returns whether there are any records.
    pub(crate) fn rot(&self, nth: usize) -> bool {
        let view = self.memory.view();
        let mut keys = Vec::new();
        for table in TABLES {
            let result = walk(&*view, table, &mut |key| keys.push((table, key.to_vec())));
            result.expect("reading from memory does not fail");
        }
        let Some(nth) = nth.checked_rem(keys.len()) else { return false };
        let (table, key) = &keys[nth];
        self.rot.corrupt(*table, key);
        true
    }

    /// Silently changes the value of the nth key version, modulo their number, as if memory had
    /// failed before the checksum was computed. Returns whether a value has changed.
    pub(crate) fn alter_value(&self, nth: usize) -> bool {
        let mut versions = Vec::new();
        let all = (Bound::Unbounded, Bound::Unbounded);
        let visit = &mut |key: &[u8], value: &[u8]| {
            versions.extend(with_wrong_value(value).map(|value| (key.to_vec(), value)));
            Step::Next
        };
        let view = self.memory.view();
        let read = view.scan(REVISIONS, all, Direction::Ascending, Projection::Records, visit);
        read.expect("reading from memory does not fail");
        let Some(nth) = nth.checked_rem(versions.len()) else { return false };
        let (key, value) = versions.swap_remove(nth);
        let mut batch = Batch::new();
        batch.put(REVISIONS, key, value);
        self.memory.write(batch).is_ok()
    }

    /// Reads all records.
    ///
    /// # Errors
    ///
    /// Fails if a record is corrupt.
    pub(crate) fn scrub(&self) -> Result<(), MemberStop> {
        let view = self.view();
        TABLES.iter().try_for_each(|table| or_stop(walk(&*view, *table, &mut |_| {})))
    }
}

impl Backend for Engine {
    fn view(&self) -> Arc<dyn View> {
        let view = self.memory.view();
        if !self.rot.is_present() {
            return view;
        }
        Arc::new(CorruptView { view, rot: self.rot.clone() })
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.memory.write(batch)
    }

    fn sync(&self) -> Result<(), Fault> {
        self.memory.sync()
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        self.memory.replace(records)
    }

    fn stats(&self) -> Stats {
        self.memory.stats()
    }
}

/// Returns an encoded key version with a changed value, or `None` if its last byte does not belong
/// to the value. Clients write only lowercase letters, which identifies such a byte.
pub(crate) fn with_wrong_value(version: &[u8]) -> Option<Bytes> {
    match version {
        [rest @ .., last @ b'a'..=b'z'] => {
            Some([rest, &[last.to_ascii_uppercase()]].concat().into())
        }
        _ => None,
    }
}

/// Calls `visit` for every key of a table.
fn walk(view: &dyn View, table: Table, visit: &mut dyn FnMut(&[u8])) -> Result<(), Fault> {
    let all = (Bound::Unbounded, Bound::Unbounded);
    view.scan(table, all, Direction::Ascending, Projection::Keys, &mut |key, _| {
        visit(key);
        Step::Next
    })
}

/// A view of an engine with damaged records.
struct CorruptView {
    view: Arc<dyn View>,
    rot: BitRot,
}

impl View for CorruptView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let found = self.view.get(table, key)?;
        if found.is_some() {
            self.rot.check(table, key)?;
        }
        Ok(found)
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        let mut damaged = Ok(());
        self.view.scan(table, bounds, direction, projection, &mut |key, value| {
            damaged = self.rot.check(table, key);
            if damaged.is_ok() { visit(key, value) } else { Step::Stop }
        })?;
        damaged
    }
}
