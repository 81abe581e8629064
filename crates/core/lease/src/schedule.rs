//! A timer queue of lease IDs.

use alloc::collections::BTreeSet;

use units::{LeaseId, Time};

/// Leases ordered by the time at which each next needs attention, such as an expiry check.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaseSchedule {
    entries: BTreeSet<(Time, LeaseId)>,
}

impl LeaseSchedule {
    pub(crate) fn insert(&mut self, at: Time, lease: LeaseId) {
        self.entries.insert((at, lease));
    }

    pub(crate) fn remove(&mut self, at: Time, lease: LeaseId) {
        self.entries.remove(&(at, lease));
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    pub(crate) fn next_due(&self) -> Option<Time> {
        self.entries.first().map(|(at, _)| *at)
    }

    /// Removes and returns the earliest lease, if its time has come.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<LeaseId> {
        let (at, _) = self.entries.first()?;
        if *at > now {
            return None;
        }
        self.entries.pop_first().map(|(_, lease)| lease)
    }
}
