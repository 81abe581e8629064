//! Runs the Raft log test suite against the WAL on a file system that loses unsynced data in a
//! power cut.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use powercut::{Disk, LOSE_ALL};
use raftlog::{Fault, Identity, Opened, RaftLog, suite};
use raftlog_wal::Wal;
use raftlog_wal::files::{File, Files, FsyncMode, OsFiles};
use units::{ClusterId, Entry, EntryKind, HardState, Index, NodeId, Term};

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

    let cut_at_each_sync = || {
        (1..=SYNCS_OF_TWO_SEGMENTS).try_for_each(|sync| {
            disk.load(&empty, LOSE_ALL);
            cut_power_while_zeroing(&disk, sync, first + sync)
        })
    };
    assert_eq!(cut_at_each_sync(), Ok(()));
    // A bug is planted for the whole process, so this cannot be a test of its own.
    #[cfg(feature = "planted")]
    {
        use units::planted::PlantedBug;
        PlantedBug::plant(Some(PlantedBug::OldBytesInSegment));
        std::assert_matches!(cut_at_each_sync(), Err(Fault::Corrupt { .. }));
    }
}

/// The log fills two segments with about this many syncs, including those of its background tasks.
const SYNCS_OF_TWO_SEGMENTS: u64 = 100;

/// Cuts the power at a sync of a log whose segments are zeroed in several steps, and checks that
/// the log has every acknowledged entry afterwards.
fn cut_power_while_zeroing(disk: &Disk, sync: u64, seed: u64) -> Result<(), Fault> {
    const SEGMENT_BYTES: u64 = 64 << 10;
    let path = disk.path().join("wal");
    let identity = Identity { node: NodeId(1), cluster: ClusterId(2) };
    let mut log = Wal::create(Arc::new(InlineFiles), &path, identity, SEGMENT_BYTES)?.log;
    disk.cut_power_at_sync(sync, seed);
    let mut acknowledged = Vec::new();
    for index in (1..).map(Index) {
        let data = Bytes::from(index.0.to_string().repeat(1_500));
        let entry = Entry { kind: EntryKind::Normal, term: Term(1), index, data };
        let hard_state = HardState { term: Term(1), vote: None, commit: index.previous() };
        log.append(std::slice::from_ref(&entry), Some(hard_state))?;
        if log.sync().is_err() {
            break;
        }
        acknowledged.push(entry);
    }
    drop(log);
    disk.power_on();
    let reader = Wal::open(Arc::new(FILES), &path, SEGMENT_BYTES)?.log.reader();
    for entry in acknowledged {
        assert_eq!(reader.read(entry.index, entry.index, usize::MAX), Ok(vec![entry]));
    }
    Ok(())
}

/// Runs background tasks at once, so that each run has the same order of syncs.
struct InlineFiles;

impl Files for InlineFiles {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        FILES.open(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        FILES.create(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        FILES.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        FILES.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        FILES.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        FILES.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        FILES.sync_dir(path)
    }

    fn run_in_background(&self, task: Box<dyn FnOnce() + Send>) {
        task();
    }
}
