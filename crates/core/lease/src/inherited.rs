//! The leases that a leader has taken over, and for which it has received no keep-alive.
//!
//! Each promotion restarts the time of a lease. If leaders change faster than a lease expires, the
//! lease of a dead client would last forever. So the leader checkpoints such leases in rounds. The
//! time between rounds doubles, so that a long term writes few checkpoints.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound;
use core::time::Duration;

use units::{LeaseId, Time};

use crate::under_way::CHECKPOINTS_MAX;

/// The time from a promotion to the first round. Checkpoints have whole seconds, so an earlier one
/// would not shorten a lease.
const FIRST_ROUND: Duration = Duration::from_secs(1);

/// The inherited leases that need checkpoints.
#[derive(Debug, Default)]
pub(crate) struct Inherited {
    ids: BTreeSet<LeaseId>,
    promoted: Time,
    /// The time from the promotion to the current or next round.
    round: Duration,
    /// The last lease that the current round has handed out.
    last: Option<LeaseId>,
}

impl Inherited {
    pub(crate) fn new(promoted: Time, ids: BTreeSet<LeaseId>) -> Self {
        Self { ids, promoted, round: FIRST_ROUND, last: None }
    }

    pub(crate) fn remove(&mut self, id: LeaseId) {
        self.ids.remove(&id);
    }

    /// When the next leases are due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.ids.is_empty()).then(|| self.promoted + self.round)
    }

    /// The leases for one checkpoint command, if a round is due.
    pub(crate) fn due(&mut self, now: Time) -> Vec<LeaseId> {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return Vec::new();
        }
        let rest = (self.last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let due: Vec<LeaseId> = self.ids.range(rest).take(CHECKPOINTS_MAX).copied().collect();
        self.last = due.get(CHECKPOINTS_MAX - 1).copied();
        if self.last.is_none() {
            // Rounds that this member has missed are left out.
            let next_s = (now.since(self.promoted).as_secs() + 1).next_power_of_two();
            self.round = Duration::from_secs(next_s);
        }
        due
    }
}

/// The length of the previous term, by the times at which this member applied the first entries.
#[derive(Debug, Default)]
pub(crate) struct TermLengths {
    began: Option<Time>,
    previous: Duration,
}

impl TermLengths {
    pub(crate) fn begin(&mut self, now: Time) {
        self.previous = self.began.replace(now).map_or(Duration::ZERO, |began| now.since(began));
    }

    /// The length includes the election that ended the term. It is zero if it is not known.
    pub(crate) fn previous(&self) -> Duration {
        self.previous
    }
}
