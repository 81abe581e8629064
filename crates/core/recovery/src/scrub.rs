//! Chooses the backups that a member reads back, so that damage shows before a restore.
//!
//! The member cycles through the newest chain. Each save allows it to read as many bytes as it has
//! written, and a little more for the time that has passed.

use core::ops::RangeInclusive;
use core::time::Duration;

/// The extra bytes for each second, which are 1.2 GB a day.
const EXTRA_BYTES_PER_S: u64 = 14_000;

/// The most backups that are read after one save. Each takes two requests to a bucket.
const BACKUPS_MAX: u64 = 8;

/// The position in the newest chain, and the bytes that may be read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubBudget {
    next: u64,
    bytes: u64,
    /// What each save adds to the bytes that it has written.
    extra_bytes: u64,
}

impl ScrubBudget {
    /// Sets the time between two saves.
    pub fn set_interval(&mut self, interval: Duration) {
        self.extra_bytes = interval.as_secs().saturating_mul(EXTRA_BYTES_PER_S);
    }

    /// Records a save. Returns the backups to offer to [`try_take`](Self::try_take), until it declines.
    pub fn record_save(&mut self, chain: RangeInclusive<u64>, bytes: u64) -> RangeInclusive<u64> {
        if !chain.contains(&self.next) {
            *self = Self { next: *chain.start(), bytes: 0, ..*self };
        }
        self.bytes = self.bytes.saturating_add(bytes).saturating_add(self.extra_bytes);
        self.next..=(self.next + BACKUPS_MAX - 1).min(*chain.end())
    }

    /// Whether the next backup, of this size, may be read. `newest` ends the chain.
    pub fn try_take(&mut self, bytes: u64, newest: u64) -> bool {
        let Some(left) = self.bytes.checked_sub(bytes) else { return false };
        // Backups are numbered from 1, so 0 starts the next cycle.
        (self.next, self.bytes) = (if self.next == newest { 0 } else { self.next + 1 }, left);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_backup_is_scrubbed_repeatedly_within_the_budget() {
        let size = |number| if number == 1 { 40 << 20 } else { 100 };
        let (mut budget, mut reads) = (ScrubBudget::default(), [0; 101]);
        for newest in 1..=100 {
            budget.set_interval(Duration::from_mins(5));
            let candidates = budget.record_save(1..=newest, size(newest));
            let taken = candidates.take_while(|number| budget.try_take(size(*number), newest));
            taken.for_each(|number| reads[number as usize] += 1);
        }
        assert!(reads[1..50].iter().all(|count| (3..=11).contains(count)), "{reads:?}");
    }

    #[test]
    fn a_short_interval_does_not_repeat_the_download_of_a_snapshot() {
        let size = |number| if number == 1 { 16 << 20 } else { 12_000 };
        let (mut budget, mut snapshot_reads) = (ScrubBudget::default(), 0);
        for newest in 1..=600 {
            budget.set_interval(Duration::from_secs(1));
            let candidates = budget.record_save(1..=newest, size(newest));
            let taken = candidates.take_while(|number| budget.try_take(size(*number), newest));
            snapshot_reads += taken.filter(|number| *number == 1).count();
        }
        assert_eq!(snapshot_reads, 1);
    }
}
