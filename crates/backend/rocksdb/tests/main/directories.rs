//! The engine's directory: faults name the damaged file, missing data is detected, and contents are
//! kept for their views.

use std::fs;
use std::path::{Path, PathBuf};

use backend::{Backend, Batch, Fault, Table};
use backend_rocksdb::{Options, RocksdbBackend};
use home::testing::{RECORDS, count_records, populated_directory, reported_corrupt_file};
use store_rocksdb::testing::truncate_wal_files;
use tempfile::TempDir;

/// The memtable is larger than all written data, so the data is only in the journal.
const OPTIONS: Options = Options { cache_bytes: 64 << 10, memtable_bytes: 1 << 20 };

/// The table for records that are written after the engine was reopened.
const LATER: Table = Table { id: 8, name: "later" };
/// The number of batches for this table. It is so high that five percent of the journal contain
/// some.
const BATCHES: u8 = 100;

fn open(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(RocksdbBackend::open(directory, OPTIONS)?))
}

home::contents!(open);

/// Returns an engine's directory and RocksDB's directory inside it. The first records were written
/// without a journal, so RocksDB wrote them to files when it was closed. The batches that were
/// written and synced after the engine was reopened are only in the journal.
fn journaled() -> (TempDir, PathBuf, PathBuf) {
    let (holder, directory) = populated_directory(&open);
    let engine = open(&directory).expect("the engine opens");
    for number in 0..BATCHES {
        let mut batch = Batch::new();
        batch.put(LATER, vec![number], vec![5; 100]);
        engine.write(batch).expect("it is written");
    }
    engine.sync().expect("it is synced");
    drop(engine);
    let files = directory.join("content-1/rocksdb");
    (holder, directory, files)
}

#[test]
fn a_removed_file_is_reported_as_corruption() {
    for name in ["CURRENT", "MANIFEST", ".sst", ".log"] {
        let (_holder, directory, files) = journaled();
        let mut gone = 0;
        for entry in fs::read_dir(&files).expect("the directory exists") {
            let path = entry.expect("the directory is readable").path();
            if path.to_string_lossy().contains(name) {
                gone += fs::metadata(&path).expect("the file exists").len();
                fs::remove_file(path).expect("the file exists");
            }
        }
        assert!(gone > 0, "no data was in {name}");
        assert_eq!(reported_corrupt_file(&open, &directory), files, "without {name}");
    }
    let (_holder, directory, _files) = journaled();
    let synced = directory.join("content-1/synced");
    fs::write(&synced, [7; 5000]).expect("the file is writable");
    assert_eq!(reported_corrupt_file(&open, &directory), synced);
}

/// RocksDB itself would silently continue with the remaining data.
#[test]
fn a_journal_that_lost_what_was_synced_is_damage() {
    for part in [0, 50, 95] {
        let (_holder, directory, files) = journaled();
        truncate_wal_files(&files, part);
        assert_eq!(reported_corrupt_file(&open, &directory), files, "with {part} percent");
    }
    let (_holder, directory, files) = journaled();
    truncate_wal_files(&files, 100);
    let engine = open(&directory).expect("no data is missing");
    assert_eq!(count_records(&*engine), Ok(RECORDS));
    let last = engine.view().get(LATER, &[BATCHES - 1]).expect("it is readable");
    assert_eq!(last.as_deref(), Some(&[5; 100][..]));
}
