//! Range scans over the LSM tree: a k-way merge of cursors over the memtables and the sorted runs
//! (lists of SST files that do not overlap). The scan returns the newest visible version of each
//! key.
//!
//! ```text
//!   memtables ── MemtableCursor ──┐
//!   run n     ── RunCursor ───────┼── MergedScan ──► callback
//!   run 0     ── RunCursor ───────┘
//!                  └── BlockIter (one file) ── DecodedBlock (one block)
//! ```
//!
//! Memtables and runs outside the bounds get no cursor. Only the current cursor, which has the next
//! record, moves. So each step needs just one comparison, against the cursor that comes second (the
//! runner-up), or none if there is only one cursor.

mod block;
mod file;
mod memory;
mod run;

use backend::{Direction, Projection, Step};
use lsm_tree::{Result, SeqNo, TreeId};

use crate::bounds::ScanBounds;
use crate::file::SstFile;
use crate::memtable::{Memtable, RecordRef};
use memory::MemtableCursor;
use run::RunCursor;

/// An ascending scan stops adding blocks to the cache after this many bytes, so that a full scan
/// does not evict the blocks that other requests need. A range over 100,000 small values stays
/// below this.
const CACHED_BYTES_MAX: usize = 36 << 20;

/// A scan callback. It receives each key, without the table ID, and its value.
pub(crate) type VisitFn<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Step;

/// A scan that merges several cursors into one key order.
pub(crate) struct MergedScan<'a> {
    bounds: ScanBounds,
    /// Only sequence numbers below this one are visible.
    seqno: SeqNo,
    /// The cursors that are not exhausted.
    cursors: Vec<ScanCursor<'a>>,
    /// The index of the cursor with the next record.
    current: usize,
    /// The index of the cursor that comes first among all the others.
    runner_up: Option<usize>,
}

enum ScanCursor<'a> {
    Memtable(MemtableCursor<'a>),
    Run(Box<RunCursor<'a>>),
}

impl<'a> MergedScan<'a> {
    pub(crate) fn new(bounds: ScanBounds, seqno: SeqNo) -> Self {
        Self { bounds, seqno, cursors: Vec::new(), current: 0, runner_up: None }
    }

    pub(crate) fn add_memtable(&mut self, memtable: &'a Memtable) {
        if memtable.may_overlap(&self.bounds) {
            self.cursors.push(ScanCursor::Memtable(MemtableCursor::open(
                memtable,
                &self.bounds,
                self.seqno,
            )));
        }
    }

    /// Adds a cursor over a sorted run, if any of its files overlap the bounds.
    pub(crate) fn add_run(&mut self, files: &'a [SstFile], tree_id: TreeId) -> Result<()> {
        let run = RunCursor::open(files, tree_id, &self.bounds)?;
        self.cursors.extend(run.map(|run| ScanCursor::Run(Box::new(run))));
        Ok(())
    }

    /// Stops the scan from adding further blocks to the cache.
    pub(crate) fn without_caching(mut self) -> Self {
        self.cursors.iter_mut().for_each(ScanCursor::stop_caching);
        self
    }

    /// Calls `visit` with each record, until it stops the scan.
    pub(crate) fn run(mut self, projection: Projection, visit: VisitFn<'_>) -> Result<()> {
        self.select_current();
        let mut emit = |key: &[u8], value: &[u8]| match projection {
            Projection::Keys => visit(&key[1..], &[]),
            Projection::Records => visit(&key[1..], value),
        };
        match self.bounds.direction {
            Direction::Ascending => self.scan_ascending(&mut emit),
            Direction::Descending => self.scan_descending(&mut emit),
        }
    }

    /// Scans in ascending order. A key's versions arrive newest first, so the first visible one is
    /// the one to return.
    fn scan_ascending(&mut self, emit: &mut impl FnMut(&[u8], &[u8]) -> Step) -> Result<()> {
        // The initial empty `last_key` matches no record, because every key starts with a table ID.
        let mut last_key = Vec::new();
        let mut cache_budget = Some(CACHED_BYTES_MAX);
        while let Some(record) = self.record() {
            let bytes = record.key.len() + record.value.map_or(0, <[u8]>::len);
            let mut step = Step::Next;
            if record.seqno < self.seqno && record.key != last_key {
                last_key.clear();
                last_key.extend_from_slice(record.key);
                if let Some(value) = record.value {
                    step = emit(record.key, value);
                }
            }
            if let Some(remaining) = cache_budget {
                cache_budget = remaining.checked_sub(bytes);
                if cache_budget.is_none() {
                    self.cursors.iter_mut().for_each(ScanCursor::stop_caching);
                }
            }
            match step {
                Step::Next => self.advance()?,
                Step::Seek(target) => self.seek_or_advance(&last_key, &target)?,
                Step::Stop => return Ok(()),
            }
        }
        Ok(())
    }

    /// Scans in descending order. A key's versions arrive oldest first, so the latest visible one
    /// is buffered until the key changes.
    fn scan_descending(&mut self, emit: &mut impl FnMut(&[u8], &[u8]) -> Step) -> Result<()> {
        let mut pending = PendingVersion::default();
        loop {
            let next = self.record();
            if next.is_none_or(|record| record.key != pending.key) {
                let step =
                    if pending.has_value { emit(&pending.key, &pending.value) } else { Step::Next };
                pending.has_value = false;
                match step {
                    Step::Next => {}
                    Step::Seek(target) => {
                        self.seek(&pending.key, &target)?;
                        pending.key.clear();
                        continue;
                    }
                    Step::Stop => return Ok(()),
                }
            }
            let Some(record) = next else { return Ok(()) };
            if record.seqno < self.seqno {
                pending.set(record);
            }
            self.advance()?;
        }
    }

    fn record(&self) -> Option<RecordRef<'_>> {
        self.cursors.get(self.current)?.record(self.bounds.direction)
    }

    fn advance(&mut self) -> Result<()> {
        self.cursors[self.current].advance(&self.bounds)?;
        let is_still_first = match self.runner_up {
            None => self.cursors[self.current].position(self.bounds.direction).is_some(),
            Some(runner_up) => self.precedes(self.current, runner_up),
        };
        if !is_still_first {
            self.select_current();
        }
        Ok(())
    }

    /// Handles a seek in an ascending scan, where the current cursor is still on the record that
    /// was just returned. If `target` is not ahead of that record, the scan advances by one record.
    fn seek_or_advance(&mut self, last_key: &[u8], target: &[u8]) -> Result<()> {
        if target <= &last_key[1..] { self.advance() } else { self.seek(last_key, target) }
    }

    /// Moves all cursors to the first record at or beyond `target`. Cursors that are already past
    /// it do not move.
    fn seek(&mut self, last_key: &[u8], target: &[u8]) -> Result<()> {
        let mut key = Vec::with_capacity(target.len() + 1);
        key.push(last_key[0]);
        key.extend_from_slice(target);
        if self.bounds.is_before_start(&key) {
            return Ok(());
        }
        self.bounds.advance_start(key);
        if self.bounds.is_empty() {
            self.cursors.clear();
            return Ok(());
        }
        for cursor in &mut self.cursors {
            let position = cursor.position(self.bounds.direction);
            if position.is_some_and(|(key, _)| self.bounds.is_before_start(key)) {
                cursor.seek(&self.bounds)?;
            }
        }
        self.select_current();
        Ok(())
    }

    /// Removes exhausted cursors, and finds the current cursor and the runner-up.
    fn select_current(&mut self) {
        let direction = self.bounds.direction;
        self.cursors.retain(|cursor| cursor.position(direction).is_some());
        self.current = 0;
        self.runner_up = None;
        for index in 1..self.cursors.len() {
            if self.precedes(index, self.current) {
                self.runner_up = Some(self.current);
                self.current = index;
            } else if self.runner_up.is_none_or(|runner_up| self.precedes(index, runner_up)) {
                self.runner_up = Some(index);
            }
        }
    }

    /// Returns whether the cursor at index `left` has a record that comes before that of the cursor
    /// at index `right`.
    fn precedes(&self, left: usize, right: usize) -> bool {
        let direction = self.bounds.direction;
        let position = |index: usize| self.cursors[index].position(direction);
        let (Some(left), right) = (position(left), position(right)) else { return false };
        right.is_none_or(|right| {
            // Newer versions of a key sort before older ones.
            let order = left.0.cmp(right.0).then_with(|| right.1.cmp(&left.1));
            match direction {
                Direction::Ascending => order.is_lt(),
                Direction::Descending => order.is_gt(),
            }
        })
    }
}

/// The newest visible version of the current key that a descending scan has seen so far.
#[derive(Default)]
struct PendingVersion {
    key: Vec<u8>,
    value: Vec<u8>,
    /// Whether there is a value to return. False for a tombstone.
    has_value: bool,
}

impl PendingVersion {
    /// Replaces the buffered version with `record`, which is either newer or belongs to the next
    /// key.
    fn set(&mut self, record: RecordRef<'_>) {
        self.key.clear();
        self.key.extend_from_slice(record.key);
        self.value.clear();
        self.value.extend_from_slice(record.value.unwrap_or_default());
        self.has_value = record.value.is_some();
    }
}

impl ScanCursor<'_> {
    fn stop_caching(&mut self) {
        if let Self::Run(run) = self {
            run.fills_cache = false;
        }
    }

    fn record(&self, direction: Direction) -> Option<RecordRef<'_>> {
        match self {
            Self::Memtable(cursor) => cursor.record(),
            Self::Run(run) => run.record(direction),
        }
    }

    /// Returns the key and the sequence number of the cursor's record.
    fn position(&self, direction: Direction) -> Option<(&[u8], SeqNo)> {
        match self {
            Self::Memtable(cursor) => cursor.position(),
            Self::Run(run) => run.position(direction),
        }
    }

    fn advance(&mut self, bounds: &ScanBounds) -> Result<()> {
        match self {
            Self::Memtable(cursor) => cursor.advance(bounds),
            Self::Run(run) => run.advance(bounds)?,
        }
        Ok(())
    }

    fn seek(&mut self, bounds: &ScanBounds) -> Result<()> {
        match self {
            Self::Memtable(cursor) => cursor.seek(bounds),
            Self::Run(run) => run.seek(bounds)?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
