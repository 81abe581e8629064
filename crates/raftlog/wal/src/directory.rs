//! File operations in the directory that contains the WAL's segment files.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftlog::Fault;

use crate::files::{File, Files};
use crate::segment::{Segment, SegmentName};

/// A borrowed [`SpaceWaiter`](raftlog::SpaceWaiter).
pub(crate) type Wait<'a> = &'a dyn Fn() -> bool;

/// Fails at once if the disk is full.
pub(crate) const NO_WAIT: Wait<'static> = &|| false;

/// The WAL directory. Its methods convert every I/O error into a fault that includes the path.
#[derive(Clone)]
pub(crate) struct WalDirectory {
    files: Arc<dyn Files>,
    path: PathBuf,
}

impl WalDirectory {
    pub(crate) fn new(files: Arc<dyn Files>, path: &Path) -> Self {
        // Drop any trailing slash, or `with_suffix` would return a child path instead of a sibling.
        Self { files, path: path.components().collect() }
    }

    pub(crate) fn files(&self) -> &Arc<dyn Files> {
        &self.files
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the sibling directory whose name is this directory's name followed by `suffix`.
    pub(crate) fn with_suffix(&self, suffix: &str) -> Self {
        let mut path = self.path.clone().into_os_string();
        path.push(suffix);
        Self { files: Arc::clone(&self.files), path: path.into() }
    }

    pub(crate) fn create_dir(&self) -> Result<(), Fault> {
        self.files.create_dir(&self.path).map_err(|error| io_fault("creating", &self.path, &error))
    }

    /// Returns the names in the directory, or `None` if it does not exist.
    pub(crate) fn file_names(&self) -> Result<Option<Vec<String>>, Fault> {
        match self.files.list(&self.path) {
            Ok(names) => Ok(Some(names)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_fault("listing", &self.path, &error)),
        }
    }

    /// Returns the names of the existing segments, sorted by sequence number.
    pub(crate) fn segment_names(&self) -> Result<Vec<SegmentName>, Fault> {
        let names = self.file_names()?.unwrap_or_default();
        let mut segments: Vec<SegmentName> =
            names.iter().filter_map(|name| SegmentName::parse(name)).collect();
        segments.sort_unstable();
        Ok(segments)
    }

    pub(crate) fn open(&self, name: SegmentName) -> Result<Segment, Fault> {
        let path = self.path.join(name.to_string());
        let file = self.files.open(&path).map_err(|error| io_fault("opening", &path, &error))?;
        Ok(Segment::new(name, path, file))
    }

    pub(crate) fn create(&self, name: &str, wait: Wait<'_>) -> Result<Box<dyn File>, Fault> {
        let path = self.path.join(name);
        retry_while_full(wait, || self.files.create(&path))
            .map_err(|error| io_fault("creating", &path, &error))
    }

    pub(crate) fn rename(&self, from: &str, to: impl Display, wait: Wait<'_>) -> Result<(), Fault> {
        let from = self.path.join(from);
        let to = self.path.join(to.to_string());
        retry_while_full(wait, || self.files.rename(&from, &to))
            .map_err(|error| io_fault("renaming", &from, &error))
    }

    pub(crate) fn remove(&self, name: &str) -> Result<(), Fault> {
        let path = self.path.join(name);
        self.files.remove(&path).map_err(|error| io_fault("removing", &path, &error))
    }

    pub(crate) fn sync(&self) -> Result<(), Fault> {
        self.files.sync_dir(&self.path).map_err(|error| io_fault("syncing", &self.path, &error))
    }

    /// Syncs the parent directory, which makes this directory's own name durable.
    pub(crate) fn sync_parent(&self) -> Result<(), Fault> {
        let parent = match self.path.parent() {
            Some(parent) if parent != Path::new("") => parent,
            Some(_) => Path::new("."),
            None => Path::new("/"),
        };
        self.files.sync_dir(parent).map_err(|error| io_fault("syncing", parent, &error))
    }

    /// Renames this directory to the name of `other`, which must be empty or not exist.
    pub(crate) fn rename_to(&self, other: &Self) -> Result<(), Fault> {
        self.files
            .rename(&self.path, &other.path)
            .map_err(|error| io_fault("renaming", &self.path, &error))
    }

    /// Returns a [`Fault::Foreign`], which reports that the directory has unexpected content.
    pub(crate) fn foreign_fault(&self, reason: impl Display) -> Fault {
        Fault::Foreign { directory: self.path.display().to_string(), what: reason.to_string() }
    }
}

/// Returns whether the error reports a full disk or an exhausted disk quota.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Repeats an idempotent operation while the disk is full, until `wait` gives up. A sync must not
/// be repeated, because the kernel may have dropped the data that it failed to write.
pub(crate) fn retry_while_full<T>(
    wait: Wait<'_>,
    operation: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    loop {
        match operation() {
            Err(error) if is_out_of_space(&error) && wait() => {}
            result => return result,
        }
    }
}

/// Converts an I/O error into a fault that includes the operation and the path.
pub(crate) fn io_fault(operation: &str, path: &Path, error: &io::Error) -> Fault {
    Fault::Io { doing: format!("{operation} {}", path.display()), error: error.to_string() }
}
