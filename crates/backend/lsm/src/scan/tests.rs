//! Compares scans across memtables and SST files with `BTreeMap` models.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use backend::{Batch, Bounds, Direction, Projection, Step, Table, View};
use fastrand::Rng;
use tempfile::TempDir;

use crate::plan::GarbageLimit;
use crate::tree::tests::tree_setup;
use crate::tree::{LsmTree, MergeOutcome};
use crate::view::LsmView;

/// Larger than everything that a test writes, so that only the number of files triggers merges.
const FILE_BYTES: u64 = 1 << 30;
const TABLES: [Table; 3] = [
    Table { id: 0, name: "first" },
    Table { id: 1, name: "ascending" },
    Table { id: 255, name: "last" },
];
/// The number of batches between two flushes. Merged files then have several hundred blocks, so
/// their index is partitioned.
const FLUSH_EVERY: u64 = 500;
const CHANGES: u64 = 18_000;
/// The test retains a view each time it has written this many batches.
const VIEW_EVERY: u64 = 4_100;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

struct ScanFixture {
    tree: LsmTree,
    models: [Model; 3],
    random: Rng,
    temp_dir: TempDir,
}

impl ScanFixture {
    fn new(seed: u64) -> Self {
        let temp_dir = tempfile::tempdir().expect("there is room for a directory");
        let (dir, merge_context) = tree_setup(temp_dir.path(), FILE_BYTES, || u64::MAX);
        let tree = LsmTree::create(dir, merge_context).expect("the tree is created");
        Self { tree, models: Default::default(), random: Rng::with_seed(seed), temp_dir }
    }

    fn write_random_batch(&mut self, step: u64) {
        let mut batch = Batch::new();
        for _ in 0..=self.random.u64(..3) {
            let at = self.random.usize(..3);
            let key = if at == 1 { step.to_be_bytes().to_vec() } else { self.random_key() };
            if self.random.u64(..4) == 0 {
                batch.delete(TABLES[at], key.clone());
                self.models[at].remove(&key);
            } else {
                let value = vec![step.to_be_bytes()[7]; self.random.usize(..900)];
                batch.put(TABLES[at], key.clone(), value.clone());
                self.models[at].insert(key, value);
            }
        }
        self.tree.write(batch).expect("it is written");
    }

    /// Returns a random key. Lengths vary, and some keys are prefixes of others.
    fn random_key(&mut self) -> Vec<u8> {
        let number = self.random.u64(..3000).to_be_bytes();
        let mut key = number[6..].to_vec();
        key.resize(2 + usize::from(number[7] % 12), number[7]);
        key
    }

    fn random_bound(&mut self, at: usize) -> Bound<Vec<u8>> {
        let key = if at == 1 {
            self.random.u64(..CHANGES).to_be_bytes().to_vec()
        } else {
            self.random_key()
        };
        match self.random.u64(..5) {
            0 => Bound::Unbounded,
            1 | 2 => Bound::Excluded(key),
            _ => Bound::Included(key),
        }
    }

    /// Compares random scans and point lookups on a view with the models.
    fn check(&mut self, view: &LsmView, models: &[Model; 3]) {
        for (at, model) in models.iter().enumerate() {
            for round in 0..40 {
                let bounds = match round {
                    0 => (Bound::Unbounded, Bound::Unbounded),
                    _ => (self.random_bound(at), self.random_bound(at)),
                };
                let bounds = (as_slice(&bounds.0), as_slice(&bounds.1));
                let seek_every = [u64::MAX, 1, 3][usize::try_from(round % 3).expect("it is small")];
                for direction in [Direction::Ascending, Direction::Descending] {
                    let seeking_scan = SeekingScan {
                        seek_every,
                        seek_distance: self.random.u16(..300),
                        direction,
                    };
                    let found = seeking_scan.run(view, TABLES[at], bounds);
                    assert_eq!(
                        found,
                        seeking_scan.run_on_model(model, bounds),
                        "{bounds:?} {direction:?}"
                    );
                }
            }
            for key in (0..200).map(|_| self.random_key()) {
                let found = view.get(TABLES[at], &key).expect("it is readable");
                assert_eq!(found.as_deref(), model.get(&key).map(Vec::as_slice));
            }
        }
    }
}

/// A scan that seeks ahead after every `seek_every` records.
struct SeekingScan {
    seek_every: u64,
    seek_distance: u16,
    direction: Direction,
}

impl SeekingScan {
    fn run(&self, view: &LsmView, table: Table, bounds: Bounds<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut found = Vec::new();
        let scan =
            view.scan(table, bounds, self.direction, Projection::Records, &mut |key, value| {
                found.push((key.to_vec(), value.to_vec()));
                self.target(found.len(), key).map_or(Step::Next, Step::Seek)
            });
        scan.expect("it is readable");
        found
    }

    fn run_on_model(&self, model: &Model, bounds: Bounds<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let is_within = |key: &[u8]| RangeBounds::<[u8]>::contains(&bounds, key);
        let mut all: Vec<_> = model.iter().filter(|(key, _)| is_within(key)).collect();
        if self.direction == Direction::Descending {
            all.reverse();
        }
        let mut found = Vec::new();
        let mut target = None::<Vec<u8>>;
        for (key, value) in all {
            let is_before = target.as_ref().is_some_and(|target| match self.direction {
                Direction::Ascending => key < target,
                Direction::Descending => key > target,
            });
            if !is_before {
                found.push((key.clone(), value.clone()));
                target = self.target(found.len(), key);
            }
        }
        found
    }

    fn target(&self, count: usize, key: &[u8]) -> Option<Vec<u8>> {
        if !(count as u64).is_multiple_of(self.seek_every) {
            return None;
        }
        let mut target = key.to_vec();
        // Change the last two bytes of a key from the append-only table, and the first two bytes of
        // other keys.
        let at = if key.len() == 8 && key[0] == 0 && key[1] == 0 { 6 } else { 0 };
        let number = u16::from_be_bytes([key[at], key[at + 1]]);
        let number = match self.direction {
            Direction::Ascending => number.saturating_add(self.seek_distance),
            Direction::Descending => number.saturating_sub(self.seek_distance),
        };
        target[at..at + 2].copy_from_slice(&number.to_be_bytes());
        Some(target)
    }
}

fn as_slice(bound: &Bound<Vec<u8>>) -> Bound<&[u8]> {
    bound.as_ref().map(Vec::as_slice)
}

#[test]
fn scans_across_memtables_and_files_match_a_model() {
    let mut fixture = ScanFixture::new(7);
    let mut views = Vec::new();
    let mut merged = 0;
    for step in 1..=CHANGES {
        fixture.write_random_batch(step);
        if step % FLUSH_EVERY == 0 {
            fixture.tree.flush().expect("it is flushed");
            while fixture.tree.merge(GarbageLimit::Normal) == Ok(MergeOutcome::Completed) {
                merged += 1;
            }
        }
        if step % VIEW_EVERY == 0 {
            views.push((fixture.tree.view(), fixture.models.clone()));
        }
    }
    assert!(merged > 2, "files were merged");
    views.push((fixture.tree.view(), fixture.models.clone()));
    for (view, models) in &views {
        fixture.check(view, models);
    }
}

#[test]
fn the_newest_view_follows_flushes_and_pins_no_old_state() {
    let mut fixture = ScanFixture::new(8);
    for step in 1..FLUSH_EVERY {
        fixture.write_random_batch(step);
    }
    let view = fixture.tree.view();
    let models = fixture.models.clone();
    let before = Arc::downgrade(&view.state());
    fixture.tree.flush().expect("it is flushed");
    assert!(before.upgrade().is_none(), "the view has moved on");
    assert!(Arc::ptr_eq(&view.state(), &fixture.tree.state()));
    assert!(Arc::ptr_eq(&view, &fixture.tree.view()), "no batch was written in between");
    fixture.check(&view, &models);
    fixture.write_random_batch(FLUSH_EVERY);
    assert!(!Arc::ptr_eq(&view, &fixture.tree.view()), "a batch was written in between");
    fixture.tree.flush().expect("it is flushed");
    let old_state = Arc::downgrade(&view.state());
    assert!(!Arc::ptr_eq(&view.state(), &fixture.tree.state()), "the view must not see the batch");
    fixture.check(&view, &models);
    drop(view);
    assert!(old_state.upgrade().is_some(), "dropping a view frees no state");
    assert!(!fixture.tree.free_old_states(), "no view holds an earlier state");
    assert!(old_state.upgrade().is_none());
}

#[test]
fn merged_files_are_removed_without_further_writes() {
    let mut fixture = ScanFixture::new(9);
    for step in 1..20 * FLUSH_EVERY {
        fixture.write_random_batch(step);
        if step % FLUSH_EVERY == 0 {
            fixture.tree.flush().expect("it is flushed");
        }
    }
    fixture.tree.flush().expect("it is flushed");
    let view = fixture.tree.view();
    while fixture.tree.merge(GarbageLimit::Normal).expect("it is merged") == MergeOutcome::Completed
    {
    }
    fixture.tree.free_old_states();
    let files = fixture.temp_dir.path().join("tree").join("tables");
    let files = std::fs::read_dir(files).expect("the directory exists").flatten();
    // Obsolete files stay as empty placeholders for a while.
    let files = files.filter(|file| file.metadata().is_ok_and(|file| file.len() > 0)).count();
    assert_eq!(files, fixture.tree.state().runs.concat().len());
    fixture.check(&view, &fixture.models.clone());
}
