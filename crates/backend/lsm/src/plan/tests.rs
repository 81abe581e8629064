//! Tests the merge policy by executing its plans on fake in-memory files.

mod rules;

use std::collections::BTreeMap;
use std::rc::Rc;

use fastrand::Rng;

use super::{GarbageLimit, INPUT_FILES_PER_RUN, RUNS_MAX, choose_merge, fit_to_free_space};
use crate::runs::{FileStats, FileSummary, build_runs};

/// The target file size. Each record counts as one byte.
const FILE_BYTES: u64 = 32;

type Key = [u8; 3];
type Record = (Key, Option<u32>);

#[derive(Clone, Debug)]
struct FakeFile(Rc<[Record]>);

impl FileSummary for FakeFile {
    fn first_key(&self) -> &[u8] {
        &self.0[0].0
    }

    fn last_key(&self) -> &[u8] {
        &self.0[self.0.len() - 1].0
    }

    fn stats(&self) -> FileStats {
        let tombstones = self.0.iter().filter(|record| record.1.is_none()).count() as u64;
        FileStats { bytes: self.0.len() as u64, records: self.0.len() as u64, tombstones }
    }
}

#[derive(Default)]
struct SimulatedTree {
    runs: Vec<Vec<FakeFile>>,
    model: BTreeMap<Key, Option<u32>>,
    /// The number of records that merges have written.
    rewritten: usize,
}

fn key(table: u8, number: u16) -> Key {
    let [high, low] = number.to_be_bytes();
    [table, high, low]
}

/// Returns the newest record of each key. `files` must be ordered from oldest to newest.
fn newest<'a>(files: impl IntoIterator<Item = &'a FakeFile>) -> BTreeMap<Key, Option<u32>> {
    let mut newest = BTreeMap::new();
    files.into_iter().for_each(|file| newest.extend(file.0.iter().copied()));
    newest
}

impl SimulatedTree {
    fn flush(&mut self, records: impl IntoIterator<Item = Record>) {
        let records: BTreeMap<_, _> = records.into_iter().collect();
        self.model.extend(&records);
        let file = FakeFile(records.into_iter().collect());
        self.runs = build_runs(self.runs.concat().into_iter().chain([file]));
    }

    /// Runs one merge, during which `meanwhile` may flush. Returns whether a merge was due.
    fn merge(&mut self, garbage_limit: GarbageLimit, meanwhile: impl FnOnce(&mut Self)) -> bool {
        let runs = self.runs.clone();
        let Some(plan) = choose_merge(&runs, FILE_BYTES, garbage_limit) else { return false };
        for input in &plan.inputs {
            assert!(
                input.len() == 1
                    || FileStats::total(input).bytes <= INPUT_FILES_PER_RUN * FILE_BYTES
            );
        }
        let old = plan.inputs.concat();
        let output =
            newest(&old).into_iter().filter(|record| plan.target_run > 0 || record.1.is_some());
        let output: Vec<Record> = output.collect();
        self.rewritten += output.len();
        let segment = |key: &Key| (key[0], plan.split_keys.partition_point(|cut| *cut <= &key[..]));
        let segments = output.chunk_by(|one, other| segment(&one.0) == segment(&other.0));
        let new = segments.flat_map(|segment| segment.chunks(FILE_BYTES as usize));
        meanwhile(self);
        self.runs[plan.target_run].extend(new.map(|records| FakeFile(records.into())));
        let stays = |file: &FakeFile| !old.iter().any(|old| Rc::ptr_eq(&old.0, &file.0));
        self.runs = build_runs(self.runs.concat().into_iter().filter(stays));
        true
    }

    fn merge_until_idle(&mut self, garbage_limit: GarbageLimit) {
        assert!((0..2000).any(|_| !self.merge(garbage_limit, |_| {})), "the merges do not end");
        assert!(self.runs.len() <= RUNS_MAX);
        let is_live = |record: &Record| record.1.is_some();
        let stored = newest(self.runs.iter().flatten()).into_iter().filter(is_live);
        assert!(stored.eq(self.model.clone().into_iter().filter(is_live)));
    }

    fn bytes(&self) -> u64 {
        FileStats::total(&self.runs.concat()).bytes
    }
}

#[test]
fn merges_terminate_and_keep_the_newest_records() {
    for seed in 0..20 {
        let mut tree = SimulatedTree::default();
        let mut random = Rng::with_seed(seed);
        let flush = |tree: &mut SimulatedTree, random: &mut Rng| {
            let start = random.u16(..1000);
            let width = 1 << random.u8(..11);
            let tables = if random.u8(..8) == 0 { 2 } else { 1 };
            let count = 1 << random.u8(..7);
            tree.flush((0..count).map(|_| {
                let key = key(random.u8(..tables), (start + random.u16(..width)) % 1000);
                (key, (random.u8(..4) > 0).then(|| random.u32(..)))
            }));
        };
        for _ in 0..200 {
            flush(&mut tree, &mut random);
            tree.merge(GarbageLimit::Normal, |tree| flush(tree, &mut random));
            match random.u8(..40) {
                0 => tree.merge_until_idle(GarbageLimit::Minimal),
                1 => tree.merge_until_idle(GarbageLimit::Reduced),
                2..6 => tree.merge_until_idle(GarbageLimit::Normal),
                _ => {}
            }
        }
        tree.merge_until_idle(GarbageLimit::Minimal);
        let live = tree.model.values().flatten().count() as u64;
        assert!(tree.bytes() <= live + live / 8, "seed {seed}: {} for {live}", tree.bytes());
    }
}

#[test]
fn appended_records_are_rewritten_only_where_deletes_overlap_them() {
    let mut tree = SimulatedTree::default();
    for file in 0..100 {
        tree.flush((0..32).map(|at| (key(1, file * 32 + at), Some(0))));
        tree.merge_until_idle(GarbageLimit::Reduced);
    }
    assert_eq!((tree.rewritten, tree.runs.len()), (0, 1));
    tree.flush((2560..3200).chain([0]).map(|at| (key(1, at), None)));
    tree.merge_until_idle(GarbageLimit::Reduced);
    assert!(tree.bytes() <= 2561, "{} bytes", tree.bytes());
    assert!(tree.rewritten <= 641, "only deletions are written again: {}", tree.rewritten);
}

#[test]
fn small_files_are_merged() {
    let mut tree = SimulatedTree::default();
    for at in 0..640 {
        tree.flush([(key(1, at), Some(0))]);
        tree.merge_until_idle(GarbageLimit::Normal);
    }
    assert!(tree.runs[0].len() <= 640 / 4, "{} files", tree.runs[0].len());
    assert!(tree.rewritten <= 3 * 640, "{} records", tree.rewritten);
}

#[test]
fn a_nearly_full_disk_prefers_merges_that_free_space() {
    let mut tree = SimulatedTree::default();
    for (table, value) in [(1, Some(0)), (1, None)].into_iter().chain([(2, Some(0)); RUNS_MAX + 1])
    {
        tree.flush((0..32).map(|at| (key(table, at), value)));
    }
    for (spare_bytes, table) in [(1000, 2), (10, 1)] {
        let plan =
            choose_merge(&tree.runs, FILE_BYTES, GarbageLimit::Normal).expect("a table is deep");
        let plan = fit_to_free_space(plan, &tree.runs, FILE_BYTES, spare_bytes);
        assert_eq!(plan.inputs[0][0].first_key()[0], table);
    }
}

/// A single deleted value can be larger than thousands of its neighbors.
#[test]
fn a_defragmentation_removes_even_a_few_deleted_records() {
    let mut tree = SimulatedTree::default();
    for file in 0..20 {
        tree.flush((0..32).map(|at| (key(1, file * 32 + at), Some(0))));
    }
    tree.flush([0, 300, 639].map(|at| (key(1, at), None)));
    tree.merge_until_idle(GarbageLimit::Minimal);
    assert_eq!(tree.bytes(), 637);
}
