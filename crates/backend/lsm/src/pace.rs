//! The pace of threads that write files: they work in short stretches and rest after each one.
//!
//! A thread that works without a pause delays requests, however low its priority is. On some
//! virtual machines, a busy processor handles disk interrupts only at its next clock tick. A sync
//! of the log then takes two ticks, 8 ms, instead of 0.1 ms. If the thread rests even for a moment,
//! the processor handles them at once.
//!
//! A sync of the log also waits for all data that the disk has accepted for other files. Work that
//! has time therefore syncs in small pieces, and rests longer the longer a piece has taken. It has
//! time as long as it stays well ahead of the writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The length of a stretch: less than the time that a request takes.
const STRETCH: Duration = Duration::from_micros(100);
/// The same for work in a hurry, because each rest costs a context switch.
const STRETCH_HURRIED: Duration = Duration::from_micros(400);
/// The size of the records between two looks at the clock: some ten microseconds of work.
const LOOK_BYTES: usize = 4 << 10;
/// The shortest rest. Any rest lets the processor handle interrupts. With this one, the work still
/// gets most of a processor.
const REST_MIN: Duration = Duration::from_micros(50);
/// The ratio of rest to work if the work has time. A stretch takes longer if the processor or the
/// disk is busy, and then the rest is longer, too.
const BACKGROUND_REST_TIMES: u32 = 3;
/// The longest rest, before [`GENTLE_TIMES`]. A rest does not end early if a caller begins to wait
/// for the merge.
const REST_MAX: Duration = Duration::from_millis(2);
/// If there are writes to disturb, the rests of work that has time are this many times as long.
/// Flushes and merges then leave a processor to requests even if members share a machine.
const GENTLE_TIMES: u32 = 3;
/// Work has time while it has processed this many times the bytes that were written meanwhile.
const LEAD_TIMES: u64 = 4;
/// The written bytes that do not count for that, so that work has time at its beginning.
const LEAD_BYTES: u64 = 256 << 10;

/// Decides whether flushes and merges run in the background, with rests, or at full speed.
#[derive(Clone, Default)]
pub(crate) struct Throttle {
    /// Whether nothing needs the result soon. The engine decides this in `update_throttle`.
    is_background: Arc<AtomicBool>,
    /// The bytes of all batches so far.
    written: Arc<AtomicU64>,
}

impl Throttle {
    pub(crate) fn set_background(&self, is_background: bool) {
        self.is_background.store(is_background, Ordering::Relaxed);
    }

    /// Counts a batch of this size.
    pub(crate) fn wrote(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// A piece of work that writes files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    /// A caller may wait for it, so it takes its time only if there are writes to disturb.
    Flush,
    Merge,
}

/// The pace of one piece of work.
pub(crate) struct Pace {
    job: Job,
    throttle: Throttle,
    /// The bytes of all batches before the work began.
    written_before: u64,
    /// The size of the records up to the last look at the clock.
    done: u64,
    /// Whether the work had time at the end of the last stretch.
    has_time: bool,
    /// The size of the records since the last look at the clock.
    bytes: usize,
    /// The start of the current stretch.
    began: Instant,
}

impl Pace {
    /// Starts the first stretch.
    pub(crate) fn new(job: Job, throttle: Throttle) -> Self {
        let (written_before, began) = (throttle.written.load(Ordering::Relaxed), Instant::now());
        Self { job, throttle, written_before, done: 0, has_time: true, bytes: 0, began }
    }

    /// Counts a record of this size. Rests if the current stretch is over.
    pub(crate) fn worked(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes < LOOK_BYTES {
            return;
        }
        self.done += std::mem::take(&mut self.bytes) as u64;
        let worked = self.began.elapsed();
        if worked >= if self.has_time { STRETCH } else { STRETCH_HURRIED } {
            self.has_time = self.is_ahead();
            let times = if self.spares_disk() { GENTLE_TIMES } else { 1 };
            std::thread::sleep(rest(worked, self.has_time) * times);
            self.began = Instant::now();
        }
    }

    /// Whether to sync in small pieces: the work has time, and there are writes to disturb.
    pub(crate) fn spares_disk(&self) -> bool {
        self.has_time && self.written() > 0
    }

    fn written(&self) -> u64 {
        self.throttle.written.load(Ordering::Relaxed) - self.written_before
    }

    fn is_ahead(&self) -> bool {
        let written = self.written();
        self.throttle.is_background.load(Ordering::Relaxed)
            && (written > 0 || self.job == Job::Merge)
            && written <= LEAD_BYTES + self.done / LEAD_TIMES
    }
}

fn rest(worked: Duration, is_background: bool) -> Duration {
    let times = if is_background { BACKGROUND_REST_TIMES } else { 0 };
    (worked * times).clamp(REST_MIN, REST_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_work_rests_longer_than_it_works() {
        assert_eq!(rest(STRETCH, true), STRETCH * BACKGROUND_REST_TIMES);
        assert_eq!(rest(STRETCH, false), REST_MIN);
    }

    #[test]
    fn work_hurries_until_it_is_ahead_of_the_writer() {
        let throttle = Throttle::default();
        throttle.set_background(true);
        throttle.wrote(1 << 30);
        let mut pace = Pace::new(Job::Flush, throttle.clone());
        assert!(!pace.is_ahead(), "there are no writes to disturb");
        throttle.wrote(100);
        assert!(pace.is_ahead());
        throttle.wrote(1 << 20);
        assert!(!pace.is_ahead());
        pace.worked(4 << 20);
        assert!(pace.is_ahead());
        throttle.set_background(false);
        assert!(!pace.is_ahead());
    }

    #[test]
    fn no_rest_is_long() {
        for is_background in [true, false] {
            assert!(rest(Duration::from_secs(1), is_background) <= REST_MAX);
        }
    }
}
