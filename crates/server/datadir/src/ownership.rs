//! Restores file ownership in a data directory after root has run a tool on it, so that the
//! member's user can still open it.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use crate::Error;
use crate::directory::io_error;

/// When running as root, changes the owner of each root-owned file under `directory/member` and
/// `wal_dir` to the owner of the respective directory. This is needed because engines create files
/// whenever they are opened.
///
/// # Errors
///
/// Fails if a file cannot be read, or its owner cannot be changed.
pub fn restore_ownership(directory: &Path, wal_dir: Option<&Path>) -> Result<(), Error> {
    for dir in [&*directory.join("member")].into_iter().chain(wal_dir) {
        // Ignore a missing directory, which the tool has already reported.
        if let Ok(owner) = fs::metadata(dir)
            && owner.uid() != 0
            && rustix::process::geteuid().is_root()
        {
            chown_recursively(dir, &owner)
                .map_err(|error| io_error("changing the owner of", dir, &error))?;
        }
    }
    Ok(())
}

/// Changes the owner of root's files under `dir`. Skips symlinks and files with several hard links,
/// because both can refer to files outside the directory.
fn chown_recursively(dir: &Path, owner: &Metadata) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.uid() == 0 && (metadata.is_dir() || metadata.is_file() && metadata.nlink() == 1)
        {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
        if metadata.is_dir() {
            chown_recursively(&entry.path(), owner)?;
        }
    }
    Ok(())
}
