//! The status of a [`Consensus`](crate::Consensus) instance, for reports and metrics.

use alloc::vec::Vec;

use units::{ConfState, Index, NodeId, Position, Term};

/// A point-in-time copy of a member's consensus state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This member's ID.
    pub id: NodeId,
    /// The current term.
    pub term: Term,
    /// The candidate that this member voted for in this term.
    pub vote: Option<NodeId>,
    /// The leader of this term, if known.
    pub leader: Option<NodeId>,
    /// This member's role.
    pub role: Role,
    /// The index up to which the log is known to be committed.
    pub commit: Index,
    /// The index up to which the state machine has applied entries.
    pub applied: Index,
    /// The last entry of the log, durable or not.
    pub last: Position,
    /// The index up to which this member's log is durable.
    pub persisted: Index,
    /// The current voters and learners.
    pub conf_state: ConfState,
    /// The target of the leadership transfer in progress, if any.
    pub transferee: Option<NodeId>,
    /// On the leader, the progress of every other member, ordered by ID. Empty on other members.
    pub peers: Vec<PeerStatus>,
}

/// The role of a member in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows the leader, or waits for one.
    Follower,
    /// Is requesting pre-votes.
    PreCandidate,
    /// Is requesting votes.
    Candidate,
    /// Has won the election for this term.
    Leader,
}

/// The leader's view of a peer's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer's ID.
    pub id: NodeId,
    /// The index up to which the peer's log is known to match durably.
    pub matched: Index,
    /// The index of the next entry to send.
    pub next: Index,
    /// The peer's replication state.
    pub state: PeerState,
    /// Whether the leader has received a message from the peer since the last quorum check.
    pub active: bool,
    /// Whether the peer is a learner, whose votes and acknowledgements do not count.
    pub learner: bool,
}

/// How a leader replicates to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// The leader does not know where the peer's log ends, and sends one message at a time.
    Probe,
    /// The leader sends entries without waiting for acknowledgements.
    Replicate,
    /// The peer is receiving or installing a snapshot. The leader sends no entries until the
    /// transfer has failed, or until the peer has responded after the transfer.
    Snapshot,
}
