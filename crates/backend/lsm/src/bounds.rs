//! Bounds of a scan in the tree, together with its direction.

use std::ops::Bound;

use backend::flat::Flat;
use backend::{Bounds, Direction, Table};

/// The mapping of tables to keys of the tree.
pub(crate) const FLAT: Flat = Flat::behind(b"");

/// The bounds and the direction of a scan.
#[derive(Clone, Debug)]
pub(crate) struct ScanBounds {
    /// The number of the table.
    pub(crate) table: u8,
    pub(crate) direction: Direction,
    /// The bound at which the scan begins: the lower one if it ascends, the upper one if it
    /// descends.
    pub(crate) start: Bound<Vec<u8>>,
    end: Bound<Vec<u8>>,
}

impl ScanBounds {
    /// Converts the bounds in a table, or returns `None` if no key can lie between them.
    pub(crate) fn new(table: Table, bounds: Bounds<'_>, direction: Direction) -> Option<Self> {
        let (low, high) = FLAT.within(table, bounds)?.into_bounds();
        let (start, end) = match direction {
            Direction::Ascending => (low, high),
            Direction::Descending => (high, low),
        };
        Some(Self { table: table.id, direction, start, end })
    }

    /// Moves the beginning to this key, which must not lie before the current beginning.
    pub(crate) fn advance_start(&mut self, key: Vec<u8>) {
        assert!(!self.is_before_start(&key), "a seek must not go back");
        self.start = Bound::Included(key);
    }

    /// Whether no key can lie within the bounds.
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

    /// One of the bounds, for a search among the keys of the table alone. The upper bound may
    /// belong to the next table.
    pub(crate) fn clamp_to_table<'a>(&self, bound: &'a Bound<Vec<u8>>) -> Bound<&'a [u8]> {
        match bound {
            Bound::Included(key) | Bound::Excluded(key) if key[0] != self.table => Bound::Unbounded,
            _ => bound.as_ref().map(Vec::as_slice),
        }
    }

    /// The key at which the scan begins.
    pub(crate) fn start_key(&self) -> Option<&[u8]> {
        match &self.start {
            Bound::Included(key) | Bound::Excluded(key) => Some(key),
            Bound::Unbounded => None,
        }
    }

    /// Whether the key comes before the beginning, in the direction of the scan.
    pub(crate) fn is_before_start(&self, key: &[u8]) -> bool {
        match self.direction {
            Direction::Ascending => is_below(key, &self.start),
            Direction::Descending => is_above(key, &self.start),
        }
    }

    /// Whether the key comes after the end, in the direction of the scan.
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
