//! Tests of the engine: the contract's suite, crashes of a real process, and full disks.

use std::path::Path;

use backend::{Backend, Fault};
use backend_lsm::{LsmBackend, Options};

mod directories;
#[cfg(target_os = "linux")]
mod full_disks;
mod suite;

/// Memtables of about a hundred records.
const SMALL: Options = Options { cache_bytes: 64 << 10, memtable_bytes: 16 << 10 };

fn open_small(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(LsmBackend::open(directory, SMALL)?))
}

/// The process is killed or the power fails while the engine writes, syncs, merges and replaces.
mod crashes {
    use crate::open_small;

    home::killed_processes!(open_small);
    home::power_cuts!(open_small, may_refuse: false);
}
