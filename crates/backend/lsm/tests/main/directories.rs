//! Tests on the LSM engine's files: faults name the corrupt file, and unused files are removed.

use std::fs;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use backend::{Backend, Batch, Direction, Fault, Projection, Records, Step, Table, View};
use backend_lsm::{LsmBackend, Options};
use bytes::Bytes;
use harness::until;
use tempfile::TempDir;

use crate::SMALL;

const TABLE: Table = Table { id: 7, name: "directories" };
const RECORDS: u32 = 2000;

fn key(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn open(directory: &Path) -> Result<LsmBackend, Fault> {
    LsmBackend::open(directory, SMALL)
}

fn write(engine: &LsmBackend, round: u32) {
    for number in 0..RECORDS {
        let mut batch = Batch::new();
        batch.put(TABLE, key(number), format!("{round:0100}"));
        engine.write(batch).expect("it is written");
    }
}

/// Creates an engine directory with some data, and closes the engine cleanly. No merge is due,
/// which could replace a damaged file before the test reads it.
fn populated_directory() -> (TempDir, PathBuf) {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let directory = temp_dir.path().join("engine");
    let engine = open(&directory).expect("the engine opens");
    write(&engine, 1);
    engine.defragment().expect("there is room");
    engine.sync().expect("it is synced");
    drop(engine);
    (temp_dir, directory)
}

fn read_all(view: &dyn View) -> Result<u32, Fault> {
    for number in 0..RECORDS {
        view.get(TABLE, &key(number))?;
    }
    let mut count = 0;
    let all = (Bound::Unbounded, Bound::Unbounded);
    view.scan(TABLE, all, Direction::Ascending, Projection::Records, &mut |_, _| {
        count += 1;
        Step::Next
    })?;
    Ok(count)
}

fn list_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the directory is the test's");
    let mut paths: Vec<_> =
        entries.map(|entry| entry.expect("the directory is the test's").path()).collect();
    paths.sort();
    paths
}

/// Flips a bit at the given percentage of a file's length.
fn flip_bit(file: &Path, percent: usize) {
    let mut bytes = fs::read(file).expect("the directory is the test's");
    let at = bytes.len() * percent / 100;
    bytes[at] ^= 0x10;
    fs::write(file, bytes).expect("the directory is the test's");
}

/// Opens the engine, reads everything, and returns the file that the fault names.
fn reported_corrupt_file(directory: &Path) -> PathBuf {
    let result = open(directory).and_then(|engine| read_all(&*engine.view()));
    match result {
        Err(Fault::Corrupt { file, what }) => {
            assert!(!what.contains("Error"), "the text shows a Rust type: {what}");
            assert!(what.contains("; replace this member"), "the text lacks advice: {what}");
            file.into()
        }
        other => panic!("damage in {} was not found: {other:?}", directory.display()),
    }
}

#[test]
fn an_intact_file_from_another_engine_is_corrupt() {
    let [(own_dir, own), (_other_dir, other)] = ["own", "other"].map(|value| {
        let temp_dir = tempfile::tempdir().expect("there is room for a directory");
        let engine = open(temp_dir.path()).expect("the engine opens");
        let mut batch = Batch::new();
        batch.put(TABLE, key(0), value);
        engine.write(batch).and_then(|()| engine.sync()).expect("it is synced");
        drop(engine);
        let file = list_files(&temp_dir.path().join("tree-1/tables")).remove(0);
        (temp_dir, file)
    });
    assert_eq!(own.file_name(), other.file_name());
    fs::copy(other, &own).expect("the directory is the test's");
    assert_eq!(reported_corrupt_file(own_dir.path()), own);
}

#[test]
fn a_fault_names_the_corrupt_file() {
    for percent in [0, 30, 60] {
        let (_temp_dir, directory) = populated_directory();
        let tables = list_files(&directory.join("tree-1/tables"));
        let victim = &tables[tables.len() / 2];
        flip_bit(victim, percent);
        assert_eq!(reported_corrupt_file(&directory), *victim, "damaged at {percent} %");
    }
    let (_temp_dir, directory) = populated_directory();
    let current = fs::read(directory.join("tree-1/current")).expect("the directory is the test's");
    let number = current.first_chunk().expect("it begins with the number of the list of files");
    let manifest = directory.join(format!("tree-1/v{}", u64::from_le_bytes(*number)));
    flip_bit(&manifest, 50);
    assert_eq!(reported_corrupt_file(&directory), manifest);
    let (_temp_dir, directory) = populated_directory();
    fs::remove_file(directory.join("tree-1/current")).expect("the directory is the test's");
    assert_eq!(reported_corrupt_file(&directory), directory.join("tree-1/current"));
    flip_bit(&directory.join("engine"), 60);
    assert_eq!(reported_corrupt_file(&directory), directory.join("engine"));
}

#[test]
fn an_empty_sst_file_is_corruption() {
    let (_temp_dir, directory) = populated_directory();
    let victim = list_files(&directory.join("tree-1/tables")).remove(0);
    fs::write(&victim, "").expect("the directory is the test's");
    assert_eq!(reported_corrupt_file(&directory), victim);
}

#[test]
fn a_missing_sst_file_is_corruption() {
    let (_temp_dir, directory) = populated_directory();
    let tables = list_files(&directory.join("tree-1/tables"));
    fs::remove_file(&tables[0]).expect("the directory is the test's");
    assert!(reported_corrupt_file(&directory).starts_with(directory.join("tree-1")));
}

struct NoRecordsSource;

impl Records for NoRecordsSource {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(None)
    }
}

#[test]
fn a_replaced_tree_is_removed_after_its_last_view() {
    let (_temp_dir, directory) = populated_directory();
    let engine = open(&directory).expect("the engine opens");
    let view = engine.view();
    engine.replace(&mut NoRecordsSource).expect("it is replaced");
    assert!(directory.join("tree-1").exists());
    assert_eq!(read_all(&*view), Ok(RECORDS));
    drop(view);
    // The compactor may still hold a reference to the tree. Closing the engine waits for the
    // compactor.
    drop(engine);
    assert!(!directory.join("tree-1").exists(), "the unused tree is removed");
    assert_eq!(read_all(&*open(&directory).expect("the engine opens").view()), Ok(0));
}

#[test]
fn files_pinned_by_a_view_are_removed_when_it_is_dropped() {
    let (_temp_dir, directory) = populated_directory();
    let engine = open(&directory).expect("the engine opens");
    let before = engine.stats().live_bytes;
    let view = engine.view();
    write(&engine, 2);
    engine.defragment().expect("there is room");
    assert_eq!(read_all(&*view), Ok(RECORDS), "the files of the view still exist");
    let pinned_bytes = engine.stats().disk_bytes;
    assert!(pinned_bytes > before, "{pinned_bytes} bytes with the old files, which have {before}");
    drop(view);
    until("the files to be removed", || engine.stats().disk_bytes < pinned_bytes - before / 2);
    assert_eq!(read_all(&*engine.view()), Ok(RECORDS));
}

/// Garbage alone triggers merges, without further writes and regardless of the file count.
#[test]
fn overwritten_records_are_merged_away_in_the_background() {
    let (_temp_dir, directory) = populated_directory();
    // Each round of writes fills two files.
    let options = Options { memtable_bytes: 128 << 10, ..SMALL };
    let engine = LsmBackend::open(&directory, options).expect("the engine opens");
    let before = engine.stats().live_bytes;
    for round in 2..5 {
        write(&engine, round);
    }
    engine.sync().expect("it is synced");
    // Without merges, the files would grow to four times their size. The bounds allow for 25%
    // garbage, and for each small file taking a whole disk block.
    until("the merges", || {
        let stats = engine.stats();
        stats.live_bytes < 2 * before && stats.disk_bytes < 3 * before
    });
    assert_eq!(read_all(&*engine.view()), Ok(RECORDS));
}

/// Removing deleted records does not need disk space for a second copy of all live ones. The tree
/// is much larger than its memtables, and each memtable spans the whole key range.
#[test]
fn deleted_records_are_merged_away_a_few_files_at_a_time() {
    const COUNT: u32 = 12_800;
    const EDGE_KEYS: u8 = 24;
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let directory = temp_dir.path().join("engine");
    let options = Options { memtable_bytes: 512 << 10, ..SMALL };
    let engine = LsmBackend::open(&directory, options).expect("the engine opens");
    let mut random = fastrand::Rng::with_seed(1);
    for number in 0..COUNT {
        // Random bytes cannot be compressed.
        let mut value = vec![0; 1024];
        random.fill(&mut value);
        let mut batch = Batch::new();
        batch.put(TABLE, key(number), value);
        engine.write(batch).expect("it is written");
    }
    engine.defragment().expect("there is room");
    let write_edge_keys = || {
        let mut batch = Batch::new();
        for number in 0..EDGE_KEYS {
            let key = if number % 2 == 0 { vec![0, 0, 0, 0, number] } else { vec![0xFF, number] };
            batch.put(TABLE, key, "around");
        }
        engine.write(batch).expect("it is written");
    };
    let tables = directory.join("tree-1").join("tables");
    let bytes = || -> u64 {
        // A file may be removed while the directory is read.
        list_files(&tables).iter().filter_map(|file| Some(fs::metadata(file).ok()?.len())).sum()
    };
    let full = bytes();
    for number in (0..COUNT).filter(|number| number / 8 % 2 == 1) {
        let mut batch = Batch::new();
        batch.delete(TABLE, key(number));
        engine.write(batch).expect("it is written");
    }
    write_edge_keys();
    engine.merge_soon();
    let mut peak = full;
    let mut last = full;
    until("the merges", || {
        let now = bytes();
        if now != last {
            write_edge_keys();
        }
        peak = peak.max(now);
        last = now;
        now < full * 5 / 8
    });
    assert!(peak < full * 3 / 2, "up to {peak} bytes, and {full} before");
    let mut count = 0;
    let all = (Bound::Unbounded, Bound::Unbounded);
    let counted =
        engine.view().scan(TABLE, all, Direction::Ascending, Projection::Keys, &mut |_, _| {
            count += 1;
            Step::Next
        });
    assert_eq!((counted, count), (Ok(()), COUNT / 2 + u32::from(EDGE_KEYS)));
}

#[test]
fn memory_is_bounded_without_a_sync() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let engine = open(&temp_dir.path().join("engine")).expect("the engine opens");
    let mut peak = 0;
    let mut written = 0;
    for number in 0..20_000_u32 {
        let mut batch = Batch::new();
        batch.put(TABLE, key(number), vec![7; 200]);
        written += batch.bytes() as u64;
        engine.write(batch).expect("it is written");
        peak = engine.stats().memory_bytes.max(peak);
    }
    // Allow for a backlog of four memtables, as much again in the running flush, and the last
    // batch.
    let bound = SMALL.cache_bytes + 9 * SMALL.memtable_bytes;
    assert!(peak < bound && written > 10 * bound, "{peak} of {bound}, {written} written");
}

/// A concurrent `cp -r` fails if a file disappears between being listed and being copied.
#[test]
fn file_names_outlive_the_files_that_merges_replace() {
    let (_temp_dir, directory) = populated_directory();
    let engine = open(&directory).expect("it opens");
    let rewrite = || {
        let mut batch = Batch::new();
        batch.put(TABLE, &b"key"[..], &b"value"[..]);
        engine.write(batch).and_then(|()| engine.defragment()).expect("there is room");
    };
    let names =
        || ["tree-1", "tree-1/tables"].map(|name| list_files(&directory.join(name))).concat();
    rewrite();
    let mut listed = names();
    // These temporary files exist only between two system calls.
    listed.retain(|path| !path.ends_with("empty-table") && !path.ends_with("empty-list"));
    (0..5).for_each(|_| rewrite());
    let exists = |path: &PathBuf| path.exists() || path.ends_with("next");
    assert!(listed.iter().all(exists) && names().len() > listed.len(), "{listed:?}");
}
