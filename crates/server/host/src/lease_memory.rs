//! Charges leases to the memory budget. Unlike keys, all leases are held in memory.

use budget::{Grant, Memory, Purpose};
use parking_lot::Mutex;

/// The memory that one lease takes on the leader, assuming that the nodes of the maps are half
/// full. Followers are charged the same, because each of them can become the leader.
const LEASE_BYTES: usize = 256;

/// The share of the memory budget that the current leases occupy.
pub(crate) struct LeaseMemory {
    grant: Mutex<Grant>,
    /// The maximum charge for all leases together. More leases than that can exist, if they come
    /// from a restore or were granted through a member with a higher limit. The excess is not
    /// charged, because that could leave no memory for requests.
    bytes_max: usize,
}

impl LeaseMemory {
    pub(crate) fn new(memory: &Memory, lease_count: usize) -> Self {
        let grant = Mutex::new(memory.charge(Purpose::Lease, 0));
        let this = Self { grant, bytes_max: memory.lease_bytes_max() };
        this.set_lease_count(lease_count);
        this
    }

    /// Updates the charge for the current number of leases.
    pub(crate) fn set_lease_count(&self, lease_count: usize) {
        self.grant.lock().resize(self.bytes_max.min(lease_count * LEASE_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_beyond_their_share_leave_memory_for_requests() {
        let memory = Memory::new(256 << 20);
        let _leases = LeaseMemory::new(&memory, 10_000_000);
        assert_eq!(memory.used(Purpose::Lease), memory.lease_bytes_max());
        assert!(memory.try_take(Purpose::Request, 4 << 20).is_ok());
    }
}
