//! The file system interface of the WAL. These traits let the same code run on a real disk and on a
//! simulated one.

#[cfg(feature = "sim-disk")]
mod simulated;
mod system;

use std::io;
use std::path::Path;

#[cfg(feature = "sim-disk")]
pub use simulated::{DiskCallKind, HiddenFailures, SimulatedDisk};
pub use system::{FsyncMode, OsFiles};

/// The file system operations that the WAL needs.
pub trait Files: Send + Sync {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Creates an empty file that only its owner can read. Truncates the file if it exists.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn create(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Creates a directory that only its owner can enter. Succeeds if the directory exists.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns the names in a directory, in any order.
    ///
    /// # Errors
    ///
    /// Returns any I/O error, of kind [`io::ErrorKind::NotFound`] if the directory does not exist.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Renames a file or a directory atomically within its directory. An existing file of the new
    /// name is replaced, and so is an existing directory if it is empty.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates an empty file in place of a temporary file that was just renamed. Otherwise a
    /// concurrent `cp -r` that has already listed the old name would fail. The log does not need
    /// the file, so errors are ignored.
    fn create_placeholder(&self, _path: &Path) {}

    /// Removes a file. Open handles can still read it.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes all creations, renames and removals in a directory durable.
    ///
    /// # Errors
    ///
    /// Returns any I/O error. It is then unknown which of the changes are durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Runs a task in the background, or immediately if this file system does not use threads. A
    /// task that cannot be started is dropped.
    fn run_in_background(&self, task: Box<dyn FnOnce() + Send>);
}

/// An open file.
pub trait File: Send + Sync {
    /// Locks the file for this handle until the handle is dropped. Returns `false` if another
    /// handle holds the lock.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn lock(&self) -> io::Result<bool>;

    /// Called just before the log removes the file. Only after this call may the implementation
    /// truncate the file when the handle is dropped, to free its space gradually.
    fn prepare_removal(&self) {}

    /// Returns the file's length in bytes.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn length(&self) -> io::Result<u64>;

    /// Fills the buffer from `offset`, and returns the number of bytes read. The read is short only
    /// at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all bytes.
    ///
    /// # Errors
    ///
    /// Returns any I/O error. Some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn set_length(&self, len: u64) -> io::Result<()>;

    /// Extends the file with zeros to this length if it is shorter, and reserves disk space for all
    /// of it.
    ///
    /// # Errors
    ///
    /// Returns any I/O error, for example if the disk is full.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Returns whether it pays to fill the allocated space with zeros ahead of time, so that later
    /// syncs need not change the file's metadata.
    fn gains_from_zeros(&self) -> bool {
        true
    }

    /// Makes the file's content and length durable.
    ///
    /// # Errors
    ///
    /// Returns any I/O error. It is then unknown which data is durable.
    fn sync(&self) -> io::Result<()>;
}
