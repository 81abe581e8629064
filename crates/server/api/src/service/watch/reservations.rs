//! Tracks the resources that each watcher of a stream reserves: memory from the member's budget,
//! and a slot in its user's watcher limit.
//!
//! A stream forwards each create request to the watch hub, which tracks all watchers of the member,
//! and which creates or rejects the watcher later.

use std::collections::{BTreeMap, VecDeque};

use budget::{Grant, Memory, Purpose};
use tonic::Status;
use watch::{Body, WatchId};

use crate::admission::tenants::WatcherSlot;

/// The memory charged for a watcher in addition to its keys: its entries in the maps of the watch
/// hub and of its stream.
const WATCHER_BYTES: usize = 768;

/// Watchers may use at most half of the budget's working memory. A watcher lives as long as its
/// client wants, so the other half must stay available for requests.
const WATCHER_SHARE_DIVISOR: usize = 2;

/// The reservations of one stream's watchers. `P` is a guard that counts a watcher against its
/// user's limit.
pub(super) struct WatcherReservations<P = WatcherSlot> {
    /// The reservations of watchers that the hub has not created or rejected yet. The hub responds
    /// in request order.
    requested: VecDeque<WatcherReservation<P>>,
    created: BTreeMap<WatchId, WatcherReservation<P>>,
}

struct WatcherReservation<P> {
    _memory: Grant,
    /// `None` after the watcher has ended.
    user_slot: Option<P>,
}

impl<P> Default for WatcherReservations<P> {
    fn default() -> Self {
        Self { requested: VecDeque::new(), created: BTreeMap::new() }
    }
}

impl<P> WatcherReservations<P> {
    /// Reserves memory for a new watcher. Call this just before sending its create request to the
    /// hub.
    pub(super) fn reserve(
        &mut self,
        memory: &Memory,
        key_bytes: usize,
        user_slot: P,
    ) -> Result<(), Status> {
        // The keys count twice, because the hub's range index keeps a copy.
        let grant = charge_watcher(memory, WATCHER_BYTES + 2 * key_bytes)?;
        self.requested.push_back(WatcherReservation { _memory: grant, user_slot: Some(user_slot) });
        Ok(())
    }

    /// Updates the reservations for a response from the hub.
    pub(super) fn handle_response(&mut self, id: WatchId, body: &Body) {
        match body {
            Body::Created => {
                let reservation = self
                    .requested
                    .pop_front()
                    .expect("the hub responds exactly once to each create request");
                self.created.insert(id, reservation);
            }
            Body::Refused(_) => _ = self.requested.pop_front(),
            Body::Canceled => _ = self.created.remove(&id),
            // The hub keeps a compacted watcher until the client cancels it, so release only the
            // user's slot.
            Body::Compacted { .. } => {
                if let Some(reservation) = self.created.get_mut(&id) {
                    drop(reservation.user_slot.take());
                }
            }
            Body::Events(_) | Body::Progress => {}
        }
    }
}

/// Charges a watcher's memory to the budget. Fails if watchers would exceed their share.
pub(crate) fn charge_watcher(memory: &Memory, bytes: usize) -> Result<Grant, Status> {
    let bytes_max = memory.shares().work / WATCHER_SHARE_DIVISOR;
    if memory.used(Purpose::Watcher) + bytes > bytes_max {
        return Err(Status::resource_exhausted(format!(
            "etcdserver: watchers would take more than {bytes_max} bytes, their share of \
             --memory-limit"
        )));
    }
    // Charge unconditionally: clients do not retry a rejected watcher, so a burst of other work
    // must not cause a rejection.
    Ok(memory.charge(Purpose::Watcher, bytes))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tonic::Code;
    use units::Revision;
    use watch::WatchRejection;

    use super::*;

    #[test]
    fn a_watcher_counts_until_it_ends() {
        let memory = Memory::new(512 << 20);
        let user = Arc::new(());
        let mut reservations = WatcherReservations::default();
        for _ in 0..4 {
            reservations.reserve(&memory, 0, Arc::clone(&user)).unwrap();
        }
        reservations.handle_response(WatchId(-1), &Body::Refused(WatchRejection::EmptyRange));
        for id in 0..3 {
            reservations.handle_response(WatchId(id), &Body::Created);
        }
        reservations.handle_response(WatchId(0), &Body::Canceled);
        reservations.handle_response(WatchId(1), &Body::Compacted { revision: Revision(5) });
        assert_eq!(
            (Arc::strong_count(&user), memory.used(Purpose::Watcher)),
            (2, 2 * WATCHER_BYTES)
        );
        drop(reservations);
        assert_eq!((Arc::strong_count(&user), memory.used(Purpose::Watcher)), (1, 0));
    }

    #[test]
    fn events_buffered_for_other_clients_do_not_cause_a_watcher_to_be_rejected() {
        let memory = Memory::new(512 << 20);
        let _waiting = memory.charge(Purpose::Watch, memory.shares().work);
        assert!(WatcherReservations::default().reserve(&memory, 10, ()).is_ok());
    }

    #[test]
    fn watchers_leave_memory_for_requests() {
        let memory = Memory::new(512 << 20);
        let mut reservations = WatcherReservations::default();
        let rejection =
            (0..512).find_map(|_| reservations.reserve(&memory, 1 << 20, ()).err()).unwrap();
        assert_eq!(rejection.code(), Code::ResourceExhausted);
        assert!(memory.try_take(Purpose::Request, 1 << 20).is_ok());
    }
}
