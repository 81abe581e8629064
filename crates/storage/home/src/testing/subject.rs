//! An engine as the subject of its contract's suite.

use std::path::{Path, PathBuf};

use backend::{Backend, Fault};
use tempfile::TempDir;

use super::crash;

/// Opens an engine in a directory.
pub type OpenEngineFn<'a> = &'a dyn Fn(&Path) -> Result<Box<dyn Backend>, Fault>;

/// Opens engines in a directory of its own, one after the other.
pub struct Subject {
    _temp_dir: TempDir,
    directory: PathBuf,
    open: fn(&Path) -> Result<Box<dyn Backend>, Fault>,
}

impl Subject {
    /// Uses a directory that does not exist yet. `open` opens an engine in it.
    #[must_use]
    pub fn new(open: fn(&Path) -> Result<Box<dyn Backend>, Fault>) -> Self {
        let temp_dir = tempfile::tempdir().expect("there is room for a directory");
        let directory = temp_dir.path().join("engine");
        Self { _temp_dir: temp_dir, directory, open }
    }
}

impl backend::suite::Subject for Subject {
    fn open(&self) -> Result<Box<dyn Backend>, Fault> {
        (self.open)(&self.directory)
    }

    /// Keeps the files as they are before the engine is dropped, and discards later writes.
    fn crash(&self, engine: Box<dyn Backend>) {
        crash(&self.directory, || drop(engine));
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.directory)
    }
}
