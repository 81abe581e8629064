//! The log lines of transfers of leadership.

use std::time::{Duration, Instant};

use tracing::{info, warn};
use units::NodeId;

use crate::latest::LatestState;

/// Logs that this member begins to transfer its leadership. Returns the time.
pub(crate) fn log_starting(node: NodeId, to: NodeId) -> Instant {
    info!(
        "local-member-id" = %node,
        "current-leader-member-id" = %node,
        "transferee-member-id" = %to,
        "leadership transfer starting"
    );
    Instant::now()
}

/// Logs that the other member leads.
pub(crate) fn log_finished(node: NodeId, to: NodeId, began: Instant) {
    info!(
        "local-member-id" = %node,
        "old-leader-member-id" = %node,
        "new-leader-member-id" = %to,
        "took" = go::format_duration(began.elapsed()),
        "leadership transfer finished"
    );
}

/// Logs that this member transfers its leadership, because its log has not been synced for `lag`.
pub(crate) fn log_stalled(node: NodeId, to: NodeId, lag: Duration) {
    warn!(
        "local-member-id" = %node,
        "transferee-member-id" = %to,
        "lag" = go::format_duration(lag),
        "the log's disk stalls; transferring leadership"
    );
}

/// Logs that a leader stops without a successor.
pub(crate) fn log_failed(node: NodeId, error: &str) {
    warn!("local-member-id" = %node, "error" = error, "leadership transfer failed");
}

/// Logs why a member that stops has no voter to which it could transfer leadership.
pub(crate) fn log_skipped(latest: &LatestState) {
    let (node, leader) = (latest.identity.node, latest.leader_status().leadership.leader);
    let reason = if leader != Some(node) {
        "; local server is not leader"
    } else if latest.published().members.voters() <= 1 {
        " for single voting member cluster"
    } else {
        return log_failed(node, "etcdserver: unhealthy cluster");
    };
    info!(
        "local-member-id" = %node,
        "current-leader-member-id" = %leader.unwrap_or(NodeId(0)),
        "skipped leadership transfer{reason}"
    );
}
