//! Tracks the lease checkpoints and checkpoint removals that the leader has proposed but not yet
//! applied. A checkpoint records a lease's remaining time in the Raft log.
//!
//! A renewal is safe only if no checkpoint of the lease can be committed after it, because the next
//! leader would use that checkpoint and expire the lease early. The commands enter the log in the
//! order in which they are emitted, but any of them may be lost. No checkpoint is emitted while a
//! removal may be in flight. So once a removal is applied, every checkpoint of that lease has been
//! either applied or lost.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use units::{LeaseId, Time};

use crate::schedule::LeaseSchedule;

/// The maximum number of leases in one checkpoint command, as in etcd. It limits the size of the
/// log entry.
pub(crate) const CHECKPOINTS_MAX: usize = 1_000;

/// The minimum interval after a removal command that was not full. Many keep-alives then share one
/// log entry, and none waits much longer than a commit takes.
const REMOVE_EVERY: Duration = Duration::from_millis(10);

/// The maximum number of revoked leases that are still tracked, which take a few MiB. An entry is
/// dropped when its commands are applied, so only lost commands accumulate.
const REVOKED_MAX: usize = 65_536;

/// The in-flight commands of each lease. An entry outlives the lease's revocation, because the same
/// ID can be granted again before the commands are applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightCheckpoints {
    leases: BTreeMap<LeaseId, InFlightCounts>,
    /// When to emit or retry each removal.
    removals: LeaseSchedule,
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

    /// Returns whether a checkpoint may be emitted, and if so counts it as in flight. None may be
    /// emitted while a removal is scheduled or in flight.
    pub(crate) fn admit_checkpoint(&mut self, id: LeaseId) -> bool {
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
            self.removals.insert(now, id);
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
            // All checkpoints were emitted before this removal, so any that are still counted were
            // lost.
            counts.checkpoints = 0;
            if let Some(at) = counts.remove_at.take() {
                self.removals.remove(at, id);
            }
        }
        self.forget_if_done(id);
    }

    /// Records that a lease was revoked, leaving `existing` leases. Its entry is dropped only if
    /// too many revoked leases are tracked.
    pub(crate) fn record_revoked(&mut self, id: LeaseId, existing: usize) {
        if self.leases.len() > existing + REVOKED_MAX
            && let Some(InFlightCounts { remove_at: Some(at), .. }) = self.leases.remove(&id)
        {
            self.removals.remove(at, id);
        }
    }

    /// Returns when the next removal is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.removals.next_due().map(|first| first.max(self.next_removal_batch))
    }

    /// Returns the next batch of removals, and schedules their retry at `retry_at` in case they are
    /// not applied by then. `stored_s` returns a lease's stored checkpoint, or `None` if the lease
    /// does not exist.
    pub(crate) fn due_removals(
        &mut self,
        now: Time,
        retry_at: Time,
        stored_s: impl Fn(LeaseId) -> Option<i64>,
    ) -> Vec<(LeaseId, i64)> {
        let mut due = Vec::new();
        while now >= self.next_removal_batch && due.len() < CHECKPOINTS_MAX {
            let Some(id) = self.removals.pop_due(now) else { break };
            let counts = self.leases.get_mut(&id).expect("a scheduled removal is remembered");
            debug_assert!(
                counts.remove_at.is_some_and(|at| at <= now),
                "the removal for {id:?} is not due at {now:?}: {:?}",
                counts.remove_at
            );
            if stored_s(id).is_some_and(|stored_s| stored_s > 0 || counts.checkpoints > 0) {
                counts.removals = counts.removals.saturating_add(1);
                counts.remove_at = Some(retry_at);
                self.removals.insert(retry_at, id);
                due.push((id, 0));
            } else {
                counts.remove_at = None;
                self.forget_if_done(id);
            }
        }
        if (1..CHECKPOINTS_MAX).contains(&due.len()) {
            self.next_removal_batch = now + REMOVE_EVERY;
        }
        due
    }

    fn forget_if_done(&mut self, id: LeaseId) {
        if self.leases.get(&id) == Some(&InFlightCounts::default()) {
            self.leases.remove(&id);
        }
    }
}
