//! etcd's hash of the keyspace, which is used to compare members.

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

/// The first bytes of every hash.
const BUCKET_NAME: &[u8] = b"key";

/// Superseded versions that a hash knows at once. While they are collected, they take up to 32 MiB.
/// If there are more, the hash searches for them several times. Small in tests, so that this is
/// common there.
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
    /// All versions up to the revision of a compaction, in the state before the compaction. Members
    /// compare this hash, because all of them compact at the same place in the log. It is valid
    /// only between the scheduling of the compaction and its first step.
    BeforeCompaction {
        /// The compacted revision before.
        former: Revision,
        /// The new compacted revision.
        to: Revision,
    },
}

impl Reader<'_> {
    /// Hashes every version up to a revision. It follows etcd's rules for versions that a
    /// compaction may or may not have removed yet. It reads the whole keyspace, so call it on a
    /// background thread.
    ///
    /// # Errors
    ///
    /// A fault of the engine. The inner error is a revision that cannot be read.
    pub fn hash(&self, scope: HashScope) -> Result<Result<Hash, Refused>, Fault> {
        self.hash_with(scope, Self::keeps_any)
    }

    /// The hash of releases up to 0.1.2. It differs from [`hash`](Self::hash) at a revision that
    /// deletes all keys and puts some of them again.
    ///
    /// # Errors
    ///
    /// As [`hash`](Self::hash).
    pub fn former_hash(&self, scope: HashScope) -> Result<Result<Hash, Refused>, Fault> {
        self.hash_with(scope, Self::has_live_key)
    }

    /// Whether etcd's hash at this revision knows a version that a compaction must keep. It takes a
    /// key that the revision deletes for deleted, even if the revision puts it again. Without such
    /// a version, etcd hashes all that its compaction has not removed yet.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn keeps_any(&self, at: Revision) -> Result<bool, Fault> {
        let (mut has_older, mut has_new) = (false, false);
        let walk = Walk { order: Direction::Ascending, projection: Projection::Records, ahead: 1 };
        self.scan(&Interval::all(), at, walk, &mut |found| {
            *if found.meta.create == at { &mut has_new } else { &mut has_older } = true;
            if has_older { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(has_older || has_new && !self.deletes_each_put(at)?)
    }

    /// Whether the revision deletes each key that it puts.
    fn deletes_each_put(&self, at: Revision) -> Result<bool, Fault> {
        // The puts of a revision fit into one request, and its deletions may not.
        let mut puts = BTreeSet::new();
        for tombstones in [false, true] {
            self.each_version_at(at, &mut |version| {
                if version.tombstone == tombstones {
                    let meta = Meta::read(version.record());
                    let meta =
                        meta.ok_or_else(|| corrupt_table(REVISIONS, "a record is malformed"))?;
                    let key = meta.key(version.record());
                    _ = if tombstones { puts.remove(key) } else { puts.insert(key.to_vec()) };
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
        let (start, end) = (RevisionKey::first(at).encode(), RevisionKey::last(at).encode());
        let bounds = (Bound::Included(&start[..]), Bound::Included(&end[..]));
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, how, &mut |_, value| visit(StoredVersion::read(value)?))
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
            HashScope::BeforeCompaction { former, to } => (to, former),
        };
        let retains_any = match scope {
            HashScope::Revision(_) => retains_any_at(self, revision)?,
            // A compaction keeps a tombstone at its own revision, so in that case it keeps
            // something too.
            HashScope::BeforeCompaction { to, .. } => {
                self.has_live_key(revision)? || self.has_tombstone_at(to)?
            }
        };
        // If no key lives, etcd hashes the versions that are in its file: those that a compaction
        // leaves. Here the result is the same even before the compaction has finished, so that the
        // hash does not depend on its progress.
        let superseded_through = if retains_any { revision } else { compacted.max(Revision(0)) };
        // The pass that finds the superseded versions also hashes those above the compacted
        // revision, which all count. So each version is usually read once.
        let (mut older, mut newer) = (VersionHasher::default(), VersionHasher::default());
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
            let (first, first_excluded) = (superseded.first, superseded.first_excluded);
            let end = first_excluded.unwrap_or(RevisionKey::first(compacted.next()));
            let sorted = superseded.into_sorted();
            self.each_hashed(first..end, &sorted, compacted, |at, it| older.add(at, it))?;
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

    /// Visits the versions of a range that a hash covers. `superseded` is sorted.
    fn each_hashed(
        &self,
        range: Range<RevisionKey>,
        superseded: &[RevisionKey],
        compacted: Revision,
        mut visit: impl FnMut(RevisionKey, StoredVersion<'_>),
    ) -> Result<(), Fault> {
        let skipped = superseded.partition_point(|at| *at < range.start);
        let mut superseded = superseded[skipped..].iter().peekable();
        self.each_version(range, |at, version| {
            while superseded.next_if(|one| **one < at).is_some() {}
            // etcd's hash leaves out the tombstones at the compacted revision, although its
            // compaction keeps them.
            if at.main > compacted || !version.tombstone && superseded.peek() != Some(&&at) {
                visit(at, version);
            }
        })
    }

    /// Visits the versions up to `last` whose predecessors no finished compaction has removed.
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
        let (start, end) = (range.start.encode(), range.end.encode());
        let bounds = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, how, &mut |key, value| {
            visit(revision_key(key)?, StoredVersion::read(value)?);
            Ok(Step::Next)
        })
    }

    fn has_live_key(&self, at: Revision) -> Result<bool, Fault> {
        let mut any = false;
        let walk = Walk { order: Direction::Ascending, projection: Projection::Keys, ahead: 1 };
        self.scan(&Interval::all(), at, walk, &mut |_| {
            any = true;
            ControlFlow::Break(())
        })?;
        Ok(any)
    }

    fn has_tombstone_at(&self, at: Revision) -> Result<bool, Fault> {
        let mut any = false;
        self.each_version_at(at, &mut |version| {
            any |= version.tombstone;
            Ok(if any { Step::Stop } else { Step::Next })
        })?;
        Ok(any)
    }
}

/// Collects the versions from `first` up to `compacted` that later ones have superseded.
struct SupersededSet {
    first: RevisionKey,
    compacted: Revision,
    versions: Vec<RevisionKey>,
    /// The first one that is left out, if there are too many.
    first_excluded: Option<RevisionKey>,
}

impl SupersededSet {
    fn new(first: RevisionKey, compacted: Revision) -> Self {
        Self { first, compacted, versions: Vec::new(), first_excluded: None }
    }

    /// Adds the predecessor of a version.
    fn add(&mut self, version: StoredVersion<'_>) {
        let end = self.first_excluded.unwrap_or(RevisionKey::first(self.compacted.next()));
        self.versions.extend(version.previous.filter(|at| (self.first..end).contains(at)));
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

/// Hashes consecutive versions as etcd's database file stores them.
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

/// The hash of a keyspace that consists of these ranges of versions.
fn combine_checksums(ranges: impl IntoIterator<Item = CrcSuffix>) -> u32 {
    let mut crc = Crc32c::new();
    crc.update(BUCKET_NAME);
    ranges.into_iter().for_each(|range| crc.append(range));
    crc.finish()
}

/// The versions above one revision, up to and including another.
fn revision_range(after: Revision, last: Revision) -> Range<RevisionKey> {
    RevisionKey::first(after.next())..RevisionKey::first(last.next())
}

fn revision_key(key: &[u8]) -> Result<RevisionKey, Fault> {
    RevisionKey::decode(key).ok_or_else(|| corrupt_table(REVISIONS, "a key is not a revision"))
}
