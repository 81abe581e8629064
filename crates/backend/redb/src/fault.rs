//! Converts `redb` errors into [`Fault`], the error type for disk and data failures.

use std::fmt::Display;
use std::path::Path;

use home::{Fault, is_damage};
use redb::{CommitError, DatabaseError, StorageError, TableError, TransactionError};

/// Converts an error that `redb` returned while accessing `file`.
pub(crate) fn from_storage_error(operation: &str, file: &Path, error: &StorageError) -> Fault {
    let io_fault = |error: &dyn Display| Fault::Io {
        doing: format!("{operation} {}", file.display()),
        error: error.to_string(),
    };
    match error {
        StorageError::Corrupted(reason) => Fault::corrupt(file, reason),
        // `ChecksummedFile` reports a checksum mismatch as an I/O error of this kind.
        StorageError::Io(error) if is_damage(error) => Fault::corrupt(file, error),
        StorageError::Io(error) => Fault::io(operation, file, error),
        StorageError::PreviousIo => io_fault(&"an earlier operation on the file failed"),
        other => io_fault(other),
    }
}

pub(crate) fn from_database_error(operation: &str, file: &Path, error: DatabaseError) -> Fault {
    match error {
        DatabaseError::Storage(error) => from_storage_error(operation, file, &error),
        DatabaseError::UpgradeRequired(version) => {
            let directory = file.display().to_string();
            Fault::Foreign { directory, what: format!("its format {version} is unknown") }
        }
        other => Fault::corrupt(file, other),
    }
}

pub(crate) fn from_transaction_error(
    operation: &str,
    file: &Path,
    error: TransactionError,
) -> Fault {
    match error {
        TransactionError::Storage(error) => from_storage_error(operation, file, &error),
        other => from_other_error(operation, file, &other),
    }
}

pub(crate) fn from_table_error(operation: &str, file: &Path, error: TableError) -> Fault {
    match error {
        TableError::Storage(error) => from_storage_error(operation, file, &error),
        other => Fault::corrupt(file, other),
    }
}

pub(crate) fn from_commit_error(operation: &str, file: &Path, error: CommitError) -> Fault {
    match error {
        CommitError::Storage(error) => from_storage_error(operation, file, &error),
        other => from_other_error(operation, file, &other),
    }
}

fn from_other_error(operation: &str, file: &Path, error: &dyn Display) -> Fault {
    Fault::Io { doing: format!("{operation} {}", file.display()), error: error.to_string() }
}
