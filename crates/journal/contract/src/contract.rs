//! The [`Journal`] trait and its errors. A [`Fault`] here is a failed database call.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use units::{ClusterId, Index, NodeId, Term};

use crate::{Batch, Checkpoint, CheckpointId, Fence, Head, Page};

/// The maximum size of a checkpoint chunk, in bytes. Writing a chunk must not delay appends for
/// long.
pub const PIECE_BYTES_MAX: usize = 1 << 20;

/// A connection to one cluster's journal. Calls block, up to a timeout that the implementation
/// chooses. After a fault, the next call reconnects.
pub trait Journal: Send {
    /// Returns the head, or `None` if the cluster does not exist.
    ///
    /// # Errors
    ///
    /// Returns a fault if the database call fails.
    fn head(&mut self) -> Result<Option<Head>, Fault>;

    /// Creates the cluster, optionally from a checkpoint whose chunks are already stored. In that
    /// case, the head's `term` is the checkpoint's term, and its `last`, `commit` and `trimmed` are
    /// the checkpoint's index. All other numbers start at 0.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Fenced`] if the cluster exists, or if a chunk is missing.
    fn create(&mut self, cluster: ClusterId, from: Option<Checkpoint>) -> Result<Head, Error>;

    /// Makes `leader` the leader of the new term `term`. Records the term's
    /// [`Reign`](crate::Reign), and appends its first entry.
    ///
    /// This is a compare-and-swap against `seen`, the head that the caller last read. The stored
    /// head's `cluster`, `term`, `leader`, `beat` and `last` must still equal those of `seen`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Fenced`] if the head has changed, or if `term` is not above `seen.term`.
    fn acquire(&mut self, seen: &Head, term: Term, leader: NodeId) -> Result<Head, Error>;

    /// Appends a batch, and raises the head's `commit` to `batch.commit`. The fence must still be
    /// current, and the journal must end at `batch.after`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Fenced`] if either condition fails. That includes a retry of a batch that
    /// is already stored.
    fn append(&mut self, fence: Fence, batch: &Batch) -> Result<Head, Error>;

    /// Reads the head, the reigns from term `since` on, and the entries from index `first` on.
    /// Entries are read batch by batch, until they total at least `bytes_max` bytes. A limit of 0
    /// reads no entries. Returns `None` if the cluster does not exist.
    ///
    /// # Errors
    ///
    /// Returns a fault if the database call fails, of kind [`FaultKind::Damaged`] if stored entries
    /// are corrupt or missing.
    fn read(&mut self, first: Index, since: Term, bytes_max: usize) -> Result<Option<Page>, Fault>;

    /// Stores one chunk of a checkpoint. The cluster need not exist yet. The call may be retried
    /// with the same data.
    ///
    /// # Errors
    ///
    /// Returns a fault if the database call fails.
    fn put_piece(&mut self, id: CheckpointId, number: u32, data: &[u8]) -> Result<(), Fault>;

    /// Publishes a checkpoint as the newest one, and raises the head's `commit` to the checkpoint's
    /// index. The fence must still be current, and all chunks must be stored. The index must be at
    /// most the head's `last`, and at least the index of the previous checkpoint. The call is
    /// idempotent.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Fenced`] if any of these conditions fails.
    fn put_checkpoint(&mut self, fence: Fence, checkpoint: Checkpoint) -> Result<Head, Error>;

    /// Reads a chunk of a checkpoint. Returns `None` if it was removed.
    ///
    /// # Errors
    ///
    /// Returns a fault if the database call fails, of kind [`FaultKind::Damaged`] if the chunk is
    /// corrupt.
    fn piece(&mut self, id: CheckpointId, number: u32) -> Result<Option<Bytes>, Fault>;

    /// Removes the entries that the newest checkpoint covers, and the chunks of all other
    /// checkpoints. Reigns are never removed. The leader must not call this while it is storing
    /// chunks.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Fenced`] if the fence is no longer current.
    fn trim(&mut self, fence: Fence) -> Result<Head, Error>;

    /// Returns the age, in transactions, of the oldest snapshot that a database client holds open.
    /// Such a snapshot keeps the database from freeing old row versions, so writes slow down as
    /// this number grows.
    ///
    /// # Errors
    ///
    /// Returns a fault if the database call fails.
    fn held_transactions(&mut self) -> Result<u64, Fault> {
        Ok(0)
    }

    /// Returns the names of some other clusters in the same database.
    ///
    /// # Errors
    ///
    /// Returns a fault if the database call fails.
    fn other_clusters(&mut self) -> Result<Vec<String>, Fault> {
        Ok(Vec::new())
    }

    /// Signals that the caller will be idle for a while. Implementations close their connection,
    /// because many clusters share a database's few connections.
    fn rest(&mut self) {}
}

/// Why a write did not succeed. The consensus layer must handle each case, so no variants will be
/// added.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The write's condition failed, and this call changed nothing.
    #[error("the journal has changed meanwhile")]
    Fenced,
    /// The write may have taken effect, or may still do so.
    #[error(transparent)]
    Unknown(#[from] Fault),
}

/// A failed database call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind}: {detail}")]
#[non_exhaustive]
pub struct Fault {
    /// The kind of problem, which tells an operator what to fix.
    pub kind: FaultKind,
    /// The database's error message. It never contains a password.
    pub detail: String,
}

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FaultKind {
    /// Stored data is corrupt or missing.
    #[error("the journal is damaged")]
    Damaged,
    /// The database is out of space.
    #[error("the journal's database is full")]
    Full,
    /// The database does not accept writes.
    #[error("the journal's database is read-only")]
    ReadOnly,
    /// The database rejects the user or the settings, or a newer etcdd release has created its
    /// tables.
    #[error("the journal's database refuses this member")]
    Refused,
    /// The database did not respond, or not in time.
    #[error("the journal's database cannot be reached")]
    Unreachable,
}

impl Fault {
    /// Creates a fault of this kind.
    #[must_use]
    pub fn new(kind: FaultKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into() }
    }
}
