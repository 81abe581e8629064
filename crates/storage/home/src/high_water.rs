//! The high-water mark file, which lets a member detect that its Raft log is stale or missing.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::directories::fsync_dir;
use crate::fault::Fault;
use crate::watermark::Watermark;

/// A file that stores the index of a committed entry that the member has synced to its Raft log. A
/// log that ends before this index has lost entries.
///
/// The file is stored next to the storage engine, so it survives if only the log's disk is lost or
/// rolled back.
#[derive(Clone, Debug)]
pub struct HighWaterMark {
    directory: PathBuf,
}

impl HighWaterMark {
    /// The name of the file.
    pub const FILE: &str = "high-water-mark";

    /// Returns a handle to the mark in a member's directory. The file need not exist.
    #[must_use]
    pub fn at(directory: &Path) -> Self {
        Self { directory: directory.into() }
    }

    /// Reads the index. Returns 0 if the file is missing, or was torn while it was being created.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Io`] if the file is unreadable.
    pub fn read(&self) -> Result<u64, Fault> {
        match Watermark::read(&self.path()) {
            Err(Fault::Corrupt { .. }) => Ok(0),
            read => read,
        }
    }

    /// Durably raises the mark to this index. A lower index changes nothing.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`] if the file cannot be written.
    pub fn raise(&self, index: u64) -> Result<(), Fault> {
        match Watermark::open(&self.path()) {
            Err(Fault::Corrupt { .. }) => {
                self.reset()?;
                Watermark::create(&self.path(), index)?;
                self.sync_directory()
            }
            opened => opened?.raise(index),
        }
    }

    /// Durably removes the mark. Call this when the log is replaced on purpose.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Io`] if the file cannot be removed.
    pub fn reset(&self) -> Result<(), Fault> {
        match fs::remove_file(self.path()) {
            Ok(()) => self.sync_directory(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(Fault::io("removing", &self.path(), &error)),
        }
    }

    fn path(&self) -> PathBuf {
        self.directory.join(Self::FILE)
    }

    fn sync_directory(&self) -> Result<(), Fault> {
        fsync_dir(&self.directory).map_err(|error| Fault::io("syncing", &self.directory, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_never_decreases_and_reads_as_zero_if_missing_or_torn() {
        let directory = tempfile::tempdir().unwrap();
        let mark = HighWaterMark::at(directory.path());
        let raised = |index| mark.raise(index).and_then(|()| mark.read()).unwrap();
        assert_eq!([mark.read().unwrap(), raised(0), raised(7), raised(3)], [0, 0, 7, 7]);
        fs::write(mark.path(), [1; 10]).unwrap();
        assert_eq!([mark.read().unwrap(), raised(3)], [0, 3]);
        mark.reset().unwrap();
        assert_eq!(mark.read().unwrap(), 0);
    }
}
