//! Estimates the baseline latency of one kind of request, which is its latency without background
//! work, and detects when background work makes too many requests late. A request is *late* if it
//! takes more than a configured multiple of the baseline. The scheduler evaluates the result at the
//! end of each short time *window*.

use core::time::Duration;

/// After a sample above the baseline, the baseline rises by `baseline / RISE_DIVISOR`.
const RISE_DIVISOR: u32 = 8;

/// After a sample below the baseline, the baseline falls by `baseline / FALL_DIVISOR`. With these
/// two step sizes, the baseline converges on about the 97th percentile.
const FALL_DIVISOR: u32 = 256;

/// The lower bound of the baseline. The time to wake a thread varies by this much.
const BASELINE_MIN: Duration = Duration::from_micros(200);

/// The cap on the first sample, which may include the wait for an election. The baseline rises
/// quickly but falls slowly, so it is better to start too low.
const FIRST_SAMPLE_MAX: Duration = Duration::from_millis(5);

/// A sample taken during background work lowers the baseline only if the sample is this many times
/// lower. Such a gap means that the baseline was measured under a heavier load, and is stale.
const STALE_FACTOR: u32 = 8;

/// The score of one late request, where a request on time scores -1. So requests count as slowed if
/// more than one in this many is late.
const LATE_PENALTY: u32 = 50;

/// The latency statistics of one kind of request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LatencyTracker {
    /// Nearly all requests are faster than this while no background work runs. `None` before the
    /// first sample.
    baseline: Option<Duration>,
    /// Each late request adds [`LATE_PENALTY`], and each other request subtracts 1. The score
    /// carries over between windows, because one window has too few samples to tell a trend from a
    /// single late request.
    late_score: u32,
}

impl LatencyTracker {
    /// Records a sample that background work has not affected.
    pub(crate) fn update_baseline(&mut self, latency: Duration) {
        let baseline = self.baseline.unwrap_or(latency.min(FIRST_SAMPLE_MAX)).max(BASELINE_MIN);
        self.baseline = Some(if latency > baseline {
            baseline.saturating_add(baseline / RISE_DIVISOR)
        } else {
            baseline.saturating_sub(baseline / FALL_DIVISOR)
        });
    }

    /// Records a sample taken during background work. The request is late if it took more than
    /// `slowdown` times the baseline.
    pub(crate) fn check_latency(&mut self, latency: Duration, slowdown: u32) {
        if self.baseline.is_none_or(|baseline| latency < baseline / STALE_FACTOR) {
            self.update_baseline(latency);
        }
        let is_late =
            self.baseline.is_some_and(|baseline| latency > baseline.saturating_mul(slowdown));
        self.late_score = if is_late {
            self.late_score.saturating_add(LATE_PENALTY)
        } else {
            self.late_score.saturating_sub(1)
        };
    }

    /// Ends the window, and returns whether requests were slowed.
    pub(crate) fn end_window(&mut self) -> bool {
        let is_slowed = self.late_score > LATE_PENALTY;
        if is_slowed {
            self.late_score = 0;
        }
        is_slowed
    }

    /// Raises the baseline slightly. Call this if requests are late even with the longest pauses,
    /// which means that the load has changed. The new baseline cannot be measured directly while
    /// background work runs continuously.
    pub(crate) fn raise_baseline(&mut self) {
        self.baseline =
            self.baseline.map(|baseline| baseline.saturating_add(baseline / FALL_DIVISOR));
    }
}
