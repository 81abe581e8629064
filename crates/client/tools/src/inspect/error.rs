//! The errors of inspection.

use std::io;

use client::{Code, Error};
use go::os_error_message;

/// Why keys could not be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyReadError {
    /// The request for the TTL of a lease failed.
    #[error(transparent)]
    Lease(Error),
    /// A request for keys failed.
    #[error("cannot read {}from {name}: {source}", revision_phrase(*.revision))]
    Range {
        /// The name of the view.
        name: String,
        /// The requested revision; 0 means the current one.
        revision: i64,
        /// The error of the request.
        source: Error,
    },
    /// The request for the size of a prefix failed.
    #[error(transparent)]
    Usage(Error),
}

/// Why an import failed. Keys were written only before [`Self::Stopped`], or before the copy of
/// the input became unreadable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The temporary copy of the input cannot be written or rewound.
    #[error("cannot copy the input to TMPDIR: {0}")]
    Copy(io::Error),
    /// The first lines that are not records.
    #[error("the input is invalid")]
    Invalid(Vec<LineError>),
    /// A line at which reading has ended.
    #[error(transparent)]
    Line(#[from] LineError),
    /// A request failed.
    #[error("import stopped at line {line}, and is safe to repeat: {source}")]
    Stopped {
        /// The first line whose key may not be written.
        line: u64,
        /// The error of the request.
        source: Error,
    },
}

/// A line that cannot be imported.
#[derive(Debug, thiserror::Error)]
#[error("line {number}: {problem}")]
#[non_exhaustive]
pub struct LineError {
    /// The number of the line, from 1.
    pub number: u64,
    /// Why it cannot be imported.
    pub problem: LineProblem,
}

/// Why a line cannot be imported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LineProblem {
    /// The line is not a record, for this reason.
    #[error("{0}")]
    Malformed(String),
    /// The line with this number has the same key.
    #[error("same key as line {0}")]
    DuplicateKey(u64),
    /// The key and the value exceed this number of bytes.
    #[error("larger than {0} bytes")]
    TooLarge(usize),
    /// The input cannot be read.
    #[error("{}", os_error_message(.0))]
    Unreadable(io::Error),
}

/// Why a member does not report its traffic.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopError {
    /// A request failed, or the reports have ended.
    #[error("{endpoint}: {source}")]
    Request {
        /// The endpoint of the member.
        endpoint: String,
        /// The error of the request.
        source: Error,
    },
    /// The server does not have the service `Inspect`.
    #[error("{endpoint}: this server does not report its traffic; top needs etcdd")]
    Unsupported {
        /// The endpoint of the server.
        endpoint: String,
    },
}

/// Whether the server does not have the service `Inspect`.
pub(super) fn is_unimplemented(error: &Error) -> bool {
    matches!(error, Error::Refused { code: Code::Unimplemented, .. })
}

fn revision_phrase(revision: i64) -> String {
    if revision == 0 { String::new() } else { format!("revision {revision} ") }
}
