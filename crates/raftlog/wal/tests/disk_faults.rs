//! Runs the Raft log test suite against the WAL on a file system that loses unsynced data in a
//! power cut.

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;

use powercut::{Disk, LOSE_ALL};
use raftlog::{Fault, Identity, Opened, RaftLog, suite};
use raftlog_wal::Wal;
use raftlog_wal::files::{FsyncMode, OsFiles};

/// A small segment size, so that the log rotates often.
const SEGMENT_BYTES: u64 = 4096;

const FILES: OsFiles = OsFiles { syncs: FsyncMode::Real };

struct Subject<'a> {
    disk: &'a Disk,
    path: PathBuf,
    /// The seed of the next power cut.
    seed: &'a Cell<u64>,
}

impl suite::Subject for Subject<'_> {
    fn create(&self, identity: Identity) -> Result<Opened, Fault> {
        Wal::create(Arc::new(FILES), &self.path, identity, SEGMENT_BYTES)
    }

    fn open(&self) -> Result<Opened, Fault> {
        Wal::open(Arc::new(FILES), &self.path, SEGMENT_BYTES)
    }

    fn crash(&self, log: Box<dyn RaftLog>) {
        self.disk.cut_power(self.seed.replace(self.seed.get() + 1));
        drop(log);
        self.disk.power_on();
    }

    fn lose_power_after(&self, calls: u64) -> bool {
        // About one call in three is a sync.
        self.disk.cut_power_at_sync(1 + calls / 3, self.seed.get());
        true
    }
}

#[test]
fn synced_entries_and_markers_survive_power_cuts() {
    let disk = Disk::temporary();
    let empty = disk.images().remove(0);
    let first = powercut::first_seed();
    let seed = Cell::new(first);
    let subject = || {
        disk.load(&empty, LOSE_ALL);
        Subject { disk: &disk, path: disk.path().join("wal"), seed: &seed }
    };
    suite::a_crash_leaves_a_prefix(subject);
    suite::a_trim_is_durable(subject);
    suite::an_install_is_durable(subject);
    suite::hard_states_survive(subject);
    if powercut::is_long_run() {
        suite::random_histories_match_a_model(subject);
    }
    println!("{} power cuts", seed.get() - first);
}
