//! Incremental syncs. An engine is closed without a sync, so reopening it shows what is durable.

use std::fs;
use std::path::Path;

use backend::{Backend, Batch, Table};
use backend_lsm::{LsmBackend, Options};
use harness::succeed;
use tempfile::TempDir;

const TABLE: Table = Table { id: 7, name: "redo" };

fn open(directory: &Path) -> LsmBackend {
    LsmBackend::open(directory, Options::USUAL).expect("the engine opens")
}

/// Replaces the previous number's key with this one's, and syncs incrementally.
fn advance(engine: &LsmBackend, number: u8) {
    let mut batch = Batch::new();
    batch.delete(TABLE, vec![number - 1]);
    batch.put(TABLE, vec![number], "");
    engine.write(batch).and_then(|()| engine.sync_incrementally()).expect("it is synced");
}

fn stored(directory: &Path) -> Vec<u8> {
    let view = open(directory).view();
    (0..100).filter(|key| view.get(TABLE, &[*key]).expect("it is readable").is_some()).collect()
}

/// An engine whose files have the number 1, and whose redo file has 2 to 4.
fn with_redo_file() -> (TempDir, LsmBackend) {
    let directory = TempDir::new().expect("there is room for a directory");
    let engine = open(directory.path());
    (1..=4).for_each(|number| advance(&engine, number));
    (directory, engine)
}

#[test]
fn incremental_syncs_survive_restarts_and_write_no_tables() {
    let (directory, _) = with_redo_file();
    assert_eq!(stored(directory.path()), [4]);
    advance(&open(directory.path()), 5);
    assert_eq!(stored(directory.path()), [5]);
    let tables = fs::read_dir(directory.path().join("tree-1/tables")).expect("it exists");
    assert_eq!(tables.count(), 1);
}

#[test]
fn flushes_invalidate_the_redo_file_and_merges_do_not() {
    let (directory, mut engine) = with_redo_file();
    for number in (5..95).step_by(2) {
        // Some of these flushes start a merge, which then runs beside the incremental sync.
        engine.sync().expect("it is synced");
        advance(&engine, number);
        advance(&engine, number + 1);
        drop(engine);
        assert_eq!(stored(directory.path()), [number + 1]);
        engine = open(directory.path());
    }
    let mut batch = Batch::new();
    batch.delete(TABLE, vec![94]);
    engine.write(batch).and_then(|()| engine.sync()).expect("it is synced");
    drop(engine);
    assert_eq!(stored(directory.path()), []);
}

#[test]
fn damage_at_any_byte_leaves_the_whole_batches_before_it() {
    let (directory, _) = with_redo_file();
    let path = directory.path().join("tree-1/redo");
    let intact = fs::read(&path).expect("it exists");
    for at in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &intact[..at]] {
            fs::write(&path, damaged).expect("it is writable");
            assert_eq!(stored(directory.path()), [1 + (3 * at / intact.len()) as u8], "byte {at}");
        }
    }
}

#[test]
fn a_copy_of_hard_links_does_not_change_its_original() {
    let ((original, _), holder) = (with_redo_file(), TempDir::new().expect("there is room"));
    let copy = holder.path().join("copy");
    succeed(std::process::Command::new("cp").arg("-al").args([original.path(), &copy]));
    advance(&open(&copy), 5);
    assert_eq!([stored(original.path()), stored(&copy)], [[4], [5]]);
}
