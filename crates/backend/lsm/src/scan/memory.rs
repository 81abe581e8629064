//! Scans a memtable.

use std::ops::Bound;
use std::vec;

use backend::Direction;
use lsm_tree::SeqNo;

use super::Record;
use crate::bounds::Within;
use crate::memtable::Memtable;

/// The number of records that a seek skips one by one before it searches for the key. A search
/// costs as much as about ten steps.
const SEEK_STEPS: u32 = 10;

/// A scan of a memtable. It returns the newest visible version of each key.
pub(super) struct Memory<'a> {
    memtable: &'a Memtable,
    /// The first sequence number that is not visible.
    seqno: SeqNo,
    current: Option<Record<'a>>,
    /// The next few keys. Keys that are inserted between them meanwhile are not visible anyway.
    ahead: vec::IntoIter<u32>,
    /// The key that was last taken from `ahead`.
    reached: Option<&'a [u8]>,
}

impl<'a> Memory<'a> {
    pub(super) fn open(memtable: &'a Memtable, within: &Within, seqno: SeqNo) -> Self {
        let ahead = memtable.from(within.table, within.inside(&within.near), within.direction);
        let ahead = ahead.into_iter();
        let mut this = Self { memtable, seqno, current: None, ahead, reached: None };
        this.advance(within);
        this
    }

    pub(super) fn record(&self) -> Option<Record<'_>> {
        self.current
    }

    pub(super) fn place(&self) -> Option<(&[u8], SeqNo)> {
        self.current.map(|record| (record.key, record.seqno))
    }

    /// Moves to the next key that has a visible version.
    pub(super) fn advance(&mut self, within: &Within) {
        let (memtable, seqno) = (self.memtable, self.seqno);
        let mut keys = std::iter::from_fn(|| self.next_key(within));
        let version = keys.find_map(|newest| memtable.visible(newest, seqno));
        self.current = version.map(|version| memtable.record(version));
    }

    /// Moves forward to the new beginning of the bounds.
    pub(super) fn seek(&mut self, within: &Within) {
        for _ in 0..SEEK_STEPS {
            if self.current.is_none_or(|record| !within.is_before(record.key)) {
                return;
            }
            self.advance(within);
        }
        *self = Self::open(self.memtable, within, self.seqno);
    }

    /// The number of the newest version of the next key within the bounds.
    fn next_key(&mut self, within: &Within) -> Option<u32> {
        if self.ahead.len() == 0 {
            let after = Bound::Excluded(self.reached?);
            self.ahead = self.memtable.from(within.table, after, within.direction).into_iter();
            self.memtable.prefetch(self.ahead.as_slice());
        }
        let newest = match within.direction {
            Direction::Ascending => self.ahead.next(),
            Direction::Descending => self.ahead.next_back(),
        }?;
        let key = self.reached.insert(self.memtable.key(newest));
        (!within.is_beyond(key)).then_some(newest)
    }
}
