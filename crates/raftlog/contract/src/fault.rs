//! The errors of a Raft log: faults, after which the log cannot be used, and errors that affect
//! only one read.

use alloc::string::String;

use units::Index;

/// The log cannot be trusted, and the member must stop. Operations are not retried, because
/// after a failed sync the state of the disk is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The data that was read is not the data that was written.
    #[error("{file} is damaged at offset {offset}: {what}")]
    Corrupt {
        /// The path of the corrupt file.
        file: String,
        /// The offset of the invalid record in the file, in bytes.
        offset: u64,
        /// What is wrong with the record, and what the operator can do.
        what: String,
    },
    /// The directory does not have the expected content. For example, it contains unrelated files
    /// or a log in another format, or it contains no log to open.
    #[error("{directory} does not hold a log of this kind: {what}")]
    Foreign {
        /// The path of the rejected directory.
        directory: String,
        /// Why the directory was rejected.
        what: String,
    },
    /// The operating system reported an error.
    #[error("{doing}: {error}")]
    Io {
        /// The operation that failed, with its path.
        doing: String,
        /// The operating system's error.
        error: String,
    },
    /// The log is already open.
    #[error("{path} is in use by another process")]
    Locked {
        /// The path of the locked directory or file.
        path: String,
    },
}

/// The error returned by [`LogReader::read`](crate::LogReader::read).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The log cannot be trusted, and the member must stop.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The log has no such entry: it was never appended, or it was truncated.
    #[error("the log ends at index {last}")]
    Missing {
        /// The index of the last entry.
        last: Index,
    },
    /// The entry was trimmed.
    #[error("the log begins at index {first}")]
    Trimmed {
        /// The lowest index that can be read.
        first: Index,
    },
}
