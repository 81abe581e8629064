//! Collects the peers that have rejected this member's connections, claiming that it was removed
//! from the cluster.

use std::collections::BTreeSet;
use std::mem;

use parking_lot::Mutex;
use tokio::sync::Notify;
use units::NodeId;

/// The peers that claim that this member was removed. The code that started the member verifies
/// each claim, because a claim is wrong if the peer is on another timeline.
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
