//! Expiry rules for backups and credentials that tolerate a wrong wall clock.
//!
//! A wall clock can be wrong by years, so a record expires only if monotonic time agrees. Members
//! accumulate monotonic time in the records that they write. Downtime is not counted, so a record
//! can expire late, but never early.
//!
//! A *chain* is a full backup and the incremental backups that follow it.

use alloc::collections::BTreeSet;
use core::ops::Range;
use core::time::Duration;

use serde::{Deserialize, Serialize};
use units::injected_bug;

/// Measures how long ago a member first saw the latest version of a record.
#[derive(Clone, Copy, Debug, Default)]
pub struct VersionTimer(Option<(u64, Duration)>);

/// The monotonic time that members have accumulated in a backup target, as of one backup.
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
    /// Returns the clock of a backup that is saved `waited` later in the same chain.
    #[must_use]
    pub fn advanced_by(self, waited: Duration) -> Self {
        let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
        Self { elapsed_ms: self.elapsed_ms.saturating_add(waited_ms), ..self }
    }

    /// Returns the clock of a full backup that starts a new chain at this time.
    #[must_use]
    pub fn in_new_chain(self) -> Self {
        Self { chain_began_ms: self.elapsed_ms, ..self }
    }

    /// Returns the time between the start of `earlier`'s chain and this backup.
    #[must_use]
    pub fn since_chain_of(self, earlier: Self) -> Duration {
        Duration::from_millis(self.elapsed_ms.saturating_sub(earlier.chain_began_ms))
    }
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

/// Returns the numbers of the backups to delete, if those from `kept_from` on are still needed. A
/// hold marks a backup that may belong to a different history than its predecessors, and protects
/// all earlier backups from deletion.
#[must_use]
pub fn expired_backups(kept_from: u64, last_hold: Option<u64>) -> Range<u64> {
    last_hold.map_or(0, |hold| kept_from.min(hold))..kept_from
}

/// Returns the index of the last backup at or before `time`, given the times of the backups in the
/// order in which they were saved.
///
/// # Errors
///
/// If `times` is not sorted, returns the indexes of the candidates.
pub fn select_by_time<T: Ord>(times: &[T], time: &T) -> Result<Option<usize>, BTreeSet<usize>> {
    let is_last = |at: &usize| times[*at] <= *time && times.get(at + 1).is_none_or(|it| it > time);
    let mut matches = (0..times.len()).filter(is_last);
    if times.is_sorted() {
        return Ok(matches.next());
    }
    let jumps = (1..times.len()).filter(|at| times[at - 1] > times[*at]);
    Err(jumps.flat_map(|at| [at - 1, at]).chain(matches).collect())
}

/// Counts down the lifetime of a token or certificate by `waited`, and returns whether its record
/// must be kept. `left_s` is the remaining monotonic time; `None` starts the countdown.
pub fn tick_credential(left_s: &mut Option<u64>, waited: Duration, expires_in_s: i64) -> bool {
    /// How long a record outlives its credential, so that a member whose clock is behind still
    /// finds a revocation.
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
