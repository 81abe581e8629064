//! The reasons why a running member stops.

use alloc::boxed::Box;
use alloc::string::{String, ToString};

use consensus::Loss;
use units::{Index, NodeId, Position};

use crate::fencing::TimelineRecord;

/// The suffix of the error message of a member whose log is outdated.
const OUTDATED_LOG_SUFFIX: &str = "its data directory is an old copy or was emptied";

/// Why a member has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// An invariant is broken. The text is the panic message.
    #[error("a bug: {0}")]
    Bug(String),
    /// The member's data directory was wiped: it has the log of a new bootstrap member, but a peer
    /// knows that it has run before.
    #[error(
        "member {own} has already been bootstrapped, as member {witness} knows: \
         {OUTDATED_LOG_SUFFIX}"
    )]
    Emptied {
        /// This member.
        own: NodeId,
        /// The peer that knows that this member has run before.
        witness: NodeId,
    },
    /// The storage engine failed, or its data cannot be trusted.
    #[error("the engine failed: {0}")]
    Engine(backend::Fault),
    /// The leader's log contradicts entries that this member has committed.
    #[error(
        "this member has committed index {} of term {}, but the leader {leader} has index {} of \
         term {}: the other members have lost acknowledged writes, or were restored from a \
         snapshot; this member's data is unchanged, and etcdutl snapshot save --data-dir saves \
         it; to keep the cluster's data instead, remove this member, and add it again with an \
         empty data directory",
        .committed.index, .committed.term, .seen.index, .seen.term
    )]
    ForeignHistory {
        /// The leader.
        leader: NodeId,
        /// The position that this member has committed.
        committed: Position,
        /// The conflicting position in the leader's log.
        seen: Position,
    },
    /// The journal lacks entries that it has acknowledged.
    #[error("the journal's database has lost acknowledged entries: {0}")]
    JournalLoss(Loss),
    /// This member has converted its etcd data directory for a mixed cluster, but a majority has
    /// converted for an etcdd-only cluster.
    #[error(
        "a majority of the voters has left etcd for an etcdd-only cluster, so this member needs a \
         copy of their data"
    )]
    PeersAreEtcddOnly,
    /// The Raft log failed, or its data cannot be trusted.
    #[error("the raft log failed: {0}")]
    Log(raftlog::Fault),
    /// The log and the engine are each intact, but inconsistent with each other. The text says how.
    #[error("the raft log does not fit the engine: {0}")]
    LogAndEngineMismatch(String),
    /// The log lacks entries that the member has acknowledged to a leader. It may also lack votes
    /// that the member has cast.
    #[error(
        "this member has acknowledged index {index} to the leader {leader}, but its raft log does \
         not show that: {OUTDATED_LOG_SUFFIX}"
    )]
    LostAcknowledgedEntries {
        /// The leader.
        leader: NodeId,
        /// The acknowledged index.
        index: Index,
    },
    /// The cluster is a mixed cluster with etcd, but the transport lacks etcd's peer protocol.
    #[error(
        "the cluster is mixed, but this member's transport does not speak etcd's peer \
         protocol; use --peer-transport grpc in a build with the feature transport-etcd, until \
         `etcdctl migrate finish` has run"
    )]
    NoTransportForEtcd,
    /// Another running member of the same journal has one of this member's peer URLs.
    #[error(
        "the running member {holder} already advertises the peer URL {urls}; give each member its \
         own --initial-advertise-peer-urls"
    )]
    PeerUrlTaken {
        /// The other member.
        holder: NodeId,
        /// The other member's peer URLs.
        urls: String,
    },
    /// The member was removed from the cluster. With a journal, the leader may have removed it for
    /// being unresponsive.
    #[error("the member was removed from the cluster")]
    Removed,
    /// The member was asked to stop.
    #[error("the member was asked to stop")]
    Requested,
    /// The member considers itself the only voter, but its cluster has another leader.
    #[error(
        "this member has run as the only voter, but member {leader} has another history of the \
         cluster, so this data directory was rolled back or restored; to keep the other members' \
         data, save this member's own writes with etcdutl snapshot save --data-dir, remove this \
         member, and add it again with an empty data directory; to keep only this member's data, \
         stop the others for good, and start it once with --force-new-cluster"
    )]
    RivalLeader {
        /// The other leader, or a learner that has received entries from that leader.
        leader: NodeId,
    },
    /// The log ends before the member's high-water mark, an index that it is known to have synced.
    #[error(
        "the raft log ends at index {last}, but this member had synced index {synced}: restore the \
         newest log, or set --wal-dir to its directory; if it is lost, start with --auto-repair \
         while the other members run, or accept the loss with --force-new-cluster"
    )]
    StaleLog {
        /// The high-water mark.
        synced: Index,
        /// The last index of the log.
        last: Index,
    },
    /// This release, one of its components, or the member's data is incompatible with the cluster.
    /// The text says why.
    #[error("{0}")]
    Unfit(String),
    /// The member is fenced: it must not run again, because its cluster was replaced by a restore
    /// or by `--force-new-cluster` on another member. The record has the details.
    #[error("{}", .0.fence().map(ToString::to_string).unwrap_or_default())]
    Fenced(Box<TimelineRecord>),
    /// This start and the previous one both had `--force-new-cluster`, and no other voter has
    /// responded in time. The member restarts to force a new cluster.
    #[error("no other voter has responded, so the next start with --force-new-cluster forces")]
    ForceDue,
    /// The member has bootstrapped without data, but the given peer was restored from a snapshot.
    #[error(
        "member {0} was restored from a snapshot, but this member has started empty; move its \
         data directory away; then restore the same snapshot here if that cluster has not served \
         yet, or else remove this member, and add it again"
    )]
    NotRestored(NodeId),
}

impl From<backend::Fault> for StopReason {
    fn from(fault: backend::Fault) -> Self {
        Self::Engine(fault)
    }
}

impl From<raftlog::Fault> for StopReason {
    fn from(fault: raftlog::Fault) -> Self {
        Self::Log(fault)
    }
}

impl From<state::Halt> for StopReason {
    fn from(halt: state::Halt) -> Self {
        match halt {
            state::Halt::Fault(fault) => Self::Engine(fault),
            incompatible @ (state::Halt::Incompatible { .. } | state::Halt::TooOld { .. }) => {
                Self::Unfit(incompatible.to_string())
            }
        }
    }
}
