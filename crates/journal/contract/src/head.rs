//! What a journal stores about a cluster.

use alloc::vec::Vec;

use units::{ClusterId, Entry, Index, NodeId, Position, Term};

/// The state of one cluster's journal. `trimmed <= commit <= last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The ID that was given at the creation. A cluster that is created again has another one.
    pub cluster: ClusterId,
    /// The newest term. Before the first leader, the term of the first checkpoint, or 0.
    pub term: Term,
    /// The member that has acquired this term.
    pub leader: Option<NodeId>,
    /// Increases with each acquisition and each append, also one without entries.
    pub beat: u64,
    /// The last entry. It has the term `term`.
    pub last: Index,
    /// The highest index that a leader has reported as durable.
    pub commit: Index,
    /// The entries up to this index are removed. The checkpoint contains them.
    pub trimmed: Index,
    /// The size of the stored entries, in bytes. It need not be exact.
    pub bytes: u64,
    /// The newest complete checkpoint.
    pub checkpoint: Option<Checkpoint>,
}

/// The right to write: it holds until another term is acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The term.
    pub term: Term,
    /// Its leader.
    pub leader: NodeId,
}

/// A term that was acquired. It lasts until the next reign's first entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reign {
    /// The term.
    pub term: Term,
    /// Its leader.
    pub leader: NodeId,
    /// Its first entry, which is normal and empty.
    pub first: Index,
}

/// Entries that a leader appends in one write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The index at which the journal must end.
    pub after: Index,
    /// The index up to which the leader's writes were done; at most `after`.
    pub commit: Index,
    /// The entries after `after`, in the leader's term. A batch without entries shows that the
    /// leader is alive, and confirms that it still leads.
    pub entries: Vec<Entry>,
}

/// What one read has found. All fields are from the same moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The head.
    pub head: Head,
    /// The reigns from the requested term on, in order.
    pub reigns: Vec<Reign>,
    /// The entries from the requested index on, without gaps. There are none if that index is
    /// trimmed or after the last one.
    pub entries: Vec<Entry>,
}

/// A copy of the state, stored in pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Identifies its pieces.
    pub id: CheckpointId,
    /// The last entry that it contains.
    pub position: Position,
    /// The number of its pieces. The first has the number 0.
    pub pieces: u32,
    /// The size of all pieces, in bytes.
    pub bytes: u64,
}

/// Identifies a checkpoint. Its writer draws it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointId(pub u64);
