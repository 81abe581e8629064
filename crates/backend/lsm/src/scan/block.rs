//! A decoded block of records.

use std::hint::black_box;
use std::ops::Range;

use lsm_tree::table::{Block, DataBlock};
use lsm_tree::{SeqNo, Slice};

use super::Record;
use crate::bounds::Within;
use crate::memtable::LINE_BYTES;

/// The lines of a block that are read in advance. A longer block ends with one large value.
const LINES_MAX: usize = 128;

/// The records of a block with their complete keys. The buffers are reused for the next block. A
/// scan can therefore move in both directions at no further cost, and a seek is a binary search.
#[derive(Default)]
pub(super) struct Unpacked {
    data: Slice,
    keys: Vec<u8>,
    records: Vec<RecordPosition>,
}

/// The position of a record in the buffers.
struct RecordPosition {
    key: Range<usize>,
    seqno: SeqNo,
    /// The range of the value in `data`, or `None` for a deletion.
    value: Option<Range<usize>>,
}

impl Unpacked {
    /// Replaces the content with the records of a block. `base` is added to their sequence numbers.
    pub(super) fn fill(&mut self, block: Block, base: SeqNo) {
        self.keys.clear();
        self.records.clear();
        let block = DataBlock::new(block);
        let data = block.as_slice();
        // Each record tells where the next one begins, so decoding would wait for memory once for
        // each. These reads do not depend on each other, and the processor makes many at once.
        black_box(data.iter().step_by(LINE_BYTES).take(LINES_MAX).fold(0, |all, byte| all | byte));
        for item in block.iter() {
            let start = self.keys.len();
            if let Some(prefix) = item.prefix {
                self.keys.extend_from_slice(&data[prefix.0..prefix.1]);
            }
            self.keys.extend_from_slice(&data[item.key.0..item.key.1]);
            self.records.push(RecordPosition {
                key: start..self.keys.len(),
                seqno: item.seqno + base,
                value: item.value.map(|value| value.0..value.1),
            });
        }
        self.data = block.inner.data;
    }

    pub(super) fn record(&self, at: usize) -> Record<'_> {
        let place = &self.records[at];
        Record {
            key: &self.keys[place.key.clone()],
            seqno: place.seqno,
            value: place.value.clone().map(|value| &self.data[value]),
        }
    }

    /// The key and the sequence number of a record.
    pub(super) fn place(&self, at: usize) -> (&[u8], SeqNo) {
        let place = &self.records[at];
        (&self.keys[place.key.clone()], place.seqno)
    }

    /// The indexes of the records within the bounds.
    pub(super) fn within(&self, within: &Within) -> Range<usize> {
        let point = |is: &dyn Fn(&[u8]) -> bool| {
            self.records.partition_point(|place| is(&self.keys[place.key.clone()]))
        };
        let (Some(first), Some(last)) = (self.records.first(), self.records.last()) else {
            return 0..0;
        };
        // Most blocks lie completely within the bounds, so the first and the last key are checked
        // first.
        let low = match within.is_below(&self.keys[first.key.clone()]) {
            true => point(&|key| within.is_below(key)),
            false => 0,
        };
        let high = match within.is_above(&self.keys[last.key.clone()]) {
            true => point(&|key| !within.is_above(key)),
            false => self.records.len(),
        };
        low.min(high)..high
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }
}
