//! Reproduces etcd's permission check for a reversed range, whose end is before its key.
//!
//! Such a range selects no keys. The result still matters, because a denied range fails the whole
//! transaction that contains it.
//!
//! etcd searches a red-black interval tree for a permission that contains the key. With a reversed
//! range, the search does not descend below a node whose interval lies between the range's end and
//! its key. The result therefore depends on the tree's shape, so this module builds a tree of the
//! same shape.

use alloc::vec::Vec;

use bytes::Bytes;
use proto::authpb::Permission;

/// How permissions that begin at the same key are ordered in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeOrder {
    /// In insertion order, as in etcd 3.6 and earlier.
    ByKey,
    /// By their range ends, as in etcd 3.7 and later.
    ByKeyAndEnd,
}

/// The start or end of an interval.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum IntervalBound {
    Key(Bytes),
    AfterAll,
}

impl IntervalBound {
    /// As in etcd, the empty key sorts after all others.
    fn new(key: Bytes) -> Self {
        if key.is_empty() { Self::AfterAll } else { Self::Key(key) }
    }
}

struct IntervalTreeNode {
    begin: IntervalBound,
    end: IntervalBound,
    is_red: bool,
    parent: Option<usize>,
    /// The left child (side 0) and the right child (side 1).
    children: [Option<usize>; 2],
}

/// A user's permissions for one access type, in a red-black tree with the same shape as etcd's.
#[derive(Default)]
pub(crate) struct EtcdIntervalTree {
    nodes: Vec<IntervalTreeNode>,
    root: Option<usize>,
}

impl EtcdIntervalTree {
    /// Builds the tree by inserting the permissions in order.
    pub(crate) fn build<'a>(
        permissions: impl Iterator<Item = &'a Permission>,
        order: TreeOrder,
    ) -> Self {
        let mut tree = Self::default();
        for Permission { key, range_end, .. } in permissions {
            let end = match &range_end[..] {
                [] => IntervalBound::Key([key, &[0][..]].concat().into()),
                [0] => IntervalBound::AfterAll,
                _ => IntervalBound::Key(range_end.clone()),
            };
            tree.insert(IntervalBound::new(key.clone()), end, order);
        }
        tree
    }

    /// Returns whether etcd's search finds a permission for `key`. `end` must be before `key`.
    pub(crate) fn permits(&self, key: &[u8], end: &[u8]) -> bool {
        let [key, end] = [key, end].map(|bytes| IntervalBound::new(Bytes::copy_from_slice(bytes)));
        let mut stack: Vec<usize> = self.root.into_iter().collect();
        while let Some(node_id) = stack.pop() {
            let IntervalTreeNode { begin, end: node_end, children: [left, right], .. } =
                &self.nodes[node_id];
            if key < *begin {
                stack.extend(left);
            } else if key < *node_end {
                return true;
            } else if *begin < end {
                stack.extend(left.iter().chain(right));
            }
        }
        false
    }

    fn insert(&mut self, begin: IntervalBound, end: IntervalBound, order: TreeOrder) {
        let mut parent = None;
        let mut side = 0;
        let mut next = self.root;
        while let Some(node_id) = next {
            let node = &self.nodes[node_id];
            let is_before = begin < node.begin
                || order == TreeOrder::ByKeyAndEnd && begin == node.begin && end < node.end;
            parent = Some(node_id);
            side = usize::from(!is_before);
            next = node.children[side];
        }
        let new_node = self.nodes.len();
        self.nodes.push(IntervalTreeNode { begin, end, is_red: true, parent, children: [None; 2] });
        self.attach(parent, side, Some(new_node));
        self.rebalance(new_node);
    }

    /// Restores the red-black invariants after a red node is inserted.
    fn rebalance(&mut self, mut node_id: usize) {
        while let Some(mut parent) =
            self.nodes[node_id].parent.filter(|parent_id| self.nodes[*parent_id].is_red)
        {
            let grandparent = self.nodes[parent].parent.expect("a red node is not the root");
            let side = self.side_of(parent);
            let uncle = self.nodes[grandparent].children[1 - side];
            self.nodes[grandparent].is_red = true;
            if let Some(uncle) = uncle.filter(|uncle| self.nodes[*uncle].is_red) {
                self.nodes[parent].is_red = false;
                self.nodes[uncle].is_red = false;
                node_id = grandparent;
                continue;
            }
            if self.side_of(node_id) != side {
                self.rotate_up(node_id);
                parent = node_id;
            }
            self.nodes[parent].is_red = false;
            self.rotate_up(parent);
            break;
        }
        self.nodes[self.root.expect("the tree is not empty")].is_red = false;
    }

    /// Rotates a node above its parent.
    fn rotate_up(&mut self, node_id: usize) {
        let parent = self.nodes[node_id].parent.expect("a rotated node is not the root");
        let side = self.side_of(node_id);
        self.attach(self.nodes[parent].parent, self.side_of(parent), Some(node_id));
        self.attach(Some(parent), side, self.nodes[node_id].children[1 - side]);
        self.attach(Some(node_id), 1 - side, Some(parent));
    }

    /// Makes `child` the child of `parent` on `side`, or the root if `parent` is `None`.
    fn attach(&mut self, parent: Option<usize>, side: usize, child: Option<usize>) {
        *parent.map_or(&mut self.root, |parent| &mut self.nodes[parent].children[side]) = child;
        if let Some(child) = child {
            self.nodes[child].parent = parent;
        }
    }

    fn side_of(&self, node_id: usize) -> usize {
        let parent = self.nodes[node_id].parent.map(|parent| &self.nodes[parent]);
        usize::from(parent.is_some_and(|parent| parent.children[1] == Some(node_id)))
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    fn tree_of_prefixes(names: &str) -> EtcdIntervalTree {
        let permission = |name: char| Permission {
            key: format!("/{name}/").into(),
            range_end: format!("/{name}0").into(),
            ..Permission::default()
        };
        let permissions: Vec<_> = names.chars().map(permission).collect();
        EtcdIntervalTree::build(permissions.iter(), TreeOrder::ByKeyAndEnd)
    }

    #[test]
    fn a_permission_is_missed_only_if_an_ancestor_node_stops_the_search() {
        assert!(!tree_of_prefixes("abc").permits(b"/c/old", b"/a/old"));
        assert!(tree_of_prefixes("abc").permits(b"/c/old", b"/b/old"));
        assert!(tree_of_prefixes("abc").permits(b"/b/old", b"/"));
        assert!(tree_of_prefixes("cb").permits(b"/c/old", b"/a/old"));
        assert!(!tree_of_prefixes("bc").permits(b"/c/old", b"/a/old"));
        assert!(!tree_of_prefixes("ab").permits(b"/c/old", b"/b/old"));
    }

    #[test]
    fn a_permission_includes_its_first_key_and_excludes_its_end() {
        let tree = tree_of_prefixes("b");
        assert!(tree.permits(b"/b/", b"/"));
        assert!(!tree.permits(b"/b0", b"/"));
        assert!(!tree_of_prefixes("bc").permits(b"/c/old", b"/b/"));
    }
}
