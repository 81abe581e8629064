//! Sizes the window of proposals by the time that a commit takes without load.
//!
//! Slow disks and long links keep proposals in flight without any work for this member. So the
//! window grows by the bytes that it could have committed in that time.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The assumed rate of commits: about that of three members on two processors.
const BYTES_PER_MICROSECOND: usize = 100;

/// The bytes by which a window is wider than its least size.
pub(super) struct Widening {
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl Widening {
    pub(super) fn up_to(bytes_max: usize) -> Self {
        Self { bytes: AtomicUsize::new(0), bytes_max }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Learns from a committed proposal of this weight, which began behind the load `ahead`.
    ///
    /// Any fast proposal narrows the window. Only one that had none ahead of it can widen it,
    /// because the delay of a queue would otherwise lengthen that queue.
    pub(super) fn learn(&self, weight: usize, ahead: usize, took: Duration) {
        let micros = usize::try_from(took.as_micros()).unwrap_or(usize::MAX);
        let idle = micros.saturating_mul(BYTES_PER_MICROSECOND).saturating_sub(weight);
        if ahead == 0 || idle < self.bytes() {
            self.bytes.store(idle.min(self.bytes_max), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_delay_of_links_and_not_that_of_its_own_queue() {
        let widening = Widening::up_to(7_000_000);
        let after = |weight, ahead, millis| {
            widening.learn(weight, ahead, Duration::from_millis(millis));
            widening.bytes()
        };
        assert_eq!(after(1_000_000, 0, 10), 0, "its size explains the delay");
        assert_eq!(after(1_000, 1_000_000, 500), 0);
        assert_eq!(after(1_000, 0, 30), 2_999_000);
        assert_eq!(after(1_000, 0, 5_000), 7_000_000);
        assert_eq!(after(1_000, 1_000, 1), 99_000);
    }
}
