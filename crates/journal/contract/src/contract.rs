//! The trait that every journal implements, and its errors.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use units::{ClusterId, Index, NodeId, Term};

use crate::{Batch, Checkpoint, CheckpointId, Fence, Head, Page};

/// The largest piece of a checkpoint, in bytes. One piece must not delay appends for long.
pub const PIECE_BYTES_MAX: usize = 1 << 20;

/// One connection to the journal of one cluster. Calls block, and end within a timeout that the
/// part has. After a fault, the next call connects again.
pub trait Journal: Send {
    /// The head, or `None` if the cluster does not exist.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    fn head(&mut self) -> Result<Option<Head>, Fault>;

    /// Creates the cluster. With a checkpoint, whose pieces must be stored, `term` is that of its
    /// position, and `last`, `commit` and `trimmed` are its index. All other numbers are 0.
    ///
    /// # Errors
    ///
    /// [`Error::Fenced`] if the cluster exists, or if a piece is missing.
    fn create(&mut self, cluster: ClusterId, from: Option<Checkpoint>) -> Result<Head, Error>;

    /// Begins a term above `seen.term`: records its reign, and appends its first entry. The
    /// condition is that `cluster`, `term`, `leader`, `beat` and `last` are still those of `seen`.
    ///
    /// # Errors
    ///
    /// [`Error::Fenced`] if the condition does not hold.
    fn acquire(&mut self, seen: &Head, term: Term, leader: NodeId) -> Result<Head, Error>;

    /// Appends a batch, and raises `commit` to the batch's. The condition is that the fence holds
    /// and that the journal ends at `batch.after`.
    ///
    /// # Errors
    ///
    /// [`Error::Fenced`] if the condition does not hold, also if this batch is already stored.
    fn append(&mut self, fence: Fence, batch: &Batch) -> Result<Head, Error>;

    /// Reads the head, the reigns from the term `since` on, and entries from `first` on. It stops
    /// after the batch with which the entries reach `bytes_max`; with 0, it reads no entries.
    /// Returns `None` if the cluster does not exist.
    ///
    /// # Errors
    ///
    /// A fault of the engine; [`FaultKind::Damaged`] if stored entries are changed or missing.
    fn read(&mut self, first: Index, since: Term, bytes_max: usize) -> Result<Option<Page>, Fault>;

    /// Stores a piece of a checkpoint, also for a cluster that does not exist yet. The call may be
    /// repeated with the same data.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    fn put_piece(&mut self, id: CheckpointId, number: u32, data: &[u8]) -> Result<(), Fault>;

    /// Makes a checkpoint the newest one, and raises `commit` to its index. The condition is that
    /// the fence holds, that all pieces are stored, and that its index is at most `last` and not
    /// below that of the newest checkpoint. The call may be repeated.
    ///
    /// # Errors
    ///
    /// [`Error::Fenced`] if the condition does not hold.
    fn put_checkpoint(&mut self, fence: Fence, checkpoint: Checkpoint) -> Result<Head, Error>;

    /// Reads a piece of a checkpoint. Returns `None` if it was removed.
    ///
    /// # Errors
    ///
    /// A fault of the engine; [`FaultKind::Damaged`] if the piece has changed.
    fn piece(&mut self, id: CheckpointId, number: u32) -> Result<Option<Bytes>, Fault>;

    /// Removes the entries that the newest checkpoint contains, and the pieces of all other
    /// checkpoints, if the fence holds. Reigns stay. The leader does not call this while it stores
    /// pieces.
    ///
    /// # Errors
    ///
    /// [`Error::Fenced`] if the fence does not hold.
    fn trim(&mut self, fence: Fence) -> Result<Head, Error>;

    /// For how many transactions another client of the engine has kept it from freeing old rows.
    /// Writes get slower with this number.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    fn held_transactions(&mut self) -> Result<u64, Fault> {
        Ok(0)
    }

    /// The names of some other clusters in the same engine.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    fn other_clusters(&mut self) -> Result<Vec<String>, Fault> {
        Ok(Vec::new())
    }

    /// Reports that no call is expected soon. A part closes its connection, because an engine has
    /// few of them for many clusters.
    fn rest(&mut self) {}
}

/// Why a write is not done. Consensus must handle each case, so there will be no other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Its condition did not hold, and this call has changed nothing.
    #[error("the journal has changed meanwhile")]
    Fenced,
    /// It may have taken effect, or may still do so.
    #[error(transparent)]
    Unknown(#[from] Fault),
}

/// A call that has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind}: {detail}")]
#[non_exhaustive]
pub struct Fault {
    /// What an operator must mend.
    pub kind: FaultKind,
    /// The engine's own words. They contain no password.
    pub detail: String,
}

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FaultKind {
    /// Stored data is changed or missing.
    #[error("the journal is damaged")]
    Damaged,
    /// The engine has no space.
    #[error("the journal's database is full")]
    Full,
    /// The engine accepts no writes.
    #[error("the journal's database is read-only")]
    ReadOnly,
    /// The engine refuses the user or the settings, or its tables belong to a later release.
    #[error("the journal's database refuses this member")]
    Refused,
    /// The engine has not answered, or not in time.
    #[error("the journal's database cannot be reached")]
    Unreachable,
}

impl Fault {
    /// A fault of this kind.
    #[must_use]
    pub fn new(kind: FaultKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into() }
    }
}
