//! The directory of a content.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::fault::Fault;

/// The directory of a content. If it is retired, it is removed when this value is dropped.
#[derive(Debug)]
pub struct ContentDir {
    path: PathBuf,
    retired: AtomicBool,
}

impl ContentDir {
    /// The place of a content in its own directory.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, retired: AtomicBool::new(false) }
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Marks the content as unused. The directory is removed when its last user drops the place.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }

    /// Keeps the directory, also after [`retire`](Self::retire).
    pub fn keep(&self) {
        self.retired.store(false, Ordering::Release);
    }

    /// Checks that the disk has this many free bytes.
    ///
    /// # Errors
    ///
    /// [`Fault::Full`], [`Fault::Io`].
    pub fn check_free_space(&self, bytes: u64) -> Result<(), Fault> {
        let disk = rustix::fs::statvfs(&self.path)
            .map_err(|error| Fault::io("measuring", &self.path, &error.into()))?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < bytes {
            return Err(Fault::Full { doing: format!("writing {}", self.path.display()) });
        }
        Ok(())
    }

    /// Returns the disk space that the files take, in bytes. Files may be removed meanwhile.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        disk_usage(&self.path)
    }
}

impl Drop for ContentDir {
    fn drop(&mut self) {
        if self.retired.load(Ordering::Acquire) {
            // The next opening removes files that are left over.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// The disk space that the files below a directory take. Files may be removed meanwhile.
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

/// The disk space that a file takes.
#[doc(hidden)]
#[must_use]
pub fn allocated_bytes(file: &fs::Metadata) -> u64 {
    /// The unit in which file systems report used space, independent of their block size.
    const UNIT_BYTES: u64 = 512;
    file.blocks() * UNIT_BYTES
}

/// Makes all files below a directory durable, and their names. Ignores files that are removed
/// meanwhile, because their owner does not need them.
///
/// # Errors
///
/// [`Fault::Full`], [`Fault::Io`]. It is then unknown which data is durable.
pub fn sync_recursively(directory: &Path) -> Result<(), Fault> {
    let failed = |error: io::Error| Fault::io("syncing", directory, &error);
    for entry in fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.is_dir() {
            sync_recursively(&path)?;
            continue;
        }
        match File::open(&path).and_then(|file| file.sync_all()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            synced => synced.map_err(failed)?,
        }
    }
    sync_directory(directory)
}

/// Makes the name of a directory durable, and those of the directories above it in its file system.
/// Any of them may be new, and the process that has created it may not have synced it.
///
/// # Errors
///
/// As [`fsync_dir`].
pub fn sync_ancestors(directory: &Path) -> io::Result<()> {
    let directory = match Path::new(".").join(directory).canonicalize() {
        // A process may lack access to the directories above its current one.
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

/// As [`fsync_dir`], with a fault that names the directory.
///
/// # Errors
///
/// [`Fault::Full`], [`Fault::Io`]. It is then unknown which names are durable.
pub fn sync_directory(path: &Path) -> Result<(), Fault> {
    fsync_dir(path).map_err(|error| Fault::io("syncing", path, &error))
}

/// Makes the names in a directory durable, as far as that is possible: some file systems cannot
/// sync directories and return `EINVAL`, and a directory that may only be written cannot be opened.
///
/// # Errors
///
/// Any other error of the file system. It is then unknown which names are durable.
pub fn fsync_dir(path: &Path) -> io::Result<()> {
    // The parent of a relative path with one component is the empty path.
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    match File::open(path).map(|directory| directory.sync_all()) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced?,
    }
}
