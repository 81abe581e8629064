//! The outputs of a node: actions that its caller must perform.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Body, Leadership, Marker, WriteTicket};
use units::{Entry, HardState, Index, NodeId, Term};

use crate::{SpoolTicket, Ticket};

/// An action that the node's caller must perform.
///
/// Effects for the same target (the log, the state machine or a peer) must be performed in order.
/// Different targets need not wait for each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// This member is the only voter in its configuration, yet another member is the leader, so the
    /// cluster's history has forked. The member must stop, and must not restart automatically.
    RivalLeader {
        /// The other leader, or a learner that has received that leader's entries.
        leader: NodeId,
    },
    /// Write to the log. Report [`Event::Persisted`](crate::Event::Persisted), once for all writes
    /// that became durable together.
    Append {
        /// Identifies the write. Each ticket is higher than the previous one.
        ticket: WriteTicket,
        /// Contiguous entries; may be empty.
        entries: Vec<Entry>,
        /// The new hard state, if it changed.
        hard_state: Option<HardState>,
        /// Whether a message or a decision is waiting for this write to become durable. If not, the
        /// write may be deferred until the next one with `sync`.
        sync: bool,
    },
    /// Apply the entries to the state machine. Report [`Event::Applied`](crate::Event::Applied).
    Apply {
        /// At least one entry. They follow the entries of the previous `Apply` without a gap.
        entries: Vec<Entry>,
    },
    /// Delete a received snapshot that is not needed.
    DiscardSnapshot {
        /// The snapshot.
        spool: SpoolTicket,
    },
    /// Drop the snapshot that was taken for a peer, without sending it.
    ForgoSnapshot {
        /// The peer.
        to: NodeId,
    },
    /// This leader has started a leadership transfer, because its log writes are stalled. The
    /// caller only needs to report it.
    HandingOver {
        /// The voter that should become leader.
        to: NodeId,
        /// How long the oldest unsynced entry has been waiting for this member's disk.
        lag: Duration,
    },
    /// Install the snapshot in the engine, and then reset the log to continue after it. When both
    /// are durable, report [`Event::SnapshotInstalled`](crate::Event::SnapshotInstalled). Until
    /// then, the node emits no `Apply`, no `Trim` and no `Append` with entries.
    InstallSnapshot {
        /// The received snapshot.
        spool: SpoolTicket,
        /// The position at which the snapshot was taken, and its configuration.
        marker: Marker,
    },
    /// This member is the leader and has applied the first entry of its term, and hence all entries
    /// of earlier terms. Leader-only tasks may start.
    LeaderReady {
        /// The leader's term.
        term: Term,
    },
    /// The leader's log conflicts with an entry that this member has committed. Stop immediately,
    /// without changing any data. The node ignores all further peer messages.
    ForeignHistory {
        /// The leader.
        leader: NodeId,
        /// This member's last committed position.
        committed: units::Position,
        /// The conflicting position in the leader's log.
        seen: units::Position,
    },
    /// The term, its leader or this member's role has changed.
    Leadership(Leadership),
    /// The log lacks entries that this member has acknowledged, so the member may have lost votes
    /// too. Stop immediately. The node ignores all further peer messages.
    Outdated {
        /// The leader that has received the acknowledgement.
        leader: NodeId,
        /// An index that was acknowledged.
        index: Index,
    },
    /// Serve the read from the currently published state, or from any later one.
    ReadDone {
        /// The ticket of the read.
        ticket: Ticket,
    },
    /// Read entries from the log. Report [`Event::EntriesRead`](crate::Event::EntriesRead).
    ReadLog {
        /// The index of the first entry.
        first: Index,
        /// The index of the last entry that is needed.
        last: Index,
        /// Read at most this many bytes, but at least one entry.
        bytes_max: usize,
    },
    /// A request was rejected.
    Refused {
        /// The ticket of the proposal, read or transfer.
        ticket: Ticket,
        /// The reason.
        why: NodeRejection,
    },
    /// This member was removed from the cluster. Send the queued messages, then stop.
    Removed,
    /// Send a frame to a peer. Delivery is not guaranteed.
    Send {
        /// The peer.
        to: NodeId,
        /// The traffic class of the frame.
        lane: Lane,
        /// The encoded message.
        frame: Bytes,
    },
    /// Send the snapshot that was taken for the peer. Report
    /// [`Event::SnapshotSent`](crate::Event::SnapshotSent).
    SendSnapshot {
        /// The peer.
        to: NodeId,
        /// The encoded message that precedes the snapshot's content.
        header: Bytes,
    },
    /// Take a consistent snapshot for the peer. Report
    /// [`Event::SnapshotTaken`](crate::Event::SnapshotTaken) on success, and
    /// [`Event::SnapshotSent`](crate::Event::SnapshotSent) on failure.
    SnapshotWanted {
        /// The peer.
        to: NodeId,
    },
    /// Trim the log: discard its entries up to and including the marker. Report
    /// [`Event::Trimmed`](crate::Event::Trimmed).
    Trim {
        /// The last position to discard, and the configuration at that position.
        marker: Marker,
    },
}

/// Why a request was rejected. A rejected proposal is never applied, unless the reason is
/// [`OutcomeUnknown`](Self::OutcomeUnknown).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeRejection {
    /// The target of a leadership transfer is not a voter.
    #[error("the member cannot become leader")]
    BadTransferee,
    /// The read needs entries that this member cannot store, because its disk is full. Another
    /// member may be able to serve it.
    #[error("the disk has no room for the newest entries")]
    Behind,
    /// The leader changed during the request, and the client may retry it. The node does not reject
    /// reads for this reason, but retries them itself.
    #[error("another leader was elected")]
    LeaderChanged,
    /// Leadership cannot be transferred, because this member knows no leader.
    #[error("no leader is known")]
    NoLeader,
    /// This member's disk is too full to accept commands, see [`Intake`](crate::Intake).
    #[error("the disk is full")]
    NoSpace,
    /// Only the leader can serve this request.
    #[error("this member does not lead")]
    NotLeader,
    /// The proposal may have been applied, or may be applied later. Either a snapshot has replaced
    /// the entries that would show the outcome, or the proposal was forwarded to a deposed leader
    /// that may still pass it on to a later term.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
    /// This member is not part of the cluster.
    #[error("this member is not part of the cluster")]
    Removed,
    /// Too many requests are already waiting: in this node, for a quorum, or for the state machine.
    #[error("too many requests")]
    TooManyRequests,
    /// The leader is transferring its leadership.
    #[error("leadership is being handed over")]
    Transferring,
}

impl From<consensus::Refused> for NodeRejection {
    fn from(refused: consensus::Refused) -> Self {
        match refused {
            consensus::Refused::BadTransferee => Self::BadTransferee,
            consensus::Refused::NoLeader => Self::NoLeader,
            consensus::Refused::NotLeader => Self::NotLeader,
            consensus::Refused::Removed => Self::Removed,
            consensus::Refused::TooMuchUncommitted => Self::TooManyRequests,
            consensus::Refused::Transferring => Self::Transferring,
        }
    }
}

/// A traffic class for peer messages. Messages in one lane never wait behind those in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Small and urgent messages: elections, heartbeats and reads.
    Heartbeat,
    /// Log entries and their acknowledgements, delivered in order.
    Append,
    /// Large messages that can wait: forwarded proposals.
    Bulk,
}

impl Lane {
    /// Returns the lane for a message.
    ///
    /// `TimeoutNow` may safely overtake entries, because it is sent only to a member that already
    /// has all of them.
    ///
    /// # Panics
    ///
    /// Panics if the message announces a snapshot. Such a message is sent as the header of a
    /// separate stream.
    #[must_use]
    pub fn of(body: &Body) -> Self {
        match body {
            Body::Heartbeat { .. }
            | Body::HeartbeatAnswer { .. }
            | Body::PreVote { .. }
            | Body::PreVoteAnswer { .. }
            | Body::ReadIndex { .. }
            | Body::ReadIndexAnswer { .. }
            | Body::TimeoutNow
            | Body::TransferLeader { .. }
            | Body::Vote { .. }
            | Body::VoteAnswer { .. } => Self::Heartbeat,
            Body::Append { .. } | Body::AppendAccepted { .. } | Body::AppendRejected { .. } => {
                Self::Append
            }
            Body::Propose { .. } => Self::Bulk,
            Body::Snapshot { marker } => {
                panic!(
                    "the snapshot at {} is sent in a separate stream, not in a lane",
                    marker.position.index
                )
            }
        }
    }
}
