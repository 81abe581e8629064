//! Checkpoints the leases that a new leader has *inherited* from the previous leader, until a
//! keep-alive arrives for them.
//!
//! Every leader change restarts a lease's TTL. If leaders change faster than the lease expires, a
//! dead client's lease would never expire. So the leader checkpoints inherited leases in rounds, at
//! 1, 2, 4, 8 … seconds after it became the leader. The doubling keeps the number of checkpoints in
//! a long term small.
//!
//! Each round is split into batches of one command each. The batches are spread over time, so that
//! they do not crowd out client commands.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound;
use core::time::Duration;

use units::{LeaseId, Time};

use crate::in_flight::CHECKPOINTS_MAX;

/// The time from a promotion to the first round. Checkpoints store whole seconds, so an earlier
/// round would not shorten any lease.
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(1);

/// The longest interval between two batches of a round. The interval is shorter if the round would
/// otherwise run into the next one.
const BATCH_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// A lease with more than this many seconds left counts as long. The value is etcd's periodic
/// checkpoint interval.
const LONG_LEASE_S: i64 = 300;

/// Long leases are checkpointed only in every third round: after 1, 8, 64 … seconds. They are often
/// numerous and idle, like those of Kubernetes events. Their last checkpoint still accounts for at
/// least an eighth of the time since the promotion.
const LONG_LEASE_ROUND_STRIDE: u32 = 3;

/// The inherited leases that need checkpoints.
#[derive(Debug, Default)]
pub(crate) struct InheritedLeases {
    ids: BTreeSet<LeaseId>,
    promoted_at: Time,
    /// The time from the promotion to the current or next round. Always a power of two seconds.
    round_offset: Duration,
    /// The current round's next batch; `None` between rounds.
    next_batch: Option<NextCheckpointBatch>,
}

#[derive(Clone, Copy, Debug)]
struct NextCheckpointBatch {
    due_at: Time,
    first_id: LeaseId,
    /// The interval between this round's batches.
    interval: Duration,
}

impl InheritedLeases {
    pub(crate) fn new(promoted_at: Time, ids: BTreeSet<LeaseId>) -> Self {
        Self { ids, promoted_at, round_offset: FIRST_ROUND_DELAY, next_batch: None }
    }

    pub(crate) fn remove(&mut self, id: LeaseId) {
        self.ids.remove(&id);
    }

    /// Returns when the next batch is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.ids.is_empty()).then(|| {
            self.next_batch.map_or(self.promoted_at + self.round_offset, |next| next.due_at)
        })
    }

    /// Returns the next batch of checkpoints, if one is due. Each is a lease ID and its remaining
    /// seconds, which `remaining_s_of` supplies.
    pub(crate) fn take_due_checkpoints(
        &mut self,
        now: Time,
        remaining_s_of: impl Fn(LeaseId) -> i64,
    ) -> Vec<(LeaseId, i64)> {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return Vec::new();
        }
        let (due_at, start, interval) = match self.next_batch {
            Some(NextCheckpointBatch { due_at, first_id, interval }) => {
                (due_at, Bound::Included(first_id), interval)
            }
            None => (now, Bound::Unbounded, self.batch_interval()),
        };
        let includes_long_leases =
            self.round_offset.as_secs().ilog2().is_multiple_of(LONG_LEASE_ROUND_STRIDE);
        let mut unvisited = self.ids.range((start, Bound::Unbounded)).copied();
        let due: Vec<(LeaseId, i64)> = unvisited
            .by_ref()
            .take(CHECKPOINTS_MAX)
            .map(|id| (id, remaining_s_of(id)))
            .filter(|(_, remaining_s)| {
                *remaining_s > 0 && (includes_long_leases || *remaining_s <= LONG_LEASE_S)
            })
            .collect();
        self.next_batch = unvisited.next().map(|first_id| NextCheckpointBatch {
            due_at: due_at + interval,
            first_id,
            interval,
        });
        if self.next_batch.is_none() {
            // The round is complete. Skip any rounds whose time has already passed.
            let next_s = (now.since(self.promoted_at).as_secs() + 1).next_power_of_two();
            self.round_offset = Duration::from_secs(next_s);
        }
        due
    }

    /// Returns the interval between batches for a round that is starting. There must be at least
    /// one lease.
    fn batch_interval(&self) -> Duration {
        let batches = u32::try_from(self.ids.len().div_ceil(CHECKPOINTS_MAX)).unwrap_or(u32::MAX);
        (self.round_offset / batches).min(BATCH_INTERVAL_MAX)
    }
}

/// Measures the previous Raft term's length, from the times at which this member applied each
/// term's first entry.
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

    /// Returns the previous term's length, including the election that ended it, or zero if it is
    /// unknown.
    pub(crate) fn previous(&self) -> Duration {
        self.previous
    }
}
