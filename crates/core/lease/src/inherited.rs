//! The leases that a leader has taken over, and for which it has received no keep-alive.
//!
//! Each promotion restarts the time of a lease. If leaders change faster than a lease expires, the
//! lease of a dead client would last forever. So the leader checkpoints such leases in rounds. The
//! time between rounds doubles, so that a long term writes few checkpoints. The commands of a round
//! are spread over that time, so that they leave room for the commands of clients.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound;
use core::time::Duration;

use units::{LeaseId, Time};

use crate::in_flight::CHECKPOINTS_MAX;

/// The time from a promotion to the first round. Checkpoints have whole seconds, so an earlier one
/// would not shorten a lease.
const FIRST_ROUND: Duration = Duration::from_secs(1);

/// The longest time between two commands of a round. It is shorter if the round would otherwise
/// last until the next one.
const BATCH_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// A lease with more time left than this is long. It is etcd's interval of periodic checkpoints.
const LONG_LEASE_S: i64 = 300;

/// Long leases take part in one of this many rounds: after 1, 8, 64 … seconds. They are often
/// idle and many, like those of Kubernetes' events. A term still uses up an eighth of its length.
const LONG_LEASE_EVERY_ROUNDS: u32 = 3;

/// The inherited leases that need checkpoints.
#[derive(Debug, Default)]
pub(crate) struct InheritedLeases {
    ids: BTreeSet<LeaseId>,
    promoted_at: Time,
    /// The time from the promotion to the current or next round: a power of two, in seconds.
    round_offset: Duration,
    /// The next command of the current round; `None` between rounds.
    next: Option<NextCheckpointBatch>,
}

#[derive(Clone, Copy, Debug)]
struct NextCheckpointBatch {
    at: Time,
    first: LeaseId,
    /// The time between the commands of this round.
    interval: Duration,
}

impl InheritedLeases {
    pub(crate) fn new(promoted_at: Time, ids: BTreeSet<LeaseId>) -> Self {
        Self { ids, promoted_at, round_offset: FIRST_ROUND, next: None }
    }

    pub(crate) fn remove(&mut self, id: LeaseId) {
        self.ids.remove(&id);
    }

    /// When the next leases are due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.ids.is_empty())
            .then(|| self.next.map_or(self.promoted_at + self.round_offset, |next| next.at))
    }

    /// The checkpoints for one command, if one is due. `left_s` returns the time of a lease.
    pub(crate) fn due_checkpoints(
        &mut self,
        now: Time,
        left_s: impl Fn(LeaseId) -> i64,
    ) -> Vec<(LeaseId, i64)> {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return Vec::new();
        }
        let (at, from, interval) = match self.next {
            Some(NextCheckpointBatch { at, first, interval }) => {
                (at, Bound::Included(first), interval)
            }
            None => (now, Bound::Unbounded, self.batch_interval()),
        };
        let includes_long_leases =
            self.round_offset.as_secs().ilog2().is_multiple_of(LONG_LEASE_EVERY_ROUNDS);
        let mut rest = self.ids.range((from, Bound::Unbounded)).copied();
        let due: Vec<(LeaseId, i64)> = rest
            .by_ref()
            .take(CHECKPOINTS_MAX)
            .map(|id| (id, left_s(id)))
            .filter(|(_, remaining_s)| {
                *remaining_s > 0 && (includes_long_leases || *remaining_s <= LONG_LEASE_S)
            })
            .collect();
        self.next =
            rest.next().map(|first| NextCheckpointBatch { at: at + interval, first, interval });
        if self.next.is_none() {
            // Rounds that this member has missed are left out.
            let next_s = (now.since(self.promoted_at).as_secs() + 1).next_power_of_two();
            self.round_offset = Duration::from_secs(next_s);
        }
        due
    }

    /// The time between the commands of a round that begins. There must be a lease.
    fn batch_interval(&self) -> Duration {
        let batches = u32::try_from(self.ids.len().div_ceil(CHECKPOINTS_MAX)).unwrap_or(u32::MAX);
        (self.round_offset / batches).min(BATCH_INTERVAL_MAX)
    }
}

/// The length of the previous term, by the times at which this member applied the first entries.
#[derive(Debug, Default)]
pub(crate) struct TermLengths {
    started_at: Option<Time>,
    previous: Duration,
}

impl TermLengths {
    pub(crate) fn begin_term(&mut self, now: Time) {
        self.previous =
            self.started_at.replace(now).map_or(Duration::ZERO, |started_at| now.since(started_at));
    }

    /// The length includes the election that ended the term. It is zero if it is not known.
    pub(crate) fn previous(&self) -> Duration {
        self.previous
    }
}
