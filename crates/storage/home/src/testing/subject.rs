//! Adapts an on-disk engine to the `backend` contract test suite.

use std::path::{Path, PathBuf};

use backend::{Backend, Fault};
use tempfile::TempDir;

use super::crash;

/// A function that opens an engine in a directory.
pub type OpenEngineFn<'a> = &'a dyn Fn(&Path) -> Result<Box<dyn Backend>, Fault>;

/// The engine under test. Each open uses the same temporary directory.
pub struct Subject {
    _temp_dir: TempDir,
    directory: PathBuf,
    open: fn(&Path) -> Result<Box<dyn Backend>, Fault>,
}

impl Subject {
    /// Creates a subject whose directory does not exist yet. `open` opens an engine in it.
    #[must_use]
    pub fn new(open: fn(&Path) -> Result<Box<dyn Backend>, Fault>) -> Self {
        let temp_dir = tempfile::tempdir().expect("a temp directory is created");
        let directory = temp_dir.path().join("engine");
        Self { _temp_dir: temp_dir, directory, open }
    }
}

impl backend::suite::Subject for Subject {
    fn open(&self) -> Result<Box<dyn Backend>, Fault> {
        (self.open)(&self.directory)
    }

    /// Simulates a crash: keeps the files as they are now, and discards what dropping the engine
    /// writes.
    fn crash(&self, engine: Box<dyn Backend>) {
        crash(&self.directory, || drop(engine));
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.directory)
    }
}
