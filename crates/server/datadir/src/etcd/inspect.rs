//! Computes the status and the keyspace hash of an etcd database or snapshot file, without
//! modifying the file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bolt::digest::{self, DigestCheck};
use crc32c::{crc32c, crc32c_append};
use state::Version;
use state::database::{
    CLUSTER, CLUSTER_VERSION, CompactionRevisions, DatabaseFile, KEY, META, STORAGE_VERSION, Stored,
};
use units::Revision;
use xxhash_rust::xxh3::xxh3_128;

use super::database::BoltDatabase;
use super::parallel::join_parallel;
use super::{DB, snap_dir};
use crate::Error;

/// The values that `etcdutl snapshot status` prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The CRC-32C of all bucket names, keys and values.
    pub hash: u32,
    /// The revision of the latest key version; 0 if there is none.
    pub revision: i64,
    /// The number of keys that exist at this revision.
    pub keys: u64,
    /// The size of the database, in bytes.
    pub bytes: u64,
    /// The storage version. Files of etcd 3.5 and earlier have none.
    pub version: Option<Version>,
}

/// The hash of a keyspace, as `Maintenance.HashKV` computes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHashKv {
    /// The hash.
    pub hash: u32,
    /// The latest revision that the hash covers.
    pub revision: i64,
    /// The revision of the last compaction; −1 if there was none.
    pub compacted: i64,
}

/// Verifies all pages of a file, and its SHA-256 if it has one, and returns its status.
///
/// # Errors
///
/// Fails if the file is unreadable or damaged, or is not an etcd database.
pub fn status(path: &Path) -> Result<SnapshotStatus, Error> {
    let database = BoltDatabase::open_any_version(path)?;
    let (digest_result, status) =
        join_parallel("sha256", || check_digest(path), || compute_status(&database))?;
    status.and_then(|status| digest_result.map(|_| status))
}

fn compute_status(database: &BoltDatabase) -> Result<SnapshotStatus, Error> {
    let reader = &database.reader;
    let file = database.file();
    reader.check()?;
    let mut counter = LiveKeyCounter::new(file.compactions()?);
    let mut hash = 0;
    let mut revision = 0;
    for bucket in reader.buckets()? {
        hash = crc32c_append(hash, &bucket);
        for record in reader.records(&bucket)? {
            let (key, value) = record?;
            hash = crc32c_append(crc32c_append(hash, &key), &value);
            if bucket == KEY {
                let key_version = file.parse_version(&key, value)?;
                counter.count(&key_version);
                revision = key_version.at.main.0;
            }
        }
    }

    let version = database.version(META, STORAGE_VERSION)?;
    Ok(SnapshotStatus { hash, revision, keys: counter.live_keys(), bytes: reader.size(), version })
}

/// Reads the cluster version from an etcd data directory. Returns `None` if the directory was
/// converted from an etcdd-only cluster, because that conversion writes no version.
///
/// # Errors
///
/// Fails if the database is unreadable or damaged.
pub fn cluster_version(root: &Path) -> Result<Option<Version>, Error> {
    BoltDatabase::open_any_version(&snap_dir(root).join(DB))?.version(CLUSTER, CLUSTER_VERSION)
}

/// Verifies the file's SHA-256 trailer. Returns `false` if there is none, and fails if it is wrong.
pub(crate) fn check_digest(path: &Path) -> Result<bool, Error> {
    let format_digest = |digest: [u8; 32]| digest.map(|byte| byte.to_string()).join(" ");
    match digest::verify(path)? {
        DigestCheck::Matches => Ok(true),
        DigestCheck::Missing => Ok(false),
        DigestCheck::Differs { stored, computed } => Err(Error::DataDir(format!(
            "expected sha256 [{}], got [{}] ({})",
            format_digest(stored),
            format_digest(computed),
            path.display()
        ))),
    }
}

/// Hashes the keyspace in a file at a revision, where 0 means the latest. Memory use grows with the
/// number of keys that were modified or deleted since the last compaction.
///
/// # Errors
///
/// Fails if the file is unreadable or damaged, or if the revision is compacted or in the future.
pub fn hash_kv(path: &Path, requested: i64) -> Result<FileHashKv, Error> {
    let database = BoltDatabase::open(path)?;
    let file = database.file();
    let compactions = file.compactions()?;
    let compacted = compactions.scheduled;
    let newest = match database.reader.last(KEY.as_bytes())? {
        Some((key, value)) => file.parse_version(&key, value)?.at.main,
        None => Revision(1),
    };
    let revision = match Revision(requested) {
        Revision(0) => newest.max(compacted),
        requested if requested.0 > 0 && requested < compacted => {
            return Err(Error::DataDir("mvcc: required revision has been compacted".to_owned()));
        }
        requested if requested > newest.max(compacted) => {
            return Err(Error::DataDir("mvcc: required revision is a future revision".to_owned()));
        }
        requested => requested,
    };
    // At or below the compacted revision, only versions that are still current at `revision` are
    // hashed. Unlike an engine, the file does not link a version to its predecessor, so a first
    // pass finds the superseded ones.
    let mut counter = LiveKeyCounter::new(compactions);
    let mut last_change_by_key = BTreeMap::new();
    // If the transaction at `revision` deletes a key and then puts it again, etcd's hash treats the
    // key as deleted.
    let mut deleted = BTreeSet::new();
    let mut put_again = BTreeSet::new();
    if compacted.0 > 0 {
        for_each_version(&file, revision, |key_version, _| {
            counter.count(key_version);
            if key_version.at.main == revision {
                let key = key_hash(key_version);
                if key_version.tombstone {
                    deleted.insert(key);
                    put_again.remove(&key);
                } else if deleted.contains(&key) {
                    put_again.insert(key);
                }
            }
            if key_version.at.main > compactions.finished && !is_creation(key_version) {
                last_change_by_key.insert(key_hash(key_version), key_version.at);
            }
        })?;
    }
    // If etcd finds no live key at `revision`, it hashes the superseded versions too.
    let has_no_live_keys = usize::try_from(counter.live_keys()) == Ok(put_again.len());
    let mut hash = crc32c(KEY.as_bytes());
    for_each_version(&file, revision, |key_version, (key, value)| {
        let is_superseded = || {
            last_change_by_key.get(&key_hash(key_version)).is_some_and(|at| *at > key_version.at)
        };
        if key_version.at.main > compacted
            || !key_version.tombstone && (!is_superseded() || has_no_live_keys)
        {
            hash = crc32c_append(crc32c_append(hash, key), value);
        }
    })?;
    Ok(FileHashKv { hash, revision: revision.0, compacted: compacted.0 })
}

/// Calls `visit` for each key version up to revision `last`, with its raw bbolt key and value.
fn for_each_version(
    file: &DatabaseFile<'_>,
    last: Revision,
    mut visit: impl FnMut(&Stored, (&[u8], &[u8])),
) -> Result<(), Error> {
    for record in (file.bucket)(KEY)? {
        let (key, value) = record?;
        let key_version = file.parse_version(&key, value.clone())?;
        if key_version.at.main > last {
            break;
        }
        visit(&key_version, (&key, &value));
    }
    Ok(())
}

/// Counts the live keys in a sequence of key versions. It needs per-key memory only if a compaction
/// is unfinished.
struct LiveKeyCounter {
    compactions: CompactionRevisions,
    /// The hashes of the live keys in the revisions that an unfinished compaction covers. The
    /// compaction may already have removed any of their versions, so counting creations and
    /// deletions would give a wrong result.
    keys_under_compaction: BTreeSet<u128>,
    /// The number of creations minus the number of deletions in all other revisions.
    net_created: i64,
}

impl LiveKeyCounter {
    fn new(compactions: CompactionRevisions) -> Self {
        Self { compactions, keys_under_compaction: BTreeSet::new(), net_created: 0 }
    }

    fn count(&mut self, key_version: &Stored) {
        let CompactionRevisions { scheduled, finished } = self.compactions;
        if key_version.at.main > scheduled {
            self.net_created +=
                i64::from(is_creation(key_version)) - i64::from(key_version.tombstone);
        } else if scheduled == finished {
            // A finished compaction leaves at most one version of each key.
            self.net_created += i64::from(!key_version.tombstone);
        } else if key_version.tombstone {
            self.keys_under_compaction.remove(&key_hash(key_version));
        } else {
            self.keys_under_compaction.insert(key_hash(key_version));
        }
    }

    fn live_keys(&self) -> u64 {
        (self.keys_under_compaction.len() as u64).saturating_add_signed(self.net_created)
    }
}

/// Returns whether this version created its key, and so starts a generation.
fn is_creation(key_version: &Stored) -> bool {
    key_version.record.as_ref().is_some_and(|record| record.meta.version == 1)
}

/// Returns a hash of the version's key, which takes less memory than the key itself.
fn key_hash(key_version: &Stored) -> u128 {
    key_version.record.as_ref().map_or(0, |record| xxh3_128(&record.key()))
}
