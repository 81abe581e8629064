//! Converts RocksDB errors into [`Fault`], the error type of the storage crates, by matching on
//! their kind and their message.

use std::path::Path;

use home::Fault;
use rocksdb::{Error, ErrorKind};

/// The message for a missing file. That counts as damage, because all of a database's files must
/// exist.
const NOT_FOUND: &str = "No such file or directory";
/// The messages for a full disk.
const FULL: [&str; 2] = ["No space left on device", "Disk quota exceeded"];
/// The message for a database that is already open in this process.
const LOCKED_HERE: &str = "lock hold by current process";
/// The message for a failure to lock the database.
const LOCK_FAILED: &str = "While lock file";
/// The causes of [`LOCK_FAILED`] that indicate that another process holds the lock.
const LOCKED_ELSEWHERE: [&str; 2] = ["Resource temporarily unavailable", "Permission denied"];

/// Converts a RocksDB error. `operation` describes what failed, such as "reading", and `directory`
/// is the path of the database.
#[must_use]
pub fn fault(operation: &str, directory: &Path, error: &Error) -> Fault {
    let kind = error.kind();
    let text = error.to_string();
    let mentions = |pattern: &str| text.contains(pattern);
    let operation = format!("{operation} {}", directory.display());
    let is_locked = mentions(LOCKED_HERE)
        || mentions(LOCK_FAILED) && LOCKED_ELSEWHERE.into_iter().any(mentions);
    match kind {
        ErrorKind::IOError if is_locked => {
            Fault::Locked { directory: directory.display().to_string() }
        }
        ErrorKind::IOError if FULL.into_iter().any(mentions) => Fault::Full { doing: operation },
        ErrorKind::IOError if mentions(NOT_FOUND) => Fault::corrupt(directory, text),
        // Some of these errors mean that a file has a wrong type, or that a newer version wrote it.
        ErrorKind::Corruption
        | ErrorKind::Incomplete
        | ErrorKind::InvalidArgument
        | ErrorKind::NotFound
        | ErrorKind::NotSupported => Fault::corrupt(directory, text),
        _ => Fault::Io { doing: operation, error: text },
    }
}

#[cfg(test)]
mod tests {
    //! Checks that the messages above match the linked RocksDB version.

    use rocksdb::DB;

    use super::*;
    use crate::{create, open, options};

    #[test]
    fn a_second_open_reports_the_lock() {
        let temp_dir = tempfile::tempdir().expect("a temp directory is created");
        let database = create(temp_dir.path(), options()).expect("the disk has space");
        let error = open(temp_dir.path(), &options()).expect_err("the database is in use");
        assert_eq!(error, Fault::Locked { directory: temp_dir.path().display().to_string() });
        drop(database);
        open(temp_dir.path(), &options()).expect("the database is closed");
    }

    #[test]
    fn a_missing_database_is_reported_as_corruption() {
        let temp_dir = tempfile::tempdir().expect("a temp directory is created");
        let database: Result<DB, Fault> = open(temp_dir.path(), &options());
        let error = database.expect_err("the directory is empty");
        assert!(matches!(error, Fault::Corrupt { .. }), "{error}");
    }
}
