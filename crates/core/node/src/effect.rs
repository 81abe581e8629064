//! The effects that a node asks its owner to carry out.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Body, Leadership, Marker, WriteTicket};
use units::{Entry, HardState, Index, NodeId, Term};

use crate::{SpoolTicket, Ticket};

/// An effect for the owner to carry out.
///
/// Effects for the same target (the log, the state machine or a peer) must be carried out in the
/// given order. Different targets need not wait for each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// This member is the only voter that it knows, but another member leads, so the histories have
    /// forked. The member must stop, and must not start again by itself.
    RivalLeader {
        /// The other leader, or a learner that has its entries.
        leader: NodeId,
    },
    /// Write to the log. Report [`Event::Persisted`](crate::Event::Persisted), once for all writes
    /// that became durable together.
    Append {
        /// Identifies the write. Tickets ascend.
        ticket: WriteTicket,
        /// Contiguous entries; may be empty.
        entries: Vec<Entry>,
        /// The new hard state, if it changed.
        hard_state: Option<HardState>,
        /// Whether a message or a decision waits until this write is durable. If not, the write may
        /// wait for the next one with `sync`.
        sync: bool,
    },
    /// Apply the entries to the state machine. Report [`Event::Applied`](crate::Event::Applied).
    Apply {
        /// At least one entry. They follow the entries of the previous `Apply` without a gap.
        entries: Vec<Entry>,
    },
    /// Delete a received snapshot, because it is not needed.
    DiscardSnapshot {
        /// The snapshot.
        spool: SpoolTicket,
    },
    /// Drop the snapshot that was taken for a peer, because it is not needed.
    ForgoSnapshot {
        /// The peer.
        to: NodeId,
    },
    /// This leader has started to transfer its leadership, because its log's disk stalls. The owner
    /// only reports this.
    HandingOver {
        /// The voter that should become leader.
        to: NodeId,
        /// How long an entry has waited for this member's disk.
        lag: Duration,
    },
    /// Install the snapshot in the engine, and then let the log continue after it. Both must be
    /// durable; then report [`Event::SnapshotInstalled`](crate::Event::SnapshotInstalled). Until
    /// then there is no `Apply`, no `Trim` and no `Append` with entries.
    InstallSnapshot {
        /// The received snapshot.
        spool: SpoolTicket,
        /// The position at which the snapshot was taken, and its configuration.
        marker: Marker,
    },
    /// This member leads and has applied the first entry of its term, and so all entries of earlier
    /// terms. Tasks that only a leader does may start.
    LeaderReady {
        /// The leader's term.
        term: Term,
    },
    /// The leader's log contradicts an entry that this member has committed. Stop at once, and
    /// change no data. The node ignores its peers from here on.
    ForeignHistory {
        /// The leader.
        leader: NodeId,
        /// The position that this member has committed.
        committed: units::Position,
        /// A position in the leader's log.
        seen: units::Position,
    },
    /// The term, its leader or this member's role has changed.
    Leadership(Leadership),
    /// The log lacks entries that this member has acknowledged, so it may lack votes too. Stop at
    /// once. The node ignores its peers from here on.
    Outdated {
        /// The leader that has received the acknowledgement.
        leader: NodeId,
        /// An index that was acknowledged.
        index: Index,
    },
    /// The read may be answered from the state that is published at present, or from any later one.
    ReadDone {
        /// The ticket of the read.
        ticket: Ticket,
    },
    /// Read entries from the log; answered by [`Event::EntriesRead`](crate::Event::EntriesRead).
    ReadLog {
        /// The index of the first entry.
        first: Index,
        /// The index of the last entry that is needed.
        last: Index,
        /// Read at most this many bytes, but at least one entry.
        bytes_max: usize,
    },
    /// A request was refused.
    Refused {
        /// The ticket of the proposal, read or transfer.
        ticket: Ticket,
        /// The reason.
        why: NodeRejection,
    },
    /// This member is no longer part of the configuration. Send the messages that wait, then stop.
    Removed,
    /// Send a frame to a peer. It may be lost.
    Send {
        /// The peer.
        to: NodeId,
        /// The lane for the frame.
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
    /// Take a consistent state for the peer. Report
    /// [`Event::SnapshotTaken`](crate::Event::SnapshotTaken), or
    /// [`Event::SnapshotSent`](crate::Event::SnapshotSent) if that is impossible.
    SnapshotWanted {
        /// The peer.
        to: NodeId,
    },
    /// Trim the log: it need not hold entries up to the marker. Report
    /// [`Event::Trimmed`](crate::Event::Trimmed).
    Trim {
        /// The last position to remove, and the configuration there.
        marker: Marker,
    },
}

/// Why a request was refused. A refused proposal is never applied, except after
/// [`OutcomeUnknown`](Self::OutcomeUnknown).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeRejection {
    /// The member that should become leader is not a voter.
    #[error("the member cannot become leader")]
    BadTransferee,
    /// The read needs entries for which this member's disk has no room. Another member may answer.
    #[error("the disk has no room for the newest entries")]
    Behind,
    /// Another leader was elected during the request, and the client may retry it. The node itself
    /// repeats reads instead of refusing them.
    #[error("another leader was elected")]
    LeaderChanged,
    /// Leadership cannot be transferred, because this member knows no leader.
    #[error("no leader is known")]
    NoLeader,
    /// This member's disk has no room for commands: its [`Intake`](crate::Intake) is closed.
    #[error("the disk is full")]
    NoSpace,
    /// Only the leader can do this.
    #[error("this member does not lead")]
    NotLeader,
    /// The proposal may have been applied, or may still be. A snapshot has replaced the entries
    /// that would show it, or it was sent to a former leader that does not bind proposals to terms.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
    /// This member is not part of the cluster.
    #[error("this member is not part of the cluster")]
    Removed,
    /// Too many requests wait already: in this node, for a quorum, or for the state machine.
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

/// A class of messages. Messages of one lane never wait behind those of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Small and urgent messages: elections, heartbeats and reads.
    Heartbeat,
    /// Entries and their acknowledgements, in order.
    Append,
    /// Large messages that can wait: forwarded proposals.
    Bulk,
}

impl Lane {
    /// The lane of a message.
    ///
    /// `TimeoutNow` may overtake entries, because it is sent only to a member that holds all of
    /// them.
    ///
    /// # Panics
    ///
    /// If the message announces a snapshot. That message is the header of a separate stream.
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
