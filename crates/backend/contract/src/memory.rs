//! An in-memory storage engine, on a simulated disk that tracks which batches are durable.
//!
//! Tests use it to control what a crash loses, and to inject faults (disk errors). It also backs
//! members that run without files, for benchmarks or embedding. All data is lost when the process
//! exits.

#[cfg(test)]
mod tests;
mod tree;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    Backend, Batch, Bounds, Direction, Fault, Operation, Projection, Records, Stats, Step, Table,
    View,
};
use tree::CowTree;

/// The maximum number of unsynced batches that a disk tracks. Beyond that, the oldest one becomes
/// durable. The disk keeps a snapshot per batch, but snapshots share unchanged data, so the limit
/// only matters in long runs without a sync.
const UNSYNCED_MAX: usize = 1024;

/// A simulated disk that is used by at most one [`MemBackend`] at a time. Clones refer to the same
/// disk.
///
/// # Invariants
///
/// - The disk stores a list of snapshots of all tables, which is never empty. The first snapshot is
///   durable, and each unsynced batch adds another. A new view reads the last one.
#[derive(Clone, Debug, Default)]
pub struct MemDisk(Arc<Mutex<MemDiskState>>);

#[derive(Debug)]
struct MemDiskState {
    snapshots: VecDeque<MemView>,
    /// Incremented on every open and crash. Writes and syncs fail on an engine that was opened in
    /// an older generation.
    generation: u64,
    in_use: bool,
    is_full: bool,
    /// The fault that every write and sync returns, if [`MemDisk::fail`] was called.
    injected_fault: Option<Fault>,
}

/// An immutable snapshot of all tables. Cheap to clone.
#[derive(Clone, Debug, Default)]
struct MemView {
    tables: BTreeMap<u8, CowTree>,
}

impl Default for MemDiskState {
    fn default() -> Self {
        Self {
            snapshots: VecDeque::from([MemView::default()]),
            generation: 0,
            in_use: false,
            is_full: false,
            injected_fault: None,
        }
    }
}

impl MemDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of batches that a crash could lose right now.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.lock().snapshots.len() - 1
    }

    /// Simulates a crash that keeps the first `survivors` unsynced batches and loses the rest. The
    /// engine that was open returns faults from then on.
    pub fn crash(&self, survivors: usize) {
        let mut disk = self.lock();
        disk.snapshots.truncate(survivors.saturating_add(1));
        disk.sync_all();
        disk.generation += 1;
        disk.in_use = false;
        disk.injected_fault = None;
    }

    /// Makes every write and sync return this fault until the next crash.
    pub fn fail(&self, fault: Fault) {
        self.lock().injected_fault = Some(fault);
    }

    /// Simulates a full disk until [`Self::make_room`] is called, even across crashes.
    pub fn fill(&self) {
        self.lock().is_full = true;
    }

    /// Undoes [`Self::fill`].
    pub fn make_room(&self) {
        self.lock().is_full = false;
    }

    fn lock(&self) -> MutexGuard<'_, MemDiskState> {
        // Poisoning is not a concern: snapshots are replaced atomically, so a panic cannot leave a
        // partial update.
        self.0.lock()
    }
}

impl MemDiskState {
    fn newest(&self) -> &MemView {
        self.snapshots.back().expect("a disk always has a snapshot")
    }

    /// Makes all written batches durable.
    fn sync_all(&mut self) {
        let superseded = self.snapshots.len() - 1;
        self.snapshots.drain(..superseded);
        assert_eq!(self.snapshots.len(), 1, "only the newest snapshot must remain after a sync");
    }

    fn check_usable(&self, generation: u64) -> Result<(), Fault> {
        if let Some(fault) = &self.injected_fault {
            return Err(fault.clone());
        }
        if self.generation != generation {
            return Err(io_fault(
                "using a disk in memory",
                "the disk has crashed since it was opened",
            ));
        }
        Ok(())
    }

    fn check_free_space(&self) -> Result<(), Fault> {
        let doing = || "writing to a disk in memory".to_string();
        if self.is_full { Err(Fault::Full { doing: doing() }) } else { Ok(()) }
    }
}

/// A storage engine that keeps its data on a [`MemDisk`].
#[derive(Debug)]
pub struct MemBackend {
    disk: MemDisk,
    generation: u64,
}

impl MemBackend {
    /// Opens an engine on `disk`, with the data that the previous engine left there.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Locked`] if another engine is using the disk.
    pub fn open(disk: &MemDisk) -> Result<Self, Fault> {
        let mut state = disk.lock();
        if state.in_use {
            return Err(Fault::Locked { directory: "a disk in memory".to_string() });
        }
        state.in_use = true;
        state.generation += 1;
        Ok(Self { disk: disk.clone(), generation: state.generation })
    }
}

impl Drop for MemBackend {
    /// Unlocks the disk. Unsynced batches stay on it, because only a crash loses them.
    fn drop(&mut self) {
        let mut disk = self.disk.lock();
        // After a crash, another engine may already use the disk.
        if disk.generation == self.generation {
            disk.in_use = false;
        }
    }
}

impl Backend for MemBackend {
    fn view(&self) -> Arc<dyn View> {
        Arc::new(self.disk.lock().newest().clone())
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let mut disk = self.disk.lock();
        disk.check_usable(self.generation)?;
        if batch.is_empty() {
            return Ok(());
        }
        let mut next_snapshot = disk.newest().clone();
        for (table, operation) in batch.into_operations() {
            let tree = next_snapshot.tables.entry(table.id).or_default();
            match operation {
                Operation::Delete { key } => tree.remove(&key),
                Operation::DeleteRange { start, end } => tree.remove_range(&start, end.as_deref()),
                // Copy the key and value, so that they do not keep a larger buffer alive.
                Operation::Put { key, value } => {
                    tree.insert(Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value));
                }
            }
        }
        disk.snapshots.push_back(next_snapshot);
        // Nothing becomes durable on a full disk, so the limit does not apply there.
        if disk.snapshots.len() > UNSYNCED_MAX + 1 && !disk.is_full {
            disk.snapshots.pop_front();
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), Fault> {
        let mut disk = self.disk.lock();
        disk.check_usable(self.generation)?;
        disk.check_free_space()?;
        disk.sync_all();
        Ok(())
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let mut next_snapshot = MemView::default();
        while let Some((table, key, value)) = records.next()? {
            next_snapshot.tables.entry(table.id).or_default().insert(key, value);
        }
        let mut disk = self.disk.lock();
        disk.check_usable(self.generation)?;
        disk.check_free_space()?;
        disk.snapshots.push_back(next_snapshot);
        disk.sync_all();
        Ok(())
    }

    fn stats(&self) -> Stats {
        let disk = self.disk.lock();
        let bytes = disk.newest().tables.values().map(CowTree::bytes).sum();
        let cramped = disk.is_full && disk.snapshots.len() > 1;
        Stats { disk_bytes: bytes, live_bytes: bytes, memory_bytes: bytes, cramped }
    }
}

impl View for MemView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        Ok(self.tables.get(&table.id).and_then(|tree| tree.get(key)))
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        let Some(tree) = self.tables.get(&table.id) else { return Ok(()) };
        let mut low = bounds.0.map(<[u8]>::to_vec);
        let mut high = bounds.1.map(<[u8]>::to_vec);
        loop {
            let within = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
            let mut seek_target = None;
            tree.visit(within, direction, &mut |key, value| {
                let value = match projection {
                    Projection::Keys => &[],
                    Projection::Records => value,
                };
                match visit(key, value) {
                    Step::Next => true,
                    Step::Seek(target) => {
                        let is_beyond = match direction {
                            Direction::Ascending => target.as_slice() > key,
                            Direction::Descending => target.as_slice() < key,
                        };
                        if is_beyond {
                            seek_target = Some(target);
                        }
                        !is_beyond
                    }
                    Step::Stop => false,
                }
            });
            match (seek_target, direction) {
                (Some(target), Direction::Ascending) => low = Bound::Included(target),
                (Some(target), Direction::Descending) => high = Bound::Included(target),
                (None, _) => return Ok(()),
            }
        }
    }
}

fn io_fault(doing: &str, error: &str) -> Fault {
    Fault::Io { doing: String::from(doing), error: String::from(error) }
}
