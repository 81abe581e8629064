//! The engine's directory: faults name the damaged file, missing data is detected, and contents are
//! kept for their views.

use std::fs;
use std::path::Path;

use backend::{Backend, Fault};
use backend_fjall::{FjallBackend, Options};
use home::testing::{populated_directory, reported_corrupt_file};

/// The memtable is larger than all written data, so the data is only in the journal.
const OPTIONS: Options = Options { cache_bytes: 64 << 10, memtable_bytes: 1 << 20 };

fn open(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(FjallBackend::open(directory, OPTIONS)?))
}

home::contents!(open);

#[test]
fn a_fault_names_the_file() {
    let (_holder, directory) = populated_directory(&open);
    let files = directory.join("content-1");
    fs::remove_file(files.join("fjall/keyspaces/1/current")).expect("the file exists");
    assert_eq!(reported_corrupt_file(&open, &directory), files.join("fjall/keyspaces/1/current"));
    let (_holder, directory) = populated_directory(&open);
    let files = directory.join("content-1");
    fs::write(files.join("synced"), [7; 5000]).expect("the file is writable");
    assert_eq!(reported_corrupt_file(&open, &directory), files.join("synced"));
}

/// `fjall` itself would silently continue with the remaining data.
#[test]
fn a_journal_that_lost_what_was_synced_is_damage() {
    let (_holder, directory) = populated_directory(&open);
    let files = directory.join("content-1/fjall");
    let entries = fs::read_dir(&files).expect("the directory exists");
    let journals = entries.map(|entry| entry.expect("the directory is readable").path());
    for journal in journals.filter(|path| path.extension().is_some_and(|is| is == "jnl")) {
        let bytes = fs::read(&journal).expect("the journal is readable");
        fs::write(&journal, &bytes[..bytes.len().min(9)]).expect("the journal is writable");
    }
    assert_eq!(reported_corrupt_file(&open, &directory), files);
}
