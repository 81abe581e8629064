//! Loads the buckets of etcd's database file into a storage engine, in bounded memory.
//!
//! ```text
//!   `key` bucket ──► Group::insert ──► versions, already in order ──────────┐
//!                          └──► heads, history, lease keys ─────► scratch ──┴──► replace
//!   other buckets ───────────────────────────────────────────────────┘
//! ```
//!
//! The file is sorted by revision, but most engine tables are sorted by key. Their records pass
//! through a temporary scratch engine, which sorts them. The key versions, which contain the large
//! values, bypass it and are written only once.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{fmt, mem};

use backend::{Backend, Fault, Records, Table};
use bytes::Bytes;
use mvcc::{Group, Heads, KeyView, Overlay, RevisionKey, Stored};
use prost::Message;
use proto::autopilotpb::Registry;
use proto::limits::{LimitChange, LimitList, RECORD_KEY};
use recovery::Timeline;
use recovery::safe_revision::{self, SafeRevision};
use units::{LeaseId, NodeId, Position, Revision};

use super::{
    BUCKETS, BucketRecords, BucketSource, CLUSTER, CLUSTER_VERSION, CONF_STATE,
    FINISHED_COMPACT_REV, KEY, LIMITS, MEMBERS, MEMBERS_REMOVED, META, REGISTRY,
    SCHEDULED_COMPACT_REV, TIMELINE, V2,
};
use crate::apply::keys::move_attachment;
use crate::published::Published;
use crate::records::limits::Limits;
use crate::records::timeline;
use crate::tables::is_first_auth_revision;
use crate::{CommonVersion, Level, Member, Members, StateExport, Version, tables};

/// The size at which a batch is written to the scratch engine, in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// The estimated overhead of a record in a batch, in addition to its own bytes.
const RECORD_OVERHEAD: usize = 256;

/// The cluster version and command level of a loaded state. The level is the lowest that supports
/// users. It is fixed instead of following the newest level, because the members of one cluster may
/// be loaded by different etcdd releases.
const LOADED_VERSION: CommonVersion =
    CommonVersion { version: Version { major: 3, minor: 7, patch: 0 }, level: Level::LOADED };

/// The reason why a mixed cluster cannot load a file that was restored with `--bump-revision`. That
/// flag leaves an empty record, which etcdd does not store. etcd includes the record in its hash,
/// and never compacts it, so the members' hashes would differ forever.
const BUMPED_REVISION_ERROR: &str = "it was restored with --bump-revision, which leaves a record \
    that only etcd hashes; stop all members and start them with etcdd together, or copy the keys \
    to a new cluster";

type OpenBucket<'a> = Box<dyn Fn(&str) -> Result<BucketRecords<'a>, Fault> + 'a>;

/// An etcd database file that is open for reading.
pub struct DatabaseFile<'a> {
    /// The file's name, for error messages.
    pub name: String,
    /// Opens a bucket by its name. A missing bucket has no records.
    pub bucket: OpenBucket<'a>,
}

/// The compaction revisions in a file; −1 means no compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionRevisions {
    /// Reads below this revision are refused.
    pub scheduled: Revision,
    /// History below this revision has been removed.
    pub finished: Revision,
}

impl DatabaseFile<'_> {
    /// Builds the fault for a malformed record.
    pub fn damaged(&self, bucket: &str, key: &[u8], problem: impl fmt::Display) -> Fault {
        let record = match RevisionKey::of_etcd_key(key).filter(|_| bucket == KEY) {
            Some((revision_key, _)) => format!("revision {}", revision_key.main),
            None => format!("record \"{}\"", key.escape_ascii()),
        };
        let problem = format!("bucket {bucket}, {record}: {problem}");
        Fault::Corrupt { file: self.name.clone(), what: problem }
    }

    /// Builds the fault for an intact file that a member of a mixed cluster cannot use.
    pub(super) fn incompatible(&self, reason: &str) -> Fault {
        Fault::Io { doing: self.load_description(), error: reason.into() }
    }

    /// Returns whether the file's content caused the fault, so that a retry would fail too.
    #[must_use]
    pub fn is_permanent_fault(&self, fault: &Fault) -> bool {
        match fault {
            Fault::Io { doing, .. } => *doing == self.load_description(),
            fault => matches!(fault, Fault::Corrupt { .. }),
        }
    }

    /// Describes the operation for an error message: loading the file into a mixed cluster. It also
    /// identifies the errors that `incompatible` builds.
    fn load_description(&self) -> String {
        format!("loading {} beside members of etcd", self.name)
    }

    /// Parses a record of the `key` bucket.
    ///
    /// # Errors
    ///
    /// Fails if the record is malformed.
    pub fn parse_version(&self, key: &[u8], value: Bytes) -> Result<Stored, Fault> {
        Stored::read(key, value).map_err(|problem| self.damaged(KEY, key, problem))
    }

    /// Finds a record in a small bucket, and parses its value.
    ///
    /// # Errors
    ///
    /// Fails if the bucket cannot be read, or `parse` returns `None`.
    pub fn read_value<T>(
        &self,
        bucket: &str,
        key: &[u8],
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, Fault> {
        for record in (self.bucket)(bucket)? {
            let (found, value) = record?;
            if found == key {
                let malformed = || self.damaged(bucket, key, "its value is malformed");
                return parse(&value).map(Some).ok_or_else(malformed);
            }
        }
        Ok(None)
    }

    /// Reads the scheduled and finished compaction revisions.
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged.
    pub fn compactions(&self) -> Result<CompactionRevisions, Fault> {
        let read = |name| {
            let found = self.read_value(META, name, RevisionKey::of_etcd_key);
            found.map(|found| found.map_or(Revision(-1), |(revision_key, _)| revision_key.main))
        };
        let finished = read(FINISHED_COMPACT_REV)?;
        Ok(CompactionRevisions { scheduled: read(SCHEDULED_COMPACT_REV)?.max(finished), finished })
    }

    /// Reads the cluster version. Returns `None` if the file has none, as in a snapshot saved by
    /// etcdd.
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged.
    pub fn cluster_version(&self) -> Result<Option<Version>, Fault> {
        self.read_value(CLUSTER, CLUSTER_VERSION, |text| str::from_utf8(text).ok()?.parse().ok())
    }

    /// Reads the timeline. It is unknown if the file has none.
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged.
    pub fn timeline(&self) -> Result<Timeline, Fault> {
        Ok(self.read_value(TIMELINE, tables::TIMELINE, timeline::parse)?.unwrap_or_default())
    }

    /// Reads the [safe revision](safe_revision), if the file records one.
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged.
    pub fn safe_revision(&self) -> Result<Option<SafeRevision>, Fault> {
        let Some(record) = (self.bucket)(safe_revision::BUCKET)?.next() else { return Ok(None) };
        let (key, value) = record?;
        let malformed = || self.damaged(safe_revision::BUCKET, &key, "it is malformed");
        SafeRevision::from_record(&key, &value).map(Some).ok_or_else(malformed)
    }

    /// Reads the current and removed members.
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged.
    pub fn members(&self) -> Result<Members, Fault> {
        let mut members = Members::default();
        for record in (self.bucket)(MEMBERS)? {
            let (key, value) = record?;
            let member: Member = serde_json::from_slice(&value)
                .map_err(|error| self.damaged(MEMBERS, &key, error))?;
            members.current.insert(NodeId(member.id), member);
        }
        for record in (self.bucket)(MEMBERS_REMOVED)? {
            let (key, _) = record?;
            let malformed = || self.damaged(MEMBERS_REMOVED, &key, "it is not a member's id");
            members.removed.insert(tables::read_member_key(&key).ok_or_else(malformed)?);
        }
        let learners = self.read_value(META, CONF_STATE, |json| {
            let state: serde_json::Value = serde_json::from_slice(json).ok()?;
            let learners = state["learners"].as_array().into_iter().flatten();
            learners.map(serde_json::Value::as_u64).collect::<Option<Vec<_>>>()
        })?;
        Ok(members.with_learners(&learners.unwrap_or_default()))
    }
}

/// Replaces the content of `destination` with the keys, leases, users, roles, alarms, limits and v2
/// store of a file. The new state has no members until [`set_members`] is called. `scratch` must be
/// empty, and can be deleted afterwards.
///
/// # Errors
///
/// Fails if either engine does, or if the file has an unusable record.
pub fn load(
    file: &DatabaseFile<'_>,
    scratch: &dyn Backend,
    destination: &dyn Backend,
) -> Result<(), Fault> {
    let mut loader = DatabaseLoader::new(file, scratch, LoadTarget::EtcddOnly)?;
    for record in (file.bucket)(V2)? {
        let (number, record) = record?;
        let malformed = || file.damaged(V2, &number, "it is malformed");
        let (key, value) = split_v2(&record).ok_or_else(malformed)?;
        loader.batch.tables_mut().put(v2store::TABLE, key.to_vec(), value.to_vec());
        loader.count_and_flush(record.len())?;
    }
    if let Some(registry) =
        file.read_value(REGISTRY, tables::REGISTRY, |bytes| Registry::decode(bytes).ok())?
    {
        loader.batch.tables_mut().put(tables::CLUSTER, tables::REGISTRY, registry.encode_to_vec());
    }
    destination.replace(&mut loader)?;
    set_timeline(destination, &file.timeline()?)?;
    load_limits(file, destination)
}

/// Adds a file's limits to an engine that already has its keys, and computes the usage of each
/// prefix quota. [`load()`] includes this step.
///
/// # Errors
///
/// Fails if the storage engine does, or if the limits are invalid.
pub fn load_limits(file: &DatabaseFile<'_>, destination: &dyn Backend) -> Result<(), Fault> {
    let Some(list) = file.read_value(LIMITS, RECORD_KEY, LimitList::from_record)? else {
        return Ok(());
    };
    let mut batch = Group::new(&KeyView::open(destination.view())?, Heads::new());
    let mut limits = Limits::default();
    let quotas = list.quotas.into_iter().map(LimitChange::SetQuota);
    for change in quotas.chain(list.users.into_iter().map(LimitChange::SetUserLimit)) {
        if limits.change(change, &mut batch)?.is_err() {
            return Err(file.damaged(LIMITS, RECORD_KEY, "it has too many or too long names"));
        }
    }
    destination.write(batch.finish().0)
}

/// Splits a record of the [`V2`] bucket into its key and value.
fn split_v2(record: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = record.split_first_chunk()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    rest.split_at_checked(length).filter(|_| (1..=backend::KEY_BYTES_MAX).contains(&length))
}

/// Sets the members and the applied position of a state that was just [loaded](load).
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn set_members(
    destination: &dyn Backend,
    members: &Members,
    applied: Position,
) -> Result<(), Fault> {
    let mut overlay = Overlay::new(destination.view());
    members.store(&mut overlay);
    overlay.put(tables::META, tables::APPLIED, tables::encode_position(applied));
    overlay.put(tables::CLUSTER, tables::CLUSTER_VERSION, LOADED_VERSION.to_string().into_bytes());
    destination.write(overlay.into_batch())
}

/// Returns the revision of the state in an engine.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn stored_revision(backend: &dyn Backend) -> Result<Revision, Fault> {
    Ok(KeyView::open(backend.view())?.revision())
}

/// Sets the timeline of a state that was just [loaded](load), unless `timeline` is unknown.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn set_timeline(backend: &dyn Backend, timeline: &Timeline) -> Result<(), Fault> {
    if timeline.is_unknown() {
        return Ok(());
    }
    let mut overlay = Overlay::new(backend.view());
    overlay.put(tables::CLUSTER, tables::TIMELINE, timeline.to_string().into_bytes());
    backend.write(overlay.into_batch())
}

/// Raises the revision by `amount`, and schedules the compaction of all older revisions. Returns
/// the new revision, or `None` if it would be too large.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn bump_revision(backend: &dyn Backend, amount: u64) -> Result<Option<Revision>, Fault> {
    let snapshot = KeyView::open(backend.view())?;
    let new_revision = Revision(snapshot.revision().0.saturating_add_unsigned(amount));
    if new_revision > RevisionKey::MAIN_MAX {
        return Ok(None);
    }
    let mut batch = Group::new(&snapshot, Heads::new());
    batch.set_compacted(new_revision, snapshot.store().finished);
    backend.write(batch.finish().0)?;
    Ok(Some(new_revision))
}

/// The kind of cluster for which a file is loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoadTarget {
    /// All members run etcdd, load the same data, and start below [`Level::IMPORTED`].
    EtcddOnly,
    /// Other members run etcd, so the state must behave exactly like theirs.
    Mixed,
}

/// Yields the records for the new engine: first the key versions, and then all tables of the
/// scratch engine.
pub(super) struct DatabaseLoader<'a, 'f> {
    target: LoadTarget,
    file: &'a DatabaseFile<'f>,
    scratch: &'a dyn Backend,
    batch: Group,
    batch_bytes: usize,
    versions: BucketRecords<'f>,
    /// The revision key of the previous version, to check the order.
    previous_key: RevisionKey,
    /// The contents of the scratch engine. `None` until all versions have been read.
    sorted: Option<StateExport>,
}

impl<'a, 'f> DatabaseLoader<'a, 'f> {
    /// Starts loading. Buckets that map directly to a table are copied to the scratch engine at
    /// once.
    pub(super) fn new(
        file: &'a DatabaseFile<'f>,
        scratch: &'a dyn Backend,
        target: LoadTarget,
    ) -> Result<Self, Fault> {
        let mut loader = Self {
            target,
            file,
            scratch,
            batch: Group::new(&KeyView::open(scratch.view())?, Heads::new()),
            batch_bytes: 0,
            versions: (file.bucket)(KEY)?,
            previous_key: RevisionKey::default(),
            sorted: None,
        };
        for (name, source) in BUCKETS {
            let BucketSource::Table(table) = source else { continue };
            for record in (file.bucket)(name)? {
                let (key, value) = record?;
                if target == LoadTarget::Mixed && is_first_auth_revision(table, &key, &value) {
                    continue;
                }
                let bytes = key.len() + value.len();
                loader.batch.tables_mut().put(table, key.to_vec(), value.to_vec());
                loader.count_and_flush(bytes)?;
            }
        }
        Ok(loader)
    }

    /// Returns the scratch tables, including all records added so far.
    pub(super) fn tables(&self) -> &Overlay {
        self.batch.tables()
    }

    /// Returns the next key version, and adds its index records to the scratch engine.
    fn next_version(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        while let Some((etcd_key, value)) = self.versions.next().transpose()? {
            self.count_and_flush(value.len())?;
            let stored = self.file.parse_version(&etcd_key, value)?;
            // The versions must be in strictly ascending revision order.
            if mem::replace(&mut self.previous_key, stored.at) >= stored.at {
                return Err(self.file.damaged(
                    KEY,
                    &etcd_key,
                    "its position is not after the last",
                ));
            }
            let is_mixed = self.target == LoadTarget::Mixed;
            if is_mixed && stored.record.is_none() {
                return Err(self.file.incompatible(BUMPED_REVISION_ERROR));
            }
            let key = stored.record.as_ref().map(mvcc::Record::key).unwrap_or_default();
            let Some(inserted) = self.batch.insert(&stored)? else { continue };
            let live = stored.record.filter(|_| !stored.tombstone);
            let mut lease = live.map_or(LeaseId::NONE, |record| record.meta.lease);
            if is_mixed && lease != LeaseId::NONE && !tables::lease_exists(self.tables(), lease)? {
                lease = LeaseId::NONE;
            }
            move_attachment(self.batch.tables_mut(), &key, inserted.former_lease, lease);
            return Ok(Some(inserted.version));
        }
        Ok(None)
    }

    /// Counts a record of `bytes` bytes, and flushes the batch if it is full.
    fn count_and_flush(&mut self, bytes: usize) -> Result<(), Fault> {
        self.batch_bytes += RECORD_OVERHEAD + bytes;
        if self.batch_bytes < BATCH_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<(), Fault> {
        let scratch = self.scratch;
        let store = Arc::new(self.batch.store().clone());
        let new_batch =
            || Group::new(&KeyView::new(scratch.view(), Arc::clone(&store)), Heads::new());
        scratch.write(mem::replace(&mut self.batch, new_batch()).finish().0)?;
        // Start the next batch again, because it needs a view that contains the batch just written.
        self.batch = new_batch();
        self.batch_bytes = 0;
        Ok(())
    }
}

impl Records for DatabaseLoader<'_, '_> {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        if let Some(sorted) = &mut self.sorted {
            return sorted.next();
        }
        if let Some(version) = self.next_version()? {
            return Ok(Some(version));
        }
        let CompactionRevisions { scheduled, finished } = self.file.compactions()?;
        self.batch.set_compacted(scheduled, finished);
        self.flush()?;
        self.sorted.insert(StateExport::of_view(self.scratch.view())).next()
    }
}

/// Compares the keys, leases, users, roles, alarms, limits and v2 store of a state with those of a
/// file, record by record. Returns the number of records.
///
/// # Errors
///
/// Fails if the engine or the file cannot be read, or at the first record that differs.
pub fn compare(published: &Published, file: &DatabaseFile<'_>) -> Result<u64, Fault> {
    let mut count = 0;
    for (name, source) in BUCKETS {
        if matches!(source, BucketSource::Computed(_)) {
            continue;
        }
        let mismatch = |key: &[u8]| file.damaged(name, key, "it differs from its copy");
        let is_optional = |key: &[u8], value: &[u8]| match source {
            BucketSource::Table(table) => is_first_auth_revision(table, key, value),
            // The keyspace does not store the empty record that `--bump-revision` leaves.
            BucketSource::Versions => value.is_empty(),
            BucketSource::Limits
            | BucketSource::Registry
            | BucketSource::V2
            | BucketSource::Computed(_) => false,
        };
        let mut file_records = (file.bucket)(name)?
            .filter(|record| !matches!(record, Ok((key, value)) if is_optional(key, value)));
        source.for_each_record(published, &mut |key, value| {
            count += 1;
            if is_optional(key, value) {
                return Ok(());
            }
            match file_records.next().transpose()? {
                Some(record) if record.0 == key && record.1 == value => Ok(()),
                _ => Err(mismatch(key)),
            }
        })??;
        if let Some((key, _)) = file_records.next().transpose()? {
            return Err(mismatch(&key));
        }
    }
    Ok(count)
}

/// Like [`compare`], for a state that was loaded for a mixed cluster.
///
/// etcd keeps etcdd's own buckets if it was restored from an etcdd snapshot. It ignores them, so a
/// member of a mixed cluster does not load them either, and they are not compared.
///
/// # Errors
///
/// Same as [`compare`].
pub fn compare_mixed(published: &Published, file: &DatabaseFile<'_>) -> Result<u64, Fault> {
    let bucket = Box::new(|name: &str| -> Result<BucketRecords<'_>, Fault> {
        match name {
            LIMITS | REGISTRY | V2 => Ok(Box::new(core::iter::empty())),
            _ => (file.bucket)(name),
        }
    });
    compare(published, &DatabaseFile { name: file.name.clone(), bucket })
}
