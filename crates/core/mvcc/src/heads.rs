//! A cache of the [heads](crate) of recently written keys. Every put and delete needs its key's
//! head.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hint::black_box;

use xxhash_rust::xxh3::xxh3_64;

use crate::tables::KeyHead;

/// The default number of buckets, a power of two. Small in tests, so that evictions are common.
const BUCKETS_DEFAULT: usize = if cfg!(test) { 2 } else { 32 << 10 };

/// The maximum number of buckets, enough for about ten million keys.
const BUCKETS_MAX: usize = 64 * BUCKETS_DEFAULT;

/// The capacity of a bucket, small enough for a linear search. When the cache is half full, about
/// one key in a hundred is evicted because its bucket is full.
const BUCKET_HEADS_MAX: usize = if cfg!(test) { 3 } else { 6 };

/// The length of the longest key that is cached. With the default number of buckets, this bounds
/// the cache to 46 MiB. With 40-byte keys, the cache takes up to 22 MiB and holds the last 150,000
/// keys written, about as many as a large cluster has.
const CACHED_KEY_BYTES_MAX: usize = if cfg!(test) { 3 } else { 160 };

/// The memory of a full bucket of maximum-length keys: 46 MiB divided by [`BUCKETS_DEFAULT`].
const BUCKET_BYTES_MAX: usize = 1472;

/// Caches the heads of recently written keys, so that a write does not have to read them from the
/// engine. That read costs as much as the rest of applying a put.
///
/// The single writer owns the cache. A [`Group`](crate::Group), which builds one write batch, takes
/// the cache, updates it, and returns it with the batch. Drop the cache if the batch cannot be
/// written, or if the engine's contents are replaced.
///
/// Each key maps to one bucket, and a full bucket evicts its least recently written key. So a
/// client that chooses colliding keys only makes those keys evict each other sooner.
///
/// # Invariants
///
/// - A cached head equals the head in the engine, once the group's batch is written.
/// - Absent keys are not cached, so every miss needs an engine lookup.
#[derive(Debug)]
pub struct Heads {
    /// Allocated on the first insertion.
    buckets: Vec<Vec<CachedHead>>,
    /// The number of buckets minus one.
    mask: usize,
}

impl Default for Heads {
    fn default() -> Self {
        Self { buckets: Vec::new(), mask: BUCKETS_DEFAULT - 1 }
    }
}

#[derive(Debug)]
struct CachedHead {
    /// A hash of the key, so that most comparisons with other keys of the bucket are cheap.
    tag: u32,
    key: Box<[u8]>,
    head: KeyHead,
}

impl Heads {
    /// Creates an empty cache of the default size.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty cache that uses at most about `bytes_max` of memory.
    #[must_use]
    pub fn within(bytes_max: usize) -> Self {
        let buckets = (bytes_max / BUCKET_BYTES_MAX).clamp(1, BUCKETS_MAX);
        Self { buckets: Vec::new(), mask: (1 << buckets.ilog2()) - 1 }
    }

    /// Returns the key's head, if it is cached.
    pub(crate) fn find(&self, key: &[u8]) -> Option<KeyHead> {
        let (bucket, tag) = self.bucket_and_tag(key);
        let cached = self.buckets.get(bucket)?.iter().find(|cached| cached.has_key(key, tag))?;
        Some(cached.head)
    }

    /// Loads the memory that [`find`](Self::find) needs for these keys into the CPU cache. A lookup
    /// has three dependent loads: the bucket, its entries and the key. Doing each step for all keys
    /// together lets their cache misses overlap.
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let cacheable = keys.filter(|key| is_cacheable(key));
        let slots: Vec<_> = cacheable.map(|key| self.bucket_and_tag(key)).collect();
        let buckets =
            || slots.iter().filter_map(|(index, tag)| Some((self.buckets.get(*index)?, *tag)));
        black_box(buckets().fold(0, |acc, (bucket, _)| acc | bucket.len()));
        black_box(buckets().flat_map(|(bucket, _)| bucket).fold(0, |acc, cached| acc | cached.tag));
        let found =
            buckets().filter_map(|(bucket, tag)| bucket.iter().find(|entry| entry.tag == tag));
        black_box(found.filter_map(|cached| cached.key.first()).fold(0, |acc, byte| acc | byte));
    }

    /// Inserts or replaces the key's head.
    pub(crate) fn insert(&mut self, key: &[u8], head: KeyHead) {
        if !is_cacheable(key) {
            return;
        }
        if self.buckets.is_empty() {
            self.buckets.resize_with(self.mask + 1, Vec::new);
        }
        let (bucket, tag) = self.bucket_and_tag(key);
        let bucket = &mut self.buckets[bucket];
        if let Some(cached) = bucket.iter_mut().find(|cached| cached.has_key(key, tag)) {
            assert!(
                cached.head.at < head.at,
                "the new head at {:?} must be newer than the cached head at {:?}",
                head.at,
                cached.head.at
            );
            cached.head = head;
            return;
        }
        let cached = CachedHead { tag, key: key.into(), head };
        if bucket.len() < BUCKET_HEADS_MAX {
            // Grow to exactly the bucket capacity, which `Vec`'s doubling would overshoot.
            if !bucket.is_empty() && bucket.len() == bucket.capacity() {
                bucket.reserve_exact(BUCKET_HEADS_MAX - bucket.len());
            }
            bucket.push(cached);
            return;
        }
        let oldest = bucket.iter_mut().min_by_key(|cached| cached.head.at);
        *oldest.expect("a full bucket is not empty") = cached;
    }

    /// Returns all cached heads.
    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], KeyHead)> {
        self.buckets.iter().flatten().map(|cached| (&cached.key[..], cached.head))
    }

    /// Removes a key whose head has been removed from the engine.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        let (bucket, tag) = self.bucket_and_tag(key);
        if let Some(bucket) = self.buckets.get_mut(bucket)
            && let Some(index) = bucket.iter().position(|cached| cached.has_key(key, tag))
        {
            bucket.swap_remove(index);
        }
    }

    /// Returns the key's bucket index and its tag.
    fn bucket_and_tag(&self, key: &[u8]) -> (usize, u32) {
        let tag = (xxh3_64(key) >> 32) as u32;
        (tag as usize & self.mask, tag)
    }
}

impl CachedHead {
    fn has_key(&self, key: &[u8], tag: u32) -> bool {
        self.tag == tag && *self.key == *key
    }
}

fn is_cacheable(key: &[u8]) -> bool {
    key.len() <= CACHED_KEY_BYTES_MAX
}
