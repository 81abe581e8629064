//! The errors of an engine.

use alloc::string::String;

/// The engine cannot be trusted, and the member must stop. Operations are not retried,
/// because after a failed write the state of the disk is unknown. [`Full`](Self::Full) is the
/// exception.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The data that was read is not the data that was written.
    #[error("{file} is damaged: {what}")]
    Corrupt {
        /// The damaged file, or the directory if the file is unknown.
        file: String,
        /// What is wrong with it.
        what: String,
    },
    /// The disk has no room. Only [`sync`](crate::Backend::sync),
    /// [`replace`](crate::Backend::replace) and [`defragment`](crate::Backend::defragment) return
    /// this, and only if no data was lost. Everything is as visible and as durable as before, and
    /// the call may be repeated.
    #[error("{doing}: there is no room on the disk")]
    Full {
        /// The operation that failed, with its path.
        doing: String,
    },
    /// The directory is already open.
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
    /// The directory contains something else, or a format that this build does not know.
    #[error("{directory} does not hold an engine of this kind: {what}")]
    Foreign {
        /// The directory.
        directory: String,
        /// Why the directory was rejected.
        what: String,
    },
}
