//! The output of a [`Consensus`](crate::Consensus) implementation: the I/O and notifications that
//! its owner must execute. The methods named below, such as `persisted`, belong to that trait. A
//! ticket is a request ID, which matches a completion to its request.

use alloc::vec::Vec;

use units::{Entry, HardState, Index, NodeId, Term};

use crate::{Marker, Message, Role};

/// An action for the owner to execute, in the order returned by
/// [`Consensus::poll`](crate::Consensus::poll).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write the entries to the log, then the hard state. If the log already has entries at or
    /// after the first new index, truncate them first.
    ///
    /// Call `persisted` once the write is durable; one call may cover several writes. If `sync` is
    /// false, only the commit index has changed, and the write may be deferred until the next write
    /// that needs a sync.
    Append {
        /// Identifies the write. Tickets are strictly increasing.
        ticket: WriteTicket,
        /// Contiguous entries; may be empty.
        entries: Vec<Entry>,
        /// The new hard state, if it changed.
        hard_state: Option<HardState>,
        /// Whether the write needs an fsync, because a message or a decision depends on it.
        sync: bool,
    },
    /// Apply the entries to the state machine. They are committed and durable on this member, and
    /// they follow the entries of the previous `Apply` without a gap. Call `apply_change` for each
    /// configuration change among them, and `applied` at the end.
    Apply {
        /// At least one entry.
        entries: Vec<Entry>,
    },
    /// The term, its leader or this member's role has changed.
    Changed(Leadership),
    /// Install the leader's snapshot, which is newer than this member's log. Store the snapshot in
    /// the engine, reset the log to continue after it, and then call `snapshot_installed`. No
    /// `Apply` is returned until then. The owner received the snapshot's data together with the
    /// leader's message.
    InstallSnapshot {
        /// The snapshot's metadata: the log position at which it was taken, and its configuration.
        marker: Marker,
    },
    /// Read entries that are no longer cached in memory, so that they can be sent or applied. Pass
    /// them to `entries_read`.
    ReadLog {
        /// The index of the first entry.
        first: Index,
        /// The index of the last entry that is needed.
        last: Index,
        /// Read at most this many bytes, but at least one entry.
        bytes_max: usize,
    },
    /// A read index request has succeeded. The read may be served from any state that has applied
    /// the index.
    ReadReady {
        /// The ticket of the request.
        ticket: ReadTicket,
        /// The index that must be applied first.
        index: Index,
    },
    /// A read index request has failed because leadership has changed. Retry it.
    ReadLost {
        /// The ticket of the request.
        ticket: ReadTicket,
    },
    /// Send the message to its recipient. It may be lost. Any vote or acknowledgement in it is
    /// already durable.
    Send(Message),
    /// Send the peer a snapshot of the applied state, because it needs entries that have been
    /// trimmed from the log. Call `snapshot_started` and then `snapshot_ended`. No other snapshot
    /// is requested for this peer until then.
    SnapshotWanted {
        /// The peer that needs the snapshot.
        to: NodeId,
    },
}

/// The sequence number of a log write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteTicket(pub u64);

/// The ID of a linearizable read request. The owner chooses these IDs, and they are unique across
/// the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadTicket(pub u64);

/// This member's view of the current term, its leader and its own role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The term.
    pub term: Term,
    /// The leader of this term, if known.
    pub leader: Option<NodeId>,
    /// This member's role in this term.
    pub role: Role,
}
