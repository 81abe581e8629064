//! Temporary files that are renamed to their final name only when they are complete.
//!
//! Backups and snapshots are downloaded into such files. Those writes are paced: the data is
//! flushed to disk in small steps, so that it does not delay the WAL fsyncs of a member on the same
//! disk.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tempfile::{NamedTempFile, TempPath};

use crate::error::Error;

/// The name prefix of all temporary files.
const TEMPORARY_PREFIX: &str = "etcdctl-backup-";

/// Only the owner may read the files, because snapshots contain all values and the password hashes.
const MODE: u32 = 0o600;

/// A file that is being written. Dropping it before it has its final name deletes it.
#[derive(Debug)]
pub struct PendingFile {
    /// Declared first so that it is dropped first, which unlinks the file while it is still locked.
    path: TempPath,
    file: File,
    /// The file length at which the next periodic fsync of a download is due.
    sync_at: AtomicU64,
}

impl PendingFile {
    /// Creates and locks `<target>.part`. If a killed process has left that file behind, it is
    /// truncated.
    pub fn for_target(target: &Path) -> Result<Self, Error> {
        let mut path = PathBuf::from(target);
        path.as_mut_os_string().push(".part");
        let not_regular = |path: &Path| Err(Error::new(format!("{path:?} is not a regular file")));
        if target.file_name().is_none()
            || target.metadata().is_ok_and(|existing| !existing.is_file())
        {
            return not_regular(target);
        }
        if path.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
            return not_regular(&path);
        }
        Self::open(&path).map_err(Error::file("open", &path))
    }

    /// Returns the temporary path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a buffered, paced writer for a download. The caller must flush it.
    pub fn buffered(&self) -> impl Write + Send {
        BufWriter::with_capacity(BUFFER_BYTES, self)
    }

    /// Fsyncs the file and renames it to `target`, replacing any existing file.
    pub fn replace(self, target: &Path) -> Result<(), Error> {
        self.rename(target, |path| Ok(path.persist(target)?))
    }

    /// Fsyncs the file and renames it to `target`. Fails if `target` exists.
    pub(crate) fn persist_new(self, target: &Path) -> Result<(), Error> {
        self.rename(target, |path| Ok(path.persist_noclobber(target)?))
    }

    #[cfg(test)]
    pub(crate) fn temporary() -> Result<Self, Error> {
        Self::create_in(&std::env::temp_dir())
    }

    /// Creates a file with a random name in `directory`.
    pub(crate) fn create_in(directory: &Path) -> Result<Self, Error> {
        let file = NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, directory);
        let (file, path) = file.map_err(Error::file("create a file in", directory))?.into_parts();
        Ok(Self { path, file, sync_at: SYNC_INTERVAL_BYTES.into() })
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    pub(crate) fn append(&self, bytes: &[u8]) -> Result<(), Error> {
        self.file().write_all(bytes).map_err(Error::file("write", &self.path))
    }

    pub(crate) fn clear(&self) -> Result<(), Error> {
        self.sync_at.store(SYNC_INTERVAL_BYTES, Relaxed);
        let cleared = self.file.set_len(0).and_then(|()| self.file().rewind());
        cleared.map_err(Error::file("truncate", &self.path))
    }

    fn open(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(MODE);
        let file = options.open(path)?;
        let busy = || io::Error::other("another process is writing this file");
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => busy(),
            TryLockError::Error(error) => error,
        })?;
        // Check that `path` still refers to the opened file. The previous lock holder may have
        // renamed it between the `open` and the `try_lock` above.
        let opened = file.metadata()?;
        let at_path = fs::symlink_metadata(path)?;
        if (opened.dev(), opened.ino()) != (at_path.dev(), at_path.ino()) {
            return Err(busy());
        }
        let path = TempPath::try_from_path(path)?;
        // On some file systems, a rename is a hard link and an unlink, so a crash can leave both
        // names. Truncating would then destroy the finished file.
        if opened.nlink() > 1 {
            return Err(io::Error::other("it was a link to another file; try again"));
        }
        if opened.len() > 0 {
            file.set_len(0)?;
            file.set_permissions(Permissions::from_mode(MODE))?;
        }
        Ok(Self { path, file, sync_at: SYNC_INTERVAL_BYTES.into() })
    }

    fn rename(
        self,
        target: &Path,
        rename: impl FnOnce(TempPath) -> io::Result<()>,
    ) -> Result<(), Error> {
        self.file.sync_all().map_err(Error::file("fsync", &self.path))?;
        rename(self.path).map_err(Error::file("create", target))?;
        sync_parent(target)
    }
}

/// Errors name the file, and use the wording of Go's standard library.
impl Write for &PendingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write_paced(self.file(), &self.sync_at, bytes).map_err(|cause| {
            let message = go::os_error_message(&cause);
            io::Error::new(cause.kind(), format!("write {:?}: {message}", self.path()))
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file().flush()
    }
}

/// The size of one write during a download. Each write becomes a disk request, and a member's WAL
/// fsync waits longer behind many small requests than behind a few large ones.
const BUFFER_BYTES: usize = 256 << 10;

/// Writeback starts whenever smaller writes add up to this size. A disk writes that much in about
/// the time of an fsync.
const WRITEBACK_BYTES: u64 = 64 << 10;

/// How many bytes at the end of a download may stay in the page cache. Earlier data is already on
/// disk, and caching it would only evict a member's files.
const CACHED_TAIL_BYTES: u64 = 2 << 20;

/// How many bytes at the start of a download also stay in the page cache, because the file is often
/// verified next.
const CACHED_HEAD_BYTES: u64 = 256 << 20;

/// A download is fsynced after this many bytes. Otherwise dirty pages pile up on a slow disk, and
/// each WAL fsync of a member on that disk waits for all of them.
const SYNC_INTERVAL_BYTES: u64 = 1 << 20;

/// If an fsync takes N times this long, the next one follows after N times [`SYNC_INTERVAL_BYTES`].
/// Otherwise a download to a network file system would spend most of its time in fsync.
const FAST_SYNC_TIME: Duration = Duration::from_millis(4);

/// The maximum factor by which slow fsyncs extend the sync interval. It keeps the write queue of a
/// slow disk short.
const SYNC_INTERVAL_FACTOR_MAX: u64 = 8;

/// Writes `bytes`, and makes the kernel write dirty pages back in small chunks. The kernel would
/// otherwise flush gigabytes at once, and delay the fsyncs of a member on the same disk.
fn write_paced(mut file: &File, sync_at: &AtomicU64, bytes: &[u8]) -> io::Result<usize> {
    let written = file.write(bytes)?;
    let end = file.stream_position()?;
    if let Some(boundary) = crossed_boundary(end, written, WRITEBACK_BYTES) {
        // `DontNeed` starts the writeback of dirty pages, and evicts those that are already on
        // disk.
        let write_start = (end - written as u64) / WRITEBACK_BYTES * WRITEBACK_BYTES;
        let advice_start =
            if boundary <= CACHED_HEAD_BYTES { write_start } else { boundary - CACHED_TAIL_BYTES };
        let length = std::num::NonZero::new(boundary - advice_start);
        // A file system may reject the advice. The final fsync reports any failed writes.
        let _ = rustix::fs::fadvise(file, advice_start, length, rustix::fs::Advice::DontNeed);
    }
    // Call fsync only after `fadvise`. In the other order, the new pages would be clean already,
    // and `DontNeed` would evict them too.
    if end >= sync_at.load(Relaxed) {
        let started = Instant::now();
        file.sync_data()?;
        sync_at.store(end + bytes_until_sync(started.elapsed()), Relaxed);
    }
    Ok(written)
}

/// Returns how many bytes to write before the next fsync, given the duration of the last one.
fn bytes_until_sync(sync_time: Duration) -> u64 {
    let factor =
        u64::try_from(sync_time.as_micros() / FAST_SYNC_TIME.as_micros()).unwrap_or(u64::MAX);
    SYNC_INTERVAL_BYTES * factor.clamp(1, SYNC_INTERVAL_FACTOR_MAX)
}

/// Returns the highest multiple of `step` that a write ending at `end` has reached, or `None` if it
/// reached no new one.
fn crossed_boundary(end: u64, written: usize, step: u64) -> Option<u64> {
    Some(end - end % step).filter(|multiple| *multiple > end - written as u64)
}

/// Removes the temporary files of backups from `directory`, if it exists. Other files are left
/// alone.
pub fn remove_temporary_files(directory: &Path) -> Result<(), Error> {
    let to_error = Error::file("clean", directory);
    if !directory.try_exists().map_err(&to_error)? {
        return Ok(());
    }
    for entry in fs::read_dir(directory).map_err(&to_error)? {
        let entry = entry.map_err(&to_error)?;
        if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX) {
            fs::remove_file(entry.path()).map_err(&to_error)?;
        }
    }
    Ok(())
}

/// Fsyncs the parent directory, to make the creation or removal of `path` durable as far as the
/// file system allows.
pub(crate) fn sync_parent(path: &Path) -> Result<(), Error> {
    let parent = Path::new(".").join(path.parent().unwrap_or(path));
    home::fsync_dir(&parent).map_err(Error::file("fsync", &parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_fsyncs_increase_the_sync_interval_up_to_a_limit() {
        let bytes = [0, 4, 12, 60_000].map(Duration::from_millis).map(bytes_until_sync);
        assert_eq!(bytes, [1 << 20, 1 << 20, 3 << 20, 8 << 20]);
    }

    #[test]
    fn each_boundary_is_crossed_by_exactly_one_write() {
        let writes = [(9, 9), (10, 1), (10, 0), (19, 9), (35, 16)];
        let boundaries = writes.map(|(end, written)| crossed_boundary(end, written, 10));
        assert_eq!(boundaries, [None, Some(10), None, None, Some(30)]);
    }
}
