//! Converts `fjall` errors into [`Fault`], the error type for disk and data failures.

use std::path::Path;

use fjall::{Error, LsmError};
use home::{Fault, is_damage};

/// Converts an error that `fjall` returned for the database in `directory`.
pub(crate) fn from_fjall(operation: &str, directory: &Path, error: &Error) -> Fault {
    let path = || directory.display().to_string();
    match error {
        Error::Io(error) | Error::Storage(LsmError::Io(error)) if !is_damage(error) => {
            Fault::io(operation, directory, error)
        }
        Error::InvalidVersion(version) => {
            let version_text = version.map_or("missing".into(), |version| format!("{version:?}"));
            Fault::corrupt(directory, format!("its version is unknown: {version_text}"))
        }
        Error::Locked => Fault::Locked { directory: path() },
        Error::Poisoned => Fault::Io {
            doing: format!("{operation} {}", path()),
            error: "an earlier write or a thread of fjall has failed".to_string(),
        },
        Error::Storage(error) => Fault::corrupt(directory, describe(error)),
        Error::JournalRecovery(error) => {
            Fault::corrupt(directory, format!("a batch in its journal is incomplete ({error:?})"))
        }
        other => Fault::corrupt(directory, other),
    }
}

/// Describes an LSM tree error, worded to follow "FILE is damaged:".
fn describe(error: &LsmError) -> String {
    match error {
        LsmError::ChecksumMismatch { .. } => "a checksum in it is wrong".to_string(),
        LsmError::Decompress(_) => "a block in it cannot be decompressed".to_string(),
        LsmError::InvalidHeader(header) => format!("a header in it cannot be read ({header})"),
        LsmError::Unrecoverable => "it cannot be read, or files of it are missing".to_string(),
        other => other.to_string(),
    }
}
