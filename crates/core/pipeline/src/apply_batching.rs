//! Lets a follower apply a steady flow of entries in groups, which cost less than single entries.
//!
//! Its serializable reads are then older by up to [`PERIOD`]. A client that writes some keys and
//! then reads from a follower must not notice that, so only a flow that has lasted is gathered.

use core::time::Duration;

use units::Time;

/// A follower that gathers applies entries at most this often: about as long as a commit takes.
const PERIOD: Duration = Duration::from_millis(2);

/// A longer time without entries ends a flow. A slow sync of the log takes less.
const GAP_MAX: Duration = Duration::from_millis(50);

/// Decides whether committed entries are kept back.
#[derive(Debug)]
pub(crate) struct ApplyBatcher {
    /// How long a flow must have lasted; `None` if entries are never kept back.
    warm_up: Option<Duration>,
    streaming_since: Time,
    applied_at: Time,
    /// Whether entries are kept back, or were in the period before. The timer then stays set,
    /// because setting it for each period would wake the orderer's thread once more.
    is_timer_armed: bool,
}

impl ApplyBatcher {
    pub(crate) fn new(warm_up: Option<Duration>) -> Self {
        Self { warm_up, streaming_since: Time::ZERO, applied_at: Time::ZERO, is_timer_armed: false }
    }

    /// Whether to keep back entries for which no client waits. If not, they count as applied.
    pub(crate) fn should_delay(&mut self, now: Time) -> bool {
        if now > self.applied_at + GAP_MAX {
            self.streaming_since = now;
        }
        let is_warmed_up =
            self.warm_up.is_some_and(|warm_up| now >= self.streaming_since + warm_up);
        let should_delay = is_warmed_up && now < self.applied_at + PERIOD;
        if should_delay {
            self.is_timer_armed = true;
        } else {
            self.applied_at = now;
        }
        should_delay
    }

    /// Records that work was passed on because it could not wait. That ends the flow.
    pub(crate) fn interrupt(&mut self, now: Time) {
        (self.streaming_since, self.applied_at, self.is_timer_armed) = (now, now, false);
    }

    /// Records that no entries wait.
    pub(crate) fn idle(&mut self, now: Time) {
        self.is_timer_armed &= now < self.applied_at + PERIOD;
    }

    /// When to decide again.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.is_timer_armed.then(|| self.applied_at + PERIOD)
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
        batcher.idle(at(1103));
        assert_eq!(batcher.deadline(), None);
        assert!(!batcher.should_delay(at(1104)) && batcher.should_delay(at(1105)));
        batcher.interrupt(at(1105));
        assert!(!batcher.should_delay(at(1106)) && batcher.deadline().is_none());
    }
}
