//! Converts a data directory to other parts.

use std::path::PathBuf;

use datadir::{Converted, Progress};

use crate::{Error, Parts};

/// A data directory to convert, its destination, and the new parts. This is [`datadir::Conversion`]
/// with this crate's [`Parts`] and [`Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The source. It is only read, and no server may use it meanwhile.
    pub data_dir: PathBuf,
    /// The directory of the source's raft log, if this is not in the data directory (`--wal-dir`).
    pub wal_dir: Option<PathBuf>,
    /// The new data directory. It must be empty or missing, and needs twice the space of the
    /// source.
    pub output_dir: PathBuf,
    /// The new engine. `None` keeps the source's engine.
    pub backend: Option<String>,
    /// The new raft log. `None` keeps the source's raft log.
    pub raft_log: Option<String>,
}

impl Conversion {
    /// Runs the conversion, and reports its progress to `on_progress`.
    ///
    /// # Errors
    ///
    /// As [`datadir::Conversion::run`].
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
