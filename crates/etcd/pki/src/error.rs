//! The crate's error type.

use std::io;
use std::path::Path;

/// An error from a PKI or file operation. Its message never contains a secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub(crate) String);

impl Error {
    /// Returns a function that converts an I/O error to "cannot `verb` `path`: cause".
    pub(crate) fn file(verb: &str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |cause| {
            Self(format!("cannot {verb} {}: {}", path.display(), go::os_error_message(&cause)))
        }
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        Self(format!("cannot make a certificate: {error}"))
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.0
    }
}
