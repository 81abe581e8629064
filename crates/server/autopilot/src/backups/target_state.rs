//! The state that the backup schedule keeps between rounds about its backup target: failures,
//! damage and backoff timers.
//!
//! All times are monotonic, and measured from the start of the schedule.

use std::time::Duration;

use backup::BackupName;
use recovery::retention::VersionTimer;
use recovery::scrub::ScrubBudget;

/// The longest backoff after a pruning failure. Each attempt can download the newest chain.
const PRUNE_BACKOFF_MAX: Duration = Duration::from_hours(24);

/// How long a broken chain is reported, so that an alert raised at night is still visible in the
/// morning.
const BROKEN_ALERT_DURATION: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, Default)]
pub(super) struct TargetState {
    /// Measures the time since the newest backup appeared.
    pub(super) timer: VersionTimer,
    /// The scrub's position in the newest chain, and how many bytes it may still read.
    pub(super) scrub: ScrubBudget,
    /// The number of the first backup in the chain that a scrub found to be damaged.
    pub(super) damaged_chain: Option<u64>,
    /// When a chain was last found to be broken.
    pub(super) broken_at: Option<Duration>,
    /// Whether this member's last attempt to save a backup failed.
    pub(super) has_failed: bool,
    /// When the whole target is listed next. A target with branches is listed in every round.
    pub(super) next_survey_at: Duration,
    /// The newest chain when the whole target was last listed.
    pub(super) surveyed_chain: Option<BackupName>,
    next_prune_at: Duration,
    prune_backoff: Duration,
}

impl TargetState {
    pub(super) fn is_broken(&self, now: Duration) -> bool {
        self.broken_at.is_some_and(|broken_at| now < broken_at + BROKEN_ALERT_DURATION)
    }

    pub(super) fn may_prune(&self, now: Duration) -> bool {
        now >= self.next_prune_at
    }

    /// Doubles the backoff before the next pruning attempt, and returns it.
    pub(super) fn prune_failed(&mut self, now: Duration, interval: Duration) -> Duration {
        self.prune_backoff =
            self.prune_backoff.max(interval).saturating_mul(2).min(PRUNE_BACKOFF_MAX);
        self.next_prune_at = now + self.prune_backoff;
        self.prune_backoff
    }

    /// Records a successful prune, after which the next one waits for `pause`.
    pub(super) fn prune_succeeded(&mut self, now: Duration, pause: Duration) {
        self.next_prune_at = now + pause;
        self.prune_backoff = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_backs_off_to_once_a_day_until_it_succeeds() {
        let mut state = TargetState::default();
        let hour = Duration::from_hours(1);
        let mut attempts = Vec::new();
        for hours in 0..80 {
            if state.may_prune(hours * hour) {
                state.prune_failed(hours * hour, hour);
                attempts.push(hours);
            }
        }
        assert_eq!(attempts, [0, 2, 6, 14, 30, 54, 78]);
        state.prune_succeeded(100 * hour, hour);
        assert_eq!(state.prune_failed(200 * hour, hour), 2 * hour);
    }
}
