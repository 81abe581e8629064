//! Measures the round-trip time to each peer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::PeerNetwork;
use crate::monitoring::Metrics;

/// How often each peer is probed. Same as in etcd.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);

/// Periodically times a version request to each connected peer. Peers respond to that request
/// immediately, so its latency is the round-trip time. Never returns.
pub(crate) async fn run(peers: &Arc<PeerNetwork>, metrics: &Arc<Metrics>) {
    loop {
        // Clone only the member list. The whole published state would keep an old engine view open
        // during the sleep.
        let members = Arc::clone(&peers.latest.published().members);
        // If members get a new ID at each start, drop the metrics of old IDs, so that they do not
        // accumulate.
        if peers.latest.policy.members_self_register {
            metrics.round_trips.lock().retain(|id, _| members.current.contains_key(id));
        }
        let mut requests = JoinSet::new();
        for &id in
            members.current.keys().filter(|id| **id != peers.node && peers.is_connected(**id))
        {
            let peers = Arc::clone(peers);
            let metrics = Arc::clone(metrics);
            requests.spawn(async move {
                let started = Instant::now();
                if peers.version_of(id).await.is_some() {
                    metrics.note_round_trip(id, started.elapsed());
                }
            });
        }
        while requests.join_next().await.is_some() {}
        ticks::wait(PROBE_INTERVAL).await;
    }
}
