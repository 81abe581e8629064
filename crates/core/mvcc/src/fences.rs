//! Key counts for blocks of adjacent keys, so that counting a range does not scan it.
//!
//! The keyspace is partitioned into blocks. Each fence holds its block's first key, and counts the
//! block's heads. Every live key has a head, and so does a deleted key until its tombstone is
//! compacted.
//!
//! In memory, consecutive fences are grouped into copy-on-write *chunks*. A fence's position is a
//! pair: the index of its chunk, and its index within that chunk.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Bounds, Direction, Fault, Projection, Step, View};
use bytes::Bytes;

use crate::interval::Interval;
use crate::overlay::Overlay;
use crate::tables::scan;
use crate::tables::{FENCES, HEADS, KeyHead, corrupt_table};

/// A block with more heads than this is split. A count scans at most two blocks. Small in tests, so
/// that splits and merges are common.
const BLOCK_HEADS_MAX: u32 = if cfg!(test) { 16 } else { 1024 };

/// A block with fewer heads than this is merged into the previous one, if the result is at most
/// half full. The gap between the two limits keeps a block from being split and merged repeatedly.
const BLOCK_HEADS_MIN: u32 = BLOCK_HEADS_MAX / 8;

/// The maximum number of fences in a chunk, the unit of copy-on-write.
const CHUNK_FENCES: usize = if cfg!(test) { 4 } else { 64 };

/// The fences of all blocks. Cloning is cheap: a batch copies the chunks that it changes, and
/// shares the others with older views.
#[derive(Clone, Debug)]
pub(crate) struct Fences {
    /// The chunks in key order. No chunk is empty. The first fence starts at the empty key.
    chunks: Arc<Vec<Arc<FenceChunk>>>,
    /// The total number of live keys.
    live_keys: u64,
}

#[derive(Clone, Debug, Default)]
struct FenceChunk {
    fences: Vec<BlockFence>,
    /// The number of live keys in this chunk's blocks.
    live: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct BlockFence {
    /// The first key of the block. The block ends where the next one starts.
    start: Bytes,
    /// The number of live keys in the block.
    live: u32,
    /// The number of deleted keys in the block whose tombstones are not compacted yet.
    deleted: u32,
}

impl BlockFence {
    fn heads(&self) -> u32 {
        self.live + self.deleted
    }
}

/// A change to a key's head that affects its block's counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeadChange {
    /// A key without a head is created.
    Created,
    /// A compaction removes a deleted key's tombstone and its head.
    Purged,
    /// A live key is deleted.
    Deleted,
    /// An import adds a tombstone for a key whose earlier versions were compacted.
    TombstoneImported,
    /// A deleted key that still has its tombstone is created again.
    Recreated,
}

/// A block of adjacent keys, borrowed from [`Fences`].
#[derive(Clone, Debug)]
pub(crate) struct KeyBlock<'a> {
    /// The first key of the block. The block ends where the next one starts.
    pub(crate) start: &'a Bytes,
    /// The number of live keys.
    pub(crate) live: u64,
    /// Whether the block has no heads of deleted keys.
    pub(crate) all_live: bool,
    /// The index of the chunk, and of the fence within it.
    position: (usize, usize),
}

impl Fences {
    /// Reads the fences from the engine.
    pub(crate) fn open(view: &dyn View) -> Result<Self, Fault> {
        let mut fences = Vec::new();
        let full_range = (Bound::Unbounded, Bound::Unbounded);
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan(view, FENCES, full_range, scan_mode, &mut |start, counts| {
            let counts = counts.split_first_chunk::<4>().and_then(|(live, deleted)| {
                Some((u32::from_be_bytes(*live), u32::from_be_bytes(deleted.try_into().ok()?)))
            });
            let (live, deleted) =
                counts.ok_or_else(|| corrupt_table(FENCES, "a counter is malformed"))?;
            fences.push(BlockFence { start: Bytes::copy_from_slice(start), live, deleted });
            Ok(Step::Next)
        })?;
        // Every key must belong to a block, even in an empty store.
        if fences.first().is_none_or(|first| !first.start.is_empty()) {
            fences.insert(0, BlockFence { start: Bytes::new(), live: 0, deleted: 0 });
        }
        let chunk = |fences: &[BlockFence]| Arc::new(FenceChunk::new(fences.to_vec()));
        let keys = fences.iter().map(|fence| u64::from(fence.live)).sum();
        Ok(Self {
            chunks: Arc::new(fences.chunks(CHUNK_FENCES).map(chunk).collect()),
            live_keys: keys,
        })
    }

    /// Returns the number of live keys.
    pub(crate) fn live_keys(&self) -> u64 {
        self.live_keys
    }

    /// Returns the block that `key` belongs to.
    pub(crate) fn block(&self, key: &[u8]) -> KeyBlock<'_> {
        self.block_at(self.find(key))
    }

    /// Returns the block after `block`, if there is one.
    pub(crate) fn next_block(&self, block: &KeyBlock<'_>) -> Option<KeyBlock<'_>> {
        let (chunk, fence) = block.position;
        let next = if fence + 1 < self.chunks[chunk].fences.len() {
            (chunk, fence + 1)
        } else {
            (chunk + 1, 0)
        };
        (next.0 < self.chunks.len()).then(|| self.block_at(next))
    }

    /// Returns the number of live keys in the blocks from `first` (inclusive) to `last`
    /// (exclusive), or to the end of the keyspace if `last` is `None`.
    pub(crate) fn live_between(&self, first: &KeyBlock<'_>, last: Option<&KeyBlock<'_>>) -> u64 {
        let sum = |chunk: usize, from: usize, to: usize| {
            let fences = &self.chunks[chunk].fences[from..to];
            fences.iter().map(|fence| u64::from(fence.live)).sum::<u64>()
        };
        let (first_chunk, first_fence) = first.position;
        let (last_chunk, last_fence) = last.map_or((self.chunks.len(), 0), |last| last.position);
        if first_chunk == last_chunk {
            return sum(first_chunk, first_fence, last_fence.max(first_fence));
        }
        let in_between =
            self.chunks[first_chunk + 1..last_chunk].iter().map(|chunk| chunk.live).sum::<u64>();
        let in_last =
            if last_chunk < self.chunks.len() { sum(last_chunk, 0, last_fence) } else { 0 };
        sum(first_chunk, first_fence, self.chunks[first_chunk].fences.len()) + in_between + in_last
    }

    /// Returns the subranges of `keys` that remain after skipping the blocks without live keys, in
    /// ascending order. Returns `None` if there is no block to skip.
    pub(crate) fn occupied_ranges<'a>(&'a self, keys: &'a Interval) -> Option<Vec<Bounds<'a>>> {
        let (start, end) = keys.bounds();
        let first = self.find(keys.start());
        let chunks = self.chunks[first.0 + 1..].iter();
        let chunks = chunks.take_while(|chunk| keys.contains(&chunk.fences[0].start));
        let (first_fence, following) = self.chunks[first.0].fences[first.1..].split_first()?;
        let mut ranges = Vec::new();
        let mut range_start = (first_fence.live > 0).then_some(start);
        for fence in following.iter().chain(chunks.flat_map(|chunk| &chunk.fences)) {
            if range_start.is_some() == (fence.live > 0) {
                continue;
            }
            if !keys.contains(&fence.start) {
                break;
            }
            match range_start.take() {
                Some(from) => ranges.push((from, Bound::Excluded(&fence.start[..]))),
                None => range_start = Some(Bound::Included(&fence.start[..])),
            }
        }
        if first_fence.live > 0 && ranges.is_empty() {
            return None;
        }
        ranges.extend(range_start.map(|from| (from, end)));
        Some(ranges)
    }

    fn chunk_mut(&mut self, index: usize) -> &mut FenceChunk {
        Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[index])
    }

    fn block_at(&self, position: (usize, usize)) -> KeyBlock<'_> {
        let fence = &self.chunks[position.0].fences[position.1];
        let start = &fence.start;
        let live = u64::from(fence.live);
        KeyBlock { start, live, all_live: fence.deleted == 0, position }
    }

    /// Updates the counts after a change to a key's head, which must already be written to `heads`.
    /// Splits a block that has become too large, and merges one that has become too small.
    pub(crate) fn record_change(
        &mut self,
        heads: &Overlay,
        key: &[u8],
        head_change: HeadChange,
    ) -> Result<(), Fault> {
        let position = self.find(key);
        let other_chunks_live = self.live_keys - self.chunks[position.0].live;
        let chunk = self.chunk_mut(position.0);
        let fence = &mut chunk.fences[position.1];
        match head_change {
            HeadChange::Created => {
                fence.live += 1;
                chunk.live += 1;
            }
            HeadChange::Purged => fence.deleted -= 1,
            HeadChange::Deleted => {
                fence.live -= 1;
                chunk.live -= 1;
                fence.deleted += 1;
            }
            HeadChange::TombstoneImported => fence.deleted += 1,
            HeadChange::Recreated => {
                fence.live += 1;
                chunk.live += 1;
                fence.deleted -= 1;
            }
        }
        let count = fence.heads();
        self.live_keys = other_chunks_live + chunk.live;
        if count > BLOCK_HEADS_MAX {
            return self.split(heads, position);
        }
        // Only a purge shrinks a block, because a deleted key keeps its head until then.
        if count < BLOCK_HEADS_MIN && head_change == HeadChange::Purged {
            // Also merge the next block if it is empty. That block has no heads left to purge, so
            // nothing else would trigger its merge.
            if self.chunks[position.0]
                .fences
                .get(position.1 + 1)
                .is_some_and(|next| next.heads() == 0)
            {
                self.merge((position.0, position.1 + 1));
            }
            self.merge(position);
        }
        Ok(())
    }

    /// Like [`record_change`](Self::record_change), for the deletion of many live keys. `keys` must
    /// be in ascending order.
    pub(crate) fn record_deletions<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>) {
        let mut keys = keys.peekable();
        while let Some(first) = keys.next() {
            let position = self.find(first);
            let mut count = 1;
            let end = self.next_block(&self.block_at(position)).map(|next| next.start);
            while keys.next_if(|key| end.is_none_or(|end| *key < end)).is_some() {
                count += 1;
            }
            self.live_keys -= u64::from(count);
            let chunk = self.chunk_mut(position.0);
            chunk.live -= u64::from(count);
            chunk.fences[position.1].live -= count;
            chunk.fences[position.1].deleted += count;
        }
    }

    /// Writes the fences that differ from `previous` to the overlay.
    pub(crate) fn write(&self, previous: &Self, overlay: &mut Overlay) {
        if Arc::ptr_eq(&self.chunks, &previous.chunks) {
            return;
        }
        // Both lists are sorted by start key, so a single merge pass compares them.
        let mut old = previous.unshared_fences(self).peekable();
        let mut new = self.unshared_fences(previous).peekable();
        loop {
            let is_removed = match (old.peek(), new.peek()) {
                (None, None) => return,
                (Some(old), Some(new)) => old.start < new.start,
                (next_old, _) => next_old.is_some(),
            };
            if is_removed {
                let fence = old.next().expect("the peeked fence exists");
                overlay.delete_folded(FENCES, &fence.start);
                continue;
            }
            let fence = new.next().expect("the peeked fence exists");
            let old_fence = old.next_if(|old| old.start == fence.start);
            if old_fence != Some(fence) {
                let counts = [fence.live.to_be_bytes(), fence.deleted.to_be_bytes()].concat();
                overlay.put_folded(FENCES, fence.start.clone(), counts.into());
            }
        }
    }

    /// Returns the fences in the chunks that are not shared with `other`.
    fn unshared_fences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a BlockFence> {
        // Splits and merges shift chunks to other indexes, so also look the chunk up in `other` by
        // its first key.
        let is_shared_at = |chunk, index: usize| {
            other.chunks.get(index).is_some_and(|other_chunk| Arc::ptr_eq(chunk, other_chunk))
        };
        let changed = self.chunks.iter().enumerate().filter(move |&(index, chunk)| {
            !is_shared_at(chunk, index)
                && !is_shared_at(chunk, other.find(&chunk.fences[0].start).0)
        });
        changed.flat_map(|(_, chunk)| &chunk.fences)
    }

    /// Returns the indexes of the chunk and the fence that `key` belongs to.
    fn find(&self, key: &[u8]) -> (usize, usize) {
        let chunk = self.chunks.partition_point(|chunk| chunk.fences[0].start <= key);
        let chunk = chunk.checked_sub(1).expect("the first fence must start at the empty key");
        let fences = &self.chunks[chunk].fences;
        (chunk, fences.partition_point(|fence| fence.start <= key) - 1)
    }

    /// Splits a block into two halves. One scan finds the middle and counts both halves.
    fn split(&mut self, heads: &Overlay, position: (usize, usize)) -> Result<(), Fault> {
        let fence = self.chunks[position.0].fences[position.1].clone();
        let end = self.next_block(&self.block_at(position)).map(|next| next.start.clone());
        let bounds = (
            Bound::Included(&fence.start[..]),
            end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..])),
        );
        let scan_mode = (Direction::Ascending, Projection::Records);
        let mut halves = [(0, 0); 2];
        let mut middle = Bytes::new();
        let mut heads_read = 0;
        scan(heads, HEADS, bounds, scan_mode, &mut |key, value| {
            if heads_read == fence.heads() / 2 {
                middle = Bytes::copy_from_slice(key);
            }
            let half = &mut halves[usize::from(heads_read >= fence.heads() / 2)];
            let count = if KeyHead::read(value)?.is_live() { &mut half.0 } else { &mut half.1 };
            *count += 1;
            heads_read += 1;
            Ok(Step::Next)
        })?;
        if heads_read != fence.heads() {
            return Err(corrupt_table(
                FENCES,
                "a block has another number of keys than its fence says",
            ));
        }
        let chunk = self.chunk_mut(position.0);
        let [low, high] = halves;
        (chunk.fences[position.1].live, chunk.fences[position.1].deleted) = low;
        chunk
            .fences
            .insert(position.1 + 1, BlockFence { start: middle, live: high.0, deleted: high.1 });
        if chunk.fences.len() > CHUNK_FENCES {
            let upper = chunk.fences.split_off(CHUNK_FENCES / 2);
            *chunk = FenceChunk::new(core::mem::take(&mut chunk.fences));
            Arc::make_mut(&mut self.chunks)
                .insert(position.0 + 1, Arc::new(FenceChunk::new(upper)));
        }
        Ok(())
    }

    /// Merges a block into the previous one, if the result is small. Blocks are merged only within
    /// a chunk, and only if both or neither have live keys.
    fn merge(&mut self, position: (usize, usize)) {
        let chunk = &self.chunks[position.0];
        if position.1 == 0 {
            self.drop_empty_chunk(position.0);
            return;
        }
        let left = &chunk.fences[position.1 - 1];
        let right = &chunk.fences[position.1];
        // Keep blocks without live keys separate, so that scans can skip them: the engine may still
        // hold many tombstones there.
        let both_or_neither_live = (left.live == 0) == (right.live == 0);
        if !both_or_neither_live || left.heads() + right.heads() > BLOCK_HEADS_MAX / 2 {
            return;
        }
        let chunk = self.chunk_mut(position.0);
        let removed = chunk.fences.remove(position.1);
        let left = &mut chunk.fences[position.1 - 1];
        left.live += removed.live;
        left.deleted += removed.deleted;
    }

    /// Removes a chunk that consists of one empty block, if the previous block has no live keys
    /// either. That block takes over the key range.
    fn drop_empty_chunk(&mut self, chunk: usize) {
        let fences = &self.chunks[chunk].fences;
        let previous = self.chunks[..chunk].last().and_then(|fence| fence.fences.last());
        if previous.is_some_and(|fence| fence.live == 0)
            && fences.len() == 1
            && fences[0].heads() == 0
        {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        }
    }
}

impl FenceChunk {
    fn new(fences: Vec<BlockFence>) -> Self {
        let live = fences.iter().map(|fence| u64::from(fence.live)).sum();
        Self { fences, live }
    }
}
