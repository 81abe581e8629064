//! Computes a hash from the previous one and the changes since then.
//!
//! New versions are appended to the hashed bytes. But a write also removes the version that it
//! supersedes from their middle, if that one is compacted. So the cache keeps a checksum for each
//! block of versions, and reads only the blocks that have changed.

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

/// Reading a block takes a fraction of a millisecond, and 8 GiB need less than 1 MiB of checksums.
/// Small in tests, so that there are many blocks.
const BLOCK_BYTES: u64 = if cfg!(test) { 60 } else { 256 << 10 };

/// The most superseded versions that are remembered, which take 16 MiB.
const SUPERSEDED_MAX: usize = if cfg!(test) { 60 } else { 1 << 20 };

/// The checksums of the last hash. It does not notice if stored data changes after it was read, so
/// a check for corruption must use [`Reader::hash`].
#[derive(Debug, Default)]
pub struct HashCache {
    /// Identifies the store that was hashed.
    origin: Arc<()>,
    revision: Revision,
    compacted: Revision,
    /// The compacted versions that were superseded up to `revision`, sorted.
    superseded: Vec<RevisionKey>,
    /// The checksum of each block, with its first version. A block ends where the next one starts.
    blocks: Vec<(RevisionKey, CrcSuffix)>,
}

impl HashCache {
    /// The result of [`Reader::hash`] at a revision, or `None` if the caller must use that
    /// function. The reader must not be older than that of the previous call.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn hash(
        &mut self,
        reader: &Reader<'_>,
        requested: Revision,
    ) -> Result<Option<Hash>, Fault> {
        let revision = match reader.resolve(requested) {
            Ok(revision) if requested.0 >= 0 && reader.keeps_any(revision)? => revision,
            _ => return Ok(None),
        };
        // After a fault or an early return, the cache is empty.
        let (mut cached, compacted) = (mem::take(self), reader.store.compacted);
        if !Arc::ptr_eq(&cached.origin, &reader.store.origin)
            || !(compacted..=revision).contains(&cached.revision)
        {
            cached.blocks.clear();
        }
        let Some(stale) = cached.find_stale_blocks(reader, revision)? else { return Ok(None) };
        let blocks = cached.rehash(reader, &stale, RevisionKey::first(revision.next()))?;
        let hash = combine_checksums(blocks.iter().map(|(_, crc)| *crc));
        let origin = Arc::clone(&reader.store.origin);
        *self = Self { origin, revision, compacted, blocks, ..cached };
        Ok(Some(Hash { hash, compacted, revision }))
    }

    /// Updates `superseded`, and returns for each block whether it must be read again. Returns
    /// `None` if too many versions are superseded.
    fn find_stale_blocks(
        &mut self,
        reader: &Reader<'_>,
        revision: Revision,
    ) -> Result<Option<Vec<bool>>, Fault> {
        let compacted = reader.store.compacted;
        let mut stale = alloc::vec![false; self.blocks.len()];
        // The preceding block is included, so that blocks that have shrunk are merged.
        let mut mark_stale = |first: RevisionKey, last: RevisionKey| {
            let [from, to] = [first, last].map(|at| self.blocks.partition_point(|it| it.0 <= at));
            stale[from.saturating_sub(2)..to].fill(true);
        };
        let mut unread = revision_range(self.revision, revision);
        if self.blocks.is_empty() || compacted != self.compacted {
            let changed = revision_range(self.compacted.min(compacted), compacted);
            mark_stale(changed.start, changed.end);
            (self.superseded, unread) =
                (Vec::new(), revision_range(reader.store.finished, revision));
        }
        if compacted.0 > 0 {
            reader.each_version(unread, |at, version| {
                let Some(previous) = version.previous.filter(|it| it.main <= compacted) else {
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

    /// The blocks up to `end`. The last block is always read, because new versions extend it.
    fn rehash(
        &self,
        reader: &Reader<'_>,
        stale: &[bool],
        end: RevisionKey,
    ) -> Result<Vec<(RevisionKey, CrcSuffix)>, Fault> {
        assert_eq!(stale.len(), self.blocks.len(), "each block needs a staleness flag");
        let (mut blocks, mut start) = (Vec::new(), RevisionKey::default());
        for (pair, _) in self.blocks.windows(2).zip(stale).filter(|(_, is_stale)| !**is_stale) {
            self.hash_range(reader, start..pair[0].0, &mut blocks)?;
            blocks.push(pair[0]);
            start = pair[1].0;
        }
        self.hash_range(reader, start..end, &mut blocks)?;
        Ok(blocks)
    }

    fn hash_range(
        &self,
        reader: &Reader<'_>,
        range: Range<RevisionKey>,
        blocks: &mut Vec<(RevisionKey, CrcSuffix)>,
    ) -> Result<(), Fault> {
        let (mut first, mut block) = (range.start, VersionHasher::default());
        reader.each_hashed(range, &self.superseded, reader.store.compacted, |at, version| {
            if block.bytes >= BLOCK_BYTES {
                blocks.push((mem::replace(&mut first, at), mem::take(&mut block).finish()));
            }
            block.add(at, version);
        })?;
        blocks.extend((block.bytes > 0).then(|| (first, block.finish())));
        Ok(())
    }
}
