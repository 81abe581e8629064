//! Returns keys to an earlier state with ordinary, conditional writes.
//!
//! ```text
//!   earlier view ─┐                       ┌─► apply ─► transactions
//!                 ├─► Plan ◄──► plan file ┤
//!   current view ─┘                       └─► undo ─► another Plan
//! ```
//!
//! A plan contains the old and the new value of each key, so neither resuming nor undoing it needs
//! the cluster's history. Large plans are on disk, and are accessed with blocking calls.

mod apply;
mod file;
mod order;
mod plan;

use std::io;

pub use self::apply::{KeyOutcome, Rollback, RollbackBatch};
pub use self::plan::{PlanOptions, PlanStep, RollbackPlan, StepAction};
use super::error::KeyReadError;

/// Why a rollback cannot be planned or continued.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RollbackError {
    /// Keys cannot be read.
    #[error(transparent)]
    Read(#[from] KeyReadError),
    /// A request failed. Unless it was refused, its writes may have been applied.
    #[error(transparent)]
    Request(#[from] client::Error),
    /// The caller may not write one of the keys from the first to the second.
    #[error("permission denied for a key from {} to {}", go::quote(.0), go::quote(.1))]
    Denied(bytes::Bytes, bytes::Bytes),
    /// The server's limits do not allow the one transaction that was planned.
    #[error("the rollback does not fit one transaction on this server: {0}")]
    NotAtomic(client::Error),
    /// The plan file, or a temporary file in `TMPDIR`, cannot be accessed.
    #[error("cannot read or write the plan: {}", go::os_error_message(.0))]
    File(#[from] io::Error),
    /// The file is no plan, or is incomplete.
    #[error("the file is not a rollback plan, or is damaged")]
    Damaged,
    /// This key proves that the earlier view is not the past of the current one.
    #[error("the source is not this cluster's past: its {} has another history", go::quote(.0))]
    OtherHistory(bytes::Bytes),
    /// The plan is for other data.
    #[error("the plan was made for another cluster, or before this one was restored or forced")]
    OtherCluster,
}
