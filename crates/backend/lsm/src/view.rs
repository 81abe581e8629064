//! Consistent read views of the LSM tree, and the immutable tree states that they read.

use std::sync::Arc;

use backend::{Bounds, Direction, Fault, ImageReader, Projection, Step, Table, View};
use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{InternalValue, SeqNo, UserValue};
use parking_lot::RwLock;

use crate::bounds::{KEY_LAYOUT, ScanBounds};
use crate::fault;
use crate::file::{SstFile, TreeDir};
use crate::image::OutgoingImage;
use crate::memtable::Memtable;
use crate::scan::MergedScan;
use crate::value::COPIED_BYTES_MAX;

/// The memtables and SST files of a tree at one moment. A file stays on disk as long as any state
/// contains it.
pub(crate) struct TreeState {
    /// The active memtable, followed by the sealed one if there is one.
    pub(crate) memtables: Vec<Arc<Memtable>>,
    /// The sorted runs, lowest (oldest) first. A point lookup searches at most one file in each.
    pub(crate) runs: Vec<Vec<SstFile>>,
    /// The tree's next sequence number when this state was created. A view with a lower `seqno`
    /// must not use this state, because its files may lack versions that the view needs.
    min_seqno: SeqNo,
    dir: Arc<TreeDir>,
}

impl TreeState {
    pub(crate) fn new(
        memtables: Vec<Arc<Memtable>>,
        runs: Vec<Vec<SstFile>>,
        min_seqno: SeqNo,
        dir: Arc<TreeDir>,
    ) -> Self {
        Self { memtables, runs, min_seqno, dir }
    }

    pub(crate) fn contains(&self, memtable: &Arc<Memtable>) -> bool {
        self.memtables.iter().any(|other| Arc::ptr_eq(other, memtable))
    }

    pub(crate) fn memtable_bytes(&self) -> u64 {
        self.memtables.iter().map(|memtable| memtable.size()).sum()
    }

    fn get(&self, key: &[u8], seqno: SeqNo) -> Result<Option<Bytes>, Fault> {
        for memtable in &self.memtables {
            if let Some(version) = memtable.get(key, seqno) {
                return Ok(memtable.value(version));
            }
        }
        let found = self.get_from_files(key, seqno).map_err(|error| self.to_fault(&error))?;
        Ok(found.filter(|found| !found.is_tombstone()).map(|found| to_bytes(&found.value)))
    }

    fn get_from_files(&self, key: &[u8], seqno: SeqNo) -> lsm_tree::Result<Option<InternalValue>> {
        let hash = Builder::get_hash(key);
        // Newer runs come first, so the first version found is the newest one.
        for files in self.runs.iter().rev() {
            let at = files.partition_point(|sst| sst.metadata.key_range.max() < &key);
            if let Some(sst) = files.get(at)
                && sst.metadata.key_range.min() <= &key
                && let Some(found) = sst.get(key, seqno, hash)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn scan(&self, bounds: ScanBounds, seqno: SeqNo) -> lsm_tree::Result<MergedScan<'_>> {
        let mut scan = MergedScan::new(bounds, seqno);
        for memtable in &self.memtables {
            scan.add_memtable(memtable);
        }
        for run in &self.runs {
            scan.add_run(run, self.dir.tree_id)?;
        }
        Ok(scan)
    }

    fn to_fault(&self, error: &lsm_tree::Error) -> Fault {
        fault::from_tree_error("reading", self.dir.content_dir.path(), &self.runs.concat(), error)
    }
}

/// A consistent view: a tree state, restricted to the sequence numbers below `seqno`.
pub(crate) struct LsmView {
    /// Replaced by newer states that contain everything this view sees, so that a long-lived view
    /// does not pin obsolete files and memtables.
    state: RwLock<Arc<TreeState>>,
    /// Only sequence numbers below this one are visible.
    seqno: SeqNo,
}

impl LsmView {
    pub(crate) fn new(state: Arc<TreeState>, seqno: SeqNo) -> Self {
        assert!(
            seqno >= state.min_seqno,
            "the view's seqno {seqno} is below the state's minimum {}",
            state.min_seqno
        );
        Self { state: RwLock::new(state), seqno }
    }

    pub(crate) fn has_seqno(&self, seqno: SeqNo) -> bool {
        self.seqno == seqno
    }

    /// Switches the view to a newer state, unless that state may lack versions that the view needs.
    pub(crate) fn move_to(&self, state: &Arc<TreeState>) {
        if self.seqno >= state.min_seqno {
            *self.state.write() = state.clone();
        }
    }

    pub(crate) fn state(&self) -> Arc<TreeState> {
        self.state.read().clone()
    }

    /// Opens and runs a scan, unless its bounds are empty.
    fn with_scan(
        &self,
        bounds: Option<ScanBounds>,
        run: impl FnOnce(MergedScan<'_>) -> lsm_tree::Result<()>,
    ) -> Result<(), Fault> {
        let Some(bounds) = bounds else { return Ok(()) };
        let state = self.state();
        state.scan(bounds, self.seqno).and_then(run).map_err(|error| state.to_fault(&error))
    }
}

impl View for LsmView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.state().get(&KEY_LAYOUT.target(table, key), self.seqno)
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        self.with_scan(ScanBounds::new(table, bounds, direction), |scan| {
            scan.run(projection, visit)
        })
    }

    fn scan_once(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        self.with_scan(ScanBounds::new(table, bounds, direction), |scan| {
            scan.without_caching().run(projection, visit)
        })
    }

    fn read_image(&self) -> Option<Box<dyn ImageReader>> {
        let state = self.state();
        Some(Box::new(OutgoingImage::new(state.runs.concat(), state.memtables.clone(), self.seqno)))
    }
}

/// Converts a value from a file into `Bytes`. A small value is copied, because sharing it would
/// keep its whole block in memory.
fn to_bytes(value: &UserValue) -> Bytes {
    if value.len() <= COPIED_BYTES_MAX {
        Bytes::copy_from_slice(value)
    } else {
        Bytes::from_owner(value.clone())
    }
}
