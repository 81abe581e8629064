//! The error type for opening log outputs.

use std::io;
use std::path::PathBuf;

/// Why an output of the log or of the audit log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogOutputError {
    #[error("open sink {path:?}: open {path}: {error}")]
    File { path: String, error: String },
    #[error("can't find journal (dial unixgram {path}: connect: {error})")]
    Journal { path: String, error: String },
    #[error("{path:?}: {error}")]
    Unresolvable { path: PathBuf, error: io::Error },
    #[error("--audit-log-outputs: {error}")]
    Audit { error: Box<Self> },
    #[error("cannot start the audit log: {error}")]
    AuditThread { error: io::Error },
}
