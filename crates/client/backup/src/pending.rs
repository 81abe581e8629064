//! Files that get their final name only when they are complete.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tempfile::{NamedTempFile, TempPath};

use crate::error::Error;

/// The name of each temporary file begins with this text.
const TEMPORARY_PREFIX: &str = "etcdctl-backup-";

/// Snapshots contain all values and the hashes of passwords, so only their owner may read them.
const MODE: u32 = 0o600;

/// A file that is being written. It is removed if it is dropped before it has its final name.
#[derive(Debug)]
pub struct PendingFile {
    /// This field is dropped first, so that the name is removed while the file is still locked.
    path: TempPath,
    file: File,
    /// The length at which a download is synced next.
    sync_at: AtomicU64,
}

impl PendingFile {
    /// Creates and locks the file `<target>.part`. If a killed process has left it behind, it is
    /// emptied.
    pub fn for_target(target: &Path) -> Result<Self, Error> {
        let mut path = PathBuf::from(target);
        path.as_mut_os_string().push(".part");
        let not_regular = |path: &Path| Err(Error::new(format!("{path:?} is not a regular file")));
        if target.file_name().is_none() || target.metadata().is_ok_and(|old| !old.is_file()) {
            return not_regular(target);
        }
        if path.symlink_metadata().is_ok_and(|old| !old.is_file()) {
            return not_regular(&path);
        }
        Self::open(&path).map_err(Error::file("open", &path))
    }

    /// The temporary name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A writer for a download. The caller must flush it.
    pub fn buffered(&self) -> impl Write + Send {
        BufWriter::with_capacity(BUFFER_BYTES, self)
    }

    /// Syncs the file and renames it to `target`, even if `target` exists.
    pub fn replace(self, target: &Path) -> Result<(), Error> {
        self.rename(target, |path| Ok(path.persist(target)?))
    }

    /// Syncs the file and renames it to `target`. Fails if `target` exists.
    pub(crate) fn publish(self, target: &Path) -> Result<(), Error> {
        self.rename(target, |path| Ok(path.persist_noclobber(target)?))
    }

    #[cfg(test)]
    pub(crate) fn temporary() -> Result<Self, Error> {
        Self::create_in(&std::env::temp_dir())
    }

    /// Creates a file with a random name.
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
        // The previous holder of the lock may have given the file its final name.
        let (opened, named) = (file.metadata()?, fs::symlink_metadata(path)?);
        if (opened.dev(), opened.ino()) != (named.dev(), named.ino()) {
            return Err(busy());
        }
        let path = TempPath::try_from_path(path)?;
        // Some file systems rename with a hard link. A crash can then leave both names.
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

/// Errors name the file, in the words of Go's library.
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

/// The bytes of a download in one write. Each write becomes a request to the disk, and a sync of a
/// member's log waits longer behind many small requests than behind a few large ones.
const BUFFER_BYTES: usize = 256 << 10;

/// Shorter writes are passed to the disk when they add up to so many bytes. A disk writes them in
/// about the time of a sync.
#[cfg(target_os = "linux")]
const WRITEBACK_BYTES: u64 = 64 << 10;

/// The last bytes of a download that may stay in the kernel's cache. All earlier ones are on the
/// disk by then, and would only displace the files of a member.
#[cfg(target_os = "linux")]
const CACHED_TAIL_BYTES: u64 = 2 << 20;

/// So many first bytes stay in that cache too, because a check of the file often follows.
#[cfg(target_os = "linux")]
const CACHED_HEAD_BYTES: u64 = 256 << 20;

/// A download waits for the disk after so many bytes. Otherwise writes pile up before a slow disk,
/// and each sync of a member's log on that disk waits for all of them.
const SYNC_INTERVAL_BYTES: u64 = 1 << 20;

/// If a sync takes N times this long, the next one follows after N times [`SYNC_INTERVAL_BYTES`].
/// Otherwise a download to a network file system would spend most of its time in syncs.
const FAST_SYNC_TIME: Duration = Duration::from_millis(4);

/// Syncs become at most so many times rarer, so that a slow disk still has a short queue.
const SYNC_INTERVAL_FACTOR_MAX: u64 = 8;

/// Writes, and lets the kernel pass the data to the disk in small pieces. It would otherwise write
/// gigabytes at once, and delay the syncs of a member on the same disk.
fn write_paced(mut file: &File, sync_at: &AtomicU64, bytes: &[u8]) -> io::Result<usize> {
    let written = file.write(bytes)?;
    let end = file.stream_position()?;
    #[cfg(target_os = "linux")]
    if let Some(to) = crossed_boundary(end, written, WRITEBACK_BYTES) {
        // The advice starts the writeback of new pages, and drops those that are on the disk.
        let write_start = (end - written as u64) / WRITEBACK_BYTES * WRITEBACK_BYTES;
        let from = if to <= CACHED_HEAD_BYTES { write_start } else { to - CACHED_TAIL_BYTES };
        let length = std::num::NonZero::new(to - from);
        // A file system may refuse this advice. The sync at the end reports failed writes.
        let _ = rustix::fs::fadvise(file, from, length, rustix::fs::Advice::DontNeed);
    }
    // After a sync, the advice would drop the new pages, too.
    if end >= sync_at.load(Relaxed) {
        let started = Instant::now();
        file.sync_data()?;
        sync_at.store(end + bytes_until_sync(started.elapsed()), Relaxed);
    }
    Ok(written)
}

/// The bytes between a sync that took this long and the next one.
fn bytes_until_sync(sync_time: Duration) -> u64 {
    let factor =
        u64::try_from(sync_time.as_micros() / FAST_SYNC_TIME.as_micros()).unwrap_or(u64::MAX);
    SYNC_INTERVAL_BYTES * factor.clamp(1, SYNC_INTERVAL_FACTOR_MAX)
}

/// The highest multiple of `step` that a write has reached, if it has reached a new one.
#[cfg(any(target_os = "linux", test))]
fn crossed_boundary(end: u64, written: usize, step: u64) -> Option<u64> {
    Some(end - end % step).filter(|multiple| *multiple > end - written as u64)
}

/// Removes the temporary files of backups from a directory, if it exists. Other files stay.
pub fn remove_temporary_files(directory: &Path) -> Result<(), Error> {
    let failed = Error::file("clean", directory);
    if !directory.try_exists().map_err(&failed)? {
        return Ok(());
    }
    for entry in fs::read_dir(directory).map_err(&failed)? {
        let entry = entry.map_err(&failed)?;
        if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX) {
            fs::remove_file(entry.path()).map_err(&failed)?;
        }
    }
    Ok(())
}

/// Makes the creation or the removal of `path` durable, as far as the file system can.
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
        let passed = writes.map(|(end, written)| crossed_boundary(end, written, 10));
        assert_eq!(passed, [None, Some(10), None, None, Some(30)]);
    }
}
