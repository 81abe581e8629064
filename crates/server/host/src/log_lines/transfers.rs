//! Logs leadership transfers, mostly with etcd's wording.

use std::time::{Duration, Instant};

use tracing::{info, warn};
use units::NodeId;

use crate::latest::LatestState;

/// Logs the start of a leadership transfer. Returns the start time.
pub(crate) fn log_starting(node: NodeId, transferee: NodeId) -> Instant {
    info!(
        "local-member-id" = %node,
        "current-leader-member-id" = %node,
        "transferee-member-id" = %transferee,
        "leadership transfer starting"
    );
    Instant::now()
}

/// Logs that the transferee has become the leader.
pub(crate) fn log_finished(node: NodeId, transferee: NodeId, started: Instant) {
    info!(
        "local-member-id" = %node,
        "old-leader-member-id" = %node,
        "new-leader-member-id" = %transferee,
        "took" = go::format_duration(started.elapsed()),
        "leadership transfer finished"
    );
}

/// Logs that this member transfers leadership because a log sync has stalled for `lag`.
pub(crate) fn log_stalled(node: NodeId, transferee: NodeId, lag: Duration) {
    warn!(
        "local-member-id" = %node,
        "transferee-member-id" = %transferee,
        "lag" = go::format_duration(lag),
        "the log's disk stalls; transferring leadership"
    );
}

/// Logs that a stopping leader could not transfer leadership.
pub(crate) fn log_failed(node: NodeId, error: &str) {
    warn!("local-member-id" = %node, "error" = error, "leadership transfer failed");
}

/// Logs why a stopping member does not attempt a leadership transfer.
pub(crate) fn log_skipped(latest: &LatestState) {
    let node = latest.identity.node;
    let leader = latest.leader_status().leadership.leader;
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
