//! The schedule of an open-loop workload: requests are due at a constant rate, whether or not
//! earlier ones have completed.
//!
//! Latency is measured from the time when a request was due, not from the time when it was sent.
//! Otherwise a server that stalls for a second would appear to delay only one request, although it
//! keeps all requests of that second waiting (*coordinated omission*).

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

    /// Returns the time at which request `n` is due, counting from 0.
    pub(crate) fn due(self, n: u64) -> Instant {
        let per_second = u64::from(self.per_second);
        // Compute whole seconds and the fraction separately, because multiplying a rounded interval
        // would drift.
        let fraction = Duration::from_nanos(n % per_second * 1_000_000_000 / per_second);
        self.start + Duration::from_secs(n / per_second) + fraction
    }
}

/// Tells a workload on other threads when to stop: at a deadline, or earlier if
/// [`StopSignal::trigger`] is called.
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
