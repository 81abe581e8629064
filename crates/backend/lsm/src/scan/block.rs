//! Decodes a data block of an SST file, for random access during scans.

use std::hint::black_box;
use std::ops::Range;

use lsm_tree::table::{Block, DataBlock};
use lsm_tree::{SeqNo, Slice};

use super::RecordRef;
use crate::bounds::ScanBounds;
use crate::index::CACHE_LINE_BYTES;

/// The number of a block's cache lines to prefetch. A block is longer only if it ends with one
/// large value.
const PREFETCH_LINES_MAX: usize = 128;

/// The records of a block, with their prefix-compressed keys expanded. A scan can therefore move in
/// both directions at no extra cost, and a seek is a binary search. The buffers are reused for the
/// next block.
#[derive(Default)]
pub(super) struct DecodedBlock {
    data: Slice,
    keys: Vec<u8>,
    records: Vec<RecordPosition>,
}

/// The position of a record in the buffers.
struct RecordPosition {
    key: Range<usize>,
    seqno: SeqNo,
    /// The range of the value in `data`, or `None` for a tombstone.
    value: Option<Range<usize>>,
}

impl DecodedBlock {
    /// Replaces the content with the records of `block`. `base_seqno` is added to their sequence
    /// numbers.
    pub(super) fn decode(&mut self, block: Block, base_seqno: SeqNo) {
        self.keys.clear();
        self.records.clear();
        let block = DataBlock::new(block);
        let data = block.as_slice();
        // Prefetch the block. Each record's offset depends on the previous record, so decoding
        // would take one cache miss after another. These loads are independent, so the CPU overlaps
        // them.
        black_box(
            data.iter()
                .step_by(CACHE_LINE_BYTES)
                .take(PREFETCH_LINES_MAX)
                .fold(0, |all, byte| all | byte),
        );
        for item in block.iter() {
            let start = self.keys.len();
            if let Some(prefix) = item.prefix {
                self.keys.extend_from_slice(&data[prefix.0..prefix.1]);
            }
            self.keys.extend_from_slice(&data[item.key.0..item.key.1]);
            self.records.push(RecordPosition {
                key: start..self.keys.len(),
                seqno: item.seqno + base_seqno,
                value: item.value.map(|value| value.0..value.1),
            });
        }
        self.data = block.inner.data;
    }

    pub(super) fn record(&self, index: usize) -> RecordRef<'_> {
        let entry = &self.records[index];
        RecordRef {
            key: &self.keys[entry.key.clone()],
            seqno: entry.seqno,
            value: entry.value.clone().map(|value| &self.data[value]),
        }
    }

    /// Returns the key and the sequence number of a record.
    pub(super) fn position(&self, index: usize) -> (&[u8], SeqNo) {
        let entry = &self.records[index];
        (&self.keys[entry.key.clone()], entry.seqno)
    }

    /// Returns the indexes of the records within the bounds.
    pub(super) fn range_within(&self, bounds: &ScanBounds) -> Range<usize> {
        let partition_point = |predicate: &dyn Fn(&[u8]) -> bool| {
            self.records.partition_point(|entry| predicate(&self.keys[entry.key.clone()]))
        };
        let (Some(first), Some(last)) = (self.records.first(), self.records.last()) else {
            return 0..0;
        };
        // Most blocks lie entirely within the bounds, so check the first and the last key before
        // searching.
        let low = match bounds.is_below(&self.keys[first.key.clone()]) {
            true => partition_point(&|key| bounds.is_below(key)),
            false => 0,
        };
        let high = match bounds.is_above(&self.keys[last.key.clone()]) {
            true => partition_point(&|key| !bounds.is_above(key)),
            false => self.records.len(),
        };
        low.min(high)..high
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }
}
