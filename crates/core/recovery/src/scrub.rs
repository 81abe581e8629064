//! Backup scrubbing: chooses the backups that a member reads back, so that damage is detected
//! before a restore needs them.
//!
//! The member cycles through the newest [chain](crate), within a read budget. Each time the member
//! saves a backup, the budget grows by the size of that backup, plus a small allowance for the
//! elapsed time.

use core::ops::RangeInclusive;
use core::time::Duration;

/// The extra read budget per second, which amounts to 1.2 GB a day.
const EXTRA_BYTES_PER_S: u64 = 14_000;

/// The maximum number of backups to read after one save. Each takes two requests to a bucket.
const BACKUPS_MAX: u64 = 8;

/// The scrub's position in the newest chain, and its remaining read budget in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubBudget {
    next_backup: u64,
    remaining_bytes: u64,
    /// The allowance that each save adds to the budget, on top of the bytes that it wrote.
    extra_bytes: u64,
}

impl ScrubBudget {
    /// Sets the time between two saves.
    pub fn set_interval(&mut self, interval: Duration) {
        self.extra_bytes = interval.as_secs().saturating_mul(EXTRA_BYTES_PER_S);
    }

    /// Records that a backup of `bytes` was saved. `chain` is the range of backup numbers in the
    /// newest chain. Returns the numbers of the backups to scrub next. Call
    /// [`try_take`](Self::try_take) for each of them, until it returns false.
    pub fn record_save(&mut self, chain: RangeInclusive<u64>, bytes: u64) -> RangeInclusive<u64> {
        if !chain.contains(&self.next_backup) {
            *self = Self { next_backup: *chain.start(), remaining_bytes: 0, ..*self };
        }
        self.remaining_bytes =
            self.remaining_bytes.saturating_add(bytes).saturating_add(self.extra_bytes);
        self.next_backup..=(self.next_backup + BACKUPS_MAX - 1).min(*chain.end())
    }

    /// Deducts the next backup's size from the budget and advances, or returns false if the budget
    /// is too small. `newest` is the number of the chain's last backup.
    pub fn try_take(&mut self, bytes: u64, newest: u64) -> bool {
        let Some(left) = self.remaining_bytes.checked_sub(bytes) else { return false };
        // Backups are numbered from 1, so 0 is in no chain, and makes `record_save` start the next
        // cycle.
        self.next_backup = if self.next_backup == newest { 0 } else { self.next_backup + 1 };
        self.remaining_bytes = left;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_backup_is_scrubbed_repeatedly_within_the_budget() {
        let size = |number| if number == 1 { 40 << 20 } else { 100 };
        let mut budget = ScrubBudget::default();
        let mut reads = [0; 101];
        for newest in 1..=100 {
            budget.set_interval(Duration::from_mins(5));
            let candidates = budget.record_save(1..=newest, size(newest));
            let taken = candidates.take_while(|number| budget.try_take(size(*number), newest));
            taken.for_each(|number| reads[number as usize] += 1);
        }
        assert!(reads[1..50].iter().all(|count| (3..=11).contains(count)), "{reads:?}");
    }

    #[test]
    fn frequent_saves_do_not_scrub_the_full_backup_more_often() {
        let size = |number| if number == 1 { 16 << 20 } else { 12_000 };
        let mut budget = ScrubBudget::default();
        let mut snapshot_reads = 0;
        for newest in 1..=600 {
            budget.set_interval(Duration::from_secs(1));
            let candidates = budget.record_save(1..=newest, size(newest));
            let taken = candidates.take_while(|number| budget.try_take(size(*number), newest));
            snapshot_reads += taken.filter(|number| *number == 1).count();
        }
        assert_eq!(snapshot_reads, 1);
    }
}
