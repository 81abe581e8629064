//! Adapts the size of compaction steps to the scheduler's time slice and to the write load.
//!
//! A compaction removes old versions of keys in many short *steps*, so that other work can run in
//! between. A step's [`Budget`] limits the number and total size of the versions that it processes.
//! The *base budget* is the configured minimum.

use core::mem;
use core::time::Duration;

use mvcc::Budget;
use scheduler::Priority;

/// A step grows to at most this multiple of the base budget, because it is one batch in memory.
const GROWTH_MAX: usize = 16;

/// The fixed-point value of 1 for [`CompactionStepSize::scale`]. Step sizes are thus multiples of
/// an eighth of the base budget, which lets a step fit its time slice closely.
const SCALE_ONE: usize = 8;

/// Sizes each step to fill the time slice that the scheduler allows, plus twice the versions
/// written since the previous step. Steps can therefore be short and still outpace a heavy write
/// load.
#[derive(Debug)]
pub(crate) struct CompactionStepSize {
    /// The multiple of the base budget that fills a time slice, as a fixed-point number.
    scale: usize,
    /// The count and total size of the versions written since the last step.
    recent_writes: (usize, usize),
}

impl CompactionStepSize {
    pub(crate) fn new() -> Self {
        Self { scale: SCALE_ONE, recent_writes: (0, 0) }
    }

    /// Records newly written versions of these sizes.
    pub(crate) fn record_writes(&mut self, sizes: impl Iterator<Item = usize>) {
        self.recent_writes =
            sizes.fold(self.recent_writes, |(count, bytes), size| (count + 1, bytes + size));
    }

    /// Adjusts the size, given how long the last step took and how long the next one may take.
    pub(crate) fn record_step(&mut self, elapsed: Duration, time_slice: Duration) {
        let change = self.scale / SCALE_ONE;
        let scale = if elapsed < time_slice { self.scale + change } else { self.scale - change };
        // Back off quickly if the step was far too long, as happens when client requests resume
        // after an idle period.
        let scale = if elapsed > time_slice * 2 { scale / 2 } else { scale };
        self.scale = scale.clamp(SCALE_ONE, SCALE_ONE * GROWTH_MAX);
    }

    /// Returns the next step's budget and priority. The priority is urgent if even the largest step
    /// cannot outpace the writes.
    pub(crate) fn next_budget(&mut self, base: Budget) -> (Budget, Priority) {
        let (versions, bytes) = mem::take(&mut self.recent_writes);
        let grow = |base: usize, recent_writes: usize| {
            let max = base.saturating_mul(GROWTH_MAX);
            let scaled = base.saturating_mul(self.scale) / SCALE_ONE;
            (max.min(scaled.saturating_add(2 * recent_writes)), 2 * recent_writes > max)
        };
        let (versions_max, is_behind_on_versions) = grow(base.versions_max, versions);
        let (bytes_max, is_behind_on_bytes) = grow(base.bytes_max, bytes);
        let is_behind = is_behind_on_versions || is_behind_on_bytes;
        let priority = if is_behind { Priority::Urgent } else { Priority::Background };
        (Budget { versions_max, bytes_max }, priority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Budget = Budget { versions_max: 10, bytes_max: 1000 };

    #[test]
    fn steps_grow_with_the_writes() {
        let mut size = CompactionStepSize::new();
        for (versions, expected) in [
            (3, (16, 1300, Priority::Background)),
            (0, (10, 1000, Priority::Background)),
            (100, (160, 11_000, Priority::Urgent)),
        ] {
            size.record_writes(core::iter::repeat_n(50, versions));
            let (budget, priority) = size.next_budget(BASE);
            assert_eq!((budget.versions_max, budget.bytes_max, priority), expected);
        }
    }

    #[test]
    fn steps_adapt_to_fill_their_time_slice() {
        let mut size = CompactionStepSize::new();
        for (slice_us, expected) in [(10_000, 160..=160), (500, 40..=60), (50, 10..=10)] {
            for _ in 0..50 {
                let versions = size.next_budget(BASE).0.versions_max as u64;
                let elapsed = Duration::from_micros(10 * versions);
                size.record_step(elapsed, Duration::from_micros(slice_us));
            }
            let versions = size.next_budget(BASE).0.versions_max;
            assert!(expected.contains(&versions), "{versions} versions in {slice_us} µs");
        }
    }
}
