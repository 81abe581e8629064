//! The cursor with which a range scan reads one memtable. A memtable keeps every version of a key,
//! and identifies each version by an ID.

use std::ops::Bound;
use std::vec;

use backend::Direction;
use lsm_tree::SeqNo;

use super::RecordRef;
use crate::bounds::ScanBounds;
use crate::memtable::Memtable;

/// The number of records that a seek steps over before it falls back to an index search, which
/// costs about as much as ten steps.
const SEEK_STEPS_MAX: u32 = 10;

/// A cursor that yields the newest visible version of each key in a memtable.
pub(super) struct MemtableCursor<'a> {
    memtable: &'a Memtable,
    /// Only sequence numbers below this one are visible.
    seqno: SeqNo,
    current: Option<RecordRef<'a>>,
    /// The version IDs of the next few keys. Missing a concurrent insert between them is harmless,
    /// because it is not visible to this scan.
    next_ids: vec::IntoIter<u32>,
    /// The key that was last taken from `next_ids`.
    last_key: Option<&'a [u8]>,
}

impl<'a> MemtableCursor<'a> {
    pub(super) fn open(memtable: &'a Memtable, bounds: &ScanBounds, seqno: SeqNo) -> Self {
        let next_ids =
            memtable.ids_from(bounds.table, bounds.clamp_to_table(&bounds.start), bounds.direction);
        let next_ids = next_ids.into_iter();
        let mut this = Self { memtable, seqno, current: None, next_ids, last_key: None };
        this.advance(bounds);
        this
    }

    pub(super) fn record(&self) -> Option<RecordRef<'_>> {
        self.current
    }

    pub(super) fn position(&self) -> Option<(&[u8], SeqNo)> {
        self.current.map(|record| (record.key, record.seqno))
    }

    /// Moves to the next key that has a visible version.
    pub(super) fn advance(&mut self, bounds: &ScanBounds) {
        let memtable = self.memtable;
        let seqno = self.seqno;
        let mut newest_ids = std::iter::from_fn(|| self.next_newest_id(bounds));
        let version = newest_ids.find_map(|newest_id| memtable.visible_version(newest_id, seqno));
        self.current = version.map(|version| memtable.record(version));
    }

    /// Moves to the start of `bounds`, which a seek has advanced.
    pub(super) fn seek(&mut self, bounds: &ScanBounds) {
        for _ in 0..SEEK_STEPS_MAX {
            if self.current.is_none_or(|record| !bounds.is_before_start(record.key)) {
                return;
            }
            self.advance(bounds);
        }
        *self = Self::open(self.memtable, bounds, self.seqno);
    }

    /// Returns the ID of the newest version of the next key within the bounds.
    fn next_newest_id(&mut self, bounds: &ScanBounds) -> Option<u32> {
        if self.next_ids.len() == 0 {
            let after = Bound::Excluded(self.last_key?);
            self.next_ids =
                self.memtable.ids_from(bounds.table, after, bounds.direction).into_iter();
            self.memtable.prefetch(self.next_ids.as_slice());
        }
        let newest_id = match bounds.direction {
            Direction::Ascending => self.next_ids.next(),
            Direction::Descending => self.next_ids.next_back(),
        }?;
        let key = self.last_key.insert(self.memtable.key(newest_id));
        (!bounds.is_past_end(key)).then_some(newest_id)
    }
}
