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
pub(crate) struct Gathering {
    /// How long a flow must have lasted; `None` if entries are never kept back.
    after: Option<Duration>,
    flows_since: Time,
    applied_at: Time,
    /// Whether entries are kept back, or were in the period before. The timer then stays set,
    /// because setting it for each period would wake the orderer's thread once more.
    is_timed: bool,
}

impl Gathering {
    pub(crate) fn new(after: Option<Duration>) -> Self {
        Self { after, flows_since: Time::ZERO, applied_at: Time::ZERO, is_timed: false }
    }

    /// Whether to keep back entries for which no client waits. If not, they count as applied.
    pub(crate) fn holds_back(&mut self, now: Time) -> bool {
        if now > self.applied_at + GAP_MAX {
            self.flows_since = now;
        }
        let has_lasted = self.after.is_some_and(|after| now >= self.flows_since + after);
        let holds_back = has_lasted && now < self.applied_at + PERIOD;
        if holds_back {
            self.is_timed = true;
        } else {
            self.applied_at = now;
        }
        holds_back
    }

    /// Records that work was passed on because it could not wait. That ends the flow.
    pub(crate) fn interrupt(&mut self, now: Time) {
        (self.flows_since, self.applied_at, self.is_timed) = (now, now, false);
    }

    /// Records that no entries wait.
    pub(crate) fn idle(&mut self, now: Time) {
        self.is_timed &= now < self.applied_at + PERIOD;
    }

    /// When to decide again.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.is_timed.then(|| self.applied_at + PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_flow_is_gathered_and_only_for_a_period() {
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        let mut gathering = Gathering::new(Some(Duration::from_millis(100)));
        assert!((1000..1100).all(|millis| !gathering.holds_back(at(millis))));
        assert!(gathering.holds_back(at(1100)));
        assert_eq!(gathering.deadline(), Some(at(1101)));
        assert!(!gathering.holds_back(at(1101)));
        gathering.idle(at(1103));
        assert_eq!(gathering.deadline(), None);
        assert!(!gathering.holds_back(at(1104)) && gathering.holds_back(at(1105)));
        gathering.interrupt(at(1105));
        assert!(!gathering.holds_back(at(1106)) && gathering.deadline().is_none());
    }
}
