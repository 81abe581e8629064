//! Converts RocksDB's errors into faults. It distinguishes them by their text.

use std::path::Path;

use home::Fault;
use rocksdb::{Error, ErrorKind};

/// The text for a missing file. All files of a database must exist.
const GONE: &str = "No such file or directory";
/// The texts for a full disk.
const FULL: [&str; 2] = ["No space left on device", "Disk quota exceeded"];
/// The text for a database that is open in this process.
const LOCKED_HERE: &str = "lock hold by current process";
/// The text for a failed lock, and the reasons that mean that another process holds the lock.
const LOCKING: &str = "While lock file";
const LOCKED: [&str; 2] = ["Resource temporarily unavailable", "Permission denied"];

/// Converts an error of RocksDB about the files in a directory.
#[must_use]
pub fn fault(doing: &str, directory: &Path, error: &Error) -> Fault {
    let (kind, text) = (error.kind(), error.to_string());
    let says = |what: &str| text.contains(what);
    let doing = format!("{doing} {}", directory.display());
    let is_locked = says(LOCKED_HERE) || says(LOCKING) && LOCKED.into_iter().any(says);
    match kind {
        ErrorKind::IOError if is_locked => {
            Fault::Locked { directory: directory.display().to_string() }
        }
        ErrorKind::IOError if FULL.into_iter().any(says) => Fault::Full { doing },
        ErrorKind::IOError if says(GONE) => Fault::corrupt(directory, text),
        // Some of these errors mean that a file has a wrong type, or that a newer version wrote it.
        ErrorKind::Corruption
        | ErrorKind::Incomplete
        | ErrorKind::InvalidArgument
        | ErrorKind::NotFound
        | ErrorKind::NotSupported => Fault::corrupt(directory, text),
        _ => Fault::Io { doing, error: text },
    }
}

#[cfg(test)]
mod tests {
    //! The texts must match those of the linked version.

    use rocksdb::DB;

    use super::*;
    use crate::{create, open, options};

    #[test]
    fn a_second_open_reports_the_lock() {
        let holder = tempfile::tempdir().expect("there is room for a directory");
        let database = create(holder.path(), options()).expect("there is room");
        let refused = open(holder.path(), &options()).expect_err("it is in use");
        assert_eq!(refused, Fault::Locked { directory: holder.path().display().to_string() });
        drop(database);
        open(holder.path(), &options()).expect("the database is closed");
    }

    #[test]
    fn a_missing_database_is_reported_as_corruption() {
        let holder = tempfile::tempdir().expect("there is room for a directory");
        let database: Result<DB, Fault> = open(holder.path(), &options());
        let refused = database.expect_err("the directory is empty");
        assert!(matches!(refused, Fault::Corrupt { .. }), "{refused}");
    }
}
