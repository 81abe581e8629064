//! A cache of the heads of keys that were written recently.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hint::black_box;

use xxhash_rust::xxh3::xxh3_64;

use crate::tables::KeyHead;

/// The usual buckets, a power of two. They are few in tests, so that evictions are common there.
const BUCKETS_DEFAULT: usize = if cfg!(test) { 2 } else { 32 << 10 };

/// The buckets for about ten million keys.
const BUCKETS_MAX: usize = 64 * BUCKETS_DEFAULT;

/// Heads in a bucket: few enough for a linear search. When the cache is half full, about one key in
/// a hundred is evicted because its bucket is full.
const BUCKET_HEADS_MAX: usize = if cfg!(test) { 3 } else { 6 };

/// The length of the longest key that is cached. With the usual buckets, it bounds the cache
/// to 46 MiB. With keys of 40 bytes the cache takes up to 22 MiB and holds the last 150,000 keys
/// written, about as many as a large cluster has. Reading a head from the engine costs as much as
/// everything else that applying a put does.
const CACHED_KEY_BYTES_MAX: usize = if cfg!(test) { 3 } else { 160 };

/// The memory of a full bucket with the longest keys: those 46 MiB, divided by the usual buckets.
const BUCKET_BYTES_MAX: usize = 1472;

/// The heads of the keys that were written last, so that a write does not have to read them from
/// the engine. The cache belongs to the only writer: a [`Group`](crate::Group) takes it, updates it
/// with what it writes, and returns it with the batch. Drop it if the batch cannot be written, and
/// when the content of the engine is replaced.
///
/// A key always belongs to the same bucket. If the bucket is full, the key replaces the one that
/// was written longest ago. Keys that are chosen to collide therefore evict each other sooner, and
/// have no other effect.
///
/// # Invariants
///
/// - The cached head of a key is the one that the engine holds once the group's batch is written.
/// - Only keys that have a head are cached. For any other key the engine must be asked.
#[derive(Debug)]
pub struct Heads {
    /// Empty until the first head is noted.
    buckets: Vec<Vec<CachedHead>>,
    /// The number of buckets, less one.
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
    /// An empty cache.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty cache that takes at most about this much memory.
    #[must_use]
    pub fn within(bytes_max: usize) -> Self {
        let buckets = (bytes_max / BUCKET_BYTES_MAX).clamp(1, BUCKETS_MAX);
        Self { buckets: Vec::new(), mask: (1 << buckets.ilog2()) - 1 }
    }

    /// The key's head, if it is cached.
    pub(crate) fn find(&self, key: &[u8]) -> Option<KeyHead> {
        let (bucket, tag) = self.bucket_and_tag(key);
        let cached = self.buckets.get(bucket)?.iter().find(|cached| cached.has_key(key, tag))?;
        Some(cached.head)
    }

    /// Reads the memory that [`find`](Self::find) needs for these keys. A search waits for three
    /// places, one after the other. Here the processor waits for each step of all keys at once.
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let cacheable = keys.filter(|key| is_cacheable(key));
        let slots: Vec<_> = cacheable.map(|key| self.bucket_and_tag(key)).collect();
        let buckets = || slots.iter().filter_map(|(at, tag)| Some((self.buckets.get(*at)?, *tag)));
        black_box(buckets().fold(0, |all, (bucket, _)| all | bucket.len()));
        black_box(buckets().flat_map(|(bucket, _)| bucket).fold(0, |all, cached| all | cached.tag));
        let found = buckets().filter_map(|(bucket, tag)| bucket.iter().find(|one| one.tag == tag));
        black_box(found.filter_map(|cached| cached.key.first()).fold(0, |all, byte| all | byte));
    }

    /// Notes the key's new head.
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
                "the head at {:?} does not follow the one at {:?}",
                head.at,
                cached.head.at
            );
            cached.head = head;
            return;
        }
        let cached = CachedHead { tag, key: key.into(), head };
        if bucket.len() < BUCKET_HEADS_MAX {
            // Doubling would exceed the size of a full bucket.
            if !bucket.is_empty() && bucket.len() == bucket.capacity() {
                bucket.reserve_exact(BUCKET_HEADS_MAX - bucket.len());
            }
            bucket.push(cached);
            return;
        }
        let oldest = bucket.iter_mut().min_by_key(|cached| cached.head.at);
        *oldest.expect("a full bucket is not empty") = cached;
    }

    /// All cached heads.
    #[cfg(test)]
    pub(crate) fn all(&self) -> impl Iterator<Item = (&[u8], KeyHead)> {
        self.buckets.iter().flatten().map(|cached| (&cached.key[..], cached.head))
    }

    /// Removes a key whose head is deleted.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        let (bucket, tag) = self.bucket_and_tag(key);
        if let Some(bucket) = self.buckets.get_mut(bucket)
            && let Some(at) = bucket.iter().position(|cached| cached.has_key(key, tag))
        {
            bucket.swap_remove(at);
        }
    }

    /// The key's bucket, and its tag there.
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
