//! Rolls keys back to an earlier state, using ordinary conditional writes.
//!
//! ```text
//!   earlier view ─┐                               ┌─► apply ─► transactions
//!                 ├─► RollbackPlan ◄──► plan file ┤
//!   current view ─┘                               └─► undo ─► another RollbackPlan
//! ```
//!
//! A view reads the keys at one revision. A plan contains the old and the new value of each key
//! that differs between the two views, so it can be resumed or undone without the cluster's
//! history. Large plans are stored on disk, and accessed with blocking I/O.

mod apply;
pub(super) mod file;
mod order;
mod plan;

use std::io;

pub use self::apply::{KeyOutcome, Rollback, RollbackBatch};
pub use self::plan::{PlanOptions, PlanStep, RollbackPlan, StepAction};
use super::error::KeyReadError;

/// An error from planning or applying a rollback.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RollbackError {
    /// Keys cannot be read.
    #[error(transparent)]
    Read(#[from] KeyReadError),
    /// A request failed. Unless the server rejected it, its writes may have been applied.
    #[error(transparent)]
    Request(#[from] client::Error),
    /// The user lacks write permission for some key between these two, inclusive.
    #[error("permission denied for a key from {} to {}", go::quote(.0), go::quote(.1))]
    Denied(bytes::Bytes, bytes::Bytes),
    /// The rollback was planned as one transaction, but exceeds the server's limits.
    #[error("the rollback does not fit one transaction on this server: {0}")]
    NotAtomic(client::Error),
    /// The plan file, or a temporary file in `TMPDIR`, cannot be accessed.
    #[error("cannot read or write the plan: {}", go::os_error_message(.0))]
    File(#[from] io::Error),
    /// The file is not a plan, or is truncated or corrupt.
    #[error("the file is not a rollback plan, or is damaged")]
    Damaged,
    /// The earlier view is not from this cluster's history: no later writes could have produced the
    /// current record of this key.
    #[error("the source is not this cluster's past: its {} has another history", go::quote(.0))]
    OtherHistory(bytes::Bytes),
    /// The plan was made for another cluster, or before a restore or forced start of this one.
    #[error("the plan was made for another cluster, or before this one was restored or forced")]
    OtherCluster,
}
