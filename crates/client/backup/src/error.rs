//! The crate's error types.

use std::io;
use std::path::Path;

use crate::point::RestorePoint;

/// An error from a backup operation. The message names the affected file or object.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: String,
    is_out_of_space: bool,
    is_refusal: bool,
    is_overtaken: bool,
    nearest: Option<RestorePoint>,
}

impl Error {
    /// Returns whether a file system or a bucket was full, or its quota was exceeded.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.is_out_of_space
    }

    /// Returns whether the backup was refused because the target directory or bucket contains
    /// another cluster's backups. Only an operator can resolve that.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        self.is_refusal
    }

    /// Returns whether the backup lost a race: a concurrent writer committed a backup with the same
    /// number first.
    #[must_use]
    pub fn is_overtaken(&self) -> bool {
        self.is_overtaken
    }

    /// Returns a point that can be restored, if the requested one cannot, or is doubtful.
    #[must_use]
    pub fn nearest(&self) -> Option<RestorePoint> {
        self.nearest
    }

    /// Appends the flags that select the [nearest](Self::nearest) point. Their names start with
    /// `flag_prefix`, such as `--`.
    #[must_use]
    pub fn with_nearest_flags(mut self, flag_prefix: &str) -> Self {
        if let Some(point) = self.nearest.take() {
            let flags = point.flags(flag_prefix).join(" ");
            self.message += &format!("; select the nearest point with `{flags}` instead");
        }
        self
    }

    pub(crate) fn inexact(message: String, nearest: RestorePoint) -> Self {
        Self { nearest: Some(nearest), ..Self::new(message) }
    }

    pub(crate) fn overtaken(message: String) -> Self {
        Self { is_overtaken: true, ..Self::new(message) }
    }

    pub(crate) fn new(message: String) -> Self {
        Self {
            message,
            is_out_of_space: false,
            is_refusal: false,
            is_overtaken: false,
            nearest: None,
        }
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
