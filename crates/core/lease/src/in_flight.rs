//! Tracks the lease checkpoints and checkpoint removals that the leader has proposed but not yet
//! applied. A *removal* is a checkpoint of zero seconds, which restores the full TTL.
//!
//! A renewal is safe only if no checkpoint of the lease can be committed after it. The next leader
//! would use that checkpoint, and expire the lease early. So the renewal first waits for a removal.
//!
//! Commands enter the log in the order in which they are proposed, but any of them may be lost. No
//! checkpoint is proposed while a removal may be in flight. So once a removal is applied, every
//! checkpoint of that lease has been either applied or lost.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use units::{LeaseId, Time};

use crate::schedule::LeaseSchedule;

/// The maximum number of leases in one checkpoint command, as in etcd. It limits the size of the
/// log entry.
pub(crate) const CHECKPOINTS_MAX: usize = 1_000;

/// The minimum time between two removal commands, unless the first one was full. This batches the
/// removals for many keep-alives into one log entry, and delays each by about as long as a commit
/// takes.
const REMOVAL_BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum number of revoked leases that are still tracked. That many take a few MiB. A lease
/// is normally forgotten when its commands are applied, so only leases with lost commands
/// accumulate.
const REVOKED_MAX: usize = 65_536;

/// The in-flight commands of each lease. A lease stays tracked after it is revoked, because the
/// same ID can be granted again before its commands are applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightCheckpoints {
    leases: BTreeMap<LeaseId, InFlightCounts>,
    /// When to propose or retry each removal.
    removal_schedule: LeaseSchedule,
    /// The earliest time of the next removal command.
    next_removal_batch: Time,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct InFlightCounts {
    checkpoints: u32,
    /// The removals in flight. A lost removal stays counted, so the lease gets no further
    /// checkpoint in this term.
    removals: u32,
    /// The time of this lease's entry in the removal schedule, if it has one.
    remove_at: Option<Time>,
}

impl InFlightCheckpoints {
    /// Returns whether a checkpoint of the lease may still be applied.
    pub(crate) fn has_checkpoint(&self, id: LeaseId) -> bool {
        self.leases.get(&id).is_some_and(|counts| counts.checkpoints > 0)
    }

    /// Counts a new checkpoint as in flight, and returns `true`. Returns `false` instead if a
    /// removal is scheduled or in flight, in which case the checkpoint must not be proposed.
    pub(crate) fn try_start_checkpoint(&mut self, id: LeaseId) -> bool {
        let counts = self.leases.entry(id).or_default();
        let is_admitted = counts.removals == 0 && counts.remove_at.is_none();
        counts.checkpoints = counts.checkpoints.saturating_add(u32::from(is_admitted));
        is_admitted
    }

    /// Schedules the removal of the lease's checkpoint, unless it is already scheduled.
    pub(crate) fn request_removal(&mut self, now: Time, id: LeaseId) {
        let counts = self.leases.entry(id).or_default();
        if counts.remove_at.is_none() {
            counts.remove_at = Some(now);
            self.removal_schedule.insert(now, id);
        }
    }

    /// Records that a checkpoint of the lease was applied, or a removal if `remaining_s` is not
    /// positive.
    pub(crate) fn record_applied(&mut self, id: LeaseId, remaining_s: i64) {
        let Some(counts) = self.leases.get_mut(&id) else { return };
        if remaining_s > 0 {
            counts.checkpoints = counts.checkpoints.saturating_sub(1);
        } else if counts.removals > 0 {
            counts.removals -= 1;
            // All checkpoints were proposed before this removal, so any that are still counted were
            // lost.
            counts.checkpoints = 0;
            if let Some(at) = counts.remove_at.take() {
                self.removal_schedule.remove(at, id);
            }
        }
        self.forget_if_done(id);
    }

    /// Records that a lease was revoked, and that `lease_count` leases remain. The lease stays
    /// tracked, unless more than [`REVOKED_MAX`] revoked leases are.
    pub(crate) fn record_revoked(&mut self, id: LeaseId, lease_count: usize) {
        if self.leases.len() > lease_count + REVOKED_MAX
            && let Some(InFlightCounts { remove_at: Some(at), .. }) = self.leases.remove(&id)
        {
            self.removal_schedule.remove(at, id);
        }
    }

    /// Returns when the next removal is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.removal_schedule.next_due().map(|first| first.max(self.next_removal_batch))
    }

    /// Returns the next batch of removals, as checkpoints of zero seconds. Each is retried at
    /// `retry_at` unless it has been applied by then. `stored_s` returns a lease's stored
    /// checkpoint in seconds, or `None` if the lease does not exist.
    pub(crate) fn take_due_removals(
        &mut self,
        now: Time,
        retry_at: Time,
        stored_s: impl Fn(LeaseId) -> Option<i64>,
    ) -> Vec<(LeaseId, i64)> {
        let mut due = Vec::new();
        while now >= self.next_removal_batch && due.len() < CHECKPOINTS_MAX {
            let Some(id) = self.removal_schedule.pop_due(now) else { break };
            let counts = self.leases.get_mut(&id).expect("a scheduled lease must be tracked");
            debug_assert!(
                counts.remove_at.is_some_and(|at| at <= now),
                "the removal for {id:?} is not due at {now:?}: {:?}",
                counts.remove_at
            );
            if stored_s(id).is_some_and(|stored_s| stored_s > 0 || counts.checkpoints > 0) {
                counts.removals = counts.removals.saturating_add(1);
                counts.remove_at = Some(retry_at);
                self.removal_schedule.insert(retry_at, id);
                due.push((id, 0));
            } else {
                counts.remove_at = None;
                self.forget_if_done(id);
            }
        }
        if (1..CHECKPOINTS_MAX).contains(&due.len()) {
            self.next_removal_batch = now + REMOVAL_BATCH_INTERVAL;
        }
        due
    }

    fn forget_if_done(&mut self, id: LeaseId) {
        if self.leases.get(&id) == Some(&InFlightCounts::default()) {
            self.leases.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_lease_is_forgotten_only_beyond_the_limit() {
        let mut in_flight = InFlightCheckpoints::default();
        let live_leases = 3;
        for id in (0..).take(REVOKED_MAX + live_leases + 2).map(LeaseId) {
            assert!(in_flight.try_start_checkpoint(id));
        }
        in_flight.request_removal(Time::ZERO, LeaseId(0));
        let is_tracked = [0, 1, 2].map(LeaseId).map(|id| {
            in_flight.record_revoked(id, live_leases);
            in_flight.has_checkpoint(id)
        });
        assert_eq!((is_tracked, in_flight.deadline()), ([false, false, true], None));
    }
}
