//! Tests on the RocksDB engine's files: faults name the corrupt file, lost data is detected, and a
//! replaced database stays on disk while views read it.

use std::fs;
use std::path::{Path, PathBuf};

use backend::{Backend, Batch, Fault, Table};
use backend_rocksdb::{Options, RocksdbBackend};
use home::testing::{RECORDS, count_records, populated_directory, reported_corrupt_file};
use store_rocksdb::testing::truncate_wal_files;
use tempfile::TempDir;

/// The memtable is larger than all test data, so the data is only on disk in the WAL.
const OPTIONS: Options = Options { cache_bytes: 64 << 10, memtable_bytes: 1 << 20 };

/// The table for records that are written after the engine was reopened.
const LATER: Table = Table { id: 8, name: "later" };
/// The number of batches for that table. High enough that the last 5% of the WAL contain some.
const BATCHES: u8 = 100;

fn open(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(RocksdbBackend::open(directory, OPTIONS)?))
}

home::contents!(open);

/// Returns an engine's directory, and RocksDB's directory inside it. The initial records bypassed
/// the WAL, and are in SST files. The batches that were written and synced after reopening are only
/// in the WAL.
fn engine_with_wal() -> (TempDir, PathBuf, PathBuf) {
    let (temp_dir, directory) = populated_directory(&open);
    let engine = open(&directory).expect("the engine opens");
    for number in 0..BATCHES {
        let mut batch = Batch::new();
        batch.put(LATER, vec![number], vec![5; 100]);
        engine.write(batch).expect("it is written");
    }
    engine.sync().expect("it is synced");
    drop(engine);
    let db_path = directory.join("content-1/rocksdb");
    (temp_dir, directory, db_path)
}

#[test]
fn a_removed_file_is_reported_as_corruption() {
    for name in ["CURRENT", "MANIFEST", ".sst", ".log"] {
        let (_temp_dir, directory, db_path) = engine_with_wal();
        let mut removed_bytes = 0;
        for entry in fs::read_dir(&db_path).expect("the directory exists") {
            let path = entry.expect("the directory is readable").path();
            if path.to_string_lossy().contains(name) {
                removed_bytes += fs::metadata(&path).expect("the file exists").len();
                fs::remove_file(path).expect("the file exists");
            }
        }
        assert!(removed_bytes > 0, "no data was in {name}");
        assert_eq!(reported_corrupt_file(&open, &directory), db_path, "without {name}");
    }
    let (_temp_dir, directory, _db_path) = engine_with_wal();
    let synced = directory.join("content-1/synced");
    fs::write(&synced, [7; 5000]).expect("the file is writable");
    assert_eq!(reported_corrupt_file(&open, &directory), synced);
}

/// RocksDB itself would silently continue with the remaining data.
#[test]
fn losing_synced_batches_from_the_wal_is_corruption() {
    for percent in [0, 50, 95] {
        let (_temp_dir, directory, db_path) = engine_with_wal();
        truncate_wal_files(&db_path, percent);
        assert_eq!(reported_corrupt_file(&open, &directory), db_path, "with {percent} percent");
    }
    let (_temp_dir, directory, db_path) = engine_with_wal();
    truncate_wal_files(&db_path, 100);
    let engine = open(&directory).expect("no data is missing");
    assert_eq!(count_records(&*engine), Ok(RECORDS));
    let last = engine.view().get(LATER, &[BATCHES - 1]).expect("it is readable");
    assert_eq!(last.as_deref(), Some(&[5; 100][..]));
}
