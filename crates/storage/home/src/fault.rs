//! [`Fault`], the error type of the storage crates. Each fault includes the path of the affected
//! file or directory.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

/// A disk or data failure that stops a storage component. The engine and Raft log traits each have
/// their own fault type, to which this one is converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The data that was read is not the data that was written.
    #[error("{file} is damaged: {what}")]
    Corrupt {
        /// The damaged file, or the directory if the file is unknown.
        file: String,
        /// A description of the damage.
        what: String,
    },
    /// The directory does not belong to this component, or has a format that this build does not
    /// support.
    #[error("{directory} belongs to something else: {what}")]
    Foreign {
        /// The directory.
        directory: String,
        /// Why the directory was rejected.
        what: String,
    },
    /// The disk is full.
    #[error("{doing}: there is no room on the disk")]
    Full {
        /// The operation that failed, with its path.
        doing: String,
    },
    /// The operating system reported an error.
    #[error("{doing}: {error}")]
    Io {
        /// The operation that failed, with its path.
        doing: String,
        /// The operating system's error.
        error: String,
    },
    /// The directory is already open.
    #[error("{directory} is in use by another process")]
    Locked {
        /// The directory.
        directory: String,
    },
}

impl Fault {
    /// Creates a fault for a file with invalid content.
    pub fn corrupt(file: &Path, problem: impl Display) -> Self {
        Self::Corrupt { file: file.display().to_string(), what: problem.to_string() }
    }

    /// Creates a fault from an I/O error. `operation` describes what failed, such as "reading".
    #[must_use]
    pub fn io(operation: &str, path: &Path, error: &io::Error) -> Self {
        let operation = format!("{operation} {}", path.display());
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::Full { doing: operation },
            _ => Self::Io { doing: operation, error: error.to_string() },
        }
    }

    /// Creates a fault for a failed read of a file that must exist and be complete.
    #[must_use]
    pub fn reading(file: &Path, error: &io::Error) -> Self {
        match is_damage(error) {
            true => Self::corrupt(file, error),
            false => Self::io("reading", file, error),
        }
    }

    /// Converts [`Full`](Self::Full) into [`Io`](Self::Io), for operations that must not be retried
    /// because the state of the files is unknown.
    #[must_use]
    pub fn into_permanent(self) -> Self {
        match self {
            Self::Full { doing } => {
                Self::Io { doing, error: "there is no room on the disk".to_string() }
            }
            other => other,
        }
    }
}

/// Converts to an engine fault, and adds advice for the operator.
impl From<Fault> for backend::Fault {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Corrupt { file, what } => {
                let what = format!(
                    "{what}; replace this member with a new one if it has peers, else restore a \
                     snapshot"
                );
                Self::Corrupt { file, what }
            }
            Fault::Foreign { directory, what } => Self::Foreign { directory, what },
            Fault::Full { doing } => Self::Full { doing },
            Fault::Io { doing, error } => Self::Io { doing, error },
            Fault::Locked { directory } => Self::Locked { directory },
        }
    }
}

/// Returns whether an I/O error means missing or invalid data, rather than a failure to access it.
#[must_use]
pub fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound | ErrorKind::UnexpectedEof)
}

/// Runs a function that may panic on damaged files, and converts such a panic into a fault that
/// reports `path` as damaged.
///
/// # Errors
///
/// Returns the function's error, or [`Fault::Corrupt`] if it panics.
pub fn catch_damage<T, F: From<Fault>>(
    path: &Path,
    run: impl FnOnce() -> Result<T, F>,
) -> Result<T, F> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        let text = text.unwrap_or_else(|| "reading it caused a panic".to_string());
        Err(Fault::corrupt(path, text).into())
    })
}
