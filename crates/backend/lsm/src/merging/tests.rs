//! Merges on a disk whose free space is simulated.

use std::collections::VecDeque;
use std::fs;
use std::sync::Arc;

use backend::{Batch, Table, View};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::MORE_BYTES;
use crate::plan::WasteLimit;
use crate::tree::tests::parts;
use crate::tree::{Merged, Tree};

/// Larger than everything that a test writes, so that only the number of files triggers merges.
const FILE_BYTES: u64 = 1 << 30;
const TABLE: Table = Table { id: 3, name: "merging" };
/// The records of each file. They are so large that a merge checks the disk space twice.
const RECORDS: u32 = 90;
const RECORD_BYTES: usize = 100_000;
/// The number of flushes after which a merge is due.
const FLUSHES: usize = 8;

struct Disk {
    holder: TempDir,
    tree: Tree,
    /// The free space that the next checks find. Afterwards, there is space for everything.
    looks: Arc<Mutex<VecDeque<u64>>>,
}

impl Disk {
    /// Creates a tree whose files are due for a merge.
    fn new() -> Self {
        let holder = tempfile::tempdir().expect("there is room for a directory");
        let looks = Arc::new(Mutex::new(VecDeque::new()));
        let found = Arc::clone(&looks);
        let spare = move || found.lock().pop_front().unwrap_or(u64::MAX);
        let (folder, merging) = parts(holder.path(), FILE_BYTES, spare);
        let tree = Tree::create(folder, merging);
        let this = Self { tree: tree.expect("the tree is created"), holder, looks };
        for round in 0..FLUSHES {
            this.write(round);
            this.tree.flush().expect("it is flushed");
        }
        this
    }

    fn write(&self, round: usize) {
        for number in 0..RECORDS {
            let mut batch = Batch::new();
            batch.put(TABLE, number.to_be_bytes().to_vec(), noise(number, round));
            self.tree.write(batch).expect("it is written");
        }
    }

    fn will_find(&self, looks: &[u64]) {
        *self.looks.lock() = looks.iter().copied().collect();
    }

    fn files(&self) -> Vec<String> {
        let tables = self.holder.path().join("tree").join("tables");
        let entries = fs::read_dir(tables).expect("it is the test's");
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let entries = entries.map(|entry| entry.expect("it is the test's"));
        // The names of obsolete files stay for a while.
        let has_data = |entry: &fs::DirEntry| entry.metadata().is_ok_and(|file| file.len() > 0);
        let mut names: Vec<_> = entries.filter(has_data).map(name).collect();
        names.sort();
        names
    }

    fn check(&self, round: usize) {
        let view = self.tree.view();
        for number in 0..RECORDS {
            let found = view.get(TABLE, &number.to_be_bytes()).expect("it is readable");
            assert_eq!(found.as_deref(), Some(&*noise(number, round)));
        }
    }
}

/// Bytes that cannot be compressed.
fn noise(number: u32, round: usize) -> Vec<u8> {
    let mut bytes = vec![0; RECORD_BYTES];
    fastrand::Rng::with_seed(u64::from(number) << 8 | round as u64).fill(&mut bytes);
    bytes
}

#[test]
fn a_merge_that_uses_up_the_room_leaves_everything_as_it_was() {
    let disk = Disk::new();
    let before = disk.files();
    let held = disk.tree.view();
    // There is enough space to begin, and none at the second check during the merge.
    disk.will_find(&[1 << 20, 1 << 10, 0]);
    assert_eq!(disk.tree.merge(WasteLimit::Normal), Ok(Merged::NoRoom));
    assert_eq!(disk.looks.lock().len(), 0, "the merge had begun");
    assert_eq!(disk.files(), before, "incomplete files are removed");
    disk.check(FLUSHES - 1);
    disk.write(FLUSHES);
    disk.tree.flush().expect("a flush may use the space that merges leave");
    disk.check(FLUSHES);
    assert_eq!(
        held.get(TABLE, &[0; 4]).expect("it is readable").as_deref(),
        Some(&*noise(0, FLUSHES - 1))
    );
}

#[test]
fn a_merge_without_space_is_retried_when_space_is_free() {
    let disk = Disk::new();
    disk.will_find(&[5, 0]);
    assert_eq!(disk.tree.merge(WasteLimit::Normal), Ok(Merged::NoRoom));
    disk.will_find(&[4 + MORE_BYTES]);
    assert_eq!(
        disk.tree.merge(WasteLimit::Normal),
        Ok(Merged::NoRoom),
        "there is not enough additional space"
    );
    disk.will_find(&[5 + MORE_BYTES]);
    assert_eq!(disk.tree.merge(WasteLimit::Normal), Ok(Merged::Some));
    disk.check(FLUSHES - 1);
}

#[test]
fn no_merge_is_begun_without_room() {
    let disk = Disk::new();
    let before = disk.files();
    disk.will_find(&[0]);
    assert_eq!(disk.tree.merge(WasteLimit::Normal), Ok(Merged::NoRoom));
    assert_eq!(disk.files(), before);
    assert_eq!(disk.tree.merge(WasteLimit::Normal), Ok(Merged::Some), "there is space again");
}
