//! Shared tests for implementations of [`KeyValueStore`]: the `RaftLog` conformance suite, and the
//! additional guarantees of this crate.
//!
//! ```text
//! keyedlog::suite!(Store, options());
//! keyedlog::power_cuts!(Store, options());
//! ```
//!
//! The test functions panic on failure.

mod power_cuts;

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raftlog::{Fault, Identity, Opened, RaftLog, ReadError};
use tempfile::TempDir;
use units::{ClusterId, Entry, EntryKind, Index, NodeId, Term};

use crate::{KeyValueStore, KeyedLog};

pub use power_cuts::LogHistory;

const IDENTITY: Identity = Identity { node: NodeId(1), cluster: ClusterId(2) };
/// The last index in a [`PopulatedLog`].
const LAST_INDEX: Index = Index(500);
/// The number of bit flips to try in each file, at evenly spaced offsets.
const FLIPS_PER_FILE: usize = 24;

/// Generates the `RaftLog` conformance tests and this crate's own tests for a store.
#[macro_export]
macro_rules! suite {
    ($store:ty, $options:expr) => {
        raftlog::suite!($crate::testing::Subject::<$store>::new($options));

        #[test]
        fn a_directory_without_a_log_is_rejected() {
            $crate::testing::a_directory_without_a_log_is_rejected::<$store>(&$options);
        }

        #[test]
        fn a_log_cannot_be_created_twice() {
            $crate::testing::a_log_cannot_be_created_twice::<$store>(&$options);
        }

        #[test]
        fn a_reader_keeps_the_lock() {
            $crate::testing::a_reader_keeps_the_lock::<$store>(&$options);
        }

        #[test]
        fn corrupt_entries_are_never_returned() {
            $crate::testing::corrupt_entries_are_never_returned::<$store>(&$options);
        }
    };
}

/// Generates a test that simulates power failures at the log's syncs. The calling crate must depend
/// on `powercut`.
#[macro_export]
macro_rules! power_cuts {
    ($store:ty, $options:expr) => {
        #[test]
        fn power_cuts_never_silently_lose_synced_writes() {
            let disk = powercut::Disk::temporary();
            let path = disk.path().join("member/log");
            let syncs = || disk.syncs();
            disk.record();
            let history = $crate::testing::LogHistory::record::<$store>(&path, &$options, &syncs);
            let crash = |log| disk.crash(powercut::LOSE_ALL, || drop(log));
            let may_fail_to_open = <$store as $crate::KeyValueStore>::CAN_LOSE_SYNCED_DATA;
            powercut::check_recovery(&disk, |cut| {
                match history.check::<$store>(&path, &$options, cut.image.syncs, &crash) {
                    Ok(()) => Ok(()),
                    Err(raftlog::Fault::Corrupt { what, .. }) if may_fail_to_open => Err(what),
                    Err(fault) => panic!("{fault}"),
                }
            });
        }
    };
}

/// The fixture for the conformance suite. It opens the log in a temporary directory.
pub struct Subject<S: KeyValueStore> {
    _temp_dir: TempDir,
    directory: PathBuf,
    options: S::Options,
}

impl<S: KeyValueStore> Subject<S> {
    /// Creates a fixture whose log directory does not exist yet.
    #[must_use]
    pub fn new(options: S::Options) -> Self {
        let temp_dir = tempfile::tempdir().expect("creates a temporary directory");
        let directory = temp_dir.path().join("log");
        Self { _temp_dir: temp_dir, directory, options }
    }
}

impl<S: KeyValueStore> raftlog::suite::Subject for Subject<S> {
    fn create(&self, identity: Identity) -> Result<Opened, Fault> {
        KeyedLog::<S>::create(&self.directory, identity, &self.options)
    }

    fn open(&self) -> Result<Opened, Fault> {
        KeyedLog::<S>::open(&self.directory, &self.options)
    }

    /// Simulates a crash by discarding everything that dropping the log writes.
    fn crash(&self, log: Box<dyn RaftLog>) {
        home::testing::crash(&self.directory, || drop(log));
    }
}

fn entry(index: Index) -> Entry {
    Entry { kind: EntryKind::Normal, term: Term(1), index, data: Bytes::from(vec![7; 100]) }
}

/// A temporary directory with a cleanly closed log of 500 entries.
pub struct PopulatedLog {
    _temp_dir: TempDir,
    /// The log's directory.
    pub directory: PathBuf,
}

impl PopulatedLog {
    /// Creates the log.
    #[must_use]
    pub fn new<S: KeyValueStore>(options: &S::Options) -> Self {
        let temp_dir = tempfile::tempdir().expect("creates a temporary directory");
        let directory = temp_dir.path().join("log");
        let opened = KeyedLog::<S>::create(&directory, IDENTITY, options);
        let mut opened = opened.expect("the directory is empty");
        for group in 0..50 {
            let entries: Vec<_> = (1..=10).map(|nth| entry(Index(10 * group + nth))).collect();
            opened.log.append(&entries, None).expect("appends");
            opened.log.sync().expect("syncs");
        }
        Self { _temp_dir: temp_dir, directory }
    }

    /// Returns the directory of the store.
    #[must_use]
    pub fn store_dir(&self) -> PathBuf {
        self.directory.join("content-1/store")
    }

    /// Returns the fault with which opening the log fails. Panics if it opens.
    pub fn open_fault<S: KeyValueStore>(&self, options: &S::Options) -> Fault {
        expect_open_fault::<S>(&self.directory, options)
    }
}

fn expect_open_fault<S: KeyValueStore>(directory: &Path, options: &S::Options) -> Fault {
    match KeyedLog::<S>::open(directory, options) {
        Err(fault) => fault,
        Ok(_) => panic!("{} opened unexpectedly", directory.display()),
    }
}

/// A directory without a log is rejected with [`Fault::Foreign`], and left unmodified.
pub fn a_directory_without_a_log_is_rejected<S: KeyValueStore>(options: &S::Options) {
    let temp_dir = tempfile::tempdir().expect("creates a temporary directory");
    let directory = temp_dir.path().join("log");
    assert_eq!(KeyedLog::<S>::exists(&directory), Ok(false));
    assert!(matches!(expect_open_fault::<S>(&directory, options), Fault::Foreign { .. }));
    fs::create_dir(&directory).expect("creates the directory");
    fs::write(directory.join("notes"), "not yours").expect("writes the file");
    let created = KeyedLog::<S>::create(&directory, IDENTITY, options);
    assert!(matches!(created, Err(Fault::Foreign { .. })), "the directory contains other files");
    assert_eq!(fs::read_dir(&directory).expect("lists").count(), 1, "no file is added");
}

/// A log cannot be created over an existing one.
pub fn a_log_cannot_be_created_twice<S: KeyValueStore>(options: &S::Options) {
    let log = PopulatedLog::new::<S>(options);
    assert_eq!(KeyedLog::<S>::exists(&log.directory), Ok(true));
    let created = KeyedLog::<S>::create(&log.directory, IDENTITY, options);
    assert!(matches!(created, Err(Fault::Foreign { .. })), "the directory contains a log");
    assert!(is_fully_readable::<S>(&log.directory, options));
}

/// A reader keeps the directory locked. Otherwise, another log could change the files that it
/// reads.
pub fn a_reader_keeps_the_lock<S: KeyValueStore>(options: &S::Options) {
    let log = PopulatedLog::new::<S>(options);
    let opened = KeyedLog::<S>::open(&log.directory, options).expect("opens the log");
    let reader = opened.log.reader();
    drop(opened);
    assert!(matches!(log.open_fault::<S>(options), Fault::Locked { .. }));
    assert_eq!(reader.bounds(), (Index(1), LAST_INDEX));
    drop(reader);
    KeyedLog::<S>::open(&log.directory, options).expect("opens the log");
}

/// After a bit flip in any file, the log either reports a fault or returns correct entries.
pub fn corrupt_entries_are_never_returned<S: KeyValueStore>(options: &S::Options) {
    let log = PopulatedLog::new::<S>(options);
    let intact = read_files(&log.directory);
    let mut detected = 0;
    for (path, content) in &intact {
        let end = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        for flip in 0..FLIPS_PER_FILE.min(end) {
            let mut damaged = content.clone();
            damaged[(end - 1) * flip / (FLIPS_PER_FILE - 1)] ^= 1 << (flip % 8);
            fs::write(path, damaged).expect("writes the file");
            detected += usize::from(!is_fully_readable::<S>(&log.directory, options));
            restore(&log.directory, &intact);
        }
    }
    assert!(detected > 0, "no damage was detected");
    assert!(is_fully_readable::<S>(&log.directory, options), "the restored files are readable");
}

/// Opens the log and reads everything. Returns `false` after a fault, and panics if an entry is
/// wrong.
fn is_fully_readable<S: KeyValueStore>(directory: &Path, options: &S::Options) -> bool {
    let opened = match KeyedLog::<S>::open(directory, options) {
        Ok(opened) => opened,
        Err(Fault::Corrupt { .. } | Fault::Foreign { .. }) => return false,
        Err(fault) => panic!("{fault}"),
    };
    assert_eq!((opened.identity, opened.last.index), (IDENTITY, LAST_INDEX));
    let reader = opened.log.reader();
    for index in (1..=LAST_INDEX.0).map(Index) {
        match reader.read(index, index, 0) {
            Ok(entries) => assert_eq!(entries, [entry(index)], "read a corrupt entry"),
            Err(ReadError::Fault(Fault::Corrupt { .. })) => return false,
            Err(error) => panic!("{error}"),
        }
    }
    true
}

/// Returns the path and content of every file under `directory`, recursively.
fn read_files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("lists the directory") {
        let path = entry.expect("reads the directory entry").path();
        if path.is_dir() {
            files.extend(read_files(&path));
        } else {
            let content = fs::read(&path).expect("reads the file");
            files.push((path, content));
        }
    }
    files
}

/// Restores the files in `intact`, and removes all other files under `directory`.
fn restore(directory: &Path, intact: &[(PathBuf, Vec<u8>)]) {
    for (path, _) in read_files(directory) {
        if intact.iter().all(|(intact_path, _)| *intact_path != path) {
            fs::remove_file(path).expect("removes the file");
        }
    }
    for (path, content) in intact {
        fs::write(path, content).expect("restores the file");
    }
}
