//! Compaction: removes the history below the compacted revision.
//!
//! The `revisions` table holds every version, each with a link to the version that it supersedes.
//! The `history` table indexes superseded versions by key. The deletions go into a [`Group`].

use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step, View};
use bytes::Bytes;
use units::{Revision, injected_bug};

use crate::group::{Group, PREFETCHED_KEYS};
use crate::revision::RevisionKey;
use crate::size;
use crate::store::Store;
use crate::tables::scan;
use crate::tables::{
    COMPACT_FINISHED, HISTORY, KEYSPACE, REVISIONS, StoredVersion, corrupt_table, history_key,
};

/// A compaction in progress. It removes the versions that were superseded since the previous
/// compaction, in small steps between other work. Its cost is proportional to the writes since
/// then.
///
/// For each key, it keeps all versions above the target revision and the newest version at or below
/// it. If that version is a tombstone, it is removed too, unless it is exactly at the target
/// revision: a watch from that revision must still receive the deletion.
///
/// Progress is not persisted. Removing a version is idempotent, so after a crash the compaction
/// restarts from the beginning. It then checks that each version still exists before counting its
/// bytes as freed.
#[derive(Clone, Debug)]
pub struct Compaction {
    /// The revision of the last finished compaction.
    from: Revision,
    to: Revision,
    /// The position at which the next step starts.
    next: RevisionKey,
}

/// Limits for one step.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The maximum number of versions to read.
    pub versions_max: usize,
    /// The maximum number of bytes to read. The last version may exceed the limit.
    pub bytes_max: usize,
}

/// A scanned version that requires a removal: either it supersedes another version, or it is a
/// tombstone.
struct CompactionCandidate {
    at: RevisionKey,
    key: Bytes,
    /// The length of the `KeyValue`.
    record_bytes: u64,
    tombstone: bool,
    previous: Option<RevisionKey>,
    /// The length of the previous version's `KeyValue`; 0 if it is unknown.
    previous_bytes: u64,
}

impl Compaction {
    /// Returns the compaction that is scheduled but not finished, if there is one.
    #[must_use]
    pub fn pending(store: &Store) -> Option<Self> {
        let from = store.finished;
        let to = store.compacted;
        // The revision of the last compaction is included, because its tombstones were kept.
        let next = RevisionKey::first(Revision(from.0.max(0)));
        (from < to).then_some(Self { from, to, next })
    }

    /// Returns the revision below which history is removed.
    #[must_use]
    pub fn to(&self) -> Revision {
        self.to
    }

    /// Runs one step, and adds its deletions to `group`. Returns whether the compaction is
    /// finished.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn step(&mut self, group: &mut Group, budget: Budget) -> Result<bool, Fault> {
        let (mut candidates, is_finished) = self.scan_candidates(group, budget)?;
        // Superseded versions and tombstones are removed in separate passes. For a deleted range,
        // the keys are then written in ascending order, which is cheaper.
        candidates.iter().try_for_each(|version| self.remove_previous(group, version))?;
        candidates.retain(|version| version.tombstone && version.at.main < self.to);
        for chunk in candidates.chunks(PREFETCHED_KEYS) {
            group.prefetch(chunk.iter().map(|version| &version.key[..]));
            chunk.iter().try_for_each(|version| Self::remove_tombstone(group, version))?;
        }
        if is_finished {
            group.store.finished = self.to;
            let to = self.to.0.to_be_bytes().to_vec();
            group.overlay.put(KEYSPACE, COMPACT_FINISHED, to);
        }
        Ok(is_finished)
    }

    /// Scans the next versions within `budget`. Returns the candidates among them, and whether the
    /// scan has reached the end of the target revision.
    fn scan_candidates(
        &mut self,
        group: &Group,
        budget: Budget,
    ) -> Result<(Vec<CompactionCandidate>, bool), Fault> {
        let mut candidates = Vec::new();
        let mut versions = 0;
        let mut bytes = 0;
        let mut is_finished = true;
        let to = if injected_bug!(CompactionOffByOne) { self.to.next() } else { self.to };
        let from = self.next.encode();
        let to = RevisionKey::last(to).encode();
        let bounds = (Bound::Included(&from[..]), Bound::Included(&to[..]));
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan(&group.overlay, REVISIONS, bounds, scan_mode, &mut |key, value| {
            let at = RevisionKey::decode(key)
                .ok_or_else(|| corrupt_table(REVISIONS, "a key is not a revision"))?;
            if versions == budget.versions_max || bytes >= budget.bytes_max {
                self.next = at;
                is_finished = false;
                return Ok(Step::Stop);
            }
            versions += 1;
            bytes += value.len();
            let version = StoredVersion::read(value)?;
            if version.tombstone || version.previous.is_some() {
                let key = Bytes::copy_from_slice(version.meta()?.key(version.record()));
                let bytes = version.record().len() as u64;
                let StoredVersion { tombstone, previous, previous_bytes, .. } = version;
                candidates.push(CompactionCandidate {
                    at,
                    key,
                    record_bytes: bytes,
                    tombstone,
                    previous,
                    previous_bytes,
                });
            }
            Ok(Step::Next)
        })?;
        Ok((candidates, is_finished))
    }

    /// Removes the version that `version` supersedes.
    fn remove_previous(
        &self,
        group: &mut Group,
        version: &CompactionCandidate,
    ) -> Result<(), Fault> {
        let CompactionCandidate { at, key, previous, previous_bytes, .. } = version;
        // The previous compaction removed the versions that were superseded up to `from`.
        if let Some(previous) = previous.filter(|_| at.main > self.from) {
            // If a compaction was interrupted, it may already have removed this version and counted
            // its bytes. In that case, look the version up.
            let is_length_known =
                *previous_bytes > 0 && at.main > group.store.interrupted_compaction;
            let freed_bytes = if is_length_known {
                Some(*previous_bytes)
            } else {
                stored_length(group, previous)?
            };
            remove_superseded(group, key, previous, freed_bytes);
        }
        Ok(())
    }

    /// Removes a tombstone below the compacted revision.
    fn remove_tombstone(
        group: &mut Group,
        CompactionCandidate { at, key, record_bytes: bytes, .. }: &CompactionCandidate,
    ) -> Result<(), Fault> {
        // Unless the key was recreated, its head points to the tombstone and must be removed with
        // it.
        if group.reader().head(key)?.is_some_and(|head| head.at == *at) {
            group.overlay.delete(REVISIONS, at.encode().to_vec());
            group.operations.dropped += 1;
            group.store.subtract_size(size::version_size(key.len(), *bytes));
            group.purge_head(key)?;
        } else {
            remove_superseded(group, key, *at, Some(*bytes));
        }
        Ok(())
    }
}

/// Returns the length of a version's `KeyValue`, or `None` if the version has been removed.
fn stored_length(group: &Group, at: RevisionKey) -> Result<Option<u64>, Fault> {
    let Some(value) = group.overlay.get(REVISIONS, &at.encode())? else {
        return Ok(None);
    };
    Ok(Some(StoredVersion::read(&value)?.record().len() as u64))
}

/// Removes a superseded version. `bytes` is the length of its `KeyValue`, or `None` if the version
/// is gone and only its entry in `history` may be left.
fn remove_superseded(group: &mut Group, key: &[u8], at: RevisionKey, bytes: Option<u64>) {
    group.store.subtract_size(bytes.map_or(0, |bytes| size::version_size(key.len(), bytes)));
    group.operations.dropped += u64::from(bytes.is_some());
    group.overlay.delete(REVISIONS, at.encode().to_vec());
    group.overlay.delete(HISTORY, history_key(key, at));
}
