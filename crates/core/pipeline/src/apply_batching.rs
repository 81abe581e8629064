//! Lets a follower apply a sustained stream of committed entries in batches, which is cheaper than
//! applying them one by one.
//!
//! Batching makes the follower's serializable reads staler by up to [`BATCH_PERIOD`]. A client that
//! writes a few keys and then reads from a follower must not notice that, so batching starts only
//! after entries have been arriving for a while.

use core::time::Duration;

use units::Time;

/// While batching, a follower applies entries at most once in this period. It is about the latency
/// of a commit.
const BATCH_PERIOD: Duration = Duration::from_millis(2);

/// A gap between entries that is longer than this ends the stream. Even a slow fsync of the log
/// causes a shorter gap.
const STREAM_GAP_MAX: Duration = Duration::from_millis(50);

/// Decides whether to delay committed entries, in order to apply them in larger batches.
#[derive(Debug)]
pub(crate) struct ApplyBatcher {
    /// How long a stream must last before batching starts. `None` disables batching.
    warm_up: Option<Duration>,
    streaming_since: Time,
    applied_at: Time,
    /// Whether entries are being delayed, or were delayed in the previous period. The timer stays
    /// armed between periods, because rearming it each time would cost an extra wakeup of the
    /// thread that runs the Raft node.
    is_timer_armed: bool,
}

impl ApplyBatcher {
    pub(crate) fn new(warm_up: Option<Duration>) -> Self {
        Self { warm_up, streaming_since: Time::ZERO, applied_at: Time::ZERO, is_timer_armed: false }
    }

    /// Returns whether to delay entries that no client is waiting for. If not, the caller must
    /// apply them now.
    pub(crate) fn should_delay(&mut self, now: Time) -> bool {
        if now > self.applied_at + STREAM_GAP_MAX {
            self.streaming_since = now;
        }
        let is_warmed_up =
            self.warm_up.is_some_and(|warm_up| now >= self.streaming_since + warm_up);
        let should_delay = is_warmed_up && now < self.applied_at + BATCH_PERIOD;
        if should_delay {
            self.is_timer_armed = true;
        } else {
            self.applied_at = now;
        }
        should_delay
    }

    /// Records that entries or other work had to be applied immediately. This ends the stream, so
    /// the warm-up starts again.
    pub(crate) fn interrupt(&mut self, now: Time) {
        self.streaming_since = now;
        self.applied_at = now;
        self.is_timer_armed = false;
    }

    /// Records that no entries are pending.
    pub(crate) fn record_idle(&mut self, now: Time) {
        self.is_timer_armed &= now < self.applied_at + BATCH_PERIOD;
    }

    /// Returns when to call [`should_delay`](Self::should_delay) again.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.is_timer_armed.then(|| self.applied_at + BATCH_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sustained_stream_is_batched_and_only_for_one_period() {
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        let mut batcher = ApplyBatcher::new(Some(Duration::from_millis(100)));
        assert!((1000..1100).all(|millis| !batcher.should_delay(at(millis))));
        assert!(batcher.should_delay(at(1100)));
        assert_eq!(batcher.deadline(), Some(at(1101)));
        assert!(!batcher.should_delay(at(1101)));
        batcher.record_idle(at(1103));
        assert_eq!(batcher.deadline(), None);
        assert!(!batcher.should_delay(at(1104)) && batcher.should_delay(at(1105)));
        batcher.interrupt(at(1105));
        assert!(!batcher.should_delay(at(1106)) && batcher.deadline().is_none());
    }
}
