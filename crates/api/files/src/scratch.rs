//! The temporary directory that holds the working copy of a snapshot or data directory.
//!
//! A copy can be large and can contain secrets, and a killed process cannot clean it up. Each
//! directory therefore contains a file that is locked while it is in use, so that a later process
//! can detect and remove abandoned directories.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tracing::warn;

/// The name prefix of every temporary directory.
const PREFIX: &str = "etcdd-read-only-copy-";

/// The subdirectory that holds the copy.
const DATA_SUBDIR: &str = "data";

/// The file that is locked while its directory is in use.
const LOCK_FILE: &str = "in-use";

/// How many times to try removing a directory. A removal fails if another thread creates a file
/// concurrently. Engines create only a few files per second, so this many failures must have
/// another cause.
const REMOVE_ATTEMPTS_MAX: usize = 16;

/// The temporary directories of this process. The mutex is held while one is created or removed.
static IN_USE: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Removes all temporary copies of this process, and exits with `code`. Call this when the process
/// receives a signal. It is safe even while other threads are opening or reading a source.
pub fn remove_copies_and_exit(code: i32) -> ! {
    let in_use = IN_USE.lock();
    in_use.iter().for_each(|path| remove(path));
    std::process::exit(code)
}

/// A temporary directory that only its owner can read. It is removed on drop.
pub(crate) struct ScratchDir {
    path: PathBuf,
    _lock: File,
}

impl ScratchDir {
    /// Creates a directory in `parent`, and removes any that the same user has abandoned there.
    pub(crate) fn create(parent: &Path) -> io::Result<Self> {
        let mut in_use = IN_USE.lock();
        let private = Permissions::from_mode(0o700);
        let dir =
            tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        // Lock the file before giving it its final name, or the directory would briefly look
        // abandoned.
        let staging_path = dir.path().join("new");
        let lock = File::create_new(&staging_path)?;
        // If the file system does not support locks, the directory is never treated as abandoned.
        if lock.try_lock().is_ok() {
            fs::rename(&staging_path, dir.path().join(LOCK_FILE))?;
        }
        if let Err(error) = remove_abandoned(parent, lock.metadata()?.uid()) {
            warn!("error" = %error, "failed to look for abandoned temporary directories");
        }
        let path = dir.keep();
        in_use.push(path.clone());
        Ok(Self { path, _lock: lock })
    }

    /// Returns the path for the copy, which does not exist initially.
    pub(crate) fn data_path(&self) -> PathBuf {
        self.path.join(DATA_SUBDIR)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let mut in_use = IN_USE.lock();
        remove(&self.path);
        in_use.retain(|path| *path != self.path);
    }
}

fn remove_abandoned(parent: &Path, uid: u32) -> io::Result<()> {
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        // `DirEntry::metadata` does not follow symlinks.
        let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == uid);
        let lock = || File::options().write(true).open(entry.path().join(LOCK_FILE));
        if is_ours && lock().is_ok_and(|lock| lock.try_lock().is_ok()) {
            remove(&entry.path());
        }
    }
    Ok(())
}

/// Removes a temporary directory. The data is removed before the lock file, so that an interrupted
/// removal leaves a directory that looks abandoned.
fn remove(path: &Path) {
    for path in [path.join(DATA_SUBDIR).as_path(), path] {
        let attempt = || fs::remove_dir_all(path);
        if let Err(error) =
            (1..REMOVE_ATTEMPTS_MAX).fold(attempt(), |last, _| last.or_else(|_| attempt()))
            && error.kind() != io::ErrorKind::NotFound
        {
            warn!("path" = %path.display(), "error" = %error, "failed to remove a temporary copy");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dropped_and_abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let [abandoned, other] = [PREFIX, "other"].map(|name| parent.path().join(name));
        for dir in [&abandoned, &other] {
            fs::create_dir_all(dir.join(DATA_SUBDIR)).unwrap();
            fs::write(dir.join(LOCK_FILE), "").unwrap();
        }
        let first = ScratchDir::create(parent.path()).unwrap();
        fs::create_dir(first.data_path()).unwrap();
        let second = ScratchDir::create(parent.path()).unwrap();
        assert!(!abandoned.exists() && first.data_path().exists());
        assert_eq!(second.path.metadata().unwrap().mode() & 0o077, 0);
        drop((first, second));
        let remaining = fs::read_dir(parent.path()).unwrap().map(|entry| entry.unwrap().path());
        assert_eq!(remaining.collect::<Vec<_>>(), [other]);
    }
}
