//! Learns the calm delay of one kind of request, and counts the requests that are late.

use core::time::Duration;

/// The calm delay rises by one part in so many after a longer delay.
const RISE_DIVISOR: u32 = 8;

/// It falls by one part in so many after a shorter delay. With [`RISE_DIVISOR`], it settles where
/// about 3 % of the delays are longer.
const FALL_DIVISOR: u32 = 256;

/// A calm delay counts as at least this long. Waking a thread varies by as much.
const BASELINE_MIN: Duration = Duration::from_micros(200);

/// The first delay counts as at most this long, because it may include an election. The calm delay
/// rises quickly and falls slowly.
const FIRST_SAMPLE_MAX: Duration = Duration::from_millis(5);

/// A delay during background work lowers the calm delay if it is this many times shorter. The
/// calm delay then stems from a heavier load.
const STALE_FACTOR: u32 = 8;

/// Requests are slowed if more than one in so many is late.
const LATE_PENALTY: u32 = 50;

/// The delays of one kind of request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LatencyTracker {
    /// Nearly all requests take less while no background work runs. `None` before the first one.
    baseline: Option<Duration>,
    /// Each late request adds [`LATE_PENALTY`], and each other one subtracts 1. It outlasts a window,
    /// which has too few samples to tell a share from a single late request.
    late_score: u32,
}

impl LatencyTracker {
    /// Records a delay that no background work has caused.
    pub(crate) fn update_baseline(&mut self, latency: Duration) {
        let baseline = self.baseline.unwrap_or(latency.min(FIRST_SAMPLE_MAX)).max(BASELINE_MIN);
        self.baseline = Some(if latency > baseline {
            baseline.saturating_add(baseline / RISE_DIVISOR)
        } else {
            baseline.saturating_sub(baseline / FALL_DIVISOR)
        });
    }

    /// Records a delay during background work. It is late beyond `slowdown` times the calm delay.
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

    /// Raises the calm delay a little, because requests are late even with the longest rests. The
    /// load has then changed, and background work that never pauses would hide the new calm delay.
    pub(crate) fn raise_baseline(&mut self) {
        self.baseline =
            self.baseline.map(|baseline| baseline.saturating_add(baseline / FALL_DIVISOR));
    }
}
