//! Shortens the first election timeout after startup.
//!
//! A member normally waits for a whole election timeout before it concludes that its leader has
//! failed. A starting member has no leader yet, so it need not wait that long. Once it is connected
//! to a majority, it waits just long enough for the heartbeat of an existing leader to arrive.
//! (etcd instead waits for connections to two other members, which in a cluster of three means all
//! of them.)

use std::time::Duration;

use node::Event;
use tokio::time::timeout;
use tracing::info;

use super::PeerNetwork;
use crate::queues::WorkQueues;

/// How long a starting member waits for connections to a majority. Same as in etcd.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The number of heartbeat intervals that remain until the first election. If there is a leader,
/// its heartbeat arrives in this time.
const HEARTBEATS_LEFT: u32 = 2;

/// Waits for connections to a majority, and then shortens the election timeout unless a leader is
/// known.
pub(crate) async fn fast_forward(
    peers: &PeerNetwork,
    queues: &WorkQueues,
    config: &consensus::Config,
) {
    let voters = || peers.latest.published().conf_state.voters.clone();
    let has_majority = || {
        let voters = voters();
        // A single voter campaigns immediately, so there is no timeout to shorten.
        voters.len() > 1 && peers.count_connected(&voters, Duration::ZERO) > voters.len() / 2
    };
    let connected = timeout(WAIT_MAX, peers.wait_for_connections(has_majority)).await;
    if connected.is_ok() && peers.latest.leader_status().leadership.leader.is_none() {
        let connected_peers = peers.count_connected(&voters(), Duration::ZERO).saturating_sub(1);
        let skipped = config.election_timeout.saturating_sub(config.heartbeat * HEARTBEATS_LEFT);
        let ticks = |duration: Duration| duration.div_duration_f64(config.heartbeat).round() as u64;
        info!(
            "local-member-id" = %peers.node,
            "forward-ticks" = ticks(skipped),
            "forward-duration" = ?skipped,
            "election-ticks" = ticks(config.election_timeout),
            "election-timeout" = ?config.election_timeout,
            "active-remote-members" = connected_peers,
            "initialized peer connections; fast-forwarding election ticks"
        );
        queues.post(Event::HastenElection { by: skipped });
    }
}
