//! Computes the keyspace hash incrementally, from the previous hash and the changes since then.
//!
//! The hash is a CRC-32C over the stored versions, in revision order. A write affects that input in
//! two ways. Its new version is appended. And if the version that it supersedes is at or below the
//! compacted revision, that version drops out of the middle of the input. So the cache keeps a
//! checksum for each block of versions, and rereads only the blocks that have changed.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use backend::Fault;
use units::Revision;

use super::{Hash, VersionHasher, combine_checksums, revision_range};
use crate::crc::CrcSuffix;
use crate::reader::Reader;
use crate::revision::RevisionKey;

/// The block size. Each superseded version costs rereading a block, and 8 GiB of data need 8 to 16
/// MiB of checksums. Small in tests, so that there are many blocks.
const BLOCK_BYTES: u64 = if cfg!(test) { 90 } else { 32 << 10 };

/// The maximum number of superseded versions that the cache tracks, which take 16 MiB.
const SUPERSEDED_MAX: usize = if cfg!(test) { 60 } else { 1 << 20 };

/// The per-block checksums from the previous hash. The cache does not detect stored data that
/// changes after it was read, so a corruption check must use [`Reader::hash`].
#[derive(Debug, Default)]
pub struct HashCache {
    /// Identifies the store that was hashed.
    store_identity: Arc<()>,
    revision: Revision,
    compacted: Revision,
    /// The versions at or below `compacted` that are superseded as of `revision`, sorted.
    superseded: Vec<RevisionKey>,
    blocks: Vec<HashBlock>,
}

/// The checksum of consecutive versions. A block ends where the next one starts.
#[derive(Clone, Copy, Debug)]
struct HashBlock {
    first: RevisionKey,
    crc: CrcSuffix,
    /// Whether the block has shrunk so much that it is merged when a neighbor is reread.
    is_small: bool,
}

impl HashBlock {
    fn new(first: RevisionKey, hasher: VersionHasher) -> Self {
        Self { first, is_small: hasher.bytes < BLOCK_BYTES / 2, crc: hasher.finish() }
    }
}

impl HashCache {
    /// Returns the same hash as [`Reader::hash`]. Returns `None` if the cache cannot compute it;
    /// the caller must then use [`Reader::hash`]. `reader` must not be older than in the previous
    /// call.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn hash(
        &mut self,
        reader: &Reader<'_>,
        requested: Revision,
    ) -> Result<Option<Hash>, Fault> {
        let revision = match reader.resolve(requested) {
            Ok(revision) if requested.0 >= 0 && reader.retains_any_key(revision)? => revision,
            _ => return Ok(None),
        };
        // Take the state out, so that a fault or an early return leaves the cache empty.
        let mut cached = mem::take(self);
        let compacted = reader.store.compacted;
        // Start from scratch if the store was reopened, or if the cached revision is compacted or
        // newer than the requested one.
        if !Arc::ptr_eq(&cached.store_identity, &reader.store.identity)
            || !(compacted..=revision).contains(&cached.revision)
        {
            cached.blocks.clear();
        }
        let Some(stale) = cached.find_stale_blocks(reader, revision)? else { return Ok(None) };
        let blocks = cached.rehash(reader, &stale, RevisionKey::first(revision.next()))?;
        let hash = combine_checksums(blocks.iter().map(|block| block.crc));
        let store_identity = Arc::clone(&reader.store.identity);
        *self = Self { store_identity, revision, compacted, blocks, ..cached };
        Ok(Some(Hash { hash, compacted, revision }))
    }

    /// Updates `superseded`, and returns for each block whether it must be reread. Returns `None`
    /// if there are too many superseded versions.
    fn find_stale_blocks(
        &mut self,
        reader: &Reader<'_>,
        revision: Revision,
    ) -> Result<Option<Vec<bool>>, Fault> {
        let compacted = reader.store.compacted;
        let mut stale = alloc::vec![false; self.blocks.len()];
        let mut mark_stale = |first: RevisionKey, last: RevisionKey| {
            let [from, to] =
                [first, last].map(|at| self.blocks.partition_point(|block| block.first <= at));
            let is_small = |index| self.blocks.get(index).is_some_and(|it: &HashBlock| it.is_small);
            let from = from.saturating_sub(1 + usize::from(from >= 2 && is_small(from - 2)));
            stale[from..to + usize::from(is_small(to))].fill(true);
        };
        let mut unread = revision_range(self.revision, revision);
        // A new compacted revision changes which versions the hash includes, so rebuild
        // `superseded`.
        if self.blocks.is_empty() || compacted != self.compacted {
            let changed = revision_range(self.compacted.min(compacted), compacted);
            mark_stale(changed.start, changed.end);
            self.superseded = Vec::new();
            unread = revision_range(reader.store.finished, revision);
        }
        if compacted.0 > 0 {
            reader.each_version(unread, |at, version| {
                let Some(previous) = version.previous.filter(|entry| entry.main <= compacted)
                else {
                    return;
                };
                if at.main > self.revision {
                    mark_stale(previous, previous);
                }
                if self.superseded.len() <= SUPERSEDED_MAX {
                    self.superseded.push(previous);
                }
            })?;
        }
        // The stable sort takes linear time if only a few elements were appended.
        self.superseded.sort();
        Ok((self.superseded.len() <= SUPERSEDED_MAX).then_some(stale))
    }

    /// Returns the blocks up to `end`, rereading the stale ones. The last block is always reread,
    /// because new versions extend it.
    fn rehash(
        &self,
        reader: &Reader<'_>,
        stale: &[bool],
        end: RevisionKey,
    ) -> Result<Vec<HashBlock>, Fault> {
        assert_eq!(stale.len(), self.blocks.len(), "each block needs a staleness flag");
        let mut blocks = Vec::new();
        let mut start = RevisionKey::default();
        for (pair, _) in self.blocks.windows(2).zip(stale).filter(|(_, is_stale)| !**is_stale) {
            self.hash_range(reader, start..pair[0].first, &mut blocks)?;
            blocks.push(pair[0]);
            start = pair[1].first;
        }
        self.hash_range(reader, start..end, &mut blocks)?;
        Ok(blocks)
    }

    /// Hashes the versions in `range`, and appends the resulting blocks to `blocks`.
    fn hash_range(
        &self,
        reader: &Reader<'_>,
        range: Range<RevisionKey>,
        blocks: &mut Vec<HashBlock>,
    ) -> Result<(), Fault> {
        let mut first = range.start;
        let mut block = VersionHasher::default();
        reader.each_hashed_version(
            range,
            &self.superseded,
            reader.store.compacted,
            |at, version| {
                if block.bytes >= BLOCK_BYTES {
                    blocks
                        .push(HashBlock::new(mem::replace(&mut first, at), mem::take(&mut block)));
                }
                block.add(at, version);
            },
        )?;
        blocks.extend((block.bytes > 0).then(|| HashBlock::new(first, block)));
        Ok(())
    }
}

#[cfg(test)]
impl HashCache {
    pub(crate) fn block_count(&self) -> usize {
        self.blocks.len()
    }
}
