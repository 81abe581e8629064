//! How a connecting member introduces itself, and why it may be refused.

use transport::Lane;
use units::{ClusterId, NodeId};

use crate::Options;

/// What a member sends first when it connects to another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHello {
    /// The cluster that both must belong to.
    pub cluster: ClusterId,
    /// The member that connects: the caller.
    pub from: NodeId,
    /// The member that the caller wants to reach.
    pub to: NodeId,
    /// The URLs at which the caller listens for peers.
    pub urls: Vec<String>,
}

impl PeerHello {
    /// The introduction of this member to the member `to`.
    #[must_use]
    pub fn new(options: &Options, to: NodeId) -> Self {
        Self { cluster: options.cluster, from: options.id, to, urls: options.urls.clone() }
    }
}

/// Why a caller is refused.
///
/// The texts are etcd's where etcd has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloRejection {
    /// The caller belongs to another cluster.
    #[error("cluster ID mismatch")]
    ClusterMismatch,
    /// The caller wants to reach another member.
    #[error("cannot process message to mismatch member")]
    MemberMismatch,
    /// The caller was removed from this cluster.
    #[error("cannot process message from removed member")]
    Removed,
    /// The caller is not known here, and it has no URL for answers or there are too many such
    /// callers.
    #[error("the sender is unknown")]
    UnknownSender,
}

impl HelloRejection {
    /// All refusals.
    pub const ALL: [Self; 4] =
        [Self::ClusterMismatch, Self::MemberMismatch, Self::Removed, Self::UnknownSender];
}

/// The name of a lane in messages and in the log.
#[must_use]
pub fn lane_name(lane: Lane) -> &'static str {
    match lane {
        Lane::Heartbeat => "heartbeat",
        Lane::Append => "append",
        Lane::Bulk => "bulk",
    }
}
