//! The records that a journal stores: metadata, leader terms, batches of entries, and checkpoints.

use alloc::vec::Vec;

use units::{ClusterId, Entry, Index, NodeId, Position, Term};

/// The metadata record of one cluster's journal. Writes are conditional on it.
///
/// The indexes always satisfy `trimmed <= commit <= last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The cluster ID. A cluster that is deleted and created again has a different one.
    pub cluster: ClusterId,
    /// The newest term. Until the first leader acquires a term, this is the term of the checkpoint
    /// from which the cluster was created, or 0.
    pub term: Term,
    /// The leader of `term`, if any.
    pub leader: Option<NodeId>,
    /// A write counter that serves as the leader's heartbeat. It increases with each new term and
    /// each append, even an append without entries.
    pub beat: u64,
    /// The index of the last entry, whose term is `term`.
    pub last: Index,
    /// The highest index that a leader has reported as durable.
    pub commit: Index,
    /// The entries up to this index have been removed. The checkpoint covers them.
    pub trimmed: Index,
    /// The approximate size of the stored entries, in bytes.
    pub bytes: u64,
    /// The newest complete checkpoint.
    pub checkpoint: Option<Checkpoint>,
}

/// A fencing token: a leader's permission to write, which is valid until another term is acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The leader's term.
    pub term: Term,
    /// The leader's member ID.
    pub leader: NodeId,
}

/// The record of one leader's term: the leader, and the index at which the term's entries start.
/// They end where the next term's entries start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reign {
    /// The term.
    pub term: Term,
    /// The leader of the term.
    pub leader: NodeId,
    /// The index of the term's first entry, which is an empty no-op entry.
    pub first: Index,
}

/// Entries that a leader appends in one write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The index at which the journal must end before this batch.
    pub after: Index,
    /// The index up to which the leader's earlier writes have succeeded; at most `after`.
    pub commit: Index,
    /// The entries that follow `after`, in the leader's term. A batch without entries is a
    /// heartbeat: it shows that the leader is alive, and confirms that it is still the leader.
    pub entries: Vec<Entry>,
}

/// The result of one [`Journal::read`](crate::Journal::read). All fields come from the same
/// database snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The journal's metadata.
    pub head: Head,
    /// The reigns from the requested term on, in order.
    pub reigns: Vec<Reign>,
    /// The entries from the requested index on, without gaps. Empty if that index is trimmed or
    /// after the last entry.
    pub entries: Vec<Entry>,
}

/// A snapshot of the state machine. It is stored in the journal in chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The ID under which the chunks are stored.
    pub id: CheckpointId,
    /// The last entry that the checkpoint covers.
    pub position: Position,
    /// The number of chunks. They are numbered from 0.
    pub pieces: u32,
    /// The total size of the chunks, in bytes.
    pub bytes: u64,
}

/// Identifies a checkpoint. The writer chooses it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointId(pub u64);
