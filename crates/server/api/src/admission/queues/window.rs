//! Sizes the proposal window (the limit on the bytes of in-flight proposals) by the commit latency
//! of an unloaded member.
//!
//! With a slow disk or a high-latency link, proposals stay in flight for a long time while the
//! member is idle. A fixed window would then limit the throughput. So the window grows by the
//! number of bytes that the member could have processed during one commit, like a bandwidth-delay
//! product.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The assumed commit throughput: about that of three members on two CPUs.
const BYTES_PER_MICROSECOND: usize = 100;

/// The bytes by which the proposal window exceeds its minimum size.
pub(super) struct AdaptiveWindow {
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl AdaptiveWindow {
    pub(super) fn with_max(bytes_max: usize) -> Self {
        Self { bytes: AtomicUsize::new(0), bytes_max }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Adapts the window to the latency of a committed proposal. `load_ahead` is the weight that
    /// was already in flight when the proposal started.
    ///
    /// Any fast proposal shrinks the window, but only a proposal with nothing ahead of it can grow
    /// the window. The latency of other proposals includes queueing delay, and a larger window
    /// would increase that delay further.
    pub(super) fn record_commit(&self, weight: usize, load_ahead: usize, latency: Duration) {
        let micros = usize::try_from(latency.as_micros()).unwrap_or(usize::MAX);
        let idle_bytes = micros.saturating_mul(BYTES_PER_MICROSECOND).saturating_sub(weight);
        if load_ahead == 0 || idle_bytes < self.bytes() {
            self.bytes.store(idle_bytes.min(self.bytes_max), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_with_link_latency_but_not_with_queueing_delay() {
        let window = AdaptiveWindow::with_max(7_000_000);
        let window_after = |weight, load_ahead, millis| {
            window.record_commit(weight, load_ahead, Duration::from_millis(millis));
            window.bytes()
        };
        assert_eq!(window_after(1_000_000, 0, 10), 0, "a delay due to size is ignored");
        assert_eq!(window_after(1_000, 1_000_000, 500), 0);
        assert_eq!(window_after(1_000, 0, 30), 2_999_000);
        assert_eq!(window_after(1_000, 0, 5_000), 7_000_000);
        assert_eq!(window_after(1_000, 1_000, 1), 99_000);
    }
}
