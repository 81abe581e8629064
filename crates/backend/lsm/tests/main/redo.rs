//! Tests of `sync_incrementally` and its redo file. Dropping an engine does not sync it, so
//! reopening it shows what was durable.

use std::fs;
use std::path::Path;
use std::process::Command;

use backend::{Backend, Batch, Table};
use backend_lsm::{LsmBackend, Options};
use harness::succeed;
use tempfile::TempDir;

const TABLE: Table = Table { id: 7, name: "redo" };

fn open(directory: &Path) -> LsmBackend {
    LsmBackend::open(directory, Options::DEFAULT).expect("the engine opens")
}

/// Deletes the key `number - 1`, puts the key `number`, and syncs incrementally.
fn advance(engine: &LsmBackend, number: u8) {
    let mut batch = Batch::new();
    batch.delete(TABLE, vec![number - 1]);
    batch.put(TABLE, vec![number], "");
    engine.write(batch).and_then(|()| engine.sync_incrementally()).expect("it is synced");
}

fn stored_keys(directory: &Path) -> Vec<u8> {
    let view = open(directory).view();
    (0..100).filter(|key| view.get(TABLE, &[*key]).expect("it is readable").is_some()).collect()
}

/// Creates an engine with step 1 in an SST file, and steps 2 to 4 in the redo file.
fn with_redo_file() -> (TempDir, LsmBackend) {
    let directory = TempDir::new().expect("there is room for a directory");
    let engine = open(directory.path());
    (1..=4).for_each(|number| advance(&engine, number));
    (directory, engine)
}

fn copy_of(directory: &Path, flags: &str) -> TempDir {
    let copy = TempDir::new().expect("there is room for a directory");
    succeed(Command::new("cp").args([flags, "-T"]).args([directory, copy.path()]));
    copy
}

#[test]
fn incremental_syncs_write_no_sst_files_until_the_engine_is_reopened() {
    let (directory, _) = with_redo_file();
    let tree = directory.path().join("tree-1");
    assert_eq!(fs::read_dir(tree.join("tables")).expect("it exists").count(), 1);
    drop(open(directory.path()));
    assert_eq!(fs::read(tree.join("redo")).expect("it exists"), []);
    assert_eq!(stored_keys(directory.path()), [4]);
}

#[test]
fn a_redo_file_from_before_a_flush_is_ignored() {
    let (directory, engine) = with_redo_file();
    let path = directory.path().join("tree-1/redo");
    let obsolete = fs::read(&path).expect("it exists");
    advance(&engine, 5);
    engine.sync().expect("it is synced");
    drop(engine);
    fs::write(path, obsolete).expect("it is writable");
    assert_eq!(stored_keys(directory.path()), [5]);
}

#[test]
fn corruption_at_any_byte_keeps_the_complete_batches_before_it() {
    let (directory, _) = with_redo_file();
    let path = directory.path().join("tree-1/redo");
    let intact = fs::read(&path).expect("it exists");
    for at in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &intact[..at]] {
            let copy = copy_of(directory.path(), "-a");
            fs::write(copy.path().join("tree-1/redo"), damaged).expect("it is writable");
            assert_eq!(stored_keys(copy.path()), [1 + (3 * at / intact.len()) as u8], "byte {at}");
        }
    }
}

#[test]
fn writing_to_a_hard_linked_copy_does_not_change_the_original() {
    let (original, _) = with_redo_file();
    let copy = copy_of(original.path(), "-al");
    advance(&open(copy.path()), 5);
    assert_eq!([stored_keys(original.path()), stored_keys(copy.path())], [[4], [5]]);
}
