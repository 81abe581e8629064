//! The leader's check before it answers a keep-alive.
//!
//! A renewal is not in the log, so no quorum confirms it. A leader whose process was stopped can
//! take itself for the leader until the first answer of a peer arrives. Its successor would not
//! know of the renewal, and would end the lease early.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;

use units::{Time, planted};

/// If a leader has not handled its timers for this many heartbeat intervals, another leader may
/// have been elected.
const HEARTBEATS_MISSED_MAX: u32 = 3;

/// Counts how often a node has stalled. The node's thread writes it, and any thread reads it.
#[derive(Debug)]
pub struct StallDetector {
    gap_max: Duration,
    /// When the node last handled its timers, in milliseconds.
    last_tick_ms: AtomicU64,
    count: AtomicU64,
    /// The count after which a quorum has confirmed the leadership.
    confirmed: AtomicU64,
}

impl StallDetector {
    /// The count of a node that sends heartbeats at this interval.
    #[must_use]
    pub fn new(heartbeat: Duration) -> Self {
        let (last_tick_ms, count, confirmed) = Default::default();
        Self { gap_max: heartbeat * HEARTBEATS_MISSED_MAX, last_tick_ms, count, confirmed }
    }

    /// Records that the node has handled its timers. Returns the time since it did so before.
    pub fn record_tick(&self, now: Time) -> Duration {
        let gap = self.gap(now);
        // This comes first, so that no thread sees the timers handled and the stall uncounted.
        if gap > self.gap_max {
            self.count.fetch_add(1, Ordering::SeqCst);
        }
        let ms = u64::try_from(now.0.as_millis()).unwrap_or(u64::MAX);
        self.last_tick_ms.store(ms, Ordering::SeqCst);
        gap
    }

    /// `None` if the leader may answer a renewal that it has made. Otherwise it must first complete
    /// a linearizable read, and then pass this value to [`confirm`](Self::confirm).
    #[must_use]
    pub fn unconfirmed_stalls(&self, now: Time) -> Option<u64> {
        // The end of a stall that lasts will be counted.
        if self.gap(now) > self.gap_max {
            return (!planted!(StalledLeaderRenews)).then_some(0);
        }
        let count = self.count.load(Ordering::SeqCst);
        let is_confirmed = count == self.confirmed.load(Ordering::Relaxed);
        (!is_confirmed && !planted!(StalledLeaderRenews)).then_some(count)
    }

    /// Records that a quorum has confirmed the leadership after this many stalls.
    pub fn confirm(&self, count: u64) {
        self.confirmed.fetch_max(count, Ordering::Relaxed);
    }

    fn gap(&self, now: Time) -> Duration {
        now.0.saturating_sub(Duration::from_millis(self.last_tick_ms.load(Ordering::SeqCst)))
    }
}
