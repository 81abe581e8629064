//! Keeps a data directory usable for its user after root has run a tool on it.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use crate::Error;
use crate::directory::io_error;

/// If root runs this program, gives root's files below `directory/member` and below a separate
/// `wal_dir` to the owners of these folders. Engines create files whenever they are opened.
///
/// # Errors
///
/// When a file cannot be read or changed.
pub fn restore_ownership(directory: &Path, wal_dir: Option<&Path>) -> Result<(), Error> {
    for dir in [&*directory.join("member")].into_iter().chain(wal_dir) {
        // The tool has reported a missing directory.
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

/// A symbolic link and a second name of a file can lead out of the directory, so neither is given.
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
