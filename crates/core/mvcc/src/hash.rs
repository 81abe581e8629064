//! etcd's hash of the keyspace, which is used to compare members.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow};

use backend::{Bounds, Direction, Fault, Projection, Step};
use units::Revision;

use crate::crc::Crc32c;
use crate::interval::Interval;
use crate::reader::{Reader, Refused, Walk};
use crate::record::Meta;
use crate::revision::RevisionKey;
use crate::tables::scan;
use crate::tables::{REVISIONS, Version, damaged};

/// The first bytes of every hash.
const SEED: &[u8] = b"key";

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
        self.hash_with(scope, Self::lives_any)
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
                    let meta = meta.ok_or_else(|| damaged(REVISIONS, "a record is malformed"))?;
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
        visit: &mut dyn FnMut(Version<'_>) -> Result<Step, Fault>,
    ) -> Result<(), Fault> {
        let (start, end) = (RevisionKey::first(at).encode(), RevisionKey::last(at).encode());
        let bounds = (Bound::Included(&start[..]), Bound::Included(&end[..]));
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, how, &mut |_, value| visit(Version::read(value)?))
    }

    fn hash_with(
        &self,
        scope: HashScope,
        keeps_any: fn(&Self, Revision) -> Result<bool, Fault>,
    ) -> Result<Result<Hash, Refused>, Fault> {
        let (revision, compacted) = match scope {
            HashScope::Revision(asked) if asked.0 < 0 => {
                let mut crc = Crc32c::new();
                crc.update(SEED);
                let compacted = self.store.compacted;
                return Ok(Ok(Hash { hash: crc.finish(), compacted, revision: asked }));
            }
            HashScope::Revision(asked) => match self.resolve(asked) {
                Ok(revision) => (revision, self.store.compacted),
                Err(refused) => return Ok(Err(refused)),
            },
            HashScope::BeforeCompaction { former, to } => (to, former),
        };
        let keeps = match scope {
            HashScope::Revision(_) => keeps_any(self, revision)?,
            // A compaction keeps a tombstone at its own revision, so in that case it keeps
            // something too.
            HashScope::BeforeCompaction { to, .. } => {
                self.lives_any(revision)? || self.ends_with_tombstone(to)?
            }
        };
        // If no key lives, etcd hashes the versions that are in its file: those that a compaction
        // leaves. Here the result is the same even before the compaction has finished, so that the
        // hash does not depend on its progress.
        let by = if keeps { revision } else { compacted.max(Revision(0)) };
        let mut crc = Crc32c::new();
        crc.update(SEED);
        let mut next = Some(RevisionKey::default());
        while let Some(first) = next {
            let superseded;
            (superseded, next) = self.superseded_from(first, by, compacted)?;
            let last = RevisionKey::last(revision);
            let end = next.map_or(Bound::Included(last), Bound::Excluded).map(|end| end.encode());
            let start = first.encode();
            let bounds = (Bound::Included(&start[..]), end.as_ref().map(|end| &end[..]));
            self.hash_versions(bounds, superseded, compacted, &mut crc)?;
        }
        Ok(Ok(Hash { hash: crc.finish(), compacted, revision }))
    }

    /// Hashes the versions within the bounds. `superseded` is sorted.
    fn hash_versions(
        &self,
        bounds: Bounds<'_>,
        superseded: Vec<RevisionKey>,
        compacted: Revision,
        crc: &mut Crc32c,
    ) -> Result<(), Fault> {
        let mut superseded = superseded.into_iter().peekable();
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, how, &mut |key, value| {
            let at = revision_key(key)?;
            let version = Version::read(value)?;
            while superseded.next_if(|one| *one < at).is_some() {}
            let kept = !version.tombstone && superseded.peek() != Some(&at);
            let dropped = at.main <= compacted && !kept;
            // etcd's hash leaves out the tombstones at the compacted revision, although its
            // compaction keeps them.
            if !(dropped || version.tombstone && at.main == compacted) {
                let (etcd_key, length) = at.etcd_key(version.tombstone);
                crc.update(&etcd_key[..length]);
                crc.update(version.record());
            }
            Ok(Step::Next)
        })
    }

    /// The versions from `first` up to `compacted` that were superseded up to `revision`, sorted.
    /// If there are too many, also returns the first one that is left out. Versions that an older
    /// compaction removed are not searched for.
    fn superseded_from(
        &self,
        first: RevisionKey,
        revision: Revision,
        compacted: Revision,
    ) -> Result<(Vec<RevisionKey>, Option<RevisionKey>), Fault> {
        let (mut superseded, mut left_out) = (Vec::new(), None);
        let (start, end) = (
            RevisionKey::first(self.store.finished.min(compacted).next()).encode(),
            RevisionKey::last(revision).encode(),
        );
        let bounds = if self.store.finished.min(compacted).0 < 0 {
            (Bound::Unbounded, Bound::Included(&end[..]))
        } else {
            (Bound::Included(&start[..]), Bound::Included(&end[..]))
        };
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, how, &mut |_, value| {
            let previous = Version::read(value)?.previous;
            let is_within = |at: &RevisionKey| *at >= first && left_out.is_none_or(|end| *at < end);
            superseded.extend(previous.filter(|at| at.main <= compacted).filter(is_within));
            if superseded.len() == 2 * SUPERSEDED_MAX {
                left_out = Some(*superseded.select_nth_unstable(SUPERSEDED_MAX).1);
                superseded.truncate(SUPERSEDED_MAX);
            }
            Ok(Step::Next)
        })?;
        superseded.sort_unstable();
        Ok((superseded, left_out))
    }

    fn lives_any(&self, at: Revision) -> Result<bool, Fault> {
        let mut any = false;
        let walk = Walk { order: Direction::Ascending, projection: Projection::Keys, ahead: 1 };
        self.scan(&Interval::all(), at, walk, &mut |_| {
            any = true;
            ControlFlow::Break(())
        })?;
        Ok(any)
    }

    fn ends_with_tombstone(&self, at: Revision) -> Result<bool, Fault> {
        let mut any = false;
        self.each_version_at(at, &mut |version| {
            any |= version.tombstone;
            Ok(if any { Step::Stop } else { Step::Next })
        })?;
        Ok(any)
    }
}

fn revision_key(key: &[u8]) -> Result<RevisionKey, Fault> {
    RevisionKey::decode(key).ok_or_else(|| damaged(REVISIONS, "a key is not a revision"))
}
