//! Counters for blocks of neighbouring keys, so that counting an interval does not scan it.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Bounds, Direction, Fault, Projection, Step, View};
use bytes::Bytes;

use crate::interval::Interval;
use crate::overlay::Overlay;
use crate::tables::scan;
use crate::tables::{FENCES, HEADS, Head, damaged};

/// Heads in a block above which it is split. A count scans two blocks at most. Small in tests, so
/// that splits and merges are common there.
const BLOCK_HEADS_MAX: u32 = if cfg!(test) { 16 } else { 1024 };

/// Heads in a block below which it is merged into the previous one, if both together fit into half
/// a block. The distance between the limits keeps a block from being split and merged in turns.
const BLOCK_HEADS_MIN: u32 = BLOCK_HEADS_MAX / 8;

/// Fences in a chunk, which is copied as a whole when one of them changes.
const CHUNK_FENCES: usize = if cfg!(test) { 4 } else { 64 };

/// The number of keys in each block of neighbouring keys. It is cheap to clone: a batch copies the
/// chunks that it changes and shares the others with older snapshots.
#[derive(Clone, Debug)]
pub(crate) struct Fences {
    /// The chunks in the order of keys. No chunk is empty. The first fence starts at the empty key.
    chunks: Arc<Vec<Arc<Chunk>>>,
    /// The living keys of all chunks.
    keys: u64,
}

#[derive(Clone, Debug, Default)]
struct Chunk {
    fences: Vec<Fence>,
    /// The living keys of all fences in the chunk.
    living: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Fence {
    /// The first key of the block. The block ends where the next one starts.
    start: Bytes,
    /// The living keys in the block.
    living: u32,
    /// The deleted keys in the block whose tombstone is not removed yet.
    dead: u32,
}

impl Fence {
    fn heads(&self) -> u32 {
        self.living + self.dead
    }
}

/// A change of a key's head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeadChange {
    /// A key without a head is created.
    Born,
    /// The tombstone of a deleted key is removed, and its head with it.
    Buried,
    /// A living key is deleted.
    Died,
    /// A tombstone is loaded whose earlier versions are compacted.
    FoundDead,
    /// A deleted key that still has its tombstone is created again.
    Revived,
}

/// A block of neighbouring keys.
#[derive(Clone, Debug)]
pub(crate) struct Block<'a> {
    /// The first key of the block. The block ends where the next one starts.
    pub(crate) start: &'a Bytes,
    /// The number of living keys.
    pub(crate) living: u64,
    /// Whether all heads in the block belong to living keys.
    pub(crate) all_live: bool,
    /// The chunk, and the fence in it.
    place: (usize, usize),
}

impl Fences {
    /// Reads the fences from the engine.
    pub(crate) fn open(view: &dyn View) -> Result<Self, Fault> {
        let mut fences = Vec::new();
        let every = (Bound::Unbounded, Bound::Unbounded);
        let how = (Direction::Ascending, Projection::Records);
        scan(view, FENCES, every, how, &mut |start, counts| {
            let counts = counts.split_first_chunk::<4>().and_then(|(living, dead)| {
                Some((u32::from_be_bytes(*living), u32::from_be_bytes(dead.try_into().ok()?)))
            });
            let (living, dead) = counts.ok_or_else(|| damaged(FENCES, "a counter is malformed"))?;
            fences.push(Fence { start: Bytes::copy_from_slice(start), living, dead });
            Ok(Step::Next)
        })?;
        // Every key needs a block, also in an empty store.
        if fences.first().is_none_or(|first| !first.start.is_empty()) {
            fences.insert(0, Fence { start: Bytes::new(), living: 0, dead: 0 });
        }
        let chunk = |fences: &[Fence]| Arc::new(Chunk::new(fences.to_vec()));
        let keys = fences.iter().map(|fence| u64::from(fence.living)).sum();
        Ok(Self { chunks: Arc::new(fences.chunks(CHUNK_FENCES).map(chunk).collect()), keys })
    }

    /// The number of living keys.
    pub(crate) fn keys(&self) -> u64 {
        self.keys
    }

    /// The block that holds a key.
    pub(crate) fn block(&self, key: &[u8]) -> Block<'_> {
        self.block_at(self.find(key))
    }

    /// The next block, if there is one.
    pub(crate) fn after(&self, block: &Block<'_>) -> Option<Block<'_>> {
        let (chunk, fence) = block.place;
        let next = if fence + 1 < self.chunks[chunk].fences.len() {
            (chunk, fence + 1)
        } else {
            (chunk + 1, 0)
        };
        (next.0 < self.chunks.len()).then(|| self.block_at(next))
    }

    /// The number of living keys from the block `first` up to, and without, the block `last`.
    /// Without `last`, it counts to the end.
    pub(crate) fn living(&self, first: &Block<'_>, last: Option<&Block<'_>>) -> u64 {
        let sum = |chunk: usize, from: usize, to: usize| {
            let fences = &self.chunks[chunk].fences[from..to];
            fences.iter().map(|fence| u64::from(fence.living)).sum::<u64>()
        };
        let (a, i) = first.place;
        let (b, j) = last.map_or((self.chunks.len(), 0), |last| last.place);
        if a == b {
            return sum(a, i, j.max(i));
        }
        let whole = self.chunks[a + 1..b].iter().map(|chunk| chunk.living).sum::<u64>();
        let begun = if b < self.chunks.len() { sum(b, 0, j) } else { 0 };
        sum(a, i, self.chunks[a].fences.len()) + whole + begun
    }

    /// The parts of an interval outside the blocks without living keys, in ascending order; `None`
    /// if it has no such block.
    pub(crate) fn occupied<'a>(&'a self, keys: &'a Interval) -> Option<Vec<Bounds<'a>>> {
        let ((start, end), first) = (keys.bounds(), self.find(keys.start()));
        let chunks = self.chunks[first.0 + 1..].iter();
        let chunks = chunks.take_while(|chunk| keys.contains(&chunk.fences[0].start));
        let (own, following) = self.chunks[first.0].fences[first.1..].split_first()?;
        let (mut parts, mut open) = (Vec::new(), (own.living > 0).then_some(start));
        for fence in following.iter().chain(chunks.flat_map(|chunk| &chunk.fences)) {
            if open.is_some() == (fence.living > 0) {
                continue;
            }
            if !keys.contains(&fence.start) {
                break;
            }
            match open.take() {
                Some(from) => parts.push((from, Bound::Excluded(&fence.start[..]))),
                None => open = Some(Bound::Included(&fence.start[..])),
            }
        }
        if own.living > 0 && parts.is_empty() {
            return None;
        }
        parts.extend(open.map(|from| (from, end)));
        Some(parts)
    }

    fn chunk_mut(&mut self, at: usize) -> &mut Chunk {
        Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[at])
    }

    fn block_at(&self, place: (usize, usize)) -> Block<'_> {
        let fence = &self.chunks[place.0].fences[place.1];
        let (start, living) = (&fence.start, u64::from(fence.living));
        Block { start, living, all_live: fence.dead == 0, place }
    }

    /// Updates the counters after a change of a key's head, which `heads` already contains. Splits
    /// a block that has become too large, and merges one that has become too small.
    pub(crate) fn record(
        &mut self,
        heads: &Overlay,
        key: &[u8],
        head_change: HeadChange,
    ) -> Result<(), Fault> {
        let at = self.find(key);
        let others = self.keys - self.chunks[at.0].living;
        let chunk = self.chunk_mut(at.0);
        let fence = &mut chunk.fences[at.1];
        match head_change {
            HeadChange::Born => (fence.living, chunk.living) = (fence.living + 1, chunk.living + 1),
            HeadChange::Buried => fence.dead -= 1,
            HeadChange::Died => {
                (fence.living, chunk.living) = (fence.living - 1, chunk.living - 1);
                fence.dead += 1;
            }
            HeadChange::FoundDead => fence.dead += 1,
            HeadChange::Revived => {
                (fence.living, chunk.living) = (fence.living + 1, chunk.living + 1);
                fence.dead -= 1;
            }
        }
        let count = fence.heads();
        self.keys = others + chunk.living;
        if count > BLOCK_HEADS_MAX {
            return self.split(heads, at);
        }
        // Only a burial makes a block smaller, because a deleted key keeps its head until then.
        if count < BLOCK_HEADS_MIN && head_change == HeadChange::Buried {
            // An empty block has no burial of its own that would merge it later.
            if self.chunks[at.0].fences.get(at.1 + 1).is_some_and(|next| next.heads() == 0) {
                self.merge((at.0, at.1 + 1));
            }
            self.merge(at);
        }
        Ok(())
    }

    /// Like [`record`](Self::record) for the deletion of living keys, in ascending order.
    pub(crate) fn record_deaths<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>) {
        let mut keys = keys.peekable();
        while let Some(first) = keys.next() {
            let (at, mut count) = (self.find(first), 1);
            let end = self.after(&self.block_at(at)).map(|next| next.start);
            while keys.next_if(|key| end.is_none_or(|end| *key < end)).is_some() {
                count += 1;
            }
            self.keys -= u64::from(count);
            let chunk = self.chunk_mut(at.0);
            chunk.living -= u64::from(count);
            chunk.fences[at.1].living -= count;
            chunk.fences[at.1].dead += count;
        }
    }

    /// Writes the differences from `former` to the overlay.
    pub(crate) fn write(&self, former: &Self, overlay: &mut Overlay) {
        if Arc::ptr_eq(&self.chunks, &former.chunks) {
            return;
        }
        // Both lists are sorted by the first keys of their blocks, so one merge compares them.
        let mut old = former.changed(self).peekable();
        let mut new = self.changed(former).peekable();
        loop {
            let gone = match (old.peek(), new.peek()) {
                (None, None) => return,
                (Some(old), Some(new)) => old.start < new.start,
                (one, _) => one.is_some(),
            };
            if gone {
                let fence = old.next().expect("the peeked fence exists");
                overlay.delete_folded(FENCES, &fence.start);
                continue;
            }
            let fence = new.next().expect("the peeked fence exists");
            let same = old.next_if(|old| old.start == fence.start);
            if same != Some(fence) {
                let counts = [fence.living.to_be_bytes(), fence.dead.to_be_bytes()].concat();
                overlay.put_folded(FENCES, fence.start.clone(), counts.into());
            }
        }
    }

    /// The fences in chunks that are not shared with `other`.
    fn changed<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Fence> {
        // Splits and merges move chunks to other positions, so the first key is used to find the
        // chunk in `other`.
        let is_at =
            |chunk, at: usize| other.chunks.get(at).is_some_and(|it| Arc::ptr_eq(chunk, it));
        let changed = self.chunks.iter().enumerate().filter(move |&(at, chunk)| {
            !is_at(chunk, at) && !is_at(chunk, other.find(&chunk.fences[0].start).0)
        });
        changed.flat_map(|(_, chunk)| &chunk.fences)
    }

    /// The positions of the chunk and of the fence that a key belongs to.
    fn find(&self, key: &[u8]) -> (usize, usize) {
        let chunk = self.chunks.partition_point(|chunk| chunk.fences[0].start <= key);
        let chunk = chunk.checked_sub(1).expect("the first fence is below every key");
        let fences = &self.chunks[chunk].fences;
        (chunk, fences.partition_point(|fence| fence.start <= key) - 1)
    }

    /// Splits a block into two halves. One scan finds the middle and counts both halves.
    fn split(&mut self, heads: &Overlay, at: (usize, usize)) -> Result<(), Fault> {
        let fence = self.chunks[at.0].fences[at.1].clone();
        let end = self.after(&self.block_at(at)).map(|next| next.start.clone());
        let bounds = (
            Bound::Included(&fence.start[..]),
            end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..])),
        );
        let how = (Direction::Ascending, Projection::Records);
        let mut halves = [(0, 0); 2];
        let mut middle = Bytes::new();
        let mut seen = 0;
        scan(heads, HEADS, bounds, how, &mut |key, value| {
            if seen == fence.heads() / 2 {
                middle = Bytes::copy_from_slice(key);
            }
            let half = &mut halves[usize::from(seen >= fence.heads() / 2)];
            let count = if Head::read(value)?.lives() { &mut half.0 } else { &mut half.1 };
            (*count, seen) = (*count + 1, seen + 1);
            Ok(Step::Next)
        })?;
        if seen != fence.heads() {
            return Err(damaged(FENCES, "a block has another number of keys than its fence says"));
        }
        let chunk = self.chunk_mut(at.0);
        let [low, high] = halves;
        (chunk.fences[at.1].living, chunk.fences[at.1].dead) = low;
        chunk.fences.insert(at.1 + 1, Fence { start: middle, living: high.0, dead: high.1 });
        if chunk.fences.len() > CHUNK_FENCES {
            let upper = chunk.fences.split_off(CHUNK_FENCES / 2);
            *chunk = Chunk::new(core::mem::take(&mut chunk.fences));
            Arc::make_mut(&mut self.chunks).insert(at.0 + 1, Arc::new(Chunk::new(upper)));
        }
        Ok(())
    }

    /// Merges a block into the previous one, if both together are small. This happens only within a
    /// chunk, and only if both blocks have living keys or neither has.
    fn merge(&mut self, at: (usize, usize)) {
        let chunk = &self.chunks[at.0];
        if at.1 == 0 {
            self.drop_empty_chunk(at.0);
            return;
        }
        let (left, right) = (&chunk.fences[at.1 - 1], &chunk.fences[at.1]);
        // Scans skip blocks without living keys, where the engine may still have many tombstones.
        let are_alike = (left.living == 0) == (right.living == 0);
        if !are_alike || left.heads() + right.heads() > BLOCK_HEADS_MAX / 2 {
            return;
        }
        let chunk = self.chunk_mut(at.0);
        let gone = chunk.fences.remove(at.1);
        let left = &mut chunk.fences[at.1 - 1];
        (left.living, left.dead) = (left.living + gone.living, left.dead + gone.dead);
    }

    /// Removes a chunk that consists of one empty block. The previous block takes over its range of
    /// keys, if it has no living keys either.
    fn drop_empty_chunk(&mut self, chunk: usize) {
        let fences = &self.chunks[chunk].fences;
        let previous = self.chunks[..chunk].last().and_then(|it| it.fences.last());
        if previous.is_some_and(|it| it.living == 0) && fences.len() == 1 && fences[0].heads() == 0
        {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        }
    }
}

impl Chunk {
    fn new(fences: Vec<Fence>) -> Self {
        let living = fences.iter().map(|fence| u64::from(fence.living)).sum();
        Self { fences, living }
    }
}
