//! At which index leases have last got a key.

use alloc::boxed::Box;
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};

use units::{Index, LeaseId};

/// The number of slots. They take 128 KiB. With 10,000 leases, most leases have their own slot.
const SLOTS: usize = 1 << 14;

/// At which index each lease has last got a key. As long as a lease gets no other key, a check of
/// all of its keys need not be repeated.
///
/// All published states share this. A reader of an older state may therefore learn of newer keys,
/// and then makes a check that it does not need. The same happens if leases share a slot.
pub(crate) struct LastAttached(Box<[AtomicU64]>);

impl LastAttached {
    /// Nothing is known about the time before this index.
    pub(crate) fn new(applied: Index) -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(applied.0)).collect())
    }

    /// Records that a lease gets a key. Call this before the state at that index is published.
    /// Every reader of that state then knows it.
    pub(crate) fn record(&self, id: LeaseId, at: Index) {
        self.slot(id).store(at.0, Ordering::Relaxed);
    }

    /// Whether the lease may have got a key after this index.
    pub(crate) fn has_new_keys_since(&self, id: LeaseId, index: Index) -> bool {
        self.slot(id).load(Ordering::Relaxed) > index.0
    }

    fn slot(&self, LeaseId(id): LeaseId) -> &AtomicU64 {
        let slots = self.0.len() as u64;
        let slot = usize::try_from(id.cast_unsigned() % slots);
        &self.0[slot.expect("there are few slots")]
    }
}

impl fmt::Debug for LastAttached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attached").finish_non_exhaustive()
    }
}
