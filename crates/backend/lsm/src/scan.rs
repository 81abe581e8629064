//! Scans merge the records of memtables and files into one order, and return the newest visible
//! version of each key.
//!
//! ```text
//!   memtables ── Memory ──┐
//!   run n     ── Run  ────┼── Scan ──► visitor
//!   run 0     ── Run  ────┘
//!                 └── Blocks (of a file, by its index) ── Unpacked (a block)
//! ```
//!
//! Sources without records in the bounds are left out. The source with the next record leads. The
//! other sources do not move meanwhile, so each step needs only one comparison, with the second
//! source, or none if there is only one source.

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

/// After so many bytes, a scan upwards adds no more blocks to the cache. A read of all keys
/// would otherwise replace the blocks that requests need. A range over 100,000 small
/// values stays below this.
const CACHED_BYTES_MAX: usize = 36 << 20;

/// Receives the keys, without the table's number, and the values.
pub(crate) type VisitFn<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Step;

/// A merged scan of several sources.
pub(crate) struct MergedScan<'a> {
    bounds: ScanBounds,
    /// The first sequence number that is not visible.
    seqno: SeqNo,
    /// Sources that have a next record.
    cursors: Vec<ScanCursor<'a>>,
    /// The source with the next record, and the source that would lead without it.
    current: usize,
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

    /// Adds a run: files whose keys do not overlap.
    pub(crate) fn add_run(&mut self, files: &'a [SstFile], tree_id: TreeId) -> Result<()> {
        let run = RunCursor::open(files, tree_id, &self.bounds)?;
        self.cursors.extend(run.map(|run| ScanCursor::Run(Box::new(run))));
        Ok(())
    }

    /// The same scan, which adds no further blocks to the cache.
    pub(crate) fn without_caching(mut self) -> Self {
        self.cursors.iter_mut().for_each(ScanCursor::stop_caching);
        self
    }

    /// Calls the visitor with each record until it stops the scan.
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

    /// Scans upwards. The newest version of a key comes first, so the first visible version is the
    /// one to return.
    fn scan_ascending(&mut self, emit: &mut impl FnMut(&[u8], &[u8]) -> Step) -> Result<()> {
        // `last_key` is empty at the beginning. No key in the tree is empty, because each begins with
        // the table's number.
        let mut last_key = Vec::new();
        let mut cacheable = Some(CACHED_BYTES_MAX);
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
            if let Some(remaining) = cacheable {
                cacheable = remaining.checked_sub(bytes);
                if cacheable.is_none() {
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

    /// Scans downwards. The newest version of a key comes last, so a visible version is held until
    /// the next key.
    fn scan_descending(&mut self, emit: &mut impl FnMut(&[u8], &[u8]) -> Step) -> Result<()> {
        let mut pending = PendingVersion::default();
        loop {
            let next = self.record();
            if next.is_none_or(|record| record.key != pending.key) {
                let step =
                    if pending.is_value { emit(&pending.key, &pending.value) } else { Step::Next };
                pending.is_value = false;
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

    /// Continues after the record that was just returned, where the leader still is.
    fn seek_or_advance(&mut self, last_key: &[u8], target: &[u8]) -> Result<()> {
        if target <= &last_key[1..] { self.advance() } else { self.seek(last_key, target) }
    }

    /// Continues with the first record at or beyond a key, if that key is ahead of the last
    /// returned record.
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

    /// Removes exhausted sources and determines the leader and the second source.
    fn select_current(&mut self) {
        let direction = self.bounds.direction;
        self.cursors.retain(|cursor| cursor.position(direction).is_some());
        (self.current, self.runner_up) = (0, None);
        for at in 1..self.cursors.len() {
            if self.precedes(at, self.current) {
                self.runner_up = Some(self.current);
                self.current = at;
            } else if self.runner_up.is_none_or(|runner_up| self.precedes(at, runner_up)) {
                self.runner_up = Some(at);
            }
        }
    }

    fn precedes(&self, one: usize, other: usize) -> bool {
        let direction = self.bounds.direction;
        let position = |at: usize| self.cursors[at].position(direction);
        let (Some(one), other) = (position(one), position(other)) else { return false };
        other.is_none_or(|other| {
            // Newer versions of a key sort before older ones.
            let order = one.0.cmp(other.0).then_with(|| other.1.cmp(&one.1));
            match direction {
                Direction::Ascending => order.is_lt(),
                Direction::Descending => order.is_gt(),
            }
        })
    }
}

/// The newest visible version of a key that a downward scan has found so far.
#[derive(Default)]
struct PendingVersion {
    key: Vec<u8>,
    value: Vec<u8>,
    /// Whether the version is a value. Otherwise the key is deleted.
    is_value: bool,
}

impl PendingVersion {
    /// Replaces the held version. The record is newer if it has the same key.
    fn set(&mut self, record: RecordRef<'_>) {
        self.key.clear();
        self.key.extend_from_slice(record.key);
        self.value.clear();
        self.value.extend_from_slice(record.value.unwrap_or_default());
        self.is_value = record.value.is_some();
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
            Self::Memtable(memory) => memory.record(),
            Self::Run(run) => run.record(direction),
        }
    }

    /// The key and the sequence number of the next record.
    fn position(&self, direction: Direction) -> Option<(&[u8], SeqNo)> {
        match self {
            Self::Memtable(memory) => memory.position(),
            Self::Run(run) => run.position(direction),
        }
    }

    fn advance(&mut self, bounds: &ScanBounds) -> Result<()> {
        match self {
            Self::Memtable(memory) => memory.advance(bounds),
            Self::Run(run) => run.advance(bounds)?,
        }
        Ok(())
    }

    fn seek(&mut self, bounds: &ScanBounds) -> Result<()> {
        match self {
            Self::Memtable(memory) => memory.seek(bounds),
            Self::Run(run) => run.seek(bounds)?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
