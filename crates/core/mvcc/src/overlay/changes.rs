//! The buffered changes to one table, in key order. An overlay, the write buffer of a batch, has
//! one such buffer for each table that it changes.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::ops::{Bound, RangeBounds};

use backend::{Batch, Bounds, Table};
use bytes::Bytes;

/// Maps keys to their new values, or to `None` if they are deleted.
///
/// New versions, range deletions and compactions write their keys in ascending order. Those writes
/// are appended to `tail`, which is much cheaper than inserting into a tree.
#[derive(Default)]
pub(super) struct TableChanges {
    tree: BTreeMap<WordComparedKey, Option<Bytes>>,
    /// The changes with the highest keys, sorted. Every key here is greater than every key in
    /// `tree`. If `tail` is empty, so is `tree`.
    tail: VecDeque<(WordComparedKey, Option<Bytes>)>,
}

impl TableChanges {
    pub(super) fn insert(&mut self, key: Bytes, value: Option<Bytes>) {
        let key = WordComparedKey(key);
        if self.tail.back().is_none_or(|(last, _)| *last < key) {
            return self.tail.push_back((key, value));
        }
        // The key is out of order. Move all smaller keys from `tail` to `tree`, so that the keys in
        // `tail` remain the greatest. `tail` cannot become empty, because its last key is not
        // smaller.
        while let Some((lower, value)) = self.tail.pop_front_if(|(first, _)| *first < key) {
            self.tree.insert(lower, value);
        }
        match &mut self.tail[0] {
            (first, old) if (*first).cmp(&key).is_eq() => *old = value,
            _ => drop(self.tree.insert(key, value)),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        if *key < *self.tail.front()?.0.0 {
            return self.tree.get(key);
        }
        if *key > *self.tail.back()?.0.0 {
            return None;
        }
        let at =
            self.tail.binary_search_by(|(WordComparedKey(other), _)| other[..].cmp(key)).ok()?;
        Some(&self.tail[at].1)
    }

    pub(super) fn len(&self) -> usize {
        self.tree.len() + self.tail.len()
    }

    /// Returns the changes within the bounds, which must not be inverted.
    pub(super) fn range<'a>(
        &'a self,
        (start, end): Bounds<'_>,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)> + use<'a> {
        let contains = |bounds: Bounds<'_>, key: &WordComparedKey| {
            RangeBounds::<[u8]>::contains(&bounds, &key.0[..])
        };
        let from = self.tail.partition_point(|(key, _)| !contains((start, Bound::Unbounded), key));
        let to = self.tail.partition_point(|(key, _)| contains((Bound::Unbounded, end), key));
        let tree = self
            .tree
            .range::<[u8], _>((start, end))
            .map(|(WordComparedKey(key), value)| (key, value));
        tree.chain(self.tail.range(from..to).map(|(WordComparedKey(key), value)| (key, value)))
    }

    /// Adds the changes to `batch`, in key order.
    pub(super) fn write(self, table: Table, batch: &mut Batch) {
        let mut add = |(WordComparedKey(key), value): (WordComparedKey, Option<Bytes>)| match value
        {
            Some(value) => batch.put(table, key, value),
            None => batch.delete(table, key),
        };
        if !self.tree.is_empty() {
            self.tree.into_iter().for_each(&mut add);
        }
        Vec::from(self.tail).into_iter().for_each(add);
    }
}

/// A key that sorts like its bytes, but is compared eight bytes at a time to avoid calling
/// `memcmp`.
#[derive(PartialEq, Eq)]
struct WordComparedKey(Bytes);

impl Ord for WordComparedKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let mut words = self.0.as_chunks().0.iter().zip(other.0.as_chunks().0);
        match words.find(|(left, other): &(&[u8; 8], &[u8; 8])| left != other) {
            Some((left, other)) => u64::from_be_bytes(*left).cmp(&u64::from_be_bytes(*other)),
            None => {
                let compared_len = self.0.len().min(other.0.len()) / 8 * 8;
                self.0[compared_len..].iter().cmp(&other.0[compared_len..])
            }
        }
    }
}

impl PartialOrd for WordComparedKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<[u8]> for WordComparedKey {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}
