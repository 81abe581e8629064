//! Decisions that depend on the time. A wall clock can be wrong by years, so something expires only
//! if monotonic time agrees. Members accumulate that time in the records that they write. Downtime
//! is not counted, so things can expire late, but never early.

use alloc::collections::BTreeSet;
use core::ops::Range;
use core::time::Duration;

use serde::{Deserialize, Serialize};
use units::planted;

/// Measures for how long a member has known the newest version of a record.
#[derive(Clone, Copy, Debug, Default)]
pub struct VersionTimer(Option<(u64, Duration)>);

/// The monotonic time that members have accumulated in a target, as of one backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct BackupClock {
    /// The time of this backup.
    pub elapsed_ms: u64,
    /// The time of its chain's full backup.
    pub chain_began_ms: u64,
}

/// The time since a chain began.
#[derive(Clone, Copy, Debug)]
pub struct ChainAge {
    /// By the wall clock.
    pub wall: Duration,
    /// By accumulated time. `None` if an operator prunes, because a command cannot measure it.
    pub monotonic: Option<Duration>,
}

impl VersionTimer {
    /// The time since the first call with this version. `uptime` is read from a monotonic clock.
    pub fn observe(&mut self, version: u64, uptime: Duration) -> Duration {
        self.0.take_if(|(known, _)| *known != version);
        uptime.saturating_sub(self.0.get_or_insert((version, uptime)).1)
    }
}

impl BackupClock {
    /// The clock this much later, in the same chain.
    #[must_use]
    pub fn advanced_by(self, waited: Duration) -> Self {
        let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
        Self { elapsed_ms: self.elapsed_ms.saturating_add(waited_ms), ..self }
    }

    /// The clock of a full backup at this time.
    #[must_use]
    pub fn in_new_chain(self) -> Self {
        Self { chain_began_ms: self.elapsed_ms, ..self }
    }

    /// The time since the chain of an earlier backup began.
    #[must_use]
    pub fn since_chain_of(self, earlier: Self) -> Duration {
        Duration::from_millis(self.elapsed_ms.saturating_sub(earlier.chain_began_ms))
    }
}

impl ChainAge {
    /// Whether this chain and the later ones make the whole period restorable.
    #[must_use]
    pub fn covers(self, period: Duration) -> bool {
        self.wall >= period
            && (self.monotonic.is_none_or(|age| age >= period) || planted!(WallClockPrunes))
    }
}

/// The backups to delete if those from `kept_from` on are needed. A hold keeps all before it.
#[must_use]
pub fn expired_backups(kept_from: u64, last_hold: Option<u64>) -> Range<u64> {
    last_hold.map_or(0, |hold| kept_from.min(hold))..kept_from
}

/// The position of the last backup at or before a time, given the backups' times in their order.
///
/// # Errors
///
/// The positions of the candidates, if the times are out of order.
pub fn select_by_time<T: Ord>(times: &[T], time: &T) -> Result<Option<usize>, BTreeSet<usize>> {
    let is_last = |at: &usize| times[*at] <= *time && times.get(at + 1).is_none_or(|it| it > time);
    let mut matches = (0..times.len()).filter(is_last);
    if times.is_sorted() {
        return Ok(matches.next());
    }
    let jumps = (1..times.len()).filter(|at| times[at - 1] > times[*at]);
    Err(jumps.flat_map(|at| [at - 1, at]).chain(matches).collect())
}

/// Counts down the life of a token or certificate, and returns whether its record is still needed.
/// `left_s` is the monotonic time that remains; `None` starts the countdown.
pub fn tick_credential(left_s: &mut Option<u64>, waited: Duration, expires_in_s: i64) -> bool {
    /// A member whose clock is behind must still find a revocation.
    const GRACE_S: u64 = 24 * 3_600;
    let full_s = expires_in_s.unsigned_abs().saturating_add(GRACE_S);
    let left = left_s.map_or(full_s, |left| left.saturating_sub(waited.as_secs()));
    *left_s.insert(left) > 0 || expires_in_s.saturating_add_unsigned(GRACE_S) > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_selects_a_backup_only_if_all_times_are_in_order() {
        let selected = [5, 20, 29, 99].map(|time| select_by_time(&[10, 20, 20, 30], &time));
        assert_eq!(selected, [None, Some(2), Some(2), Some(3)].map(Ok));
        assert_eq!(select_by_time(&[10, 20, 900, 40, 50, 60], &55), Err([1, 2, 3, 4].into()));
    }

    #[test]
    fn a_credential_record_expires_only_when_both_clocks_agree() {
        let mut left_s = None;
        let mut tick = |waited: u64, expires_in: i64| {
            tick_credential(&mut left_s, Duration::from_hours(24 * waited), expires_in * 86_400)
        };
        assert_eq!(
            [tick(99, 10), tick(1, -900), tick(10, 5), tick(0, -1)],
            [true, true, true, false]
        );
    }
}
