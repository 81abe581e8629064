//! Learns the calm delay of one kind of request, and counts the requests that are late.

use core::time::Duration;

/// The calm delay rises by one part in so many after a longer delay.
const RISE_PART: u32 = 8;

/// It falls by one part in so many after a shorter delay. With [`RISE_PART`], it settles where
/// about 3 % of the delays are longer.
const FALL_PART: u32 = 256;

/// A calm delay counts as at least this long. Waking a thread varies by as much.
const CALM_MIN: Duration = Duration::from_micros(200);

/// The first delay counts as at most this long, because it may include an election. The calm delay
/// rises quickly and falls slowly.
const CALM_FIRST_MAX: Duration = Duration::from_millis(5);

/// A delay during background work lowers the calm delay if it is this many times shorter. The
/// calm delay then stems from a heavier load.
const OUTDATED_TIMES: u32 = 8;

/// Requests are slowed if more than one in so many is late.
const LATE_PART: u32 = 50;

/// The delays of one kind of request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gauge {
    /// Nearly all requests take less while no background work runs. `None` before the first one.
    calm: Option<Duration>,
    /// Each late request adds [`LATE_PART`], and each other one subtracts 1. It outlasts a window,
    /// which has too few samples to tell a share from a single late request.
    debt: u32,
}

impl Gauge {
    /// Records a delay that no background work has caused.
    pub(crate) fn learn(&mut self, delay: Duration) {
        let calm = self.calm.unwrap_or(delay.min(CALM_FIRST_MAX)).max(CALM_MIN);
        self.calm = Some(if delay > calm {
            calm.saturating_add(calm / RISE_PART)
        } else {
            calm.saturating_sub(calm / FALL_PART)
        });
    }

    /// Records a delay during background work. It is late beyond `slowdown` times the calm delay.
    pub(crate) fn compare(&mut self, delay: Duration, slowdown: u32) {
        if self.calm.is_none_or(|calm| delay < calm / OUTDATED_TIMES) {
            self.learn(delay);
        }
        let is_late = self.calm.is_some_and(|calm| delay > calm.saturating_mul(slowdown));
        self.debt =
            if is_late { self.debt.saturating_add(LATE_PART) } else { self.debt.saturating_sub(1) };
    }

    /// Ends the window, and returns whether requests were slowed.
    pub(crate) fn end_window(&mut self) -> bool {
        let is_slowed = self.debt > LATE_PART;
        if is_slowed {
            self.debt = 0;
        }
        is_slowed
    }

    /// Raises the calm delay a little, because requests are late even with the longest rests. The
    /// load has then changed, and background work that never pauses would hide the new calm delay.
    pub(crate) fn concede(&mut self) {
        self.calm = self.calm.map(|calm| calm.saturating_add(calm / FALL_PART));
    }
}
