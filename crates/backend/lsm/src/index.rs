//! The sorted index over one table's keys in a memtable: a two-level tree with small leaves.
//!
//! Searches are dominated by cache misses, so the layout minimizes them. The lower bounds of all
//! leaves share one buffer. For each key, a leaf stores an *abbreviation*: the eight bytes that
//! follow the leaf's common prefix. The full key is read only when abbreviations are equal.

use std::hint::{black_box, select_unpredictable};
use std::ops::{Bound, Range};

use backend::Direction;

/// The size of a CPU cache line.
pub(crate) const CACHE_LINE_BYTES: usize = 64;

/// The maximum number of keys that are set together. That takes about ten microseconds.
pub(crate) const BATCH_KEYS_MAX: usize = 48;

/// The capacity of a leaf. This many keys take six cache lines.
const LEAF_KEYS_MAX: usize = 32;

/// Maps keys to `u32` IDs. The caller stores the keys, and passes each method a function `key_of`
/// that returns the key for an ID. All keys start with the same byte, the table ID.
#[derive(Default)]
pub(crate) struct MemtableIndex {
    /// The leaves in key order, each with the byte range of its lower bound in `lower_bounds`. The
    /// first lower bound is empty. No leaf is empty.
    leaves: Vec<(Range<usize>, Box<IndexLeaf>)>,
    lower_bounds: Vec<u8>,
}

#[derive(Clone)]
struct IndexLeaf {
    len: usize,
    /// The length of a prefix that all possible keys in the leaf's range share.
    prefix_len: usize,
    /// The result of [`abbreviate`] for each key, starting at `prefix_len`.
    abbreviations: [u64; LEAF_KEYS_MAX],
    ids: [u32; LEAF_KEYS_MAX],
}

impl MemtableIndex {
    /// Returns the ID stored for `key`.
    pub(crate) fn get<'a>(&self, key: &[u8], key_of: impl Fn(u32) -> &'a [u8]) -> Option<u32> {
        let (_, leaf) = self.leaves.get(self.find_leaf(key))?;
        leaf.search(key, key_of).ok().map(|position| leaf.ids[position])
    }

    /// Inserts or updates up to [`BATCH_KEYS_MAX`] keys in order. `update` receives a key's
    /// position in `keys` and its previous ID, if any, and returns the new ID.
    pub(crate) fn set_all<'a>(
        &mut self,
        keys: &[&[u8]],
        key_of: impl Fn(u32) -> &'a [u8],
        mut update: impl FnMut(usize, Option<u32>) -> u32,
    ) {
        if self.leaves.is_empty() {
            let (abbreviations, ids) = Default::default();
            self.leaves
                .push((0..0, Box::new(IndexLeaf { len: 0, prefix_len: 1, abbreviations, ids })));
        }
        let leaf_count = self.leaves.len();
        let mut leaf_indexes = [leaf_count - 1; BATCH_KEYS_MAX];
        let leaf_indexes = &mut leaf_indexes[..keys.len()];
        // Appends, which are common, need no search.
        if !keys.iter().all(|key| self.starts_at_or_before(leaf_count - 1, key)) {
            self.find_leaves(keys, leaf_indexes);
            self.prefetch(keys, leaf_indexes, &key_of);
        }
        for (position, (key, &first)) in keys.iter().zip(&*leaf_indexes).enumerate() {
            // Each split since the search may have moved the key's leaf by one.
            let moved = &self.leaves[first + 1..=first + self.leaves.len() - leaf_count];
            let leaf_index = first
                + moved.partition_point(|(bound, _)| self.lower_bounds[bound.clone()] <= **key);
            self.set(leaf_index, key, &key_of, |previous| update(position, previous));
        }
    }

    /// Finds the leaf of each key. The binary searches advance together, so that their cache misses
    /// overlap.
    fn find_leaves(&self, keys: &[&[u8]], leaf_indexes: &mut [usize]) {
        leaf_indexes.fill(0);
        let mut candidates = self.leaves.len();
        while candidates > 1 {
            let half = candidates / 2;
            for (key, first) in keys.iter().zip(&mut *leaf_indexes) {
                let is_later = self.starts_at_or_before(*first + half, key);
                *first = select_unpredictable(is_later, *first + half, *first);
            }
            candidates -= half;
        }
    }

    /// Loads the leaves of these keys into the CPU cache, and then the stored keys that a search
    /// will compare them with. Doing each step for all keys together overlaps the cache misses.
    fn prefetch<'a>(
        &self,
        keys: &[&[u8]],
        leaf_indexes: &[usize],
        key_of: impl Fn(u32) -> &'a [u8],
    ) {
        let leaves = || leaf_indexes.iter().map(|index| &*self.leaves[*index].1);
        black_box(leaves().fold(0, |all, leaf| {
            let lines = leaf.abbreviations.iter().step_by(CACHE_LINE_BYTES / size_of::<u64>());
            let ids = leaf.ids.iter().step_by(CACHE_LINE_BYTES / size_of::<u32>());
            all | lines.fold(leaf.len as u64, |all, word| all | word)
                | u64::from(ids.fold(0, |all, id| all | id))
        }));
        let mut equal_ids = [None; BATCH_KEYS_MAX];
        for ((leaf, key), id) in leaves().zip(keys).zip(&mut equal_ids) {
            let equal = leaf.equal_abbreviations(abbreviate(key, leaf.prefix_len));
            *id = leaf.ids[equal].last().copied();
        }
        black_box(equal_ids.into_iter().flatten().fold(0, |all, id| all | key_of(id)[0]));
    }

    /// Inserts or updates a key that is in the range of this leaf.
    fn set<'a>(
        &mut self,
        leaf_index: usize,
        key: &[u8],
        key_of: impl Fn(u32) -> &'a [u8],
        update: impl FnOnce(Option<u32>) -> u32,
    ) {
        let leaf = &mut *self.leaves[leaf_index].1;
        match leaf.search(key, &key_of) {
            Ok(position) => leaf.ids[position] = update(Some(leaf.ids[position])),
            Err(position) => {
                leaf.abbreviations.copy_within(position..leaf.len, position + 1);
                leaf.ids.copy_within(position..leaf.len, position + 1);
                leaf.abbreviations[position] = abbreviate(key, leaf.prefix_len);
                leaf.ids[position] = update(None);
                leaf.len += 1;
                if leaf.len == LEAF_KEYS_MAX {
                    // For an append, move only the new key. An even split would leave every leaf of
                    // an append-only table half empty.
                    let is_append =
                        position + 1 == LEAF_KEYS_MAX && leaf_index + 1 == self.leaves.len();
                    self.split(
                        leaf_index,
                        if is_append { position } else { LEAF_KEYS_MAX / 2 },
                        key_of,
                    );
                }
            }
        }
    }

    /// Returns the IDs of the next few keys from `bound` in `direction`, at most one leaf's worth.
    /// The slice is always in ascending key order, and is empty only if no key follows.
    pub(crate) fn ids_from<'a>(
        &self,
        bound: Bound<&[u8]>,
        direction: Direction,
        key_of: impl Fn(u32) -> &'a [u8],
    ) -> &[u32] {
        let ascends = direction == Direction::Ascending;
        let leaf_ids = |leaf_index: usize| {
            self.leaves.get(leaf_index).map_or(&[][..], |(_, leaf)| &leaf.ids[..leaf.len])
        };
        let (Bound::Included(key) | Bound::Excluded(key)) = bound else {
            return leaf_ids(if ascends { 0 } else { self.leaves.len().wrapping_sub(1) });
        };
        let leaf_index = self.find_leaf(key);
        let Some((_, leaf)) = self.leaves.get(leaf_index) else { return &[] };
        let split_at = match leaf.search(key, key_of) {
            Ok(position) if matches!(bound, Bound::Excluded(_)) == ascends => position + 1,
            Ok(position) | Err(position) => position,
        };
        match (direction, leaf_ids(leaf_index).split_at(split_at)) {
            (Direction::Ascending, (_, [])) => leaf_ids(leaf_index + 1),
            (Direction::Descending, ([], _)) => leaf_ids(leaf_index.wrapping_sub(1)),
            (Direction::Ascending, (_, rest)) | (Direction::Descending, (rest, _)) => rest,
        }
    }

    /// Returns the index of the leaf whose range contains `key`, or 0 if there are no leaves.
    fn find_leaf(&self, key: &[u8]) -> usize {
        // Fast path for the newest keys of an append-only table.
        if self.leaves.len() < 2 || self.starts_at_or_before(self.leaves.len() - 1, key) {
            return self.leaves.len().saturating_sub(1);
        }
        let mut leaf_index = [0];
        self.find_leaves(&[key], &mut leaf_index);
        leaf_index[0]
    }

    fn starts_at_or_before(&self, leaf_index: usize, key: &[u8]) -> bool {
        self.lower_bounds[self.leaves[leaf_index].0.clone()] <= *key
    }

    /// Splits a full leaf, moving the keys from position `split_at` onwards into a new leaf.
    fn split<'a>(&mut self, leaf_index: usize, split_at: usize, key_of: impl Fn(u32) -> &'a [u8]) {
        assert!(
            0 < split_at && split_at < LEAF_KEYS_MAX,
            "splitting at {} would create an empty leaf",
            split_at
        );
        let lower = &mut self.leaves[leaf_index].1;
        lower.len = split_at;
        let mut upper = lower.clone();
        upper.len = LEAF_KEYS_MAX - split_at;
        upper.abbreviations.copy_within(split_at.., 0);
        upper.ids.copy_within(split_at.., 0);
        let last_lower_key = key_of(lower.ids[split_at - 1]);
        let first_upper_key = key_of(upper.ids[0]);
        // The new leaf's lower bound is the shortest prefix of its first key that sorts after the
        // previous leaf's last key.
        let start = self.lower_bounds.len();
        self.lower_bounds.extend_from_slice(
            &first_upper_key[..=common_prefix_len(last_lower_key, first_upper_key)],
        );
        self.leaves.insert(leaf_index + 1, (start..self.lower_bounds.len(), upper));
        for leaf_index in [leaf_index, leaf_index + 1] {
            if let [(low, leaf), (high, _), ..] = &mut self.leaves[leaf_index..] {
                let prefix_len = common_prefix_len(
                    &self.lower_bounds[low.clone()],
                    &self.lower_bounds[high.clone()],
                );
                leaf.extend_prefix(prefix_len, &key_of);
            }
        }
    }
}

impl IndexLeaf {
    /// Returns the position of `key`, or the position at which to insert it, like `binary_search`.
    /// The key must be in the leaf's range.
    fn search<'a>(&self, key: &[u8], key_of: impl Fn(u32) -> &'a [u8]) -> Result<usize, usize> {
        let target = abbreviate(key, self.prefix_len);
        let abbreviations = &self.abbreviations[..self.len];
        // Fast path for appends, which are common.
        let is_below =
            |last: &u64| *last < target || *last == target && key_of(self.ids[self.len - 1]) < key;
        if abbreviations.last().is_some_and(is_below) {
            return Err(self.len);
        }
        let equal = self.equal_abbreviations(target);
        let start = equal.start;
        let found = self.ids[equal].binary_search_by(|at| key_of(*at).cmp(key));
        found.map(|at| start + at).map_err(|at| start + at)
    }

    /// Returns the positions of the keys whose abbreviation is `target`.
    fn equal_abbreviations(&self, target: u64) -> Range<usize> {
        let abbreviations = &self.abbreviations[..self.len];
        // Unlike a binary search, a linear count lets the CPU load all cache lines in parallel.
        let start = abbreviations.iter().filter(|other| **other < target).count();
        start..start + abbreviations[start..].iter().take_while(|other| **other == target).count()
    }

    /// Switches to the longer common prefix `prefix_len` and recomputes the abbreviations, but only
    /// if some of the current abbreviations are equal.
    fn extend_prefix<'a>(&mut self, prefix_len: usize, key_of: impl Fn(u32) -> &'a [u8]) {
        let abbreviations = &mut self.abbreviations[..self.len];
        if prefix_len > self.prefix_len && abbreviations.windows(2).any(|pair| pair[0] == pair[1]) {
            self.prefix_len = prefix_len;
            for (abbreviation, id) in abbreviations.iter_mut().zip(self.ids) {
                *abbreviation = abbreviate(key_of(id), prefix_len);
            }
        }
    }
}

/// Returns eight bytes of `key` from `start`, zero-padded, as a big-endian integer. For keys that
/// share their first `start` bytes, the results are either equal or ordered like the keys.
pub(crate) fn abbreviate(key: &[u8], start: usize) -> u64 {
    let rest = &key[start..];
    u64::from_be_bytes(match rest.first_chunk() {
        Some(bytes) => *bytes,
        None => std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0)),
    })
}

fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use super::*;

    /// Returns a random key. Keys often share long prefixes, end in zeros, or are prefixes of each
    /// other.
    fn key(rng: &mut fastrand::Rng) -> Vec<u8> {
        const SEGMENTS: [&[u8]; 5] = [b"\0", b"a", b"\xff", b"/registry/", &[0; 9]];
        let segments = (0..rng.usize(..7)).flat_map(|_| SEGMENTS[rng.usize(..SEGMENTS.len())]);
        [&7].into_iter().chain(segments).copied().collect()
    }

    #[test]
    fn appended_keys_fill_their_leaves_and_other_inserts_split_them_in_half() {
        let keys = Vec::from_iter((0..64).map(|number| [7, number]));
        let leaf_lengths = |ids: Vec<u32>| {
            let mut index = MemtableIndex::default();
            let key_of = |id: u32| &keys[id as usize][..];
            ids.into_iter().for_each(|id| index.set_all(&[key_of(id)], key_of, |_, _| id));
            Vec::from_iter(index.leaves.iter().map(|(_, leaf)| leaf.len))
        };
        assert_eq!(leaf_lengths((0..64).collect()), [31, 31, 2]);
        assert_eq!(leaf_lengths((0..64).rev().collect()), [16; 4]);
    }

    #[test]
    fn an_index_behaves_like_a_btree_map() {
        for seed in 0..6 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut keys: Vec<_> = (0..3000).map(|_| key(&mut rng)).collect();
            match seed {
                0 => keys.sort(),
                1 => keys.sort_by(|one, other| other.cmp(one)),
                _ => {}
            }
            let key_of = |at: u32| &keys[at as usize][..];
            let mut index = MemtableIndex::default();
            let mut map = BTreeMap::<Vec<u8>, u32>::new();
            let mut number = 0;
            while (number as usize) < keys.len() {
                let probe = &key(&mut rng)[..];
                assert_eq!(index.get(probe, key_of), map.get(probe).copied());
                for bound in [Included(probe), Excluded(probe), Unbounded] {
                    let up = index.ids_from(bound, Direction::Ascending, key_of);
                    let above = map.range::<[u8], _>((bound, Unbounded)).map(|(_, at)| at);
                    assert!(above.take(up.len().max(1)).eq(up), "{seed}: above {bound:?}");
                    let down = index.ids_from(bound, Direction::Descending, key_of).iter().rev();
                    let below = map.range::<[u8], _>((Unbounded, bound)).map(|(_, at)| at).rev();
                    assert!(below.take(down.len().max(1)).eq(down), "{seed}: below {bound:?}");
                }
                let count = if rng.u8(..20) == 0 { rng.usize(1..=BATCH_KEYS_MAX) } else { 1 };
                let batch = keys[number as usize..].iter().take(count);
                let batch = Vec::from_iter(batch.map(Vec::as_slice));
                index.set_all(&batch, key_of, |position, previous| {
                    assert_eq!(previous, map.insert(batch[position].to_vec(), number));
                    number += 1;
                    number - 1
                });
            }
            assert!(index.leaves.iter().any(|(_, leaf)| leaf.prefix_len > 1));
        }
    }
}
