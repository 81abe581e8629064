//! Arithmetic on the traffic statistics that `Inspect.Top` reports.

use core::ops::AddAssign;

use crate::inspectpb::Traffic;

impl Traffic {
    /// Returns the sum of the bytes received and sent.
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
