//! Tests of the LSM engine: the conformance suite, its files, and recovery after a process is
//! killed.

use std::path::Path;

use backend::{Backend, Fault};
use backend_lsm::{LsmBackend, Options};

mod directories;
mod images;
mod redo;
mod scrub;
mod suite;

/// Memtables of about a hundred records.
const SMALL: Options = Options { cache_bytes: 64 << 10, memtable_bytes: 16 << 10 };

fn open_small(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(LsmBackend::open(directory, SMALL)?))
}

/// The process is killed while the engine writes, syncs, merges and replaces.
mod crashes {
    use crate::open_small;

    home::killed_processes!(open_small);
}
