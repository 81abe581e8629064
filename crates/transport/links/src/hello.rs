//! The handshake between members: the identity that a connecting member sends, and the reasons for
//! rejecting it.

use transport::Lane;
use units::{ClusterId, NodeId};

use crate::Options;

/// The identity that a member sends when it connects to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHello {
    /// The cluster to which both members must belong.
    pub cluster: ClusterId,
    /// The connecting member, which is called the caller.
    pub from: NodeId,
    /// The member that the caller wants to reach.
    pub to: NodeId,
    /// The caller's peer URLs.
    pub urls: Vec<String>,
}

impl PeerHello {
    /// Creates this member's hello to the member `to`.
    #[must_use]
    pub fn new(options: &Options, to: NodeId) -> Self {
        Self { cluster: options.cluster, from: options.id, to, urls: options.urls.clone() }
    }
}

/// Why a caller's [`PeerHello`] is rejected.
///
/// The error messages match etcd's, where it has one.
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
    /// The caller is not in the peer list, and either it sent no URL at which to reach it, or there
    /// are too many unlisted callers already.
    #[error("the sender is unknown")]
    UnknownSender,
}

impl HelloRejection {
    /// All rejection reasons.
    pub const ALL: [Self; 4] =
        [Self::ClusterMismatch, Self::MemberMismatch, Self::Removed, Self::UnknownSender];
}

/// Returns a lane's name, as used on the wire and in logs.
#[must_use]
pub fn lane_name(lane: Lane) -> &'static str {
    match lane {
        Lane::Heartbeat => "heartbeat",
        Lane::Append => "append",
        Lane::Bulk => "bulk",
    }
}
