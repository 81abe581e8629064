//! The error of all operations.

use std::io;
use std::path::Path;

/// Why an operation failed. The message names the file or the object.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub(crate) String);

impl Error {
    /// Whether a file system was full, or its quota was used up.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        let message = self.0.to_lowercase();
        ["no space left on device", "quota exceeded"].iter().any(|text| message.contains(text))
    }

    /// Converts the error of an attempt to `verb` a file.
    pub(crate) fn file(verb: &str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |cause| Self(format!("could not {verb} {path:?} ({})", go::system_words(&cause)))
    }
}

impl From<bolt::Error> for Error {
    fn from(error: bolt::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Self {
        match &error {
            client::Error::Deadline { last: Some(last) } => Self(format!("{error}: {last}")),
            _ => Self(error.to_string()),
        }
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.0
    }
}

/// Why a file of a backup cannot be used.
#[derive(Debug)]
pub(crate) enum ReadFailure {
    /// It was read, and its content is wrong.
    Damaged(Error),
    /// Nothing is known about its content.
    Unreadable(Error),
}

impl From<Error> for ReadFailure {
    fn from(error: Error) -> Self {
        Self::Unreadable(error)
    }
}

impl From<ReadFailure> for Error {
    fn from((ReadFailure::Damaged(error) | ReadFailure::Unreadable(error)): ReadFailure) -> Self {
        error
    }
}
