//! Maps the state to the buckets of etcd's bbolt database file, which is also the format of
//! snapshot files.
//!
//! [`dump`] lists the buckets and records of a [`Published`] state, and [`load()`] fills a storage
//! engine from them. This module does not deal with bbolt's page layout.
//!
//! The same file must work with every etcd from 3.4 to 3.7, and etcd refuses data from a newer
//! version. So a dump has no cluster version, which etcd then determines again. Its storage version
//! is 3.6, which has the same buckets as 3.7.
//!
//! If the v2 store is in use, it goes into an extra bucket, which etcd ignores. Older etcdd
//! releases would silently drop that bucket. To prevent that, the storage version gets a suffix
//! with the command [`Level`] that the data needs: `3.6.0+6`. etcd ignores the suffix, but older
//! etcdd releases cannot parse it, and refuse the file. The bucket for prefix quotas and per-user
//! rate limits works the same way, with `3.6.0+8`.
//!
//! In a mixed cluster, members exchange files that do include the cluster version: see
//! `database/mixed.rs`.

mod loading;
mod mixed;

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::convert::Infallible;
use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use mvcc::RevisionKey;
use prost::Message;
use proto::autopilotpb::SettingsRecord;
use proto::limits::RECORD_KEY;
use serde_json::json;
use units::{NodeId, Revision};

pub use self::loading::{
    CompactionRevisions, DatabaseFile, bump_revision, compare, compare_mixed, load, load_limits,
    set_members, set_timeline, stored_revision,
};
pub use self::mixed::{MixedClusterState, dump_for_etcd, stream_from_etcd, stream_out_of_service};
use crate::level::{CommonVersion, Level, Version};
use crate::published::Published;
use crate::records::limits::Limits;
use crate::records::registry;
use crate::tables::{ALARMS, AUTH, AUTH_ROLES, AUTH_USERS, LEASES};
pub use mvcc::Stored;

/// The records of a bucket, in ascending order.
pub type BucketRecords<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), Fault>> + 'a>;

/// The bucket that holds the cluster version.
pub const CLUSTER: &str = "cluster";
/// The bucket that holds all versions of all keys.
pub const KEY: &str = "key";
/// The bucket that holds prefix quotas and per-user rate limits.
pub const LIMITS: &str = proto::limits::BUCKET;
/// The bucket that holds the applied index, the compaction revisions and the storage version.
pub const META: &str = "meta";
/// The bucket that holds the registry: the replicated state for automatic cluster management.
pub const REGISTRY: &str = "etcdd_registry";
/// The bucket that holds the timeline, which identifies the cluster's history. etcd and releases up
/// to 0.1.3 ignore it.
pub const TIMELINE: &str = "etcdd_timeline";
/// The bucket that holds the v2 store. Its keys can be too long for bbolt, so the records are
/// numbered: number u64 BE → key length u32 BE · key · value.
pub const V2: &str = "etcdd_v2";
const AUTH_BUCKET: &str = "auth";
const MEMBERS: &str = "members";
const MEMBERS_REMOVED: &str = "members_removed";

/// The key in [`CLUSTER`] for the version that all members support.
pub const CLUSTER_VERSION: &[u8] = crate::tables::CLUSTER_VERSION;
/// The key in [`META`] for the index of the last applied entry.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// The key in [`META`] for the file's schema version, from etcd 3.6 on.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// The key in [`META`] for the term of the last applied entry, from etcd 3.5 on.
pub const TERM: &[u8] = b"term";
const CONF_STATE: &[u8] = b"confState";
const FINISHED_COMPACT_REV: &[u8] = b"finishedCompactRev";
const SCHEDULED_COMPACT_REV: &[u8] = b"scheduledCompactRev";

/// Where the records of a bucket come from.
#[derive(Clone, Copy)]
enum BucketSource {
    /// An engine table with identical records.
    Table(Table),
    /// All versions of all keys.
    Versions,
    /// The v2 store's table. A dump omits the bucket if the table is empty.
    V2,
    /// The prefix quotas and per-user rate limits. A dump omits the bucket if there are none.
    Limits,
    /// The subset of the registry that survives a restore. A dump omits the bucket if that subset
    /// is empty.
    Registry,
    /// A few records that describe the cluster and the file.
    Computed(fn(&Published) -> KeyValuePairs),
}

type KeyValuePairs = Vec<(Vec<u8>, Vec<u8>)>;

/// All buckets, sorted by name.
const BUCKETS: [(&str, BucketSource); 14] = [
    ("alarm", BucketSource::Table(ALARMS)),
    (AUTH_BUCKET, BucketSource::Table(AUTH)),
    ("authRoles", BucketSource::Table(AUTH_ROLES)),
    ("authUsers", BucketSource::Table(AUTH_USERS)),
    (CLUSTER, BucketSource::Computed(|_| Vec::new())),
    (LIMITS, BucketSource::Limits),
    (REGISTRY, BucketSource::Registry),
    (TIMELINE, BucketSource::Computed(timeline_record)),
    (V2, BucketSource::V2),
    (KEY, BucketSource::Versions),
    ("lease", BucketSource::Table(LEASES)),
    (MEMBERS, BucketSource::Computed(members)),
    (MEMBERS_REMOVED, BucketSource::Computed(removed_members)),
    (META, BucketSource::Computed(meta)),
];

/// An element of a [`dump`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpItem<'a> {
    /// The start of the bucket with this name.
    BucketStart(&'static str),
    /// The key and the value of a record in the current bucket.
    Record(&'a [u8], &'a [u8]),
}

/// Passes all buckets and their records to the visitor, both in ascending order.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error is the visitor's first error, which stops the
/// dump.
pub fn dump<E>(
    published: &Published,
    visit: &mut dyn FnMut(DumpItem<'_>) -> Result<(), E>,
) -> Result<Result<(), E>, Fault> {
    for (name, source) in BUCKETS {
        let is_unused = match source {
            BucketSource::Limits => published.limits.is_empty(),
            BucketSource::Registry => published.registry.for_snapshot().is_none(),
            BucketSource::V2 => !published.v2.is_used,
            _ if name == TIMELINE => published.saved_timeline().is_none(),
            BucketSource::Table(_) | BucketSource::Versions | BucketSource::Computed(_) => false,
        };
        if is_unused {
            continue;
        }
        let mut result = visit(DumpItem::BucketStart(name));
        if result.is_ok() {
            result = source.for_each_record(published, &mut |key, value| {
                visit(DumpItem::Record(key, value))
            })?;
        }
        if result.is_err() {
            return Ok(result);
        }
    }
    Ok(Ok(()))
}

/// Returns the records that a [`dump`] has for the users, the roles, the limits and the registry.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn settings(published: &Published) -> Result<Vec<SettingsRecord>, Fault> {
    let mut records = Vec::new();
    for (name, source) in BUCKETS {
        if name.starts_with(AUTH_BUCKET) || [LIMITS, REGISTRY].contains(&name) {
            let Ok(()) = source.for_each_record(published, &mut |key, value| {
                records.push(proto::message!(SettingsRecord {
                    bucket: name.into(),
                    key: Bytes::copy_from_slice(key),
                    value: Bytes::copy_from_slice(value),
                }));
                Ok::<_, Infallible>(())
            })?;
        }
    }
    Ok(records)
}

/// Returns the level to which a cluster must be raised after its state was [loaded](load()), so
/// that older etcdd releases refuse its members. Returns [`Level::FIRST`] if the data needs no
/// level.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn needed_level(view: &dyn View) -> Result<Level, Fault> {
    if registry::open(view)?.version > 0 {
        return Ok(Level::REGISTRY);
    }
    Ok(level_for_data(&Limits::open(view)?, v2store::Store::open(view)?.summary()))
}

fn level_for_data(limits: &Limits, v2: v2store::Summary) -> Level {
    if !limits.is_empty() {
        Level::LIMITS
    } else if v2.is_used {
        Level::V2
    } else {
        Level::FIRST
    }
}

type RecordVisitor<'a, E> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), E>;

impl BucketSource {
    fn for_each_record<E>(
        self,
        published: &Published,
        visit: RecordVisitor<'_, E>,
    ) -> Result<Result<(), E>, Fault> {
        let mut result = Ok(());
        let mut visit_record = |key: &[u8], value: &[u8]| {
            result = visit(key, value);
            if result.is_ok() { Step::Next } else { Step::Stop }
        };
        let scan = |table, visit: &mut dyn FnMut(&[u8], &[u8]) -> Step| {
            let view = published.snapshot.view();
            let unbounded = (Bound::Unbounded, Bound::Unbounded);
            view.scan(table, unbounded, Direction::Ascending, Projection::Records, visit)
        };
        match self {
            Self::Table(table) => scan(table, &mut visit_record)?,
            Self::V2 => {
                let mut number = 0_u64;
                scan(v2store::TABLE, &mut |key: &[u8], value: &[u8]| {
                    number += 1;
                    let length = u32::try_from(key.len())
                        .expect("the length of an engine key fits into a u32");
                    visit_record(
                        &number.to_be_bytes(),
                        &[&length.to_be_bytes()[..], key, value].concat(),
                    )
                })?;
            }
            Self::Limits if published.limits.is_empty() => {}
            Self::Limits => _ = visit_record(RECORD_KEY, &published.limits.list().to_record()),
            Self::Registry => {
                if let Some(retained) = published.registry.for_snapshot() {
                    _ = visit_record(crate::tables::REGISTRY, &retained.encode_to_vec());
                }
            }
            Self::Versions => published.snapshot.each_stored(&mut visit_record)?,
            Self::Computed(compute) => {
                let mut pairs = compute(published);
                pairs.sort_unstable();
                return Ok(pairs.iter().try_for_each(|(key, value)| visit(key, value)));
            }
        }
        Ok(result)
    }
}

/// Returns a member's key in etcd's buckets. Unlike the key in the engine's tables, it has no
/// leading zeros.
fn member_key(id: NodeId) -> Vec<u8> {
    format!("{:x}", id.0).into_bytes()
}

fn members(published: &Published) -> KeyValuePairs {
    let json =
        |member| serde_json::to_vec(member).expect("serializing a member to JSON cannot fail");
    published.members.current.iter().map(|(id, member)| (member_key(*id), json(member))).collect()
}

fn removed_members(published: &Published) -> KeyValuePairs {
    published.members.removed.iter().map(|id| (member_key(*id), b"removed".to_vec())).collect()
}

fn timeline_record(published: &Published) -> KeyValuePairs {
    let text = format!("{}", published.timeline);
    alloc::vec![(crate::tables::TIMELINE.to_vec(), text.into_bytes())]
}

fn meta(published: &Published) -> KeyValuePairs {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let conf_state = json!({
        "voters": ids(&published.conf_state.voters),
        "learners": ids(&published.conf_state.learners),
        "auto_leave": false,
    });
    let level = level_for_data(&published.limits, published.v2);
    let version = CommonVersion { version: Version { major: 3, minor: 6, patch: 0 }, level };
    let mut pairs = alloc::vec![
        (CONF_STATE.to_vec(), format!("{conf_state}").into_bytes()),
        (CONSISTENT_INDEX.to_vec(), published.applied.index.0.to_be_bytes().to_vec()),
        (STORAGE_VERSION.to_vec(), format!("{version}").into_bytes()),
        (TERM.to_vec(), published.applied.term.0.to_be_bytes().to_vec()),
    ];
    let store = published.snapshot.store();
    for (name, revision) in
        [(SCHEDULED_COMPACT_REV, store.compacted), (FINISHED_COMPACT_REV, store.finished)]
    {
        if revision >= Revision(0) {
            let (key, length) = RevisionKey::first(revision).etcd_key(false);
            pairs.push((name.to_vec(), key[..length].to_vec()));
        }
    }
    pairs
}
