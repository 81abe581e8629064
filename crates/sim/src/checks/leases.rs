//! Checks that no lease expires early by the clock of the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use units::{NodeId, Time};

use super::{Violation, ensure};

/// The earliest time at which a leader may expire each lease; empty on other members.
#[derive(Debug, Default)]
pub(crate) struct LeaseDeadlines {
    until: BTreeMap<i64, Time>,
}

impl LeaseDeadlines {
    /// The lease must last at least this long from now on.
    pub(crate) fn renewed(&mut self, now: Time, lease: i64, ttl_s: i64) {
        let ttl = Duration::from_secs(ttl_s.unsigned_abs());
        self.until.insert(lease, now + ttl);
    }

    /// The member's clock is set back. Its state machine may learn of the leadership after that,
    /// and then computes all deadlines again.
    pub(crate) fn set_back(&mut self, span: Duration) {
        for until in self.until.values_mut() {
            *until = *until - span;
        }
    }

    /// The member is not the leader any more, so its clock does not count.
    pub(crate) fn demoted(&mut self) {
        self.until.clear();
    }

    /// Checks a lease that the leader has found expired.
    pub(crate) fn expired(&self, node: NodeId, now: Time, lease: i64) -> Result<(), Violation> {
        let until = self.until.get(&lease).copied().unwrap_or_default();
        ensure!(
            now >= until,
            "{node} expires lease {lease} at {:?} of its clock, but it lasts until {:?}",
            now.0,
            until.0
        );
        Ok(())
    }
}
