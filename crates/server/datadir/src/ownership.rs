//! Keeps a data directory usable for its user after root has run a tool on it.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use crate::Error;
use crate::directory::refused;

/// If root runs this program, gives root's files below `directory/member` and below a separate
/// `wal_dir` to the owners of these folders. Engines create files whenever they are opened.
///
/// # Errors
///
/// When a file cannot be read or changed.
pub fn return_to_owner(directory: &Path, wal_dir: Option<&Path>) -> Result<(), Error> {
    for folder in [&*directory.join("member")].into_iter().chain(wal_dir) {
        // The tool has reported a missing directory.
        if let Ok(owner) = fs::metadata(folder)
            && owner.uid() != 0
            && rustix::process::geteuid().is_root()
        {
            give(folder, &owner)
                .map_err(|error| refused("changing the owner of", folder, &error))?;
        }
    }
    Ok(())
}

/// A symbolic link and a second name of a file can lead out of the directory, so neither is given.
fn give(folder: &Path, owner: &Metadata) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let about = entry.metadata()?;
        if about.uid() == 0 && (about.is_dir() || about.is_file() && about.nlink() == 1) {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
        if about.is_dir() {
            give(&entry.path(), owner)?;
        }
    }
    Ok(())
}
