//! Sums of the figures that `Inspect.Top` reports.

use core::ops::AddAssign;

use crate::inspectpb::Traffic;

impl Traffic {
    /// The bytes in both directions.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.received_bytes.saturating_add(self.sent_bytes)
    }
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.received_bytes = self.received_bytes.saturating_add(other.received_bytes);
        self.sent_bytes = self.sent_bytes.saturating_add(other.sent_bytes);
        self.watchers = self.watchers.saturating_add(other.watchers);
    }
}
