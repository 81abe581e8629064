//! The error type of storage engines.

use alloc::string::String;

/// A disk or data failure after which the engine cannot be trusted, so the member must stop. Except
/// after [`Full`](Self::Full), operations are not retried, because a failed write leaves the disk
/// in an unknown state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The data that was read is not the data that was written.
    #[error("{file} is damaged: {what}")]
    Corrupt {
        /// The corrupt file, or the directory if the file is unknown.
        file: String,
        /// A description of the corruption.
        what: String,
    },
    /// The disk is full. Only [`sync`](crate::Backend::sync), [`replace`](crate::Backend::replace)
    /// and [`defragment`](crate::Backend::defragment) return this, and only if no data was lost.
    /// All data is as visible and as durable as before, and the call may be retried.
    #[error("{doing}: there is no room on the disk")]
    Full {
        /// The operation that failed, with its path.
        doing: String,
    },
    /// The directory is locked by another open engine.
    #[error("{directory} is in use by another process")]
    Locked {
        /// The directory.
        directory: String,
    },
    /// The operating system reported an error.
    #[error("{doing}: {error}")]
    Io {
        /// The operation that failed, with its path.
        doing: String,
        /// The operating system's error.
        error: String,
    },
    /// The directory does not belong to this kind of engine, or has a format that this build does
    /// not support.
    #[error("{directory} does not hold an engine of this kind: {what}")]
    Foreign {
        /// The directory.
        directory: String,
        /// Why the directory was rejected.
        what: String,
    },
}
