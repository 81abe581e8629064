//! How work reaches the scheduler of its member.

use core::time::Duration;

use units::Time;

use crate::background::{Priority, Turn};

/// The bytes of records between two looks at the clock: some ten microseconds of work.
const CLOCK_CHECK_BYTES: usize = 8 << 10;

/// A record counts as this many further bytes, because small records also take time.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// The [`Scheduler`](crate::Scheduler) of a member, with the member's clock.
pub trait Pacer: Send + Sync {
    /// The time by the member's clock.
    fn now(&self) -> Time;

    /// The next turn of work that has run for `worked` since its last rest. Does not block.
    fn turn(&self, priority: Priority, worked: Duration) -> Turn;

    /// Blocks the calling thread. Only work with a thread of its own calls this.
    fn rest(&self, span: Duration);

    /// [`Priority::Awaited`] while a caller waits for the end of the running compaction.
    fn compaction_priority(&self) -> Priority {
        Priority::Background
    }
}

/// Cuts the work of a thread into stretches, and rests between them.
#[derive(Debug, Default)]
pub struct TimeSlicer {
    /// `None` before the first look at the clock.
    started_at: Option<Time>,
    length: Duration,
    /// The size of the records since the last look at the clock.
    bytes: usize,
}

impl TimeSlicer {
    /// Counts a record of this size. If that ends the stretch, rests and returns the turn.
    pub fn account(
        &mut self,
        pacer: &dyn Pacer,
        bytes: usize,
        priority: impl FnOnce() -> Priority,
    ) -> Option<Turn> {
        self.bytes += bytes + RECORD_OVERHEAD_BYTES;
        if self.bytes < CLOCK_CHECK_BYTES {
            return None;
        }
        self.bytes = 0;
        let now = pacer.now();
        let worked = now.since(*self.started_at.get_or_insert(now));
        if worked < self.length {
            return None;
        }
        let turn = pacer.turn(priority(), worked);
        if !turn.rest.is_zero() {
            pacer.rest(turn.rest);
        }
        (self.started_at, self.length) = (Some(pacer.now()), turn.stretch);
        Some(turn)
    }
}

#[cfg(test)]
mod tests {
    use core::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Lets work rest as long as it has run. Its clock counts microseconds.
    struct HalfTimePacer(AtomicU64);

    impl Pacer for HalfTimePacer {
        fn now(&self) -> Time {
            Time(Duration::from_micros(self.0.load(Ordering::Relaxed)))
        }

        fn turn(&self, _: Priority, worked: Duration) -> Turn {
            Turn { rest: worked, stretch: Duration::from_micros(100) }
        }

        fn rest(&self, span: Duration) {
            self.0.fetch_add(u64::try_from(span.as_micros()).unwrap(), Ordering::Relaxed);
        }
    }

    #[test]
    fn a_thread_pauses_after_each_time_slice() {
        let (pacer, mut slicer) = (HalfTimePacer(AtomicU64::new(0)), TimeSlicer::default());
        let mut slices = 0;
        for _ in 0..=100 {
            let turn = slicer.account(&pacer, CLOCK_CHECK_BYTES, || Priority::Background);
            slices += u32::from(turn.is_some());
            pacer.0.fetch_add(10, Ordering::Relaxed);
        }
        assert_eq!((slices, pacer.0.into_inner()), (11, 2010));
    }
}
