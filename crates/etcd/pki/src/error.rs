//! The error of all operations.

use std::io;
use std::path::Path;

/// Why an operation has failed. The message contains no secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub(crate) String);

impl Error {
    /// Converts the error of an attempt to `verb` a file.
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
