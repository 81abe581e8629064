//! Converts a data directory to another storage engine or Raft log implementation.

use std::path::PathBuf;

use datadir::{Converted, Progress};

use crate::{Error, Parts};

/// The source, the destination and the target components of a conversion. This is
/// [`datadir::Conversion`] with this crate's [`Parts`] and [`Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The source data directory. It is only read, and no server may use it during the conversion.
    pub data_dir: PathBuf,
    /// The directory of the source's Raft log, if that is outside the data directory (`--wal-dir`).
    pub wal_dir: Option<PathBuf>,
    /// The new data directory. It must be empty or missing, and needs twice the space of the
    /// source.
    pub output_dir: PathBuf,
    /// The name of the new storage engine. `None` keeps the source's engine.
    pub backend: Option<String>,
    /// The name of the new Raft log implementation. `None` keeps the source's.
    pub raft_log: Option<String>,
}

impl Conversion {
    /// Runs the conversion, and reports its progress to `on_progress`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`datadir::Conversion::run`].
    pub fn run(
        &self,
        parts: &Parts,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Converted, Error> {
        let Self { data_dir, wal_dir, output_dir, backend, raft_log } = self.clone();
        let conversion = datadir::Conversion { data_dir, wal_dir, output_dir, backend, raft_log };
        Ok(conversion.run(parts, on_progress)?)
    }
}
