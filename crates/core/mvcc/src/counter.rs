//! Counts the keys in a range while reusing a scan of its first keys, such as one page of a
//! paginated list.
//!
//! Because of the store's [fences](crate), only the first and the last block of a range need to be
//! scanned.

use alloc::vec::Vec;
use core::ops::Bound;

use backend::Fault;
use units::Revision;

use crate::fences::KeyBlock;
use crate::interval::Interval;
use crate::reader::Reader;

/// Counts an interval with the help of a scan that reads its first keys in order.
///
/// The scan reports each key to [`add_key`](Self::add_key). The reported keys do not have to be
/// scanned again when the interval's first block is counted.
pub struct Counter<'a> {
    /// The block after the one that contains the interval's start.
    second_block: KeyBlock<'a>,
    /// The block that contains the interval's end, if the interval has one.
    last_block: Option<KeyBlock<'a>>,
    /// The number of reported keys before the second block.
    reported: u64,
    /// The last of those keys.
    last_key: Vec<u8>,
    reached_second_block: bool,
}

impl Counter<'_> {
    /// Reports the next live key of the interval. No key may be skipped.
    pub fn add_key(&mut self, key: &[u8]) {
        if self.reached_second_block {
            return;
        }
        self.reached_second_block = key >= self.second_block.start;
        if !self.reached_second_block {
            self.reported += 1;
            self.last_key.clear();
            self.last_key.extend_from_slice(key);
        }
    }
}

impl Reader<'_> {
    /// Creates a counter for an interval at a [resolved](Self::resolve) revision. Returns `None` if
    /// a counter would not save any work.
    #[must_use]
    pub fn counter(&self, keys: &Interval, at: Revision) -> Option<Counter<'_>> {
        if at < self.newest() || keys.as_single().is_some() {
            return None;
        }
        let fences = &self.store.fences;
        let first_block = fences.block(keys.start());
        let last_block = match keys.bounds().1 {
            Bound::Excluded(end) | Bound::Included(end) => Some(fences.block(end)),
            Bound::Unbounded => None,
        };
        if last_block.as_ref().is_some_and(|last_block| last_block.start <= first_block.start) {
            return None;
        }
        let second_block = fences.next_block(&first_block)?;
        Some(Counter {
            second_block,
            last_block,
            reported: 0,
            last_key: Vec::new(),
            reached_second_block: false,
        })
    }

    /// Finishes a counter, and returns the same number as [`count`](Self::count). `keys` must be
    /// the counter's interval.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn count_on(&self, keys: &Interval, counter: &Counter<'_>) -> Result<u64, Fault> {
        let Counter { second_block, last_block, reported, last_key, reached_second_block } =
            counter;
        let in_first = if *reached_second_block {
            *reported
        } else if *reported == 0 {
            self.count_by_scan((
                Bound::Included(keys.start()),
                Bound::Excluded(&second_block.start[..]),
            ))?
        } else {
            let unreported =
                (Bound::Excluded(&last_key[..]), Bound::Excluded(&second_block.start[..]));
            reported + self.count_by_scan(unreported)?
        };
        let in_last = match last_block {
            Some(last_block) => self.count_block_start(last_block, keys.bounds().1)?,
            None => 0,
        };
        Ok(in_first + self.store.fences.live_between(second_block, last_block.as_ref()) + in_last)
    }
}
