//! The events that a node's owner reports to it.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Marker, WriteTicket};
use recovery::Timeline;
use units::{ConfChange, Entry, Index, NodeId, Position, Term};

use crate::Intake;

/// Identifies a request of this member. The ticket is the ID in the command's header, by which the
/// committed entry finds the waiting request. No ticket is used twice in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies a received snapshot. It is kept until the node asks to install or to delete it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpoolTicket(pub u64);

/// An event. Answers to effects of the same kind come in the order of these effects.
#[derive(Clone, Debug)]
pub enum Event {
    /// The state machine has applied all entries up to the index. This answers one or more
    /// [`Effect::Apply`].
    ///
    /// [`Effect::Apply`]: crate::Effect::Apply
    Applied {
        /// The last applied index.
        index: Index,
        /// The configuration changes among these entries, in order, and whether the state machine
        /// has accepted them.
        changes: Vec<(Index, Verdict)>,
    },
    /// Sets how much log a leader keeps for peers that lag, beyond its policy. It should be about
    /// the cost of a snapshot. It precedes each [`Durable`](Self::Durable), or is never sent.
    CatchUpLimit {
        /// The most bytes of such entries.
        bytes: u64,
    },
    /// The engine durably holds all entries up to the index.
    Durable {
        /// The last durable index.
        index: Index,
    },
    /// The answer to the oldest unanswered [`Effect::ReadLog`](crate::Effect::ReadLog) for `first`.
    EntriesRead {
        /// The index of the first entry.
        first: Index,
        /// The entries that were read. Empty if they were trimmed meanwhile.
        entries: Vec<Entry>,
    },
    /// Peers must not be sent the entries up to this applied position. A peer that lacks one of
    /// them receives a snapshot, although the log still contains them. The owner reports the floor
    /// again after each start. A floor at or below the log's beginning has no effect.
    ReplicationFloor {
        /// The last entry that is not sent.
        position: Position,
    },
    /// The result of a check of the disk. The intake is closed while the entries that were accepted
    /// may need all of this space. Before the first of these events, there is no such limit.
    FreeSpace {
        /// The bytes that the log and the engine may still write together.
        bytes: u64,
        /// The bytes that may be written before space is low. Part of them can keep the log for a
        /// slow peer.
        spare_bytes: u64,
    },
    /// The member has just started and can reach its peers. If it knows no leader, it campaigns
    /// earlier.
    HastenElection {
        /// By how much the election timeout is shorter; most of it.
        by: Duration,
    },
    /// Sets whether commands may enter the log. At the start they may.
    Intake(Intake),
    /// The peer's process has probably ended. This follows the peer's last frame. If the peer
    /// leads, an election may start early. A wrong report does no harm.
    PeerDown {
        /// The peer.
        peer: NodeId,
    },
    /// All writes up to the ticket are durable.
    Persisted {
        /// The ticket of the newest durable [`Effect::Append`](crate::Effect::Append).
        ticket: WriteTicket,
    },
    /// Proposes a command. It waits while no leader is known. The answer is the committed entry or
    /// [`Effect::Refused`](crate::Effect::Refused). A command that is lost with its leader is
    /// proposed again, or refused if its outcome is unknown. There is no answer if it was lost on
    /// its way to a leader that stays.
    Propose {
        /// The ID in the command's header.
        ticket: Ticket,
        /// The encoded command.
        command: Bytes,
        /// How many unapplied entries are acceptable.
        priority: ProposalPriority,
        /// If given, the command is refused unless this member is the leader of this term. It is
        /// for commands that a leader bases on its own state, such as the end of a lease.
        required_term: Option<Term>,
    },
    /// Proposes a configuration change, like [`Propose`](Self::Propose). If another change may
    /// still be unapplied, the change is lost and there is no answer.
    ProposeChange {
        /// Replaces the change's `id`.
        ticket: Ticket,
        /// The change.
        change: ConfChange,
        /// If given, the change is refused unless this member is the leader of this term.
        required_term: Option<Term>,
    },
    /// Requests a linearizable read. The answer is [`Effect::ReadDone`](crate::Effect::ReadDone) or
    /// [`Effect::Refused`](crate::Effect::Refused).
    Read {
        /// Identifies the read.
        ticket: Ticket,
    },
    /// A peer has sent a frame.
    Receive {
        /// The sender, as the transport has authenticated it.
        from: NodeId,
        /// The encoded message.
        frame: Bytes,
    },
    /// The snapshot of [`Effect::InstallSnapshot`](crate::Effect::InstallSnapshot) is durable in
    /// engine and log.
    SnapshotInstalled {
        /// The marker of the snapshot.
        marker: Marker,
    },
    /// A snapshot was received completely. The node answers at once with
    /// [`Effect::InstallSnapshot`](crate::Effect::InstallSnapshot) or
    /// [`Effect::DiscardSnapshot`](crate::Effect::DiscardSnapshot).
    SnapshotReceived {
        /// The sender.
        from: NodeId,
        /// The encoded message that preceded the snapshot's content.
        header: Bytes,
        /// Identifies the received snapshot.
        spool: SpoolTicket,
    },
    /// The transfer of a snapshot has ended, or the snapshot requested by
    /// [`Effect::SnapshotWanted`](crate::Effect::SnapshotWanted) could not be taken.
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// Whether the peer has received it completely.
        arrived: bool,
    },
    /// A snapshot for a peer was taken. The node answers with
    /// [`Effect::SendSnapshot`](crate::Effect::SendSnapshot) or
    /// [`Effect::ForgoSnapshot`](crate::Effect::ForgoSnapshot).
    SnapshotTaken {
        /// The peer.
        to: NodeId,
        /// The position at which it was taken, and its configuration.
        marker: Marker,
    },
    /// Requests a transfer of leadership. [`Effect::Leadership`](crate::Effect::Leadership) reports
    /// the new leader.
    Transfer {
        /// Identifies the request if it is refused.
        ticket: Ticket,
        /// The voter that should become leader.
        to: NodeId,
    },
    /// The log was trimmed, see [`Effect::Trim`](crate::Effect::Trim).
    Trimmed {
        /// The marker of that effect.
        marker: Marker,
    },
    /// The applied state has this timeline. Messages from other timelines are dropped from now on.
    Timeline(Arc<Timeline>),
    /// A [distrusting](crate::Node::distrusting) node may vote for a peer, and follow it.
    Trust {
        /// The peer; `None` stands for all.
        peer: Option<NodeId>,
    },
    /// The transport has lost frames to a peer.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// The requester no longer waits for the answer. The node drops the request if it still waits
    /// here. A request that was already proposed may still take effect, but is not repeated.
    Withdraw {
        /// The ticket of a proposal or a read.
        ticket: Ticket,
    },
}

/// The state machine's decision on a configuration change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The change takes effect.
    Accepted,
    /// The change has no effect, and only its entry remains in the log.
    Rejected,
}

/// How many unapplied entries are acceptable when a proposal arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalPriority {
    /// [`LAG_MAX`](crate::LAG_MAX) entries.
    Normal,
    /// Twice as many. Commands that free space or end leases must not be blocked by the load of
    /// clients.
    Urgent,
}
