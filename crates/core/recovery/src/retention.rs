//! Expiry rules for backups and credentials that tolerate a wrong wall clock.
//!
//! A wall clock can be wrong by years, so a backup or credential expires only if enough monotonic
//! time has passed as well. A monotonic clock does not survive a restart, so members keep a running
//! total in the backups and credential records that they write. Downtime counts for at most one
//! backup interval, so expiry can be late, and a wrong clock gains at most that interval.

use alloc::collections::BTreeSet;
use core::time::Duration;

use serde::{Deserialize, Serialize};
use units::injected_bug;

/// Measures how long ago a member first saw the latest version of a record. Contains that version,
/// and the uptime at which it was first seen.
#[derive(Clone, Copy, Debug, Default)]
pub struct VersionTimer(Option<(u64, Duration)>);

/// The running total of monotonic time in a backup target, as recorded in one backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct BackupClock {
    /// The accumulated time when this backup was saved.
    pub elapsed_ms: u64,
    /// The accumulated time when the chain's full backup was saved.
    pub chain_began_ms: u64,
}

/// The time since a chain's full backup was saved.
#[derive(Clone, Copy, Debug)]
pub struct ChainAge {
    /// The age by the wall clock.
    pub wall: Duration,
    /// The age by accumulated monotonic time. It is `None` when an operator prunes, because a
    /// one-off command cannot measure it.
    pub monotonic: Option<Duration>,
}

impl VersionTimer {
    /// Returns the time since the first call with this version. `uptime` must come from a monotonic
    /// clock.
    pub fn observe(&mut self, version: u64, uptime: Duration) -> Duration {
        self.0.take_if(|(known, _)| *known != version);
        uptime.saturating_sub(self.0.get_or_insert((version, uptime)).1)
    }
}

impl BackupClock {
    /// Returns the clock for the next backup of the same chain, which is saved `elapsed` after this
    /// one.
    #[must_use]
    pub fn advanced_by(self, elapsed: Duration) -> Self {
        let added_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        Self { elapsed_ms: self.elapsed_ms.saturating_add(added_ms), ..self }
    }

    /// Returns the clock of a full backup that starts a new chain at this time.
    #[must_use]
    pub fn in_new_chain(self) -> Self {
        Self { chain_began_ms: self.elapsed_ms, ..self }
    }

    /// Returns the time since the clock had this value.
    #[must_use]
    pub fn since(self, earlier_ms: u64) -> Duration {
        Duration::from_millis(self.elapsed_ms.saturating_sub(earlier_ms))
    }
}

/// Returns the time that a scheduled backup adds to the [`BackupClock`]. `waited` is how long the
/// member has known the previous backup, and `wall_age` is that backup's age by the wall clock.
///
/// A member that restarts before each backup never waits, so the wall clock counts too, but for at
/// most one `interval`.
#[must_use]
pub fn counted_time(waited: Duration, wall_age: Duration, interval: Duration) -> Duration {
    waited.max(wall_age.min(interval))
}

impl ChainAge {
    /// Returns whether the chain is at least `period` old by both clocks, so that it and the later
    /// chains cover the whole retention period.
    #[must_use]
    pub fn covers(self, period: Duration) -> bool {
        self.wall >= period
            && (self.monotonic.is_none_or(|age| age >= period) || injected_bug!(WallClockPrunes))
    }
}

/// Returns the index of the last backup at or before `time`, given the times of the backups in the
/// order in which they were saved.
///
/// # Errors
///
/// If `times` is not sorted, the clock was set back and the choice is ambiguous. The error lists
/// the indexes of all backups that match, and of those on both sides of each clock jump.
pub fn select_by_time<T: Ord>(times: &[T], time: &T) -> Result<Option<usize>, BTreeSet<usize>> {
    let is_match = |index: &usize| {
        times[*index] <= *time && times.get(index + 1).is_none_or(|next| next > time)
    };
    let mut matches = (0..times.len()).filter(is_match);
    if times.is_sorted() {
        return Ok(matches.next());
    }
    let jumps = (1..times.len()).filter(|index| times[index - 1] > times[*index]);
    Err(jumps.flat_map(|index| [index - 1, index]).chain(matches).collect())
}

/// Counts down the lifetime of a token's or certificate's record by `elapsed`, and returns whether
/// the record must be retained. `remaining_s` is the record's remaining lifetime in monotonic time;
/// `None` starts the countdown. `expires_in_s` is the time until the credential expires by the wall
/// clock, and is negative after that.
pub fn tick_credential(
    remaining_s: &mut Option<u64>,
    elapsed: Duration,
    expires_in_s: i64,
) -> bool {
    /// How long a record outlives its credential, so that a member whose clock is behind still
    /// finds a revocation.
    const GRACE_S: u64 = 24 * 3_600;
    let initial_s = expires_in_s.unsigned_abs().saturating_add(GRACE_S);
    let remaining =
        remaining_s.map_or(initial_s, |remaining| remaining.saturating_sub(elapsed.as_secs()));
    *remaining_s.insert(remaining) > 0 || expires_in_s.saturating_add_unsigned(GRACE_S) > 0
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
    fn the_wall_clock_counts_for_at_most_one_interval() {
        let interval = Duration::from_secs(15);
        for (waited, wall_age, expected) in [(0, 16, 15), (0, 9_999, 15), (0, 3, 3), (40, 0, 40)] {
            let [waited, wall_age] = [waited, wall_age].map(Duration::from_secs);
            assert_eq!(counted_time(waited, wall_age, interval).as_secs(), expected);
        }
    }

    #[test]
    fn a_credential_record_expires_only_when_both_clocks_agree() {
        let mut remaining_s = None;
        let mut tick = |elapsed: u64, expires_in: i64| {
            tick_credential(
                &mut remaining_s,
                Duration::from_hours(24 * elapsed),
                expires_in * 86_400,
            )
        };
        assert_eq!(
            [tick(99, 10), tick(1, -900), tick(10, 5), tick(0, -1)],
            [true, true, true, false]
        );
    }
}
