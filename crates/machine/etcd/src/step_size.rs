//! Decides how large the next step of a compaction is.

use core::mem;
use core::time::Duration;

use mvcc::Budget;
use scheduler::Priority;

/// A step grows to at most this many times its budget, because it is one batch in memory.
const TIMES_MAX: usize = 16;

/// Sizes are counted in so many parts of the budget, so that a step fits its stretch closely.
const PARTS: usize = 8;

/// A step fills the stretch that the scheduler allows. It also reads twice the versions that were
/// written since the last one. Steps can so be short, and still overtake a heavy load.
#[derive(Debug)]
pub(crate) struct StepSize {
    /// The size that fills a stretch, in [`PARTS`] of the budget.
    parts: usize,
    /// The number of versions since the last step, and their bytes.
    written: (usize, usize),
}

impl StepSize {
    pub(crate) fn new() -> Self {
        Self { parts: PARTS, written: (0, 0) }
    }

    /// Records a group of entries that has written versions of these sizes.
    pub(crate) fn applied(&mut self, sizes: impl Iterator<Item = usize>) {
        self.written = sizes.fold(self.written, |(count, bytes), size| (count + 1, bytes + size));
    }

    /// Records how long a step has taken, and how long the next one may take.
    pub(crate) fn stepped(&mut self, took: Duration, stretch: Duration) {
        let change = self.parts / PARTS;
        let parts = if took < stretch { self.parts + change } else { self.parts - change };
        // After an idle time, the first step beside clients is far too long.
        let parts = if took > stretch * 2 { parts / 2 } else { parts };
        self.parts = parts.clamp(PARTS, PARTS * TIMES_MAX);
    }

    /// The budget of a step that begins. It is urgent if the largest step cannot overtake the
    /// writes.
    pub(crate) fn next(&mut self, least: Budget) -> (Budget, Priority) {
        let (versions, bytes) = mem::take(&mut self.written);
        let grow = |least: usize, written: usize| {
            let most = least.saturating_mul(TIMES_MAX);
            let filling = least.saturating_mul(self.parts) / PARTS;
            (most.min(filling.saturating_add(2 * written)), 2 * written > most)
        };
        let (versions_max, lacks_versions) = grow(least.versions_max, versions);
        let (bytes_max, lacks_bytes) = grow(least.bytes_max, bytes);
        let is_behind = lacks_versions || lacks_bytes;
        let priority = if is_behind { Priority::Urgent } else { Priority::Background };
        (Budget { versions_max, bytes_max }, priority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: Budget = Budget { versions_max: 10, bytes_max: 1000 };

    #[test]
    fn steps_grow_with_the_writes() {
        let mut size = StepSize::new();
        for (versions, expected) in [
            (3, (16, 1300, Priority::Background)),
            (0, (10, 1000, Priority::Background)),
            (100, (160, 11_000, Priority::Urgent)),
        ] {
            size.applied(core::iter::repeat_n(50, versions));
            let (budget, priority) = size.next(LEAST);
            assert_eq!((budget.versions_max, budget.bytes_max, priority), expected);
        }
    }

    #[test]
    fn steps_fill_their_stretch() {
        let mut size = StepSize::new();
        for (stretch_us, expected) in [(10_000, 160..=160), (500, 40..=60), (50, 10..=10)] {
            for _ in 0..50 {
                let versions = size.next(LEAST).0.versions_max as u64;
                let took = Duration::from_micros(10 * versions);
                size.stepped(took, Duration::from_micros(stretch_us));
            }
            let versions = size.next(LEAST).0.versions_max;
            assert!(expected.contains(&versions), "{versions} versions in {stretch_us} µs");
        }
    }
}
