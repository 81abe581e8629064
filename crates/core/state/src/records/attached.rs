//! Tracks the log index at which each lease last gained a key, so that permission checks for a
//! lease can be cached.

use alloc::boxed::Box;
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};

use units::{Index, LeaseId};

/// The number of slots. They take 128 KiB. With 10,000 leases, most leases have their own slot.
const SLOTS: usize = 1 << 14;

/// The index at which each lease last gained a key, in a fixed-size hash table. Until a lease gains
/// another key, a permission check of all its keys stays valid.
///
/// All versions of the state that readers can see share one table. A reader of an older state may
/// therefore see a newer index, and repeat a check unnecessarily. The same happens if leases share
/// a slot.
pub(crate) struct LastAttached(Box<[AtomicU64]>);

impl LastAttached {
    /// Creates a table in which every lease counts as having gained a key at `applied`, because
    /// nothing is known about earlier entries.
    pub(crate) fn new(applied: Index) -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(applied.0)).collect())
    }

    /// Records that a lease gains a key at `index`. Call this before the state at that index is
    /// published to readers, so that every reader of that state sees the update.
    pub(crate) fn record(&self, id: LeaseId, index: Index) {
        self.slot(id).store(index.0, Ordering::Relaxed);
    }

    /// Returns whether the lease may have gained a key after `index`.
    pub(crate) fn has_new_keys_since(&self, id: LeaseId, index: Index) -> bool {
        self.slot(id).load(Ordering::Relaxed) > index.0
    }

    fn slot(&self, LeaseId(id): LeaseId) -> &AtomicU64 {
        let slots = self.0.len() as u64;
        let slot = usize::try_from(id.cast_unsigned() % slots);
        &self.0[slot.expect("a slot number is below SLOTS, so it fits into a usize")]
    }
}

impl fmt::Debug for LastAttached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attached").finish_non_exhaustive()
    }
}
