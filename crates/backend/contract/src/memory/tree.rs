//! The sorted map behind the in-memory engine. Clones share unchanged nodes, which makes views
//! cheap.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;

use crate::{Bounds, Direction};

/// The maximum number of records in a leaf, or of children in a branch. A write copies the nodes
/// that a view shares, so larger nodes make writes expensive, while smaller ones make the tree
/// deep.
const NODE_ENTRIES_MAX: usize = 32;

/// A copy-on-write B-tree. A change copies only the nodes on the path from the root, and only if
/// another clone shares them.
///
/// # Invariants
///
/// - Keys are sorted within a node and across children. A child's separator key is greater than
///   every key in the previous child, and at most the lowest key in the child itself. The exception
///   is the first child, which also covers all lower keys, because earlier children may have been
///   removed.
/// - Only the root may be empty. Full nodes are split and empty ones are removed, but nodes are not
///   merged. Random deletes can leave sparse nodes, which only costs memory.
#[derive(Clone, Debug)]
pub(super) struct CowTree {
    root: Arc<CowNode>,
    bytes: u64,
}

#[derive(Clone, Debug)]
enum CowNode {
    Leaf(Vec<(Bytes, Bytes)>),
    Branch(Vec<(Bytes, Arc<CowNode>)>),
}

impl Default for CowTree {
    fn default() -> Self {
        Self { root: Arc::new(CowNode::Leaf(Vec::new())), bytes: 0 }
    }
}

impl CowTree {
    /// Returns the total size of all keys and values, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        let mut node = &self.root;
        loop {
            match &**node {
                CowNode::Leaf(records) => {
                    let index = records.binary_search_by(|(other, _)| (**other).cmp(key)).ok()?;
                    return Some(records[index].1.clone());
                }
                CowNode::Branch(children) => node = &children[child_index(children, key)].1,
            }
        }
    }

    pub(super) fn insert(&mut self, key: Bytes, value: Bytes) {
        self.bytes += record_bytes(&key, &value);
        let (replaced_bytes, right) = Arc::make_mut(&mut self.root).insert(key, value);
        self.bytes -= replaced_bytes;
        if let Some((separator, right)) = right {
            // The first child's separator is irrelevant, because that child covers all lower keys.
            let left = (Bytes::new(), self.root.clone());
            self.root = Arc::new(CowNode::Branch(alloc::vec![left, (separator, right)]));
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.bytes -= Arc::make_mut(&mut self.root).remove(key);
        self.collapse_root();
    }

    /// Removes all keys with `start <= key < end`. If `end` is `None`, there is no upper bound.
    pub(super) fn remove_range(&mut self, start: &[u8], end: Option<&[u8]>) {
        self.bytes -= Arc::make_mut(&mut self.root).remove_range(start, end);
        self.collapse_root();
    }

    /// Calls `visit` with each record within the bounds, until it returns `false`.
    pub(super) fn visit(
        &self,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        self.root.visit(bounds, direction, visit);
    }

    /// Reduces the tree's height while the root is a branch with fewer than two children.
    fn collapse_root(&mut self) {
        while let CowNode::Branch(children) = &*self.root {
            let new_root = match children.as_slice() {
                [] => Arc::new(CowNode::Leaf(Vec::new())),
                [(_, new_root)] => new_root.clone(),
                _ => return,
            };
            self.root = new_root;
        }
    }
}

impl CowNode {
    /// Inserts a record. Returns the size of the record that it replaced, or 0, and the new right
    /// sibling if the node was split.
    fn insert(&mut self, key: Bytes, value: Bytes) -> (u64, Option<(Bytes, Arc<Self>)>) {
        match self {
            Self::Leaf(records) => {
                match records.binary_search_by(|(other, _)| other.cmp(&key)) {
                    Ok(index) => {
                        let replaced_bytes = record_bytes(&key, &records[index].1);
                        records[index].1 = value;
                        return (replaced_bytes, None);
                    }
                    Err(index) => records.insert(index, (key, value)),
                }
                if records.len() <= NODE_ENTRIES_MAX {
                    return (0, None);
                }
                let right = records.split_off(records.len() / 2);
                (0, Some((right[0].0.clone(), Arc::new(Self::Leaf(right)))))
            }
            Self::Branch(children) => {
                let index = child_index(children, &key);
                let (replaced_bytes, split) =
                    Arc::make_mut(&mut children[index].1).insert(key, value);
                if let Some(right) = split {
                    children.insert(index + 1, right);
                }
                if children.len() <= NODE_ENTRIES_MAX {
                    return (replaced_bytes, None);
                }
                let right = children.split_off(children.len() / 2);
                (replaced_bytes, Some((right[0].0.clone(), Arc::new(Self::Branch(right)))))
            }
        }
    }

    /// Removes a key, and returns the size of its record, or 0 if it did not exist.
    fn remove(&mut self, key: &[u8]) -> u64 {
        match self {
            Self::Leaf(records) => {
                match records.binary_search_by(|(other, _)| (**other).cmp(key)) {
                    Ok(index) => {
                        let (key, value) = records.remove(index);
                        record_bytes(&key, &value)
                    }
                    Err(_) => 0,
                }
            }
            Self::Branch(children) => {
                let index = child_index(children, key);
                let removed_bytes = Arc::make_mut(&mut children[index].1).remove(key);
                if children[index].1.is_empty() {
                    children.remove(index);
                }
                removed_bytes
            }
        }
    }

    /// Removes a range of keys, and returns the total size of their records.
    fn remove_range(&mut self, start: &[u8], end: Option<&[u8]>) -> u64 {
        let is_past_end = |key: &[u8]| end.is_some_and(|end| key >= end);
        let mut removed_bytes = 0;
        match self {
            Self::Leaf(records) => records.retain(|(key, value)| {
                let keep = &**key < start || is_past_end(key);
                removed_bytes += if keep { 0 } else { record_bytes(key, value) };
                keep
            }),
            Self::Branch(children) if !children.is_empty() => {
                let first = child_index(children, start);
                for (index, (key, child)) in children.iter_mut().enumerate().skip(first) {
                    // The first child may hold keys below its separator, so always search it.
                    if index > first && is_past_end(key) {
                        break;
                    }
                    removed_bytes += Arc::make_mut(child).remove_range(start, end);
                }
                children.retain(|(_, child)| !child.is_empty());
            }
            Self::Branch(_) => {}
        }
        removed_bytes
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::Leaf(records) => records.is_empty(),
            Self::Branch(children) => children.is_empty(),
        }
    }

    /// Visits the records in this subtree. Returns `false` if `visit` stopped the scan.
    fn visit(
        &self,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> bool {
        match self {
            Self::Leaf(records) => {
                let first = records.partition_point(|(key, _)| is_below(key, bounds.0));
                let last = records.partition_point(|(key, _)| !is_above(key, bounds.1));
                let within = if first < last { &records[first..last] } else { &[] };
                let mut visit_entry = |(key, value): &(Bytes, Bytes)| visit(key, value);
                match direction {
                    Direction::Ascending => within.iter().all(&mut visit_entry),
                    Direction::Descending => within.iter().rev().all(&mut visit_entry),
                }
            }
            Self::Branch(children) => {
                let first = match bounds.0 {
                    Bound::Included(key) | Bound::Excluded(key) => child_index(children, key),
                    Bound::Unbounded => 0,
                };
                // The first child may hold keys below its separator, so never exclude it.
                let last = children.partition_point(|(key, _)| !is_above(key, bounds.1)).max(1);
                let within = if first < last { &children[first..last] } else { &[] };
                let mut visit_entry =
                    |(_, child): &(Bytes, Arc<Self>)| child.visit(bounds, direction, visit);
                match direction {
                    Direction::Ascending => within.iter().all(&mut visit_entry),
                    Direction::Descending => within.iter().rev().all(&mut visit_entry),
                }
            }
        }
    }
}

/// Returns the index of the child that covers `key`. The first child also covers all lower keys.
fn child_index(children: &[(Bytes, Arc<CowNode>)], key: &[u8]) -> usize {
    children.partition_point(|(separator, _)| **separator <= *key).saturating_sub(1)
}

fn is_below(key: &[u8], low: Bound<&[u8]>) -> bool {
    match low {
        Bound::Included(low) => key < low,
        Bound::Excluded(low) => key <= low,
        Bound::Unbounded => false,
    }
}

fn is_above(key: &[u8], high: Bound<&[u8]>) -> bool {
    match high {
        Bound::Included(high) => key > high,
        Bound::Excluded(high) => key >= high,
        Bound::Unbounded => false,
    }
}

fn record_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}
