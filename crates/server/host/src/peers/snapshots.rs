//! Tracks outgoing snapshot transfers. There are two kinds: Raft snapshots, and copies of the data
//! for a peer that is repairing its damaged store.
//!
//! The transport sends one snapshot at a time to each peer, and its completion report identifies
//! only the peer. This module therefore records the purpose of each transfer.

use std::collections::btree_map::Entry;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use hosting::SnapshotEncoder;
use parking_lot::Mutex;
use state::Published;
use tokio::sync::oneshot;
use transport::{Source, UnreadableSnapshot};
use units::NodeId;
use upkeep::TaskError;

use super::{PeerNetwork, SnapshotPurpose, SnapshotTransfer};

impl PeerNetwork {
    /// Starts sending a snapshot. Returns `false` if another one is being sent to this peer, or if
    /// the member has stopped.
    pub(crate) fn send_snapshot(
        &self,
        to: NodeId,
        (header, content): (Bytes, Box<dyn Source>),
        purpose: SnapshotPurpose,
    ) -> bool {
        let Some(transport) = self.transport() else { return false };
        let transfer = Arc::new(SnapshotTransfer {
            content: Mutex::new(Ok(content)),
            is_urgent: false.into(),
            obsolete_bytes_min: u64::MAX.into(),
        });
        match self.snapshots.lock().entry(to) {
            Entry::Vacant(slot) => slot.insert((purpose, Arc::clone(&transfer))),
            Entry::Occupied(_) => return false,
        };
        transport.send_snapshot(to, header, Box::new(AbortableSnapshotSource(transfer)));
        self.transfer_started.notify_one();
        true
    }

    /// Waits until at least one transfer is running, and returns all running transfers with their
    /// receivers.
    pub(crate) async fn wait_for_transfers(&self) -> Vec<(NodeId, Arc<SnapshotTransfer>)> {
        while self.snapshots.lock().is_empty() {
            self.transfer_started.notified().await;
        }
        self.snapshots
            .lock()
            .iter()
            .map(|(to, (_, transfer))| (*to, Arc::clone(transfer)))
            .collect()
    }

    /// Sends a copy of `state` to a peer that is being repaired, and waits until it has arrived.
    pub(crate) async fn send_copy(
        &self,
        to: NodeId,
        header: Bytes,
        state: &Published,
    ) -> Result<(), TaskError> {
        let (arrival_sender, arrival) = oneshot::channel();
        let content: Box<dyn Source> =
            Box::new(SnapshotEncoder::new(Box::new(state::StateExport::new(state))));
        if !self.send_snapshot(to, (header, content), SnapshotPurpose::Repair(arrival_sender)) {
            return Err(TaskError::Busy);
        }
        if arrival.await == Ok(true) { Ok(()) } else { Err(TaskError::NotArrived) }
    }

    pub(crate) fn is_sending_snapshot(&self, to: NodeId) -> bool {
        self.snapshots.lock().contains_key(&to)
    }

    /// Removes a finished transfer, and returns its purpose.
    pub(crate) fn finish_snapshot(&self, to: NodeId) -> Option<SnapshotPurpose> {
        // Drop the transfer outside the lock, because dropping its data may wait for the thread
        // that produces the data.
        let (purpose, _transfer) = self.snapshots.lock().remove(&to)?;
        Some(purpose)
    }

    /// Aborts all running transfers, because the states that they read keep the engine open.
    pub(crate) fn abort_snapshots(&self) {
        let snapshots = mem::take(&mut *self.snapshots.lock());
        snapshots.into_values().for_each(|(_, transfer)| transfer.abort("the member has stopped"));
    }
}

/// Yields the chunks of a transfer, or an error once the transfer has been aborted.
struct AbortableSnapshotSource(Arc<SnapshotTransfer>);

impl Source for AbortableSnapshotSource {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        self.0
            .content
            .lock()
            .as_mut()
            .map_err(|reason| UnreadableSnapshot((*reason).into()))?
            .next()
    }

    fn is_urgent(&self) -> bool {
        self.0.is_urgent.load(Ordering::Relaxed)
    }
}
