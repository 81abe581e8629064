//! Tests of merges that run out of disk space, with simulated free space readings.

use std::collections::VecDeque;
use std::fs;
use std::sync::Arc;
use std::time::Instant;

use backend::{Batch, Table, View};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::{MergeAttempt, MergeSpace, RETRY_AFTER, RETRY_FREED_BYTES, spare_bytes};
use crate::plan::GarbageLimit;
use crate::tree::tests::tree_setup;
use crate::tree::{LsmTree, MergeOutcome};

/// Larger than everything that a test writes, so that only the number of files triggers merges.
const FILE_BYTES: u64 = 1 << 30;
const TABLE: Table = Table { id: 3, name: "merging" };
/// The number of records per file. Together they are large enough that a merge checks the disk
/// space twice.
const RECORDS: u32 = 90;
const RECORD_BYTES: usize = 100_000;
/// The number of flushes after which a merge is due.
const FLUSHES: usize = 8;

struct MergeFixture {
    temp_dir: TempDir,
    tree: LsmTree,
    /// The results of the next free space checks. Once they are used up, space is unlimited.
    space_readings: Arc<Mutex<VecDeque<u64>>>,
}

impl MergeFixture {
    /// Creates a tree whose files are due for a merge.
    fn new() -> Self {
        let temp_dir = tempfile::tempdir().expect("there is room for a directory");
        let space_readings = Arc::new(Mutex::new(VecDeque::new()));
        let readings = Arc::clone(&space_readings);
        let spare = move || readings.lock().pop_front().unwrap_or(u64::MAX);
        let (dir, merge_context) = tree_setup(temp_dir.path(), FILE_BYTES, spare);
        let tree = LsmTree::create(dir, merge_context);
        let this = Self { tree: tree.expect("the tree is created"), temp_dir, space_readings };
        for round in 0..FLUSHES {
            this.write(round);
            this.tree.flush().expect("it is flushed");
        }
        this
    }

    fn write(&self, round: usize) {
        for number in 0..RECORDS {
            let mut batch = Batch::new();
            batch.put(TABLE, number.to_be_bytes().to_vec(), random_value(number, round));
            self.tree.write(batch).expect("it is written");
        }
    }

    fn set_space_readings(&self, space_readings: &[u64]) {
        *self.space_readings.lock() = space_readings.iter().copied().collect();
    }

    fn files(&self) -> Vec<String> {
        let tables = self.temp_dir.path().join("tree").join("tables");
        let entries = fs::read_dir(tables).expect("it is the test's");
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let entries = entries.map(|entry| entry.expect("it is the test's"));
        // Obsolete files stay as empty placeholders for a while.
        let has_data = |entry: &fs::DirEntry| entry.metadata().is_ok_and(|file| file.len() > 0);
        let mut names: Vec<_> = entries.filter(has_data).map(name).collect();
        names.sort();
        names
    }

    fn check(&self, round: usize) {
        let view = self.tree.view();
        for number in 0..RECORDS {
            let found = view.get(TABLE, &number.to_be_bytes()).expect("it is readable");
            assert_eq!(found.as_deref(), Some(&*random_value(number, round)));
        }
    }
}

/// Returns an incompressible value.
fn random_value(number: u32, round: usize) -> Vec<u8> {
    let mut bytes = vec![0; RECORD_BYTES];
    fastrand::Rng::with_seed(u64::from(number) << 8 | round as u64).fill(&mut bytes);
    bytes
}

#[test]
fn a_merge_that_runs_out_of_space_changes_nothing() {
    let fixture = MergeFixture::new();
    let before = fixture.files();
    let old_view = fixture.tree.view();
    // There is enough space to start, but none at the second check during the merge.
    fixture.set_space_readings(&[1 << 20, 1 << 10, 0]);
    assert_eq!(fixture.tree.merge(GarbageLimit::Normal), Ok(MergeOutcome::OutOfSpace));
    assert_eq!(fixture.space_readings.lock().len(), 0, "the merge had begun");
    assert_eq!(fixture.files(), before, "incomplete files are removed");
    fixture.check(FLUSHES - 1);
    fixture.write(FLUSHES);
    fixture.tree.flush().expect("a flush may use the space that merges leave");
    fixture.check(FLUSHES);
    assert_eq!(
        old_view.get(TABLE, &[0; 4]).expect("it is readable").as_deref(),
        Some(&*random_value(0, FLUSHES - 1))
    );
}

#[test]
fn a_merge_without_space_is_retried_when_space_is_free() {
    let fixture = MergeFixture::new();
    fixture.set_space_readings(&[5, 0]);
    assert_eq!(fixture.tree.merge(GarbageLimit::Normal), Ok(MergeOutcome::OutOfSpace));
    fixture.set_space_readings(&[4 + RETRY_FREED_BYTES]);
    assert_eq!(
        fixture.tree.merge(GarbageLimit::Normal),
        Ok(MergeOutcome::OutOfSpace),
        "there is not enough additional space"
    );
    fixture.set_space_readings(&[5 + RETRY_FREED_BYTES]);
    assert_eq!(fixture.tree.merge(GarbageLimit::Normal), Ok(MergeOutcome::Completed));
    fixture.check(FLUSHES - 1);
}

#[test]
fn no_merge_starts_on_a_full_disk() {
    let fixture = MergeFixture::new();
    let before = fixture.files();
    fixture.set_space_readings(&[0]);
    assert_eq!(fixture.tree.merge(GarbageLimit::Normal), Ok(MergeOutcome::OutOfSpace));
    assert_eq!(fixture.files(), before);
    assert_eq!(
        fixture.tree.merge(GarbageLimit::Normal),
        Ok(MergeOutcome::Completed),
        "there is space again"
    );
}

#[test]
fn a_merge_checks_the_space_every_few_megabytes() {
    let fixture = MergeFixture::new();
    fixture.set_space_readings(&[u64::MAX, 1, 1, 0]);
    assert_eq!(fixture.tree.merge(GarbageLimit::Normal), Ok(MergeOutcome::Completed));
    assert_eq!(*fixture.space_readings.lock(), [0]);
}

#[test]
fn the_backoff_starts_at_the_failure_and_does_not_delay_a_defragmentation() {
    let space = MergeSpace::new(Box::new(|| 1));
    let attempt = MergeAttempt { spare_bytes: 1, at: Instant::now() - RETRY_AFTER };
    space.record_failure(attempt);
    assert!(
        space.last_failure.lock().is_some_and(|failure| failure.at >= attempt.at + RETRY_AFTER)
    );
    assert!(space.try_start_without_backoff().is_some());
    *space.last_failure.lock() = Some(attempt);
    assert!(space.try_start().is_some());
    assert!(MergeSpace::new(Box::new(|| 0)).try_start_without_backoff().is_none());
}

#[test]
fn merges_are_not_held_back_if_the_free_space_is_unknown() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    assert!(spare_bytes(temp_dir.path()) < u64::MAX);
    assert_eq!(spare_bytes(&temp_dir.path().join("missing")), u64::MAX);
}
