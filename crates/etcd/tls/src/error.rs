//! Errors from loading certificate and key files.

use std::io;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem;

/// Why the TLS files could not be loaded. Each error is displayed on one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A file has invalid contents.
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
        /// The operating system's error message.
        why: String,
    },
    /// The certificate and key files are inconsistent with each other, or use an unsupported
    /// feature.
    #[error("{0}")]
    Tls(String),
}

impl Error {
    pub(crate) fn open(path: &Path, error: &io::Error) -> Self {
        Self::Open { path: path.to_owned(), why: go::os_error_message(error) }
    }

    pub(crate) fn content(path: &Path, reason: impl ToString) -> Self {
        Self::Content { path: path.to_owned(), why: reason.to_string() }
    }

    pub(crate) fn pem(path: &Path, expected_content: &str, error: &pem::Error) -> Self {
        Self::content(path, format!("failed to find {expected_content}: {error}"))
    }
}

/// Returns the message of an error's root cause. For a failed connection, the root cause gives the
/// reason, while the outer errors only say that it failed.
#[must_use]
pub fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
