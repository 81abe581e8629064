//! Tests of the `fjall` engine: the conformance suite, process kills, power failures and full
//! disks.

use std::path::Path;

use backend::{Backend, Fault};
use backend_fjall::{FjallBackend, Options};

mod directories;

/// Memtables of about a hundred records.
const SMALL: Options = Options { cache_bytes: 64 << 10, memtable_bytes: 16 << 10 };

fn open_small(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(FjallBackend::open(directory, SMALL)?))
}

/// The process is killed or the power fails while the engine writes, syncs, merges and replaces.
mod crashes {
    use crate::open_small;

    home::killed_processes!(open_small);
    home::power_cuts!(open_small, may_fail_to_open: true);
}

/// Tests on a real full disk: a small tmpfs, if the test is allowed to mount one.
mod full_disks {
    use std::path::Path;

    use backend::{Backend, Fault};
    use backend_fjall::{FjallBackend, Options};

    const OPTIONS: Options = Options { cache_bytes: 1 << 20, memtable_bytes: 1 << 20 };

    fn open(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
        Ok(Box::new(FjallBackend::open(directory, OPTIONS)?))
    }

    home::full_disks!(open);
}

/// Runs the conformance suite with limits so small that the engine constantly flushes and merges.
mod suite {
    use crate::open_small;

    backend::suite!(home::testing::Subject::new(open_small));
    backend::returns_space!(home::testing::Subject::new(open_small));
}
