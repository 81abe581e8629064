//! The inputs of a node: client requests, peer messages, and the results of its effects.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Marker, WriteTicket};
use recovery::Timeline;
use units::{ConfChange, Entry, Index, NodeId, Position, Term};

use crate::Intake;

/// The ID of a request on this member. A command carries its ticket in its header, which is how a
/// committed entry is matched to the waiting request. Tickets are unique in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies a received snapshot that is spooled (buffered) outside the node. The caller retains
/// the snapshot until the node asks it to install or delete it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpoolTicket(pub u64);

/// An input to the node. The results of effects of one kind must be reported in the order of those
/// effects.
#[derive(Clone, Debug)]
pub enum Event {
    /// The state machine has applied all entries up to `index`. This completes one or more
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
    /// Sets how much log a leader retains for lagging peers, beyond its trim policy. The limit
    /// should be about the size of a snapshot. Send this event before each
    /// [`Durable`](Self::Durable), or never.
    CatchUpLimit {
        /// The maximum total size of the retained entries.
        bytes: u64,
    },
    /// All entries up to `index` are durable in the storage engine.
    Durable {
        /// The last durable index.
        index: Index,
    },
    /// The result of the oldest pending [`Effect::ReadLog`](crate::Effect::ReadLog) for `first`.
    EntriesRead {
        /// The index of the first entry.
        first: Index,
        /// The entries that were read. Empty if they were trimmed meanwhile.
        entries: Vec<Entry>,
    },
    /// Sets the replication floor: the entries up to this applied position must not be replicated,
    /// for example because a peer might be unable to apply them. A peer that lacks one of them
    /// receives a snapshot, even though the log still contains them.
    ///
    /// The caller reports the floor again after each restart. A floor at or below the start of the
    /// log has no effect.
    ReplicationFloor {
        /// The last entry that is not sent.
        position: Position,
    },
    /// The result of a free space check. The node stops accepting commands once the entries that it
    /// has accepted could fill this space. Until the first such event, there is no limit.
    FreeSpace {
        /// The bytes that the log and the engine may still write together.
        bytes: u64,
        /// The bytes that may be written before space counts as low. Some of them may be used to
        /// retain the log for a slow peer.
        spare_bytes: u64,
    },
    /// The member has just started and can reach its peers. If it knows no leader, it campaigns
    /// sooner than usual.
    HastenElection {
        /// How much to shorten the election timeout; normally most of it.
        by: Duration,
    },
    /// Sets whether commands may enter the log. The caller closes the intake when the disk is
    /// nearly full. It is initially open.
    Intake(Intake),
    /// How many bytes of entries the log can still store, in free or preallocated space. It limits
    /// the commands from earlier terms that are accepted while the intake is closed.
    LogRoom {
        /// The bytes that fit.
        bytes: u64,
    },
    /// The peer's process has probably exited. Report this after the peer's last frame. If the peer
    /// is the leader, an election may start early. A false report is harmless.
    PeerDown {
        /// The peer.
        peer: NodeId,
    },
    /// All writes up to the ticket are durable.
    Persisted {
        /// The ID of the newest durable [`Effect::Append`](crate::Effect::Append).
        ticket: WriteTicket,
    },
    /// Proposes a command. The proposal is queued while no leader is known. It completes with its
    /// committed entry or with [`Effect::Refused`](crate::Effect::Refused). A command that is lost
    /// in a leader change is retried, or rejected if its outcome is unknown. A command that the
    /// network loses without a leader change never completes.
    Propose {
        /// The ID in the command's header.
        ticket: Ticket,
        /// The encoded command.
        command: Bytes,
        /// Determines how far the state machine may lag before the command is rejected.
        priority: ProposalPriority,
        /// If set, the command is rejected unless this member is the leader of this term. A leader
        /// uses this for commands that are based on its local state, such as a lease expiry.
        required_term: Option<Term>,
    },
    /// Proposes a configuration change, like [`Propose`](Self::Propose). If another change may
    /// still be unapplied, the new one is dropped without a response.
    ProposeChange {
        /// Replaces the change's `id`.
        ticket: Ticket,
        /// The change.
        change: ConfChange,
        /// If set, the change is rejected unless this member is the leader of this term.
        required_term: Option<Term>,
    },
    /// Requests a linearizable read. It completes with
    /// [`Effect::ReadDone`](crate::Effect::ReadDone) or
    /// [`Effect::Refused`](crate::Effect::Refused).
    Read {
        /// Identifies the read.
        ticket: Ticket,
    },
    /// A peer has sent a frame.
    Receive {
        /// The sender, as authenticated by the transport.
        from: NodeId,
        /// The encoded message.
        frame: Bytes,
    },
    /// The snapshot from [`Effect::InstallSnapshot`](crate::Effect::InstallSnapshot) is durable in
    /// both the engine and the log.
    SnapshotInstalled {
        /// The marker of the snapshot.
        marker: Marker,
    },
    /// A complete snapshot was received. The node responds immediately with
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
    /// A snapshot transfer has ended, or the snapshot requested by
    /// [`Effect::SnapshotWanted`](crate::Effect::SnapshotWanted) could not be taken.
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// Whether the peer has received it completely.
        arrived: bool,
    },
    /// A snapshot was taken for a peer. The node responds with
    /// [`Effect::SendSnapshot`](crate::Effect::SendSnapshot) or
    /// [`Effect::ForgoSnapshot`](crate::Effect::ForgoSnapshot).
    SnapshotTaken {
        /// The peer.
        to: NodeId,
        /// The position at which it was taken, and its configuration.
        marker: Marker,
    },
    /// Requests a leadership transfer. [`Effect::Leadership`](crate::Effect::Leadership) reports
    /// the new leader.
    Transfer {
        /// Identifies the request if it is rejected.
        ticket: Ticket,
        /// The voter that should become leader.
        to: NodeId,
    },
    /// The log was trimmed, see [`Effect::Trim`](crate::Effect::Trim).
    Trimmed {
        /// The marker of that effect.
        marker: Marker,
    },
    /// Sets the timeline of the applied state. The node then drops messages from other timelines.
    Timeline(Arc<Timeline>),
    /// Allows the node to vote for a peer and to follow it. This matters only for a node that was
    /// created with [`distrusting`](crate::Node::distrusting).
    Trust {
        /// The peer, or `None` for all peers.
        peer: Option<NodeId>,
    },
    /// The transport has dropped frames for a peer.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// Cancels a request whose client has stopped waiting. The node drops the request if it is
    /// still queued. A command that was already proposed may still take effect, but is not retried.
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
    /// The change has no effect, although its entry remains in the log.
    Rejected,
}

/// Determines how many committed entries may be unapplied before a new proposal is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalPriority {
    /// Up to [`LAG_MAX`](crate::LAG_MAX) entries.
    Normal,
    /// Twice as many, so that client load cannot block commands that free space or expire leases.
    Urgent,
}
