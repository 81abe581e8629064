//! An open loop: requests are due at a steady rate, whether or not earlier ones have a response.
//!
//! Latencies are measured from the time when a request was due, not from the time when it was sent.
//! Otherwise a server that stops for a second would delay one request only, although it keeps all
//! requests of that second waiting (*coordinated omission*).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Computes when each request is due.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    start: Instant,
    per_second: u32,
}

impl Pace {
    pub(crate) fn new(start: Instant, per_second: u32) -> Self {
        assert!(per_second > 0, "a rate of 0 requests per second");
        Self { start, per_second }
    }

    /// When the n-th request is due, counted from 0.
    pub(crate) fn due(self, n: u64) -> Instant {
        let per_second = u64::from(self.per_second);
        // Whole seconds and the rest apart: adding up a rounded interval would drift.
        let fraction = Duration::from_nanos(n % per_second * 1_000_000_000 / per_second);
        self.start + Duration::from_secs(n / per_second) + fraction
    }
}

/// The end of a load on other threads: an instant, or an earlier call of [`StopSignal::trigger`].
#[derive(Debug)]
pub(crate) struct StopSignal {
    deadline: Instant,
    is_triggered: AtomicBool,
}

impl StopSignal {
    pub(crate) fn after(time: Duration) -> Self {
        Self { deadline: Instant::now() + time, is_triggered: AtomicBool::new(false) }
    }

    pub(crate) fn trigger(&self) {
        self.is_triggered.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_reached(&self) -> bool {
        self.is_triggered.load(Ordering::Relaxed) || Instant::now() >= self.deadline
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::Pace;

    #[test]
    fn the_schedule_does_not_drift() {
        let start = Instant::now();
        let pace = Pace::new(start, 300);
        assert_eq!(pace.due(0), start);
        assert_eq!(pace.due(1), start + Duration::from_nanos(3_333_333));
        assert_eq!(pace.due(300 * 3_600), start + Duration::from_secs(3_600));
        assert!((1..1_000).all(|n| pace.due(n) > pace.due(n - 1)));
    }
}
