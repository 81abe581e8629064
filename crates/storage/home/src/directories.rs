//! [`ContentDir`], the directory for one database of a storage engine or Raft log, and functions
//! that fsync directories and measure their disk usage.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::fault::Fault;

/// The directory that contains one database. After a call to [`retire`](Self::retire), dropping
/// this value deletes the directory.
#[derive(Debug)]
pub struct ContentDir {
    path: PathBuf,
    retired: AtomicBool,
}

impl ContentDir {
    /// Wraps the path of a content directory.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, retired: AtomicBool::new(false) }
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Marks the directory as obsolete, so that it is deleted when this value is dropped.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }

    /// Undoes [`retire`](Self::retire).
    pub fn unretire(&self) {
        self.retired.store(false, Ordering::Release);
    }

    /// Checks that the disk has at least this many free bytes.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] if it does not, and [`Fault::Io`] if the check fails.
    pub fn check_free_space(&self, bytes: u64) -> Result<(), Fault> {
        let disk = rustix::fs::statvfs(&self.path)
            .map_err(|error| Fault::io("measuring", &self.path, &error.into()))?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < bytes {
            return Err(Fault::Full { doing: format!("writing {}", self.path.display()) });
        }
        Ok(())
    }

    /// Returns the disk space that the files use, in bytes. Files may be deleted concurrently.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        disk_usage(&self.path)
    }
}

impl Drop for ContentDir {
    fn drop(&mut self) {
        if self.retired.load(Ordering::Acquire) {
            // If this fails, the next open removes the leftovers.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// Returns the disk space used by all files under a directory. Files may be deleted concurrently.
#[must_use]
pub fn disk_usage(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
            Ok(metadata) => allocated_bytes(&metadata),
            Err(_) => 0,
        })
        .sum()
}

/// Returns the disk space allocated to a file.
#[must_use]
pub fn allocated_bytes(metadata: &fs::Metadata) -> u64 {
    /// The unit in which file systems report used space, independent of their block size.
    const UNIT_BYTES: u64 = 512;
    metadata.blocks() * UNIT_BYTES
}

/// Fsyncs all files and directories under `directory`. Ignores files that are deleted concurrently,
/// because a deleted file does not need to be durable.
///
/// # Errors
///
/// Returns [`Fault::Full`] or [`Fault::Io`]. It is then unknown which data is durable.
pub fn sync_recursively(directory: &Path) -> Result<(), Fault> {
    let to_fault = |error: io::Error| Fault::io("syncing", directory, &error);
    for entry in fs::read_dir(directory).map_err(to_fault)? {
        let path = entry.map_err(to_fault)?.path();
        if path.is_dir() {
            sync_recursively(&path)?;
            continue;
        }
        match File::open(&path).and_then(|file| file.sync_all()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            synced => synced.map_err(to_fault)?,
        }
    }
    sync_directory(directory)
}

/// Fsyncs all ancestors of a directory within its file system, which makes its path durable. Any of
/// them may have been created recently, by a process that did not sync it.
///
/// # Errors
///
/// Same as [`fsync_dir`].
pub fn sync_ancestors(directory: &Path) -> io::Result<()> {
    let directory = match Path::new(".").join(directory).canonicalize() {
        // A process may lack access to the ancestors of its working directory.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => directory.to_owned(),
        resolved => resolved?,
    };
    let device = |path: &Path| Path::new(".").join(path).metadata().map(|metadata| metadata.dev());
    let own_device = device(&directory)?;
    for ancestor in directory.ancestors().skip(1) {
        if device(ancestor)? != own_device {
            break;
        }
        fsync_dir(ancestor)?;
    }
    Ok(())
}

/// Like [`fsync_dir`], but returns a [`Fault`] that includes the directory's path.
///
/// # Errors
///
/// Returns [`Fault::Full`] or [`Fault::Io`]. It is then unknown which entries are durable.
pub fn sync_directory(path: &Path) -> Result<(), Fault> {
    fsync_dir(path).map_err(|error| Fault::io("syncing", path, &error))
}

/// Fsyncs a directory, which makes its entries durable. Does nothing where that is impossible: some
/// file systems return `EINVAL`, and a directory without read permission cannot be opened.
///
/// # Errors
///
/// Returns any other I/O error. It is then unknown which entries are durable.
pub fn fsync_dir(path: &Path) -> io::Result<()> {
    // The parent of a relative path with one component is the empty path.
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    match File::open(path).map(|directory| directory.sync_all()) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced?,
    }
}
