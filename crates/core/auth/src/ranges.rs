//! The set of keys that a user can read or write: the union of the key ranges in the user's roles.
//!
//! The set is a sorted list of *boundaries*, the keys at which an interval begins or ends. Each
//! boundary has a *depth*: the number of intervals that contain the keys from there to the next
//! boundary. A key is in the set if its depth is positive.

use alloc::borrow::Cow;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{mem, ops};

use proto::authpb::Permission;

/// A union of key intervals. Tracking the depth lets one interval be removed without examining the
/// others.
///
/// A lookup is a binary search, regardless of how many roles the intervals come from. An update
/// copies the blocks in which the changed intervals begin or end, and shares the other blocks with
/// the previous set.
#[derive(Debug, Default)]
pub(crate) struct RangeSet {
    blocks: Vec<Arc<BoundaryBlock>>,
    /// The first boundary of each block, with the depth just before it.
    block_starts: Boundaries,
    /// The minimum depth within each block.
    depth_min: Vec<i64>,
    /// The number of unbounded intervals, which is the depth after the last boundary.
    unbounded_count: i64,
}

/// The allowed number of boundaries in a block; the last block can have fewer. An update copies the
/// blocks that it changes, which takes a few microseconds at this size. It also visits every block,
/// so smaller blocks would make it slower.
const BLOCK_LEN: ops::RangeInclusive<usize> = 512..=2_048;

/// A run of consecutive boundaries, and the unit of copy-on-write.
///
/// With a million intervals, almost every step of a plain binary search would be a cache miss. So a
/// search narrows the range in `block_starts` and `sparse_index` first, which fit in the CPU
/// caches.
#[derive(Debug, Default)]
struct BoundaryBlock {
    /// The boundaries, with depths relative to the depth just before the block.
    boundaries: Boundaries,
    /// Every [`INDEX_STRIDE`]th boundary.
    sparse_index: Boundaries,
    /// The minimum relative depth in `boundaries`.
    depth_min: i64,
}

/// The number of boundaries per entry of a block's sparse index. That many boundaries take one or
/// two kilobytes, which the CPU loads quickly. A smaller stride makes the indexes larger.
const INDEX_STRIDE: usize = 32;

/// A boundary, and the change in depth at it.
type BoundaryDelta<'a> = (Cow<'a, [u8]>, i64);

/// Returns the depth changes at the start and end of a permission's interval, or nothing if it is
/// empty. `change` is 1 to add the interval, and −1 to remove it. An empty `range_end` means the
/// single key, and one zero byte means no upper bound.
fn deltas(permission: &Permission, change: i64) -> impl Iterator<Item = BoundaryDelta<'_>> {
    let Permission { key, range_end, .. } = permission;
    let end = match &range_end[..] {
        // A single key: the interval ends at the key's immediate successor.
        [] => Some(Cow::Owned([key, &[0][..]].concat())),
        [0] => None,
        end => Some(Cow::Borrowed(end)),
    };
    // Permissions that other releases have stored may have empty intervals.
    let has_keys = end.as_ref().is_none_or(|end| key[..] < **end);
    let begin = Some((Cow::Borrowed(&key[..]), change));
    let end = end.map(|end| (end, -change));
    begin.into_iter().chain(end).filter(move |_| has_keys)
}

impl RangeSet {
    /// Returns a copy of the set without the `removed` intervals, which it must contain, and with
    /// the `added` ones.
    pub(crate) fn with_changes<'a>(
        &self,
        removed: impl Iterator<Item = &'a Permission>,
        added: impl Iterator<Item = &'a Permission>,
    ) -> Self {
        let removed = removed.flat_map(|permission| deltas(permission, -1));
        let added = added.flat_map(|permission| deltas(permission, 1));
        let mut deltas: Vec<BoundaryDelta<'_>> = removed.chain(added).collect();
        // Use the stable sort, which is fast on presorted runs. Each role's permissions usually
        // form such a run.
        deltas.sort_by(|(left, _), (right, _)| left.cmp(right));
        // Merge the deltas for the same key by adding them up.
        deltas.dedup_by(|(remaining, change), (key, sum)| {
            let is_same = remaining == key;
            *sum += if is_same { *change } else { 0 };
            is_same
        });
        let mut result = Self::default();
        let mut deltas = &deltas[..];
        // Boundaries that are carried over to the next block, because they are too few to form a
        // block of their own.
        let mut pending = BoundaryBlock::default();
        for (block_index, block) in self.blocks.iter().enumerate() {
            let next_block_start = self.block_starts.get(block_index + 1);
            let count = deltas.partition_point(|(key, _)| {
                next_block_start.is_none_or(|next_block_start| **key < *next_block_start)
            });
            let (block_deltas, remaining) = deltas.split_at(count);
            deltas = remaining;
            if block_deltas.is_empty() && pending.boundaries.len() == 0 {
                result.push(Arc::clone(block));
                continue;
            }
            pending.extend(block, block_deltas);
            if pending.boundaries.len() >= *BLOCK_LEN.start() {
                result.push_split(&mem::take(&mut pending));
            }
        }
        // Deltas remain here only if the previous set had no blocks.
        pending.extend(&BoundaryBlock::default(), deltas);
        result.push_split(&pending);
        result
    }

    /// Returns whether the set contains every key from `key` up to `range_end`, which is
    /// interpreted as in a request. If the end is not after the key, the request selects no keys,
    /// but as in etcd it still needs permission for `key`.
    pub(crate) fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(first) = self.last_boundary(|boundary| boundary <= key) else { return false };
        let last = match range_end {
            [] => None,
            [0] => self.last_boundary(|_| true),
            end => self.last_boundary(|boundary| boundary < end),
        };
        self.is_covered_between(first, last.map_or(first, |last| last.max(first)))
    }

    /// Returns the block and position of the last boundary that satisfies `predicate`. The
    /// predicate must be true for a prefix of the boundaries, and false for the rest.
    fn last_boundary(&self, predicate: impl Fn(&[u8]) -> bool) -> Option<(usize, usize)> {
        let block_index = self
            .block_starts
            .partition_point(0..self.block_starts.len(), &predicate)
            .checked_sub(1)?;
        let BoundaryBlock { boundaries, sparse_index: index, .. } = &*self.blocks[block_index];
        let from = index.partition_point(0..index.len(), &predicate).checked_sub(1)? * INDEX_STRIDE;
        let to = boundaries.len().min(from + INDEX_STRIDE);
        Some((block_index, boundaries.partition_point(from..to, &predicate).checked_sub(1)?))
    }

    /// Returns whether every boundary between two positions, inclusive, has a positive depth.
    fn is_covered_between(
        &self,
        (first_block, from): (usize, usize),
        (last_block, to): (usize, usize),
    ) -> bool {
        let is_covered = |block_index: usize, positions: ops::Range<usize>| {
            let base_depth = self.block_starts.slots[block_index].depth;
            let slots = &self.blocks[block_index].boundaries.slots[positions];
            slots.iter().all(|slot| base_depth + slot.depth > 0)
        };
        if first_block == last_block {
            return is_covered(first_block, from..to + 1);
        }
        is_covered(first_block, from..self.blocks[first_block].boundaries.len())
            && self.depth_min[first_block + 1..last_block].iter().all(|depth| *depth > 0)
            && is_covered(last_block, 0..to + 1)
    }

    /// Appends a block, unless it is empty. While a set is being built, `unbounded_count` is the
    /// depth after the blocks that have been appended so far.
    fn push(&mut self, block: Arc<BoundaryBlock>) {
        if let Some(first) = block.boundaries.get(0) {
            self.block_starts.push(first, self.unbounded_count);
            self.depth_min.push(self.unbounded_count + block.depth_min);
            self.unbounded_count += block.boundaries.last_depth();
            self.blocks.push(block);
        }
    }

    /// Appends the boundaries of `oversized`, split into as many blocks of roughly equal length as
    /// are needed.
    fn push_split(&mut self, oversized: &BoundaryBlock) {
        let len = oversized.boundaries.len();
        let len_max = len.div_ceil(len.div_ceil(*BLOCK_LEN.end()).max(1));
        let mut block = BoundaryBlock::default();
        for (key, change) in oversized.deltas() {
            if block.boundaries.len() == len_max {
                self.push(Arc::new(mem::take(&mut block).shrink_to_fit()));
            }
            block.push(key, change);
        }
        self.push(Arc::new(block.shrink_to_fit()));
    }
}

impl BoundaryBlock {
    /// Appends the boundaries of `block`, merged with `deltas`. Both must be sorted, and must come
    /// after the existing boundaries.
    fn extend(&mut self, block: &Self, deltas: &[BoundaryDelta<'_>]) {
        let mut deltas = deltas.iter().peekable();
        for (key, change) in block.deltas() {
            while let Some((key, change)) = deltas.next_if(|(delta_key, _)| **delta_key < *key) {
                self.push(key, *change);
            }
            let same_key_delta = deltas.next_if(|(delta_key, _)| **delta_key == *key);
            self.push(key, change + same_key_delta.map_or(0, |(_, change)| *change));
        }
        deltas.for_each(|(key, change)| self.push(key, *change));
    }

    /// Appends a boundary, unless the depth does not change there.
    fn push(&mut self, key: &[u8], change: i64) {
        if change == 0 {
            return;
        }
        let len = self.boundaries.len();
        let depth = self.boundaries.last_depth() + change;
        if len.is_multiple_of(INDEX_STRIDE) {
            self.sparse_index.push(key, depth);
        }
        self.depth_min = if len == 0 { depth } else { self.depth_min.min(depth) };
        self.boundaries.push(key, depth);
    }

    fn deltas(&self) -> impl Iterator<Item = (&[u8], i64)> {
        let mut previous_depth = 0;
        self.boundaries.slots.iter().enumerate().map(move |(position, slot)| {
            let change = slot.depth - mem::replace(&mut previous_depth, slot.depth);
            (self.boundaries.get(position).expect("each slot has a key"), change)
        })
    }

    fn shrink_to_fit(mut self) -> Self {
        for Boundaries { bytes, slots } in [&mut self.boundaries, &mut self.sparse_index] {
            bytes.shrink_to_fit();
            slots.shrink_to_fit();
        }
        self
    }
}

/// Keys in ascending order, each with a depth. The keys are packed into one buffer, so that a
/// search touches few cache lines.
#[derive(Debug, Default)]
struct Boundaries {
    bytes: Vec<u8>,
    slots: Vec<BoundarySlot>,
}

#[derive(Debug)]
struct BoundarySlot {
    /// The key's offset in `bytes`. The key ends where the next one begins.
    offset: usize,
    depth: i64,
}

impl Boundaries {
    fn len(&self) -> usize {
        self.slots.len()
    }

    fn get(&self, position: usize) -> Option<&[u8]> {
        let from = self.slots.get(position)?.offset;
        let to = self.slots.get(position + 1).map_or(self.bytes.len(), |next| next.offset);
        Some(&self.bytes[from..to])
    }

    /// Returns the depth at the last key, or 0 if there is none.
    fn last_depth(&self) -> i64 {
        self.slots.last().map_or(0, |slot| slot.depth)
    }

    fn push(&mut self, key: &[u8], depth: i64) {
        debug_assert!(
            self.slots.last().is_none_or(|last| self.bytes[last.offset..] < *key),
            "the boundary {key:?} is out of order"
        );
        self.slots.push(BoundarySlot { offset: self.bytes.len(), depth });
        self.bytes.extend_from_slice(key);
    }

    /// Returns the index of the first key within `bounds` that does not satisfy `predicate`, like
    /// [`slice::partition_point`].
    fn partition_point(
        &self,
        bounds: ops::Range<usize>,
        predicate: impl Fn(&[u8]) -> bool,
    ) -> usize {
        let mut from = bounds.start;
        let mut to = bounds.end;
        while from < to {
            let middle = from.midpoint(to);
            if self.get(middle).is_some_and(&predicate) {
                from = middle + 1;
            } else {
                to = middle;
            }
        }
        from
    }
}

#[cfg(test)]
mod tests {
    //! Tests with sets that are large enough to span several blocks.

    use alloc::format;
    use alloc::vec::Vec;
    use core::iter;

    use proto::authpb::Permission;

    use super::RangeSet;

    /// The exclusive upper bound of the numbers that serve as keys.
    const KEY_COUNT: usize = 20_000;

    fn key(number: usize) -> Vec<u8> {
        format!("key/{number:05}").into_bytes()
    }

    fn permission(from: usize, to: usize) -> Permission {
        // An end of `KEY_COUNT` stands for the end of the keyspace.
        let range_end = if to == KEY_COUNT { [0].into() } else { key(to) };
        let key = key(from).into();
        let range_end = range_end.into();
        Permission { key, range_end, ..Permission::default() }
    }

    /// Applies random changes, and compares the set with a per-key count of intervals.
    #[test]
    fn a_set_covers_exactly_the_union_of_its_intervals() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut ranges = RangeSet::default();
        let mut intervals = Vec::<(usize, usize)>::new();
        let mut counts = [0; KEY_COUNT];
        let mut blocks_max = 0;
        for round in 0..200 {
            // The set grows, and then becomes empty again.
            let (removals_max, additions_max) = if round < 100 { (50, 500) } else { (500, 50) };
            let mut removed = Vec::new();
            for _ in 0..random.usize(..removals_max).min(intervals.len()) {
                let (from, to) = intervals.swap_remove(random.usize(..intervals.len()));
                counts[from..to.max(from)].iter_mut().for_each(|count| *count -= 1);
                removed.push(permission(from, to));
            }
            let mut added = Vec::new();
            for _ in 0..random.usize(..additions_max) {
                // Most intervals are short. An end before the start is possible, too.
                let from = random.usize(1..KEY_COUNT);
                let len = if random.u16(..) < 30 { KEY_COUNT } else { random.usize(..4) };
                let to = (from + len).saturating_sub(1).min(KEY_COUNT);
                counts[from..to.max(from)].iter_mut().for_each(|count| *count += 1);
                intervals.push((from, to));
                added.push(permission(from, to));
            }
            ranges = ranges.with_changes(removed.iter(), added.iter());
            blocks_max = blocks_max.max(ranges.blocks.len());
            for _ in 0..200 {
                let from = random.usize(..KEY_COUNT - 1);
                let len = if random.bool() { 3 } else { KEY_COUNT };
                let to = (from + random.usize(1..=len)).min(KEY_COUNT);
                let expected = counts[from..to].iter().all(|count| *count > 0);
                let Permission { key, range_end, .. } = permission(from, to);
                assert_eq!(
                    ranges.covers(&key, &range_end),
                    expected,
                    "round {round}: {from}..{to}"
                );
            }
            assert!(!ranges.covers(b"key", b""));
        }
        assert!(blocks_max > 5, "{blocks_max} blocks");
        let remaining: Vec<_> = intervals.iter().map(|(from, to)| permission(*from, *to)).collect();
        let empty = ranges.with_changes(remaining.iter(), iter::empty());
        assert!(empty.blocks.is_empty() && empty.unbounded_count == 0, "{empty:?}");
    }
}
