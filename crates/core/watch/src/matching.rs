//! An index from a key to the watchers that watch it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;
use core::ops::Bound;

use bytes::Bytes;
use mvcc::Interval;

use crate::watcher::WatcherKey;

/// Indexes watchers by the keys that they watch. Single-key watchers are in a map. Ranges are in a
/// list of immutable interval trees, each at most half as large as the previous one.
///
/// A new range is added lazily: the next lookup builds a tree from all new ranges, and merges it
/// with any tree that is less than twice its size. Large trees are thus rarely rebuilt, so a client
/// that constantly creates and cancels watchers seldom delays a write.
#[derive(Debug, Default)]
pub(crate) struct WatcherIndex {
    keys: BTreeMap<Bytes, BTreeSet<WatcherKey>>,
    /// The watchers of each range. Every range is either in exactly one tree or in `unindexed`.
    ranges: BTreeMap<WatchedRange, BTreeSet<WatcherKey>>,
    /// The number of ranges that have no watcher. They are removed once they make up more than half
    /// of all ranges.
    unused: usize,
    trees: Vec<Vec<IntervalNode>>,
    unindexed: Vec<WatchedRange>,
}

/// The inclusive start and exclusive end of a range. The end is `None` if the range is unbounded.
type WatchedRange = (Bytes, Option<Bytes>);

/// A node of an interval tree. The tree is a sorted array: its root is the middle element, the
/// root's children are the middle elements of the two halves, and so on.
#[derive(Debug)]
struct IntervalNode {
    range: WatchedRange,
    /// The highest end in this subtree; `None` if a range in it has no upper bound.
    max_end: Option<Bytes>,
}

impl WatcherIndex {
    pub(crate) fn insert(&mut self, interval: &Interval, watcher: WatcherKey) {
        if let Some(key) = interval.as_single() {
            self.keys.entry(key.clone()).or_default().insert(watcher);
            return;
        }
        let watchers = self.ranges.entry(range(interval)).or_insert_with_key(|range| {
            self.unindexed.push(range.clone());
            self.unused += 1;
            BTreeSet::new()
        });
        self.unused -= usize::from(watchers.is_empty());
        watchers.insert(watcher);
    }

    pub(crate) fn remove(&mut self, interval: &Interval, watcher: WatcherKey) {
        if let Some(key) = interval.as_single() {
            if let Some(watchers) = self.keys.get_mut(key) {
                watchers.remove(&watcher);
                if watchers.is_empty() {
                    self.keys.remove(key);
                }
            }
            return;
        }
        if let Some(watchers) = self.ranges.get_mut(&range(interval))
            && watchers.remove(&watcher)
        {
            self.unused += usize::from(watchers.is_empty());
        }
        debug_assert!(
            self.unused <= self.ranges.len(),
            "the {} unused ranges must not exceed the total of {}",
            self.unused,
            self.ranges.len()
        );
        if 2 * self.unused > self.ranges.len() {
            self.ranges.retain(|_, watchers| !watchers.is_empty());
            self.unindexed = self.ranges.keys().cloned().collect();
            self.trees.clear();
            self.unused = 0;
        }
    }

    /// Calls `visit` once for each watcher of the key.
    pub(crate) fn visit(&mut self, key: &[u8], visit: &mut dyn FnMut(WatcherKey)) {
        if let Some(watchers) = self.keys.get(key) {
            watchers.iter().copied().for_each(&mut *visit);
        }
        if !self.unindexed.is_empty() {
            self.build_tree();
        }
        for tree in &self.trees {
            visit_containing(tree, key, &mut |range| {
                self.ranges[range].iter().copied().for_each(&mut *visit)
            });
        }
    }

    fn build_tree(&mut self) {
        let unindexed = mem::take(&mut self.unindexed).into_iter();
        let mut tree: Vec<IntervalNode> =
            unindexed.map(|range| IntervalNode { range, max_end: None }).collect();
        while let Some(mut last) = self.trees.pop_if(|last| last.len() < 2 * tree.len()) {
            tree.append(&mut last);
        }
        // The stable sort is fast here, because the merged trees are already sorted runs.
        tree.sort_by(|a, b| a.range.0.cmp(&b.range.0));
        compute_max_end(&mut tree);
        self.trees.push(tree);
    }
}

/// Converts a non-empty interval that is not a single key.
fn range(interval: &Interval) -> WatchedRange {
    let (start, end) = interval.bounds();
    let end = match end {
        Bound::Excluded(end) => Some(Bytes::copy_from_slice(end)),
        Bound::Included(_) | Bound::Unbounded => None,
    };
    assert!(start != Bound::Unbounded, "an interval must have a lower bound");
    (interval.start().clone(), end)
}

/// Computes `max_end` for every node, and returns the root's.
fn compute_max_end(tree: &mut [IntervalNode]) -> Option<Bytes> {
    let middle = tree.len() / 2;
    let (left, rest) = tree.split_at_mut(middle);
    let (node, right) = rest.split_first_mut().expect("the tree must not be empty");
    let mut max_end = node.range.1.clone();
    for side in [left, right] {
        if !side.is_empty() {
            max_end = later_end(max_end, compute_max_end(side));
        }
    }
    node.max_end.clone_from(&max_end);
    max_end
}

/// Returns the higher of two range ends, where `None` is unbounded.
fn later_end(a: Option<Bytes>, b: Option<Bytes>) -> Option<Bytes> {
    Some(a?.max(b?))
}

/// Calls `visit` for each range of the tree that contains the key, in order.
fn visit_containing(tree: &[IntervalNode], key: &[u8], visit: &mut dyn FnMut(&WatchedRange)) {
    let middle = tree.len() / 2;
    let Some(node) = tree.get(middle) else {
        return;
    };
    if node.max_end.as_ref().is_some_and(|max_end| max_end.as_ref() <= key) {
        return;
    }
    visit_containing(&tree[..middle], key, visit);
    let (start, end) = &node.range;
    if start.as_ref() <= key {
        if end.as_ref().is_none_or(|end| key < end.as_ref()) {
            visit(&node.range);
        }
        visit_containing(&tree[middle + 1..], key, visit);
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use fastrand::Rng;

    use super::*;
    use crate::{StreamId, WatchId};

    fn watchers_of(index: &mut WatcherIndex, key: &[u8]) -> Vec<WatcherKey> {
        let mut watchers = Vec::new();
        index.visit(key, &mut |watcher| watchers.push(watcher));
        watchers.sort_unstable();
        watchers
    }

    fn between(start: usize, end: usize) -> Interval {
        Interval::new(Bytes::from(format!("{start:04}")), Bytes::from(format!("{end:04}")))
    }

    #[test]
    fn lookups_match_a_model_while_ranges_are_added_and_removed() {
        let mut random = Rng::with_seed(1);
        let mut index = WatcherIndex::default();
        let mut model = BTreeMap::new();
        for _ in 0..5_000 {
            let watcher = (StreamId(0), WatchId(random.i64(0..60)));
            if let Some(interval) = model.remove(&watcher) {
                index.remove(&interval, watcher);
            } else {
                let start = random.usize(..20);
                let interval = between(start, start + random.usize(1..6));
                index.insert(&interval, watcher);
                model.insert(watcher, interval);
            }
            let key = format!("{:04}", random.usize(..26));
            let matched = model.iter().filter(|(_, watched)| watched.contains(key.as_bytes()));
            let expected: Vec<_> = matched.map(|(watcher, _)| *watcher).collect();
            assert_eq!(watchers_of(&mut index, key.as_bytes()), expected);
        }
    }

    #[test]
    fn adding_a_range_does_not_rebuild_a_large_tree() {
        let mut index = WatcherIndex::default();
        let watcher = (StreamId(0), WatchId(0));
        for start in 0..1_001 {
            index.insert(&between(start, start + 1), watcher);
            if start >= 999 {
                assert_eq!(watchers_of(&mut index, b"0005"), [watcher]);
            }
        }
        assert_eq!(index.trees.iter().map(Vec::len).collect::<Vec<_>>(), [1_000, 1]);
    }
}
