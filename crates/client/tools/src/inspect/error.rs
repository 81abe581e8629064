//! Error types for reading keys, importing them, and monitoring traffic.

use std::io;

use client::{Code, Error};
use go::os_error_message;

/// An error from reading keys from a cluster or a snapshot file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyReadError {
    /// A lease TTL request failed.
    #[error(transparent)]
    Lease(Error),
    /// A range request failed.
    #[error("cannot read {}from {name}: {source}", revision_phrase(*.revision))]
    Range {
        /// The name of the cluster or file that was read.
        name: String,
        /// The requested revision; 0 means the current one.
        revision: i64,
        /// The underlying error.
        source: Error,
    },
    /// A request for a prefix's size failed.
    #[error(transparent)]
    Usage(Error),
}

/// An error from an import. No keys were written, unless the error is [`Self::Stopped`] or the
/// temporary copy of the input became unreadable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The temporary copy of the input cannot be written or rewound.
    #[error("cannot copy the input to TMPDIR: {0}")]
    Copy(io::Error),
    /// The input has invalid lines. This lists the first few.
    #[error("the input is invalid")]
    Invalid(Vec<LineError>),
    /// Reading the input stopped at this line.
    #[error(transparent)]
    Line(#[from] LineError),
    /// A request failed.
    #[error("import stopped at line {line}, and is safe to repeat: {source}")]
    Stopped {
        /// The first line whose key might not have been written.
        line: u64,
        /// The underlying error.
        source: Error,
    },
}

/// A line that cannot be imported.
#[derive(Debug, thiserror::Error)]
#[error("line {number}: {problem}")]
#[non_exhaustive]
pub struct LineError {
    /// The line number, starting at 1.
    pub number: u64,
    /// Why the line cannot be imported.
    pub problem: LineProblem,
}

/// Why a line cannot be imported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LineProblem {
    /// The line is not a valid record, for the given reason.
    #[error("{0}")]
    Malformed(String),
    /// The earlier line with this number has the same key.
    #[error("same key as line {0}")]
    DuplicateKey(u64),
    /// The key and the value together exceed this many bytes.
    #[error("larger than {0} bytes")]
    TooLarge(usize),
    /// The input cannot be read.
    #[error("{}", os_error_message(.0))]
    Unreadable(io::Error),
}

/// An error from monitoring a member's traffic.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopError {
    /// A request failed, or the report stream ended.
    #[error("{endpoint}: {source}")]
    Request {
        /// The endpoint of the member.
        endpoint: String,
        /// The underlying error.
        source: Error,
    },
    /// The server does not implement the `Inspect` service.
    #[error("{endpoint}: this server does not report its traffic; top needs etcdd")]
    Unsupported {
        /// The endpoint of the server.
        endpoint: String,
    },
}

/// Returns whether `error` shows that the server does not implement the `Inspect` service.
pub(super) fn is_unimplemented(error: &Error) -> bool {
    matches!(error, Error::Refused { code: Code::Unimplemented, .. })
}

fn revision_phrase(revision: i64) -> String {
    if revision == 0 { String::new() } else { format!("revision {revision} ") }
}
