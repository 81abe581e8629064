//! The pace of reads that go through all data: hashes and snapshots.

use std::thread;
use std::time::{Duration, Instant};

/// How long a read works before it rests: less than a request takes.
const STRETCH: Duration = Duration::from_micros(100);

/// A rest is this many times as long as the work before it. The work takes longer if the processor
/// or the disk is busy, and the rest does so too.
const REST_TO_STRETCH: u32 = 7;

/// The longest rest, so that a read also ends on an overloaded machine.
const REST_MAX: Duration = Duration::from_millis(3);

/// The bytes between two looks at the clock: some ten microseconds of work.
const LOOK_BYTES: usize = 8 << 10;

/// Lets a long read rest often, so that requests find a free processor and a free disk.
#[derive(Debug)]
pub struct Pace {
    rest_times: u32,
    /// How many times longer all rests are, because the result is not needed soon.
    slowness: u32,
    began: Instant,
    bytes: usize,
}

impl Pace {
    /// Begins the first stretch.
    #[must_use]
    pub fn begin() -> Self {
        Self { rest_times: REST_TO_STRETCH, slowness: 1, began: Instant::now(), bytes: 0 }
    }

    /// Begins a read whose records are sent. It rests twice as long, because other threads
    /// then work too, and the receiver may write to the member's disk.
    #[must_use]
    pub fn begin_sending() -> Self {
        Self { rest_times: 2 * REST_TO_STRETCH, ..Self::begin() }
    }

    /// Makes the following rests, and their limit, this many times as long.
    pub(crate) fn slow_down(&mut self, times: u32) {
        self.slowness = times;
    }

    /// Counts a record of this size. At the end of a stretch, rests if `should_rest` says so.
    pub fn worked(&mut self, bytes: usize, should_rest: impl FnOnce() -> bool) {
        self.bytes += bytes;
        if self.bytes < LOOK_BYTES {
            return;
        }
        self.bytes = 0;
        let worked = self.began.elapsed();
        if worked >= STRETCH {
            if should_rest() {
                thread::sleep((worked * self.rest_times).min(REST_MAX) * self.slowness);
            }
            self.began = Instant::now();
        }
    }
}
