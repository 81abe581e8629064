//! Sends snapshots for the node, and copies for repairs. A transport sends one at a time to each
//! peer, and its report does not say which one has ended.

use std::collections::btree_map::Entry;

use bytes::Bytes;
use state::Published;
use tokio::sync::oneshot;
use units::NodeId;
use upkeep::TaskError;

use super::{Peers, SnapshotPurpose};
use crate::content::Export;

impl Peers {
    /// Begins to send a snapshot, unless another one is sent to this peer or the member has
    /// stopped. Returns whether it has begun.
    pub(crate) fn send_snapshot(
        &self,
        to: NodeId,
        (header, records): (Bytes, state::Export),
        purpose: SnapshotPurpose,
    ) -> bool {
        let Some(transport) = self.transport() else { return false };
        match self.snapshots.lock().entry(to) {
            Entry::Vacant(free) => free.insert(purpose),
            Entry::Occupied(_) => return false,
        };
        transport.send_snapshot(to, header, Box::new(Export::new(Box::new(records))));
        true
    }

    /// Sends the copy of a repair, and waits until it has arrived.
    pub(crate) async fn send_copy(
        &self,
        to: NodeId,
        header: Bytes,
        state: &Published,
    ) -> Result<(), TaskError> {
        let (report, arrived) = oneshot::channel();
        // If the transfer does not begin, the channel is closed.
        self.send_snapshot(
            to,
            (header, state::Export::new(state)),
            SnapshotPurpose::Repair(report),
        );
        if arrived.await == Ok(true) { Ok(()) } else { Err(TaskError::NotArrived) }
    }

    /// Records the end of a transfer, and returns what it was for.
    pub(crate) fn snapshot_ended(&self, to: NodeId) -> Option<SnapshotPurpose> {
        self.snapshots.lock().remove(&to)
    }
}
