//! Counting an interval while its first keys are read anyway, as for one page of a list.

use alloc::vec::Vec;
use core::ops::Bound;

use backend::Fault;
use units::Revision;

use crate::fences::Block;
use crate::interval::Interval;
use crate::reader::Reader;

/// Counts an interval with the help of a scan that reads its first keys in order. The scan reports
/// each key by [`meet`](Self::meet). Once it has passed the first fence, the count does not read
/// the first block again.
pub struct Counter<'a> {
    /// The block after that of the first key.
    second: Block<'a>,
    /// The block that contains the interval's end, if the interval has one.
    last: Option<Block<'a>>,
    /// The number of reported keys before the second block.
    met: u64,
    /// The last of them.
    newest: Vec<u8>,
    passed: bool,
}

impl Counter<'_> {
    /// Reports the next living key of the interval. No key may be left out.
    pub fn meet(&mut self, key: &[u8]) {
        if self.passed {
            return;
        }
        self.passed = key >= self.second.start;
        if !self.passed {
            self.met += 1;
            self.newest.clear();
            self.newest.extend_from_slice(key);
        }
    }
}

impl Reader<'_> {
    /// Starts a counter of an interval at a [resolved](Self::resolve) revision. Returns `None` if
    /// it would not save work.
    #[must_use]
    pub fn counter(&self, keys: &Interval, at: Revision) -> Option<Counter<'_>> {
        if at < self.newest() || keys.as_single().is_some() {
            return None;
        }
        let fences = &self.store.fences;
        let first = fences.block(keys.start());
        let last = match keys.bounds().1 {
            Bound::Excluded(end) | Bound::Included(end) => Some(fences.block(end)),
            Bound::Unbounded => None,
        };
        if last.as_ref().is_some_and(|last| last.start <= first.start) {
            return None;
        }
        let second = fences.after(&first)?;
        Some(Counter { second, last, met: 0, newest: Vec::new(), passed: false })
    }

    /// Another name for [`counter`](Self::counter).
    #[must_use]
    #[deprecated(since = "0.1.5", note = "use `counter`")]
    pub fn tally(&self, keys: &Interval, at: Revision) -> Option<Counter<'_>> {
        self.counter(keys, at)
    }

    /// Returns the same number as [`count`](Self::count) for the counter's interval.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn count_on(&self, keys: &Interval, counter: &Counter<'_>) -> Result<u64, Fault> {
        let Counter { second, last, met, newest, passed } = counter;
        let begun = if *passed {
            *met
        } else if *met == 0 {
            self.walked((Bound::Included(keys.start()), Bound::Excluded(&second.start[..])))?
        } else {
            let behind = (Bound::Excluded(&newest[..]), Bound::Excluded(&second.start[..]));
            met + self.walked(behind)?
        };
        let ended = match last {
            Some(last) => self.begin_of(last, keys.bounds().1)?,
            None => 0,
        };
        Ok(begun + self.store.fences.living(second, last.as_ref()) + ended)
    }
}
