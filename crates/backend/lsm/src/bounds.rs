//! The key range and direction of a scan in the LSM tree.

use std::ops::Bound;

use backend::flat::Flat;
use backend::{Bounds, Direction, Table};

/// The tree's key layout: the table ID, followed by the record's own key.
pub(crate) const KEY_LAYOUT: Flat = Flat::behind(b"");

/// The remaining key range of a scan, and its direction. The keys include the table ID.
#[derive(Clone, Debug)]
pub(crate) struct ScanBounds {
    /// The ID of the scanned table.
    pub(crate) table: u8,
    pub(crate) direction: Direction,
    /// The bound at which the scan starts: the lower one if it ascends, the upper one if it
    /// descends.
    pub(crate) start: Bound<Vec<u8>>,
    end: Bound<Vec<u8>>,
}

impl ScanBounds {
    /// Converts bounds in a table into bounds in the tree. Returns `None` if the range is empty.
    pub(crate) fn new(table: Table, bounds: Bounds<'_>, direction: Direction) -> Option<Self> {
        let (low, high) = KEY_LAYOUT.within(table, bounds)?.into_bounds();
        let (start, end) = match direction {
            Direction::Ascending => (low, high),
            Direction::Descending => (high, low),
        };
        Some(Self { table: table.id, direction, start, end })
    }

    /// Moves the start of the scan to `key`, which must not come before the current start.
    pub(crate) fn advance_start(&mut self, key: Vec<u8>) {
        assert!(!self.is_before_start(&key), "a seek must not move backwards");
        self.start = Bound::Included(key);
    }

    /// Returns whether the range is empty.
    pub(crate) fn is_empty(&self) -> bool {
        match (self.low(), self.high()) {
            (Bound::Included(low), Bound::Included(high)) => low > high,
            (
                Bound::Included(low) | Bound::Excluded(low),
                Bound::Included(high) | Bound::Excluded(high),
            ) => low >= high,
            _ => false,
        }
    }

    /// Returns `bound` for a search that covers only this table's keys. An upper bound that belongs
    /// to the next table becomes unbounded.
    pub(crate) fn clamp_to_table<'a>(&self, bound: &'a Bound<Vec<u8>>) -> Bound<&'a [u8]> {
        match bound {
            Bound::Included(key) | Bound::Excluded(key) if key[0] != self.table => Bound::Unbounded,
            _ => bound.as_ref().map(Vec::as_slice),
        }
    }

    /// Returns the key of the start bound, or `None` if it is unbounded.
    pub(crate) fn start_key(&self) -> Option<&[u8]> {
        match &self.start {
            Bound::Included(key) | Bound::Excluded(key) => Some(key),
            Bound::Unbounded => None,
        }
    }

    /// Returns whether `key` comes before the start, in the direction of the scan.
    pub(crate) fn is_before_start(&self, key: &[u8]) -> bool {
        match self.direction {
            Direction::Ascending => is_below(key, &self.start),
            Direction::Descending => is_above(key, &self.start),
        }
    }

    /// Returns whether `key` comes after the end, in the direction of the scan.
    pub(crate) fn is_past_end(&self, key: &[u8]) -> bool {
        match self.direction {
            Direction::Ascending => is_above(key, &self.end),
            Direction::Descending => is_below(key, &self.end),
        }
    }

    pub(crate) fn is_below(&self, key: &[u8]) -> bool {
        is_below(key, self.low())
    }

    pub(crate) fn is_above(&self, key: &[u8]) -> bool {
        is_above(key, self.high())
    }

    pub(crate) fn low(&self) -> &Bound<Vec<u8>> {
        match self.direction {
            Direction::Ascending => &self.start,
            Direction::Descending => &self.end,
        }
    }

    pub(crate) fn high(&self) -> &Bound<Vec<u8>> {
        match self.direction {
            Direction::Ascending => &self.end,
            Direction::Descending => &self.start,
        }
    }
}

fn is_below(key: &[u8], low: &Bound<Vec<u8>>) -> bool {
    match low {
        Bound::Included(low) => key < low.as_slice(),
        Bound::Excluded(low) => key <= low.as_slice(),
        Bound::Unbounded => false,
    }
}

fn is_above(key: &[u8], high: &Bound<Vec<u8>>) -> bool {
    match high {
        Bound::Included(high) => key > high.as_slice(),
        Bound::Excluded(high) => key >= high.as_slice(),
        Bound::Unbounded => false,
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included};

    use super::*;

    #[test]
    fn a_range_is_empty_once_a_seek_passes_its_last_key() {
        let table = Table { id: 1, name: "one" };
        for (direction, keys) in
            [(Direction::Ascending, [7, 8, 9]), (Direction::Descending, [3, 2, 1])]
        {
            for (range, is_empty) in [
                ((Included(&[2][..]), Included(&[8][..])), [false, false, true]),
                ((Excluded(&[2][..]), Excluded(&[8][..])), [false, true, true]),
            ] {
                let mut bounds = ScanBounds::new(table, range, direction).expect("it has keys");
                let seek = |key| {
                    bounds.advance_start(vec![table.id, key]);
                    bounds.is_empty()
                };
                assert_eq!(keys.map(seek), is_empty, "{direction:?} in {range:?}");
            }
        }
    }
}
