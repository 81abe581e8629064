//! Chooses the backups that a member reads back, so that damage shows before a restore.
//!
//! The member cycles through the newest chain. Each save allows it to read as many bytes as it has
//! written, and a little more.

use core::ops::RangeInclusive;

/// The extra bytes for each save. With the default interval, this is 1.2 GB a day.
const EXTRA_BYTES: u64 = 4 << 20;

/// The most backups that are read after one save. Each takes two requests to a bucket.
const BACKUPS_MAX: u64 = 8;

/// The position in the newest chain, and the bytes that may be read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubBudget {
    next: u64,
    bytes: u64,
}

impl ScrubBudget {
    /// Records a save. Returns the backups to offer to [`take`](Self::take), until it declines.
    pub fn saved(&mut self, chain: RangeInclusive<u64>, bytes: u64) -> RangeInclusive<u64> {
        if !chain.contains(&self.next) {
            *self = Self { next: *chain.start(), bytes: 0 };
        }
        self.bytes = self.bytes.saturating_add(bytes).saturating_add(EXTRA_BYTES);
        self.next..=(self.next + BACKUPS_MAX - 1).min(*chain.end())
    }

    /// Whether the next backup, of this size, may be read. `newest` ends the chain.
    pub fn take(&mut self, bytes: u64, newest: u64) -> bool {
        let Some(left) = self.bytes.checked_sub(bytes) else { return false };
        // Backups are numbered from 1, so 0 starts the next cycle.
        *self = Self { next: if self.next == newest { 0 } else { self.next + 1 }, bytes: left };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_backup_is_read_again_and_again_within_the_budget() {
        let size = |number| if number == 1 { 10 * EXTRA_BYTES } else { 100 };
        let (mut budget, mut reads) = (ScrubBudget::default(), [0; 101]);
        for newest in 1..=100 {
            let offered = budget.saved(1..=newest, size(newest));
            let taken = offered.take_while(|number| budget.take(size(*number), newest));
            taken.for_each(|number| reads[number as usize] += 1);
        }
        assert!(reads[1..50].iter().all(|count| (3..=11).contains(count)), "{reads:?}");
    }
}
