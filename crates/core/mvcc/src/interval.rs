//! Key ranges, as etcd's requests specify them with `key` and `range_end`.

use core::ops::Bound;

use backend::Bounds;
use bytes::Bytes;

/// An interval of keys, constructed from the fields of etcd's requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interval {
    start: Bytes,
    end: IntervalEnd,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum IntervalEnd {
    /// The interval ends before this key. If the end is not above the start, the interval is empty.
    Before(Bytes),
    /// The interval has no upper bound.
    Unbounded,
    /// The interval contains only its start.
    Single,
}

impl Interval {
    /// Interprets `range_end` as etcd does: if it is empty, the interval is the key alone; if it is
    /// one zero byte, the interval has no upper bound; otherwise it is the first key after the
    /// interval.
    #[must_use]
    pub fn new(key: Bytes, range_end: Bytes) -> Self {
        let end = match &range_end[..] {
            [] => IntervalEnd::Single,
            [0] => IntervalEnd::Unbounded,
            _ => IntervalEnd::Before(range_end),
        };
        Self { start: key, end }
    }

    /// Creates an interval that contains only `key`.
    #[must_use]
    pub fn single(key: Bytes) -> Self {
        Self { start: key, end: IntervalEnd::Single }
    }

    /// Creates the interval of all keys.
    #[must_use]
    pub fn all() -> Self {
        Self { start: Bytes::new(), end: IntervalEnd::Unbounded }
    }

    /// Returns the key, if this is a single-key interval.
    #[must_use]
    pub fn as_single(&self) -> Option<&Bytes> {
        matches!(self.end, IntervalEnd::Single).then_some(&self.start)
    }

    /// Returns the inclusive lower bound.
    #[must_use]
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// Returns the rest of the interval from `key` on. `key` must be in the interval. A single-key
    /// interval stays a single-key interval.
    #[must_use]
    pub fn from(&self, key: Bytes) -> Self {
        Self { start: key, end: self.end.clone() }
    }

    /// Returns whether the interval contains `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            IntervalEnd::Before(end) => self.start <= key && key < &end[..],
            IntervalEnd::Unbounded => self.start <= key,
            IntervalEnd::Single => self.start == key,
        }
    }

    /// Returns the interval as bounds for a scan.
    #[must_use]
    pub fn bounds(&self) -> Bounds<'_> {
        let end = match &self.end {
            IntervalEnd::Before(end) => Bound::Excluded(&end[..]),
            IntervalEnd::Unbounded => Bound::Unbounded,
            IntervalEnd::Single => Bound::Included(&self.start[..]),
        };
        (Bound::Included(&self.start[..]), end)
    }
}
