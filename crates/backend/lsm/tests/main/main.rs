//! Tests of the engine: the contract's suite, crashes of a real process, and full disks.

use std::path::Path;
use std::time::{Duration, Instant};

use backend::{Backend, Fault};
use backend_lsm::{LsmBackend, Options};

mod directories;
#[cfg(target_os = "linux")]
mod full_disks;
mod suite;

/// Memtables of about a hundred records.
const SMALL: Options = Options { cache_bytes: 64 << 10, memtable_bytes: 16 << 10 };
/// The longest wait for the engine's threads. Longer than they take on any machine.
const PATIENCE: Duration = Duration::from_secs(60);

fn open_small(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(LsmBackend::open(directory, SMALL)?))
}

/// Waits until the engine's threads have done something.
fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !done() {
        assert!(begin.elapsed() < PATIENCE, "waited in vain for {what}");
        std::thread::yield_now();
    }
}

/// A process is killed while it writes, syncs, merges and replaces.
mod crashes {
    use crate::open_small;

    home::killed_processes!(open_small);
}
