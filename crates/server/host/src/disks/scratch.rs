//! The second engine, in which a copy is verified.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use backend::{Backend, Fault};

/// Opens the engine in a directory, or creates it there.
pub type OpenEngine = Arc<dyn Fn(&Path) -> Result<Arc<dyn Backend>, Fault> + Send + Sync>;

/// Where and how a repair stores its copy.
#[derive(Clone)]
pub struct Scratch {
    /// The directory of the copy. Each repair removes what it contains.
    pub directory: PathBuf,
    /// Creates an engine of the member's kind.
    pub open: OpenEngine,
}

impl Scratch {
    /// Creates an empty engine.
    pub(crate) fn create(&self) -> Result<Arc<dyn Backend>, Fault> {
        self.remove()?;
        fs::create_dir_all(&self.directory).map_err(|error| self.fault("creating", &error))?;
        (self.open)(&self.directory)
    }

    /// Removes the engine, which must be closed.
    pub(crate) fn remove(&self) -> Result<(), Fault> {
        match fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|error| self.fault("removing", &error)),
        }
    }

    fn fault(&self, doing: &str, error: &io::Error) -> Fault {
        let doing = format!("{doing} {}", self.directory.display());
        Fault::Io { doing, error: error.to_string() }
    }
}

impl fmt::Debug for Scratch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scratch").field("directory", &self.directory).finish_non_exhaustive()
    }
}
