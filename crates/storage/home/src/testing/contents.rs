//! Tests for replacing an engine's database while views still use it, and fixtures for testing that
//! an engine reports which file is damaged.

use std::fs;
use std::path::{Path, PathBuf};

use backend::{Backend, Batch, Fault, Records, Table};
use bytes::Bytes;
use tempfile::TempDir;

use super::OpenEngineFn;

const TABLE: Table = Table { id: 7, name: "contents" };
/// The number of records in a [`populated_directory`].
pub const RECORDS: u32 = 500;

/// Creates an engine directory with [`RECORDS`] records, and closes the engine cleanly.
pub fn populated_directory(open: OpenEngineFn<'_>) -> (TempDir, PathBuf) {
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let directory = temp_dir.path().join("engine");
    let engine = open(&directory).expect("the engine opens");
    for number in 0..RECORDS {
        let mut batch = Batch::new();
        batch.put(TABLE, number.to_be_bytes().to_vec(), vec![5; 100]);
        engine.write(batch).expect("the write succeeds");
    }
    engine.sync().expect("the sync succeeds");
    drop(engine);
    (temp_dir, directory)
}

/// Counts how many of the fixture's records the engine contains.
///
/// # Errors
///
/// Returns the engine's fault if a read fails.
pub fn count_records(engine: &dyn Backend) -> Result<u32, Fault> {
    let view = engine.view();
    let mut total = 0;
    for number in 0..RECORDS {
        total += u32::from(view.get(TABLE, &number.to_be_bytes())?.is_some());
    }
    Ok(total)
}

/// Opens the engine, reads all records, and returns the file that it reports as damaged. Panics if
/// it reports no damage.
pub fn reported_corrupt_file(open: OpenEngineFn<'_>, directory: &Path) -> PathBuf {
    match open(directory).and_then(|engine| count_records(&*engine)) {
        Err(Fault::Corrupt { file, what }) => {
            assert!(what.contains("; replace this member"), "the text lacks advice: {what}");
            file.into()
        }
        other => panic!("damage in {} was not found: {other:?}", directory.display()),
    }
}

struct EmptyRecords;

impl Records for EmptyRecords {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(None)
    }
}

fn count_content_dirs(directory: &Path) -> usize {
    let entries = fs::read_dir(directory).expect("the test directory is accessible");
    entries.filter_map(Result::ok).filter(|entry| entry.path().is_dir()).count()
}

/// Tests that a replaced database stays on disk while views read it, and is deleted afterwards.
pub fn a_replaced_database_is_deleted_after_its_last_view(open: OpenEngineFn<'_>) {
    let (_temp_dir, directory) = populated_directory(open);
    let engine = open(&directory).expect("the engine opens");
    let view = engine.view();
    engine.replace(&mut EmptyRecords).expect("the replacement succeeds");
    assert_eq!(count_content_dirs(&directory), 2);
    assert!(view.get(TABLE, &7_u32.to_be_bytes()).expect("the read succeeds").is_some());
    drop(view);
    assert_eq!(count_content_dirs(&directory), 1, "the replaced database is removed");
    drop(engine);
    assert_eq!(count_records(&*open(&directory).expect("the engine opens")), Ok(0));
}

/// Tests that a view keeps the files locked. Otherwise, two engines could write to the same file.
pub fn a_view_keeps_the_files_locked(open: OpenEngineFn<'_>) {
    let (_temp_dir, directory) = populated_directory(open);
    let engine = open(&directory).expect("the engine opens");
    let view = engine.view();
    drop(engine);
    assert!(matches!(open(&directory), Err(Fault::Locked { .. })));
    assert!(view.get(TABLE, &7_u32.to_be_bytes()).expect("the read succeeds").is_some());
    drop(view);
    assert_eq!(count_records(&*open(&directory).expect("the engine opens")), Ok(RECORDS));
}
