//! Leases ordered by time.

use alloc::collections::BTreeSet;

use units::{LeaseId, Time};

/// Leases ordered by the time of their next check.
#[derive(Clone, Debug, Default)]
pub(crate) struct Schedule {
    wakes: BTreeSet<(Time, LeaseId)>,
}

impl Schedule {
    pub(crate) fn insert(&mut self, at: Time, lease: LeaseId) {
        self.wakes.insert((at, lease));
    }

    pub(crate) fn remove(&mut self, at: Time, lease: LeaseId) {
        self.wakes.remove(&(at, lease));
    }

    pub(crate) fn clear(&mut self) {
        self.wakes.clear();
    }

    pub(crate) fn first(&self) -> Option<Time> {
        self.wakes.first().map(|(at, _)| *at)
    }

    /// Removes and returns the next lease whose check is due.
    pub(crate) fn pop(&mut self, now: Time) -> Option<LeaseId> {
        let (at, _) = self.wakes.first()?;
        if *at > now {
            return None;
        }
        self.wakes.pop_first().map(|(_, lease)| lease)
    }
}
