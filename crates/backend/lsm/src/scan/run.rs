//! A scan's cursor over one sorted run: a list of SST files whose key ranges do not overlap.

use std::ops::Range;

use backend::Direction;
use lsm_tree::{Result, SeqNo, TreeId};

use super::RecordRef;
use super::block::DecodedBlock;
use super::file::BlockIter;
use crate::bounds::ScanBounds;
use crate::file::SstFile;

/// A cursor that yields every record of a run within the bounds. Files are opened lazily, as the
/// cursor reaches them.
pub(super) struct RunCursor<'a> {
    tree_id: TreeId,
    /// The files that remain after the current one, in ascending key order.
    remaining_files: &'a [SstFile],
    /// The current file.
    current_file: Option<(&'a SstFile, BlockIter<'a>)>,
    block: DecodedBlock,
    /// The indexes of the block's remaining records. Empty only at the end of the run.
    remaining_records: Range<usize>,
    /// Whether blocks that are read from files are added to the cache.
    pub(super) fills_cache: bool,
}

impl<'a> RunCursor<'a> {
    /// Positions a cursor at the first record. Returns `None` if no file overlaps the bounds.
    pub(super) fn open(
        files: &'a [SstFile],
        tree_id: TreeId,
        bounds: &ScanBounds,
    ) -> Result<Option<Self>> {
        let files = overlapping(files, bounds);
        if files.is_empty() {
            return Ok(None);
        }
        let block = DecodedBlock::default();
        let records = 0..0;
        let mut this = Self {
            tree_id,
            remaining_files: files,
            current_file: None,
            block,
            remaining_records: records,
            fills_cache: true,
        };
        this.load_next_block(bounds)?;
        Ok(Some(this))
    }

    pub(super) fn record(&self, direction: Direction) -> Option<RecordRef<'_>> {
        Some(self.block.record(self.record_index(direction)?))
    }

    pub(super) fn position(&self, direction: Direction) -> Option<(&[u8], SeqNo)> {
        Some(self.block.position(self.record_index(direction)?))
    }

    fn record_index(&self, direction: Direction) -> Option<usize> {
        match direction {
            _ if self.remaining_records.is_empty() => None,
            Direction::Ascending => Some(self.remaining_records.start),
            Direction::Descending => Some(self.remaining_records.end - 1),
        }
    }

    pub(super) fn advance(&mut self, bounds: &ScanBounds) -> Result<()> {
        match bounds.direction {
            Direction::Ascending => self.remaining_records.start += 1,
            Direction::Descending => self.remaining_records.end -= 1,
        }
        if self.remaining_records.is_empty() { self.load_next_block(bounds) } else { Ok(()) }
    }

    /// Moves to the start of `bounds`, which a seek has advanced.
    pub(super) fn seek(&mut self, bounds: &ScanBounds) -> Result<()> {
        let in_bounds = self.block.range_within(bounds);
        self.remaining_records.start = self.remaining_records.start.max(in_bounds.start);
        self.remaining_records.end = self.remaining_records.end.min(in_bounds.end);
        if !self.remaining_records.is_empty() {
            return Ok(());
        }
        self.remaining_records = 0..0;
        self.remaining_files = overlapping(self.remaining_files, bounds);
        if let Some((sst, _)) = self.current_file.take()
            && !overlapping(std::slice::from_ref(sst), bounds).is_empty()
        {
            self.open_file(sst, bounds)?;
        }
        self.load_next_block(bounds)
    }

    /// Loads the next block that has records within the bounds.
    fn load_next_block(&mut self, bounds: &ScanBounds) -> Result<()> {
        loop {
            if let Some((_, blocks)) = &mut self.current_file {
                if !self.fills_cache {
                    blocks.stop_caching();
                }
                if blocks.next(&mut self.block)? {
                    self.remaining_records = self.block.range_within(bounds);
                    // If the block extends past the end bound, so do all later blocks and files.
                    let is_last = match bounds.direction {
                        Direction::Ascending => self.remaining_records.end < self.block.len(),
                        Direction::Descending => self.remaining_records.start > 0,
                    };
                    if is_last {
                        self.current_file = None;
                        self.remaining_files = &[];
                    }
                    if !self.remaining_records.is_empty() {
                        return Ok(());
                    }
                    continue;
                }
                self.current_file = None;
            }
            let next = match bounds.direction {
                Direction::Ascending => self.remaining_files.split_first(),
                Direction::Descending => self.remaining_files.split_last(),
            };
            let Some((sst, files)) = next else { return Ok(()) };
            self.remaining_files = files;
            self.open_file(sst, bounds)?;
        }
    }

    fn open_file(&mut self, sst: &'a SstFile, bounds: &ScanBounds) -> Result<()> {
        let keys = &sst.metadata.key_range;
        let first_key = match bounds.direction {
            Direction::Ascending => keys.min(),
            Direction::Descending => keys.max(),
        };
        // If the scan starts before this file, begin at its first block without an index search.
        let from = bounds.start_key().filter(|_| bounds.is_before_start(first_key));
        self.current_file =
            Some((sst, BlockIter::open(sst, self.tree_id, bounds.direction, from)?));
        Ok(())
    }
}

/// Returns the files that may contain records within the bounds.
fn overlapping<'a>(files: &'a [SstFile], bounds: &ScanBounds) -> &'a [SstFile] {
    let low = files.partition_point(|sst| bounds.is_below(sst.metadata.key_range.max()));
    let files = &files[low..];
    let high = files.partition_point(|sst| !bounds.is_above(sst.metadata.key_range.min()));
    &files[..high]
}
