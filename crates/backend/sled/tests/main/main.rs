//! Tests of the `sled` engine: the conformance suite, process kills, power failures and full disks.

use std::path::Path;

use backend::{Backend, Fault};
use backend_sled::{Options, PowerFailureRisk, SledBackend};

mod directories;

const SMALL: Options =
    Options { cache_bytes: 64 << 10, power_failure: PowerFailureRisk::MayLoseAllData };

fn open_small(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(SledBackend::open(directory, SMALL)?))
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
    use backend_sled::{Options, PowerFailureRisk, SledBackend};

    const OPTIONS: Options =
        Options { cache_bytes: 1 << 20, power_failure: PowerFailureRisk::MayLoseAllData };

    fn open(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
        Ok(Box::new(SledBackend::open(directory, OPTIONS)?))
    }

    home::full_disks!(open);
}

/// Runs the conformance suite with a cache so small that pages are evicted and reloaded. The
/// `crashes` module kills a real process.
mod suite {
    use crate::open_small;

    backend::suite!(home::testing::Subject::new(open_small));
    backend::returns_space!(home::testing::Subject::new(open_small));
}
