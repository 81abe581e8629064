//! Errors of the files with certificates and keys.

use std::io;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem;

/// Why the files are not usable for TLS. Each error is displayed in one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The contents of a file are not usable.
    #[error("{}: {why}", .path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong with its contents.
        why: String,
    },
    /// A server needs a certificate, but the settings have none.
    #[error("KeyFile and CertFile are not presented")]
    NoCertificate,
    /// A file cannot be read or created.
    #[error("open {}: {why}", .path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        why: String,
    },
    /// The contents of the files do not match, or their kind is not supported.
    #[error("{0}")]
    Tls(String),
}

impl Error {
    pub(crate) fn open(path: &Path, error: &io::Error) -> Self {
        Self::Open { path: path.to_owned(), why: go::os_error_message(error) }
    }

    pub(crate) fn content(path: &Path, why: impl ToString) -> Self {
        Self::Content { path: path.to_owned(), why: why.to_string() }
    }

    pub(crate) fn pem(path: &Path, what: &str, error: &pem::Error) -> Self {
        Self::content(path, format!("failed to find {what}: {error}"))
    }
}

/// The text of an error's innermost source. For a failed connection that is the reason. The outer
/// errors only tell that it failed.
#[must_use]
pub fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
