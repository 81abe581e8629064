//! The file system as the log uses it. The traits let the same code run on a real and on a
//! simulated disk.

#[cfg(feature = "sim-disk")]
mod simulated;
mod system;

use std::io;
use std::path::Path;

#[cfg(feature = "sim-disk")]
pub use simulated::{DiskCallKind, HiddenFailures, SimulatedDisk};
pub use system::{FsyncMode, OsFiles};

/// The operations of a file system that a log needs.
pub trait Files: Send + Sync {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// The file system's error.
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Creates an empty file that only its owner can read. Truncates the file if it exists.
    ///
    /// # Errors
    ///
    /// The file system's error.
    fn create(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Creates a directory that only its owner can enter. Succeeds if the directory exists.
    ///
    /// # Errors
    ///
    /// The file system's error.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns the names in a directory, in any order.
    ///
    /// # Errors
    ///
    /// The file system's error; its kind is [`io::ErrorKind::NotFound`] if there is no such
    /// directory.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Renames a file or a directory atomically within its directory. An existing file of the new
    /// name is replaced, and so is an existing directory if it is empty.
    ///
    /// # Errors
    ///
    /// The file system's error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Puts an empty file under a temporary name that was just renamed, because `cp -r` fails if a
    /// name that it has listed is gone. The log does not need the file, so errors are ignored.
    fn create_placeholder(&self, _path: &Path) {}

    /// Removes a file. Open handles can still read it.
    ///
    /// # Errors
    ///
    /// The file system's error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes all creations, renames and removals in a directory durable.
    ///
    /// # Errors
    ///
    /// The file system's error. After an error it is unknown which of them are durable.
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
    /// The file system's error.
    fn lock(&self) -> io::Result<bool>;

    /// Announces that the log is about to remove the file. Only such a file may be truncated when
    /// the handle is dropped.
    fn prepare_removal(&self) {}

    /// Returns the file's length in bytes.
    ///
    /// # Errors
    ///
    /// The file system's error.
    fn length(&self) -> io::Result<u64>;

    /// Fills the buffer. Reads less only at the end of the file.
    ///
    /// # Errors
    ///
    /// The file system's error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all bytes.
    ///
    /// # Errors
    ///
    /// The file system's error. Some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    ///
    /// The file system's error.
    fn set_length(&self, len: u64) -> io::Result<()>;

    /// Extends the file with zeros to this length if it is shorter, and reserves disk space for all
    /// of it.
    ///
    /// # Errors
    ///
    /// The file system's error, for example that the disk is full.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Makes the file's content and length durable.
    ///
    /// # Errors
    ///
    /// The file system's error. After an error it is unknown which data is durable.
    fn sync(&self) -> io::Result<()>;
}
