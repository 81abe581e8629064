//! The interface through which background jobs are throttled. A job works for a time slice, and
//! then asks a [`Pacer`] for its next [`Turn`]: a pause (`rest`), followed by another time slice
//! (`stretch`).

use core::time::Duration;

use units::Time;

use crate::background::{Priority, Turn};

/// The clock is read only after this many bytes of records have been processed, which takes on the
/// order of ten microseconds.
const CLOCK_CHECK_BYTES: usize = 8 << 10;

/// Each record counts as this many extra bytes, because small records take time too.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// A shared handle to a member's [`Scheduler`](crate::Scheduler) and its clock.
pub trait Pacer: Send + Sync {
    /// Returns the current time on the member's clock.
    fn now(&self) -> Time;

    /// Returns the pause and the next time slice for a job that has run for `worked` since its last
    /// pause. Does not block.
    fn turn(&self, priority: Priority, worked: Duration) -> Turn;

    /// Pauses by blocking the calling thread. Only a job with its own thread calls this.
    fn rest(&self, pause: Duration);

    /// Returns the priority of the running compaction: [`Priority::Awaited`] while a caller is
    /// waiting for it to finish.
    fn compaction_priority(&self) -> Priority {
        Priority::Background
    }
}

/// Splits a thread's work into time slices, and pauses between them.
#[derive(Debug, Default)]
pub struct TimeSlicer {
    /// When the current slice started. `None` until the clock is first read.
    started_at: Option<Time>,
    slice_length: Duration,
    /// The size of the records processed since the clock was last read.
    bytes_since_clock_check: usize,
}

impl TimeSlicer {
    /// Accounts for a processed record of this size. If the time slice is over, pauses, and returns
    /// the scheduler's decision.
    pub fn account(
        &mut self,
        pacer: &dyn Pacer,
        bytes: usize,
        priority: impl FnOnce() -> Priority,
    ) -> Option<Turn> {
        self.bytes_since_clock_check += bytes + RECORD_OVERHEAD_BYTES;
        if self.bytes_since_clock_check < CLOCK_CHECK_BYTES {
            return None;
        }
        self.bytes_since_clock_check = 0;
        let now = pacer.now();
        let worked = now.since(*self.started_at.get_or_insert(now));
        if worked < self.slice_length {
            return None;
        }
        let turn = pacer.turn(priority(), worked);
        if !turn.rest.is_zero() {
            pacer.rest(turn.rest);
        }
        self.started_at = Some(pacer.now());
        self.slice_length = turn.stretch;
        Some(turn)
    }
}

#[cfg(test)]
mod tests {
    use core::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Pauses a job for as long as it has run. Its fake clock counts microseconds.
    struct HalfTimePacer(AtomicU64);

    impl Pacer for HalfTimePacer {
        fn now(&self) -> Time {
            Time(Duration::from_micros(self.0.load(Ordering::Relaxed)))
        }

        fn turn(&self, _: Priority, worked: Duration) -> Turn {
            Turn { rest: worked, stretch: Duration::from_micros(100) }
        }

        fn rest(&self, pause: Duration) {
            self.0.fetch_add(u64::try_from(pause.as_micros()).unwrap(), Ordering::Relaxed);
        }
    }

    #[test]
    fn a_thread_pauses_after_each_time_slice() {
        let pacer = HalfTimePacer(AtomicU64::new(0));
        let mut slicer = TimeSlicer::default();
        let mut slices = 0;
        for _ in 0..=100 {
            let turn = slicer.account(&pacer, CLOCK_CHECK_BYTES, || Priority::Background);
            slices += u32::from(turn.is_some());
            pacer.0.fetch_add(10, Ordering::Relaxed);
        }
        assert_eq!((slices, pacer.0.into_inner()), (11, 2010));
    }
}
