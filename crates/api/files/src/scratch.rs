//! The temporary directory of a copy.
//!
//! A copy can be large and contain secrets, and a process that is killed cannot remove it. So each
//! directory has a locked file while it is in use, and abandoned ones are removed later.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tracing::warn;

/// The beginning of each directory's name.
const PREFIX: &str = "etcdd-read-only-copy-";

/// The folder of the copy.
const DATA: &str = "data";

/// The file that is locked while its directory is in use.
const LOCK: &str = "in-use";

/// A removal fails if another thread creates a file meanwhile. Engines create few files in a
/// second, so a failure that repeats this often has another cause.
const REMOVE_ATTEMPTS_MAX: usize = 16;

/// The directories of this process. The lock is held while one is created or removed.
static IN_USE: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Removes all temporary copies of this process, and exits with this code. A program calls it when
/// it receives a signal. Other threads can be opening or reading a source meanwhile.
pub fn remove_copies_and_exit(code: i32) -> ! {
    let in_use = IN_USE.lock();
    in_use.iter().for_each(|path| remove(path));
    std::process::exit(code)
}

/// A directory that only its owner can read. It is removed when this is dropped.
pub(crate) struct ScratchDir {
    path: PathBuf,
    _lock: File,
}

impl ScratchDir {
    /// Creates a directory in `parent`, and removes the abandoned ones of the same user there.
    pub(crate) fn create(parent: &Path) -> io::Result<Self> {
        let mut in_use = IN_USE.lock();
        let private = Permissions::from_mode(0o700);
        let dir =
            tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        // The file gets its name when it is locked. Otherwise the directory would look abandoned.
        let staging_path = dir.path().join("new");
        let lock = File::create_new(&staging_path)?;
        // On a file system without locks, the directory never counts as abandoned.
        if lock.try_lock().is_ok() {
            fs::rename(&staging_path, dir.path().join(LOCK))?;
        }
        if let Err(error) = remove_abandoned(parent, lock.metadata()?.uid()) {
            warn!("error" = %error, "failed to look for abandoned temporary directories");
        }
        let path = dir.keep();
        in_use.push(path.clone());
        Ok(Self { path, _lock: lock })
    }

    /// The place for the copy. It does not exist at first.
    pub(crate) fn data_path(&self) -> PathBuf {
        self.path.join(DATA)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let mut in_use = IN_USE.lock();
        remove(&self.path);
        in_use.retain(|path| *path != self.path);
    }
}

fn remove_abandoned(parent: &Path, user: u32) -> io::Result<()> {
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        // The metadata is that of a link itself, so no link is followed.
        let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user);
        let lock = || File::options().write(true).open(entry.path().join(LOCK));
        if is_ours && lock().is_ok_and(|lock| lock.try_lock().is_ok()) {
            remove(&entry.path());
        }
    }
    Ok(())
}

/// The data goes first, so that an interrupted removal leaves a directory that looks abandoned.
fn remove(path: &Path) {
    for path in [path.join(DATA).as_path(), path] {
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
            fs::create_dir_all(dir.join(DATA)).unwrap();
            fs::write(dir.join(LOCK), "").unwrap();
        }
        let first = ScratchDir::create(parent.path()).unwrap();
        fs::create_dir(first.data_path()).unwrap();
        let second = ScratchDir::create(parent.path()).unwrap();
        assert!(!abandoned.exists() && first.data_path().exists());
        assert_eq!(second.path.metadata().unwrap().mode() & 0o077, 0);
        drop((first, second));
        let left = fs::read_dir(parent.path()).unwrap().map(|entry| entry.unwrap().path());
        assert_eq!(left.collect::<Vec<_>>(), [other]);
    }
}
