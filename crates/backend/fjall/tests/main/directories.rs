//! Tests on the `fjall` engine's files: faults name the corrupt file, lost data is detected, and a
//! replaced database stays on disk while views read it.

use std::fs;
use std::path::Path;

use backend::{Backend, Fault};
use backend_fjall::{FjallBackend, Options};
use home::testing::{populated_directory, reported_corrupt_file};

/// The memtable is larger than all test data, so the data is only on disk in the WAL.
const OPTIONS: Options = Options { cache_bytes: 64 << 10, memtable_bytes: 1 << 20 };

fn open(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(FjallBackend::open(directory, OPTIONS)?))
}

home::contents!(open);

#[test]
fn a_fault_names_the_corrupt_file() {
    let (_temp_dir, directory) = populated_directory(&open);
    let dir = directory.join("content-1");
    fs::remove_file(dir.join("fjall/keyspaces/1/current")).expect("the file exists");
    assert_eq!(reported_corrupt_file(&open, &directory), dir.join("fjall/keyspaces/1/current"));
    let (_temp_dir, directory) = populated_directory(&open);
    let dir = directory.join("content-1");
    fs::write(dir.join("synced"), [7; 5000]).expect("the file is writable");
    assert_eq!(reported_corrupt_file(&open, &directory), dir.join("synced"));
}

/// `fjall` itself would silently continue with the remaining data.
#[test]
fn losing_synced_batches_from_the_wal_is_corruption() {
    let (_temp_dir, directory) = populated_directory(&open);
    let dir = directory.join("content-1/fjall");
    let entries = fs::read_dir(&dir).expect("the directory exists");
    let wal_files = entries.map(|entry| entry.expect("the directory is readable").path());
    for wal_file in
        wal_files.filter(|path| path.extension().is_some_and(|extension| extension == "jnl"))
    {
        let bytes = fs::read(&wal_file).expect("the journal is readable");
        fs::write(&wal_file, &bytes[..bytes.len().min(9)]).expect("the journal is writable");
    }
    assert_eq!(reported_corrupt_file(&open, &directory), dir);
}
