//! Computes etcd's `HashKV` checksum of the keyspace, which is used to compare members.
//!
//! The hash covers the `revisions` table, in revision order. A version is *superseded* once its key
//! is written again, and each version links to the one that it supersedes. At or below the
//! compacted revision, the hash normally skips tombstones and superseded versions, whether or not
//! the compaction has already removed them.

mod cache;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow, Range};

use backend::{Direction, Fault, Projection, Step};
use units::Revision;

pub use self::cache::HashCache;
use crate::crc::{Crc32c, CrcSuffix};
use crate::interval::Interval;
use crate::reader::{Reader, Refused, Walk};
use crate::record::Meta;
use crate::revision::RevisionKey;
use crate::tables::scan;
use crate::tables::{REVISIONS, StoredVersion, corrupt_table};

/// etcd hashes the name of the `key` bucket before its contents.
const BUCKET_NAME: &[u8] = b"key";

/// The number of superseded versions that one pass of a hash tracks. Collecting them takes up to 32
/// MiB. If there are more, the hash makes several passes. Small in tests, so that this is common.
const SUPERSEDED_MAX: usize = if cfg!(test) { 2 } else { 1 << 20 };

/// A hash, and the revisions that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// The CRC-32C of the versions.
    pub hash: u32,
    /// The compacted revision that the hash assumes.
    pub compacted: Revision,
    /// The newest revision that the hash includes.
    pub revision: Revision,
}

/// What to hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashScope {
    /// All versions up to a revision; 0 means the newest. A negative revision gives the hash of an
    /// empty keyspace, as in etcd.
    Revision(Revision),
    /// All versions up to a compaction's revision, as they were before the compaction. Members can
    /// compare this hash because they all compact at the same Raft index. It is valid only between
    /// scheduling the compaction and its first step.
    BeforeCompaction {
        /// The previous compacted revision.
        former: Revision,
        /// The new compacted revision.
        to: Revision,
    },
}

impl Reader<'_> {
    /// Hashes every version up to a revision, following etcd's rules for versions that a compaction
    /// may not have removed yet. Reads the whole keyspace, so call it on a background thread.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault. The inner error means that the revision is compacted or
    /// in the future.
    pub fn hash(&self, scope: HashScope) -> Result<Result<Hash, Refused>, Fault> {
        self.hash_with(scope, Self::retains_any_key)
    }

    /// Computes the legacy hash of etcdd releases up to 0.1.2. It differs from [`hash`](Self::hash)
    /// only at a revision that deletes all keys and recreates some of them.
    ///
    /// # Errors
    ///
    /// Same as [`hash`](Self::hash).
    pub fn former_hash(&self, scope: HashScope) -> Result<Result<Hash, Refused>, Fault> {
        self.hash_with(scope, Self::has_live_key)
    }

    /// Returns whether a compaction at this revision would keep any version, according to the check
    /// that etcd makes before hashing. If not, etcd hashes every version that is still in its
    /// database.
    ///
    /// For this check, etcd treats a key that the revision deletes as deleted, even if the same
    /// revision puts it again.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn retains_any_key(&self, at: Revision) -> Result<bool, Fault> {
        let mut has_older_key = false;
        let mut has_created_key = false;
        let walk = Walk { order: Direction::Ascending, projection: Projection::Records, ahead: 1 };
        self.scan(&Interval::all(), at, walk, &mut |record| {
            *if record.meta.create == at { &mut has_created_key } else { &mut has_older_key } =
                true;
            if has_older_key { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(has_older_key || has_created_key && !self.deletes_all_put_keys(at)?)
    }

    /// Returns whether the revision also deletes every key that it puts.
    fn deletes_all_put_keys(&self, at: Revision) -> Result<bool, Fault> {
        // Collect the puts, not the deletions: only the puts are bounded by the request size.
        let mut puts = BTreeSet::new();
        for is_delete_pass in [false, true] {
            self.each_version_at(at, &mut |version| {
                if version.tombstone == is_delete_pass {
                    let meta = Meta::read(version.record());
                    let meta =
                        meta.ok_or_else(|| corrupt_table(REVISIONS, "a record is malformed"))?;
                    let key = meta.key(version.record());
                    _ = if is_delete_pass { puts.remove(key) } else { puts.insert(key.to_vec()) };
                }
                Ok(Step::Next)
            })?;
        }
        Ok(puts.is_empty())
    }

    fn each_version_at(
        &self,
        at: Revision,
        visit: &mut dyn FnMut(StoredVersion<'_>) -> Result<Step, Fault>,
    ) -> Result<(), Fault> {
        let start = RevisionKey::first(at).encode();
        let end = RevisionKey::last(at).encode();
        let bounds = (Bound::Included(&start[..]), Bound::Included(&end[..]));
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, scan_mode, &mut |_, value| {
            visit(StoredVersion::read(value)?)
        })
    }

    fn hash_with(
        &self,
        scope: HashScope,
        retains_any_at: fn(&Self, Revision) -> Result<bool, Fault>,
    ) -> Result<Result<Hash, Refused>, Fault> {
        let (revision, compacted) = match scope {
            HashScope::Revision(requested) if requested.0 < 0 => {
                let compacted = self.store.compacted;
                return Ok(Ok(Hash {
                    hash: combine_checksums([]),
                    compacted,
                    revision: requested,
                }));
            }
            HashScope::Revision(requested) => match self.resolve(requested) {
                Ok(revision) => (revision, self.store.compacted),
                Err(refused) => return Ok(Err(refused)),
            },
            HashScope::BeforeCompaction { former: previous, to } => (to, previous),
        };
        let retains_any = match scope {
            HashScope::Revision(_) => retains_any_at(self, revision)?,
            // A compaction keeps a tombstone at its own revision, so such a tombstone also counts
            // as a retained version.
            HashScope::BeforeCompaction { to, .. } => {
                self.has_live_key(revision)? || self.has_tombstone_at(to)?
            }
        };
        // If no key is live, etcd hashes all versions in its database file, which are those that
        // compaction has left. Compute that hash as if the compaction had finished, so that the
        // result does not depend on its progress.
        let superseded_through = if retains_any { revision } else { compacted.max(Revision(0)) };
        // The pass that collects the superseded versions also hashes the versions above the
        // compacted revision, which are all included. So each version is usually read only once.
        let mut older = VersionHasher::default();
        let mut newer = VersionHasher::default();
        let mut superseded = SupersededSet::new(RevisionKey::default(), compacted);
        self.each_version_since_compaction(compacted, revision, |at, version| {
            if at.main <= superseded_through {
                superseded.add(version);
            }
            if at.main > compacted {
                newer.add(at, version);
            }
        })?;
        loop {
            // Hash the versions up to the compacted revision. This takes one iteration, unless the
            // superseded set overflowed.
            let first = superseded.first;
            let first_excluded = superseded.first_excluded;
            let end = first_excluded.unwrap_or(RevisionKey::first(compacted.next()));
            let sorted = superseded.into_sorted();
            self.each_hashed_version(first..end, &sorted, compacted, |at, stored| {
                older.add(at, stored)
            })?;
            let Some(first) = first_excluded else { break };
            superseded = SupersededSet::new(first, compacted);
            self.each_version_since_compaction(compacted, superseded_through, |_, version| {
                superseded.add(version)
            })?;
        }
        Ok(Ok(Hash {
            hash: combine_checksums([older.finish(), newer.finish()]),
            compacted,
            revision,
        }))
    }

    /// Visits the versions in `range` that the hash includes. `superseded` must be sorted.
    fn each_hashed_version(
        &self,
        range: Range<RevisionKey>,
        superseded: &[RevisionKey],
        compacted: Revision,
        mut visit: impl FnMut(RevisionKey, StoredVersion<'_>),
    ) -> Result<(), Fault> {
        let skipped = superseded.partition_point(|at| *at < range.start);
        let mut superseded = superseded[skipped..].iter().peekable();
        self.each_version(range, |at, version| {
            while superseded.next_if(|position| **position < at).is_some() {}
            // etcd's hash leaves out the tombstones at the compacted revision, although its
            // compaction keeps them.
            if at.main > compacted || !version.tombstone && superseded.peek() != Some(&&at) {
                visit(at, version);
            }
        })
    }

    /// Visits the versions up to `last` that are newer than the last finished compaction. Older
    /// versions are skipped, because the versions that they supersede are already removed.
    fn each_version_since_compaction(
        &self,
        compacted: Revision,
        last: Revision,
        visit: impl FnMut(RevisionKey, StoredVersion<'_>),
    ) -> Result<(), Fault> {
        self.each_version(revision_range(self.store.finished.min(compacted), last), visit)
    }

    fn each_version(
        &self,
        range: Range<RevisionKey>,
        mut visit: impl FnMut(RevisionKey, StoredVersion<'_>),
    ) -> Result<(), Fault> {
        if range.is_empty() {
            return Ok(());
        }
        let start = range.start.encode();
        let end = range.end.encode();
        let bounds = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, scan_mode, &mut |key, value| {
            visit(revision_key(key)?, StoredVersion::read(value)?);
            Ok(Step::Next)
        })
    }

    fn has_live_key(&self, at: Revision) -> Result<bool, Fault> {
        let mut found = false;
        let walk = Walk { order: Direction::Ascending, projection: Projection::Keys, ahead: 1 };
        self.scan(&Interval::all(), at, walk, &mut |_| {
            found = true;
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn has_tombstone_at(&self, at: Revision) -> Result<bool, Fault> {
        let mut found = false;
        self.each_version_at(at, &mut |version| {
            found |= version.tombstone;
            Ok(if found { Step::Stop } else { Step::Next })
        })?;
        Ok(found)
    }
}

/// Collects the superseded versions from `first` up to the `compacted` revision, in bounded memory.
struct SupersededSet {
    first: RevisionKey,
    compacted: Revision,
    versions: Vec<RevisionKey>,
    /// If the set overflowed, the lowest version that it dropped. The next pass starts there.
    first_excluded: Option<RevisionKey>,
}

impl SupersededSet {
    fn new(first: RevisionKey, compacted: Revision) -> Self {
        Self { first, compacted, versions: Vec::new(), first_excluded: None }
    }

    /// Adds the version that `version` supersedes, if that is in range.
    fn add(&mut self, version: StoredVersion<'_>) {
        let end = self.first_excluded.unwrap_or(RevisionKey::first(self.compacted.next()));
        self.versions.extend(version.previous.filter(|at| (self.first..end).contains(at)));
        // On overflow, keep the older half and leave the rest for a later pass.
        if self.versions.len() == 2 * SUPERSEDED_MAX {
            self.first_excluded = Some(*self.versions.select_nth_unstable(SUPERSEDED_MAX).1);
            self.versions.truncate(SUPERSEDED_MAX);
        }
    }

    fn into_sorted(mut self) -> Vec<RevisionKey> {
        self.versions.sort_unstable();
        self.versions
    }
}

/// Hashes consecutive versions in the format of etcd's database file.
#[derive(Default)]
struct VersionHasher {
    crc: Crc32c,
    bytes: u64,
}

impl VersionHasher {
    fn add(&mut self, at: RevisionKey, version: StoredVersion<'_>) {
        let (etcd_key, length) = at.etcd_key(version.tombstone);
        self.crc.update(&etcd_key[..length]);
        self.crc.update(version.record());
        self.bytes += (length + version.record().len()) as u64;
    }

    fn finish(self) -> CrcSuffix {
        self.crc.suffix(self.bytes)
    }
}

/// Returns the keyspace hash, given the checksums of consecutive ranges of versions.
fn combine_checksums(ranges: impl IntoIterator<Item = CrcSuffix>) -> u32 {
    let mut crc = Crc32c::new();
    crc.update(BUCKET_NAME);
    ranges.into_iter().for_each(|range| crc.append(range));
    crc.finish()
}

/// Returns the positions of all versions above the revision `after`, up to and including `last`.
fn revision_range(after: Revision, last: Revision) -> Range<RevisionKey> {
    RevisionKey::first(after.next())..RevisionKey::first(last.next())
}

fn revision_key(key: &[u8]) -> Result<RevisionKey, Fault> {
    RevisionKey::decode(key).ok_or_else(|| corrupt_table(REVISIONS, "a key is not a revision"))
}
