//! Measures the round trip to each peer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::PeerNetwork;
use crate::monitoring::Metrics;

/// How often each peer is asked. etcd's value.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);

/// Asks all connected peers for their version regularly, and measures how long the answers take.
/// Peers answer this question at once. Does not return.
pub(crate) async fn run(peers: &Arc<PeerNetwork>, metrics: &Arc<Metrics>) {
    loop {
        // Only this is cloned, because the whole published state would keep an old view of the
        // engine open during the sleep.
        let members = Arc::clone(&peers.latest.published().members);
        if peers.latest.policy.members_self_register {
            metrics.round_trips.lock().retain(|id, _| members.current.contains_key(id));
        }
        let mut requests = JoinSet::new();
        for &id in
            members.current.keys().filter(|id| **id != peers.node && peers.is_connected(**id))
        {
            let (peers, metrics) = (Arc::clone(peers), Arc::clone(metrics));
            requests.spawn(async move {
                let began = Instant::now();
                if peers.version_of(id).await.is_some() {
                    metrics.note_round_trip(id, began.elapsed());
                }
            });
        }
        while requests.join_next().await.is_some() {}
        sleep(PROBE_INTERVAL).await;
    }
}
