//! Exports and imports the keyspace in the format of the `key` bucket in etcd's bbolt database.
//!
//! An import writes through a [`Group`]. For each version, it also updates the key's head and the
//! fences.

use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::{LeaseId, Revision};

use crate::fences::HeadChange;
use crate::group::Group;
use crate::record::{KeyValue, Record};
use crate::revision::RevisionKey;
use crate::size;
use crate::store::KeyView;
use crate::tables::{
    COMPACT_FINISHED, COMPACT_SCHEDULED, CURRENT, HEADS, KEYSPACE, KeyHead, LiveFields,
    PLAIN_KEY_BYTES_MAX, REVISIONS, StoredVersion, corrupt_table, scan, write_deleted_head,
    write_head, write_version,
};
use crate::uncached::UncachedView;

/// A version in etcd's database file.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The main and sub revision.
    pub at: RevisionKey,
    /// Whether the version deletes its key.
    pub tombstone: bool,
    /// The `KeyValue`, or `None` for the empty record that etcd's `--bump-revision` writes to raise
    /// the revision.
    pub record: Option<Record>,
}

/// The result of [`Group::insert`].
#[derive(Debug)]
pub struct Inserted {
    /// The lease that the key was attached to before this version.
    pub former_lease: LeaseId,
    /// The table, key and value of the version. The caller must write this entry, because the
    /// group's batch does not contain it.
    pub version: (backend::Table, Bytes, Bytes),
}

impl Stored {
    /// Parses an entry of the `key` bucket.
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the entry is malformed.
    pub fn read(key: &[u8], value: Bytes) -> Result<Self, &'static str> {
        let (at, tombstone) = RevisionKey::of_etcd_key(key).ok_or("its key is not a revision")?;
        if value.is_empty() && !tombstone {
            return Ok(Self { at, tombstone, record: None });
        }
        let record = Record::read(value).ok_or("its KeyValue is malformed")?;
        if !tombstone && record.meta.modified != at.main {
            return Err("its KeyValue belongs to another revision");
        }
        Ok(Self { at, tombstone, record: Some(record) })
    }
}

impl KeyView {
    /// Visits all versions, oldest first, as entries of the `key` bucket.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn each_stored(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> Step) -> Result<(), Fault> {
        let full_range = (Bound::Unbounded, Bound::Unbounded);
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan(
            &UncachedView(self.view().clone()),
            REVISIONS,
            full_range,
            scan_mode,
            &mut |key, value| {
                let at = RevisionKey::decode(key)
                    .ok_or_else(|| corrupt_table(REVISIONS, "a key is not a revision"))?;
                let version = StoredVersion::read(value)?;
                let (key, length) = at.etcd_key(version.tombstone);
                Ok(visit(&key[..length], version.record()))
            },
        )
    }
}

impl Group {
    /// Imports a version at its original revision, which must be higher than all existing ones. A
    /// key's first imported version need not be its creation, because a compaction may have removed
    /// the earlier ones.
    ///
    /// The group's head cache must be empty. The resulting store is valid only for further imports;
    /// reopen the keyspace to read from it.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn insert(&mut self, stored: &Stored) -> Result<Option<Inserted>, Fault> {
        let Stored { at, tombstone, .. } = *stored;
        self.store.revision = self.store.revision.max(at.main);
        let Some(Record { bytes, meta }) = &stored.record else { return Ok(None) };
        let key = meta.key(bytes);
        self.store.has_long_keys |= key.len() > PLAIN_KEY_BYTES_MAX;
        let fields = LiveFields { create: meta.create, version: meta.version, lease: meta.lease };
        let record =
            KeyValue { value: meta.value(bytes), ..fields.without_value(key, meta.modified) };
        let head = self.reader().head(key)?;
        let live_head = head.filter(KeyHead::is_live);
        let (revision_key, version) =
            write_version(&mut self.arena, at, tombstone, live_head.as_ref(), &record);
        self.store.size += size::version_size(key.len(), record.len() as u64);
        let head_entry = if tombstone {
            write_deleted_head(&mut self.arena, key, at)
        } else {
            self.store.size += size::inline_copy_size(record.len() as u64);
            write_head(&mut self.arena, at, &record, self.store.fences.live_keys())
        };
        self.overlay.put_folded(HEADS, head_entry.0, head_entry.1);
        if let Some(head) = &head {
            self.supersede(key, head);
        }
        let head_change = match (head.map(|head| head.is_live()), tombstone) {
            (None, false) => Some(HeadChange::Created),
            (None, true) => Some(HeadChange::TombstoneImported),
            (Some(false), false) => Some(HeadChange::Recreated),
            (Some(true), true) => Some(HeadChange::Deleted),
            (Some(false), true) | (Some(true), false) => None,
        };
        if let Some(head_change) = head_change {
            self.store.fences.record_change(&self.overlay, key, head_change)?;
        }
        let previous_lease =
            head.and_then(|head| head.live).map_or(LeaseId::NONE, |fields| fields.lease);
        Ok(Some(Inserted {
            former_lease: previous_lease,
            version: (REVISIONS, revision_key, version),
        }))
    }

    /// Sets the revisions of the scheduled and the finished compaction; −1 means none. Also raises
    /// the current revision to at least the compacted one, because a compaction may have removed
    /// the newest versions.
    pub fn set_compacted(&mut self, scheduled: Revision, finished: Revision) {
        let store = &mut self.store;
        store.compacted = scheduled.max(finished);
        store.finished = finished;
        store.revision = store.revision.max(store.compacted);
        self.overlay.put(KEYSPACE, CURRENT, store.encode_revision());
        for (name, revision) in
            [(COMPACT_SCHEDULED, store.compacted), (COMPACT_FINISHED, store.finished)]
        {
            self.overlay.put(KEYSPACE, name, revision.0.to_be_bytes().to_vec());
        }
    }
}
