//! Counts what is exchanged with each peer, for metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use transport::Traffic;
use units::NodeId;

/// The counts of all peers. They outlive the connections, so that they never shrink.
#[derive(Debug, Default)]
pub struct Meters(Mutex<BTreeMap<NodeId, Arc<Meter>>>);

/// The counts of one peer.
#[derive(Debug, Default)]
pub struct Meter {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    send_failures: AtomicU64,
    receive_failures: AtomicU64,
    disconnections: AtomicU64,
}

impl Meters {
    /// The counts of this peer. Callers keep them for as long as they serve the peer, so that they
    /// need not look them up for each frame.
    pub fn of(&self, peer: NodeId) -> Arc<Meter> {
        Arc::clone(self.0.lock().entry(peer).or_default())
    }

    /// Drops the counts of a member that is no peer any more.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
    }

    /// What was exchanged with this peer, if anything ever was.
    pub(crate) fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.0.lock().get(&peer).map(|meter| meter.traffic())
    }
}

impl Meter {
    /// Counts bytes that are sent.
    pub fn sent(&self, bytes: usize) {
        add(&self.sent_bytes, bytes);
    }

    /// Counts bytes that were received.
    pub fn received(&self, bytes: usize) {
        add(&self.received_bytes, bytes);
    }

    /// Counts frames, requests or snapshots that were not sent, or may be lost.
    pub(crate) fn lost(&self, count: usize) {
        add(&self.send_failures, count);
    }

    /// Counts an incoming stream that ended with an error.
    pub fn broken(&self) {
        add(&self.receive_failures, 1);
    }

    /// Counts the end of a connection.
    pub(crate) fn disconnected(&self) {
        add(&self.disconnections, 1);
    }

    fn traffic(&self) -> Traffic {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        Traffic {
            sent_bytes: read(&self.sent_bytes),
            received_bytes: read(&self.received_bytes),
            send_failures: read(&self.send_failures),
            receive_failures: read(&self.receive_failures),
            disconnections: read(&self.disconnections),
        }
    }
}

fn add(count: &AtomicU64, more: usize) {
    count.fetch_add(more as u64, Ordering::Relaxed);
}
