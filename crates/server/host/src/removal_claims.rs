//! The peers that have refused this member as a removed one.

use std::collections::BTreeSet;
use std::mem;

use parking_lot::Mutex;
use tokio::sync::Notify;
use units::NodeId;

/// Collects claims that the member was removed, so that its owner can check their timelines.
#[derive(Debug, Default)]
pub struct RemovalClaims {
    peers: Mutex<BTreeSet<NodeId>>,
    added: Notify,
}

impl RemovalClaims {
    /// Waits for a claim, and returns the peers that have made one since the last call.
    pub async fn next(&self) -> BTreeSet<NodeId> {
        self.added.notified().await;
        mem::take(&mut self.peers.lock())
    }

    pub(crate) fn add(&self, peer: NodeId) {
        self.peers.lock().insert(peer);
        self.added.notify_one();
    }
}
