//! Learns the calm delay of one kind of request, and counts the requests that are late.

use core::mem;
use core::time::Duration;

/// The calm delay rises by one part in so many after a longer delay.
const RISE_PART: u32 = 8;

/// It falls by one part in so many after a shorter delay. With [`RISE_PART`], it settles where
/// about 3 % of the delays are longer.
const FALL_PART: u32 = 256;

/// A calm delay counts as at least this long. Waking a thread varies by as much.
const CALM_MIN: Duration = Duration::from_micros(200);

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
    /// The requests during background work in the current window.
    seen: u32,
    /// How many of them were late.
    late: u32,
}

impl Gauge {
    /// Records a delay that no background work has caused.
    pub(crate) fn learn(&mut self, delay: Duration) {
        let calm = self.calm.unwrap_or(delay).max(CALM_MIN);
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
        self.seen = self.seen.saturating_add(1);
        self.late = self.late.saturating_add(u32::from(is_late));
    }

    /// Ends the window, and returns whether its requests were slowed.
    pub(crate) fn end_window(&mut self) -> bool {
        mem::take(&mut self.late) > mem::take(&mut self.seen) / LATE_PART
    }

    /// Raises the calm delay a little, because requests are late even with the longest rests. The
    /// load has then changed, and background work that never pauses would hide the new calm delay.
    pub(crate) fn concede(&mut self) {
        self.calm = self.calm.map(|calm| calm.saturating_add(calm / FALL_PART));
    }
}
