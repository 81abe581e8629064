//! Per-peer traffic counters, for metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use transport::Traffic;
use units::NodeId;

/// The counters of all peers. They outlive connections, so that they never decrease.
#[derive(Debug, Default)]
pub struct TrafficMeters(Mutex<BTreeMap<NodeId, Arc<TrafficMeter>>>);

/// The traffic counters of one peer.
#[derive(Debug, Default)]
pub struct TrafficMeter {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    send_failures: AtomicU64,
    receive_failures: AtomicU64,
    disconnections: AtomicU64,
}

impl TrafficMeters {
    /// Returns a peer's counters, and creates them if necessary. Callers hold on to the result
    /// while they serve the peer, to avoid a lookup for each frame.
    pub fn for_peer(&self, peer: NodeId) -> Arc<TrafficMeter> {
        Arc::clone(self.0.lock().entry(peer).or_default())
    }

    /// Drops the counters of a member that is no longer a peer.
    pub(crate) fn remove(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
    }

    /// Returns the current values of a peer's counters, if it has any.
    pub(crate) fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.0.lock().get(&peer).map(|meter| meter.traffic())
    }
}

impl TrafficMeter {
    /// Counts sent bytes.
    pub fn record_sent(&self, bytes: usize) {
        add(&self.sent_bytes, bytes);
    }

    /// Counts received bytes.
    pub fn record_received(&self, bytes: usize) {
        add(&self.received_bytes, bytes);
    }

    /// Counts frames, requests or snapshots that were not sent, or may have been lost.
    pub(crate) fn record_send_failures(&self, count: usize) {
        add(&self.send_failures, count);
    }

    /// Counts an incoming stream that ended with an error.
    pub fn record_receive_failure(&self) {
        add(&self.receive_failures, 1);
    }

    /// Counts a disconnection.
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
