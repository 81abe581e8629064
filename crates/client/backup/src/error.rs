//! The crate's error types.

use std::io;
use std::path::Path;

use crate::point::RestorePoint;

/// An error from a backup operation. The message names the affected file or object.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: String,
    is_out_of_space: bool,
    is_refusal: bool,
    /// The points that can be restored instead of the requested one, each with a description.
    alternatives: Vec<(String, RestorePoint)>,
}

impl Error {
    /// Returns whether a file system or a bucket was full, or its quota was exceeded.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.is_out_of_space
    }

    /// Returns whether the backup was refused because of its encryption keys. Only an operator can
    /// resolve that.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        self.is_refusal
    }

    /// Appends a line for each point that can be restored instead of the requested one. `advice`
    /// says how to select a point.
    #[must_use]
    pub fn with_alternatives(mut self, advice: impl Fn(RestorePoint) -> String) -> Self {
        for (description, point) in std::mem::take(&mut self.alternatives) {
            self.message += &format!("\n  {description}: {}", advice(point));
        }
        self
    }

    /// Appends the flags that select each [alternative](Self::with_alternatives). Their names start
    /// with `flag_prefix`, such as `--`.
    #[must_use]
    pub fn with_alternative_flags(self, flag_prefix: &str) -> Self {
        self.with_alternatives(|point| format!("pass `{}`", point.flags(flag_prefix).join(" ")))
    }

    pub(crate) fn or_else(mut self, description: String, alternative: RestorePoint) -> Self {
        self.alternatives.push((description, alternative));
        self
    }

    pub(crate) fn inexact(message: String, nearest: RestorePoint) -> Self {
        Self::new(message).or_else("the nearest point".to_owned(), nearest)
    }

    pub(crate) fn new(message: String) -> Self {
        Self { message, is_out_of_space: false, is_refusal: false, alternatives: Vec::new() }
    }

    pub(crate) fn refusal(message: String) -> Self {
        Self { is_refusal: true, ..Self::new(message) }
    }

    pub(crate) fn io(cause: &io::Error, message: String) -> Self {
        let is_out_of_space =
            matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        Self { is_out_of_space, ..Self::new(message) }
    }

    /// Creates the error for a failed bucket request. Object stores have no common status or error
    /// code for a full bucket, so that case is recognized by the message.
    pub(crate) fn bucket(context: &str, server_message: &str) -> Self {
        let lowercase = server_message.to_lowercase();
        let is_out_of_space = ["no space left on device", "quota exceeded"]
            .iter()
            .any(|text| lowercase.contains(text));
        Self { is_out_of_space, ..Self::new(format!("{context} ({server_message})")) }
    }

    /// Returns a function that converts an I/O error to "could not `verb` `path` (cause)".
    pub(crate) fn file(verb: &str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |cause| {
            Self::io(
                &cause,
                format!("could not {verb} {path:?} ({})", go::os_error_message(&cause)),
            )
        }
    }

    /// Appends the error of the cleanup that followed this error.
    pub(crate) fn with_cleanup_error(self, cleanup: &Self) -> Self {
        Self {
            message: format!("{self}; {cleanup}"),
            is_out_of_space: self.is_out_of_space || cleanup.is_out_of_space,
            ..self
        }
    }
}

impl From<bolt::Error> for Error {
    fn from(error: bolt::Error) -> Self {
        Self::new(error.to_string())
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Self {
        match &error {
            client::Error::Deadline { last: Some(last) } => Self::new(format!("{error}: {last}")),
            _ => Self::new(error.to_string()),
        }
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.message
    }
}

/// The reason why a backup file cannot be used.
#[derive(Debug)]
pub(crate) enum ReadFailure {
    /// The file was read, and its content is wrong.
    Damaged(Error),
    /// The file could not be read. Its content may still be intact.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_space_is_detected_from_the_cause_and_not_from_the_file_name() {
        let write = Error::file("write", Path::new("quota exceeded"));
        assert!(write(io::ErrorKind::StorageFull.into()).is_out_of_space());
        assert!(!write(io::ErrorKind::NotFound.into()).is_out_of_space());
        assert!(Error::bucket("upload", "400: Bucket quota exceeded").is_out_of_space());
        assert!(!Error::bucket("upload", "403: Access denied").is_out_of_space());
    }
}
