//! Detects pauses of the leader's process, so that a deposed leader does not acknowledge lease
//! keep-alives.
//!
//! A lease renewal is not written to the log, so no quorum confirms it. After a process pause, a
//! leader can believe that it still leads until the first response from a peer arrives. The new
//! leader would not know about the renewal, and would expire the lease early.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;

use units::{Time, injected_bug};

/// If a leader has not handled its timers for this many heartbeat intervals, another leader may
/// have been elected.
const HEARTBEATS_MISSED_MAX: u32 = 3;

/// Counts stalls: long gaps between two timer ticks of the local Raft node. The node's thread
/// updates the detector, and any thread can read it.
#[derive(Debug)]
pub struct StallDetector {
    tick_gap_max: Duration,
    /// When the node last handled its timers, in milliseconds.
    last_tick_ms: AtomicU64,
    stall_count: AtomicU64,
    /// The stall count at the time when a quorum last confirmed the leadership.
    confirmed_count: AtomicU64,
}

impl StallDetector {
    /// Creates a detector for a node with the given heartbeat interval.
    #[must_use]
    pub fn new(heartbeat: Duration) -> Self {
        let (last_tick_ms, count, confirmed) = Default::default();
        Self {
            tick_gap_max: heartbeat * HEARTBEATS_MISSED_MAX,
            last_tick_ms,
            stall_count: count,
            confirmed_count: confirmed,
        }
    }

    /// Records that the node has handled its timers. Returns the time since the previous call.
    pub fn record_tick(&self, now: Time) -> Duration {
        let gap = self.time_since_tick(now);
        // Count the stall first, so that no thread sees the new timestamp together with the old
        // count.
        if gap > self.tick_gap_max {
            self.stall_count.fetch_add(1, Ordering::SeqCst);
        }
        let ms = u64::try_from(now.0.as_millis()).unwrap_or(u64::MAX);
        self.last_tick_ms.store(ms, Ordering::SeqCst);
        gap
    }

    /// Returns `None` if the leader may acknowledge a lease renewal. Otherwise returns the stall
    /// count. The leader must then complete a linearizable read, and pass that count to
    /// [`confirm`](Self::confirm).
    #[must_use]
    pub fn unconfirmed_stalls(&self, now: Time) -> Option<u64> {
        // A stall that is still in progress has not been counted yet. Return 0, so that the
        // caller's later call to `confirm` has no effect.
        if self.time_since_tick(now) > self.tick_gap_max {
            return (!injected_bug!(StalledLeaderRenews)).then_some(0);
        }
        let count = self.stall_count.load(Ordering::SeqCst);
        let is_confirmed = count == self.confirmed_count.load(Ordering::Relaxed);
        (!is_confirmed && !injected_bug!(StalledLeaderRenews)).then_some(count)
    }

    /// Records that a quorum has confirmed the leadership after `count` stalls.
    pub fn confirm(&self, count: u64) {
        self.confirmed_count.fetch_max(count, Ordering::Relaxed);
    }

    fn time_since_tick(&self, now: Time) -> Duration {
        now.0.saturating_sub(Duration::from_millis(self.last_tick_ms.load(Ordering::SeqCst)))
    }
}
