//! Counts what is exchanged with each peer, for metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use transport::Traffic;
use units::NodeId;

/// The counts of all peers. They outlive the connections, so that they never shrink.
#[derive(Debug, Default)]
pub struct TrafficMeters(Mutex<BTreeMap<NodeId, Arc<TrafficMeter>>>);

/// The counts of one peer.
#[derive(Debug, Default)]
pub struct TrafficMeter {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    send_failures: AtomicU64,
    receive_failures: AtomicU64,
    disconnections: AtomicU64,
}

impl TrafficMeters {
    /// The counts of this peer. Callers keep them for as long as they serve the peer, so that they
    /// need not look them up for each frame.
    pub fn for_peer(&self, peer: NodeId) -> Arc<TrafficMeter> {
        Arc::clone(self.0.lock().entry(peer).or_default())
    }

    /// Drops the counts of a member that is no peer any more.
    pub(crate) fn remove(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
    }

    /// What was exchanged with this peer, if anything ever was.
    pub(crate) fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.0.lock().get(&peer).map(|meter| meter.traffic())
    }
}

impl TrafficMeter {
    /// Counts bytes that are sent.
    pub fn record_sent(&self, bytes: usize) {
        add(&self.sent_bytes, bytes);
    }

    /// Counts bytes that were received.
    pub fn record_received(&self, bytes: usize) {
        add(&self.received_bytes, bytes);
    }

    /// Counts frames, requests or snapshots that were not sent, or may be lost.
    pub(crate) fn record_send_failures(&self, count: usize) {
        add(&self.send_failures, count);
    }

    /// Counts an incoming stream that ended with an error.
    pub fn record_receive_failure(&self) {
        add(&self.receive_failures, 1);
    }

    /// Counts the end of a connection.
    pub(crate) fn record_disconnection(&self) {
        add(&self.disconnections, 1);
    }

    fn traffic(&self) -> Traffic {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Traffic {
            sent_bytes: read(&self.sent_bytes),
            received_bytes: read(&self.received_bytes),
            send_failures: read(&self.send_failures),
            receive_failures: read(&self.receive_failures),
            disconnections: read(&self.disconnections),
        }
    }
}

fn add(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}
