//! Tests of the files that a tree writes, including compatibility with the `lsm-tree` crate's own
//! trees, which older releases use.

use std::collections::BTreeMap;
use std::ops::Bound;

use backend::{Direction, Projection, Step, Table, View};
use lsm_tree::{AbstractTree, CompressionType, Config, Guard, SequenceNumberCounter};

use super::*;
use crate::merging::{MergeSpace, StopFlag};

const TABLES: [Table; 2] = [Table { id: 1, name: "one" }, Table { id: 2, name: "two" }];

/// Returns the constructor arguments for a tree in `path/tree`. `spare` simulates the free disk
/// space.
pub(crate) fn tree_setup(
    path: &std::path::Path,
    file_bytes: u64,
    spare: impl Fn() -> u64 + Send + Sync + 'static,
) -> (Arc<TreeDir>, MergeContext) {
    let space = Arc::new(MergeSpace::new(Box::new(spare)));
    let stop = StopFlag::default();
    let throttle = IoThrottle::default();
    let cache = Arc::new(lsm_tree::Cache::with_capacity_bytes(1 << 20));
    let dir = TreeDir::new(home::ContentDir::new(path.join("tree")), cache);
    (dir, MergeContext { stop, space, throttle, file_bytes })
}

#[test]
fn this_tree_and_the_lsm_tree_crate_read_each_others_files() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let mut model = BTreeMap::new();
    let mut random = fastrand::Rng::with_seed(1);
    let mut change = |model: &mut BTreeMap<Vec<u8>, Vec<u8>>| {
        let key = vec![random.u8(1..=2), random.u8(..)];
        let value = (random.u8(..4) > 0).then(|| vec![random.u8(..); 50]);
        model.remove(&key);
        model.extend(value.clone().map(|value| (key.clone(), value)));
        (key, value)
    };
    for round in 0..6 {
        let seqno = SequenceNumberCounter::default();
        let config = Config::new(temp_dir.path().join("tree"), seqno.clone(), Default::default());
        let theirs = config.open().expect("the library opens the tree");
        seqno.set(theirs.get_highest_seqno().map_or(1, |highest| highest + 1));
        assert_eq!(theirs.iter(SeqNo::MAX, None).flat_map(Guard::key).count(), model.len());
        for (key, value) in &model {
            let found = theirs.get(key, SeqNo::MAX).expect("it is readable");
            assert_eq!(found.as_deref(), Some(Vec::as_slice(value)));
        }
        for flush in 0..3 {
            for _ in 0..100 {
                match change(&mut model) {
                    (key, Some(value)) => theirs.insert(key, value, seqno.next()),
                    (key, None) => theirs.remove(key, seqno.next()),
                };
            }
            theirs.flush_active_memtable(0).expect("it is flushed");
            if flush == round {
                let leveled = lsm_tree::compaction::Leveled::default().with_l0_threshold(1);
                theirs.compact(Arc::new(leveled), 0).expect("it is merged");
            }
        }
        drop(theirs);

        let (dir, merge_context) = tree_setup(temp_dir.path(), 1 << 20, || u64::MAX);
        let ours = LsmTree::open(dir, merge_context).expect("the tree opens");
        for flush in 0..4 {
            let mut batch = Batch::new();
            for (key, value) in (0..100).map(|_| change(&mut model)) {
                let table = TABLES[usize::from(key[0]) - 1];
                let key = key[1..].to_vec();
                match value {
                    Some(value) => batch.put(table, key, value),
                    None => batch.delete(table, key),
                }
            }
            ours.write(batch).and_then(|()| ours.flush()).expect("it is flushed");
            while flush == 1
                && ours.merge(GarbageLimit::Normal).expect("it merges") == MergeOutcome::Completed
            {
            }
            assert_eq!(content(&ours), model);
        }
    }
}

#[test]
fn a_merge_keeps_the_redo_file_valid() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let (dir, merge_context) = tree_setup(temp_dir.path(), 1 << 20, || u64::MAX);
    let tree = LsmTree::create(dir, merge_context).expect("the tree is created");
    for value in 0..=10 {
        let mut batch = Batch::new();
        batch.put(TABLES[0], vec![0], vec![value]);
        tree.flush().and_then(|()| tree.write(batch)).expect("it is written");
    }
    assert_eq!(tree.append_to_redo(), Ok(true));
    assert_eq!(tree.merge(GarbageLimit::Minimal), Ok(MergeOutcome::Completed));
    drop(tree);
    let (dir, merge_context) = tree_setup(temp_dir.path(), 1 << 20, || u64::MAX);
    let tree = LsmTree::open(dir, merge_context).expect("the tree opens");
    assert_eq!(content(&tree), BTreeMap::from([(vec![1, 0], vec![10])]));
}

fn content(tree: &LsmTree) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let view = tree.view();
    let all = (Bound::Unbounded, Bound::Unbounded);
    let mut found = Vec::new();
    for table in TABLES {
        let mut visit = |key: &[u8], value: &[u8]| {
            assert_eq!(view.get(table, key), Ok(Some(value.to_vec().into())));
            found.push(([&[table.id], key].concat(), value.to_vec()));
            Step::Next
        };
        let scanned = view.scan(table, all, Direction::Ascending, Projection::Records, &mut visit);
        assert_eq!(scanned, Ok(()));
    }
    found.into_iter().collect()
}

#[test]
fn appended_values_get_their_own_file_with_suitable_compression() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let (dir, merge_context) = tree_setup(temp_dir.path(), 1 << 20, || u64::MAX);
    let tree = LsmTree::create(dir, merge_context).expect("the tree is created");
    let mut random = fastrand::Rng::with_seed(2);
    for (round, highest) in [(0, u8::MAX), (1, 0)] {
        let mut batch = Batch::new();
        batch.delete(TABLES[0], vec![0, 7]);
        for number in 0..100 {
            let value: Vec<u8> = (0..1000).map(|_| random.u8(..=highest)).collect();
            batch.put(TABLES[0], vec![round, number], value);
        }
        tree.write(batch).and_then(|()| tree.flush()).expect("it is flushed");
    }
    let describe = |file: &SstFile| (file.stats().records, file.metadata.data_block_compression);
    let runs: Vec<Vec<_>> =
        tree.state().runs.iter().map(|run| run.iter().map(describe).collect()).collect();
    let plain = CompressionType::None;
    let compressed = CompressionType::Lz4;
    assert_eq!(runs, [vec![(100, plain), (100, compressed)], vec![(1, plain)]]);
}
