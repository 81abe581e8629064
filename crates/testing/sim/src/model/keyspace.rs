//! The keyspace of the reference model: every version of every key, in a map.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::mvccpb::{self, KeyValue};
use state::Refusal;

use super::RevisionRange;

/// Every version of every key. A record with version 0 is a tombstone, as in etcd's events.
#[derive(Debug)]
pub(crate) struct Keyspace {
    versions: BTreeMap<Bytes, Vec<KeyValue>>,
    revision: i64,
    compacted: i64,
    /// The changes of each revision, from 2 on.
    changes: Vec<Vec<KeyChange>>,
    /// The changes of the current command.
    pending: Vec<KeyChange>,
}

/// One change of one key.
#[derive(Clone, Debug)]
pub(crate) struct KeyChange {
    pub(crate) key: Bytes,
    pub(crate) is_delete: bool,
    /// The event as watchers receive it, without the previous value.
    pub(crate) event: Bytes,
    /// The key's record before the revision.
    pub(crate) before: Option<KeyValue>,
}

impl Default for Keyspace {
    fn default() -> Self {
        Self {
            versions: BTreeMap::new(),
            // etcd's keyspace starts with the same two values.
            revision: 1,
            compacted: -1,
            changes: Vec::new(),
            pending: Vec::new(),
        }
    }
}

impl Keyspace {
    /// Returns the range of readable revisions.
    pub(crate) fn revisions(&self) -> RevisionRange {
        RevisionRange { newest: self.revision, compacted: self.compacted }
    }

    /// Returns the current revision, including the changes of the command in progress.
    pub(crate) fn newest(&self) -> i64 {
        self.revision + i64::from(!self.pending.is_empty())
    }

    /// The changes of a revision; none if the revision does not exist.
    pub(crate) fn changes(&self, revision: i64) -> &[KeyChange] {
        let nth = usize::try_from(revision - 2).unwrap_or(usize::MAX);
        self.changes.get(nth).map_or(&[], Vec::as_slice)
    }

    /// The key's current record.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&KeyValue> {
        self.get_at(key, i64::MAX)
    }

    /// The key's record at a revision.
    pub(crate) fn get_at(&self, key: &[u8], at: i64) -> Option<&KeyValue> {
        version_at(self.versions.get(key)?, at)
    }

    /// The records of all keys in an interval that existed at a revision, in the order of the keys.
    pub(crate) fn live_records(
        &self,
        start: &[u8],
        end: &[u8],
        at: i64,
    ) -> impl Iterator<Item = &KeyValue> {
        let keys = self.versions.iter().filter(move |(key, _)| in_range(key, start, end));
        keys.filter_map(move |(_, versions)| version_at(versions, at))
    }

    pub(crate) fn put(&mut self, key: &Bytes, value: Bytes, lease: i64) {
        let mod_revision = self.revision + 1;
        let (create_revision, version) = match self.get(key) {
            Some(before) => (before.create_revision, before.version + 1),
            None => (mod_revision, 1),
        };
        let key = key.clone();
        self.write(KeyValue { key, create_revision, mod_revision, version, value, lease });
    }

    pub(crate) fn delete(&mut self, key: &Bytes) {
        let key = key.clone();
        let mod_revision = self.revision + 1;
        self.write(KeyValue { key, mod_revision, ..KeyValue::default() });
    }

    pub(crate) fn compact(&mut self, to: i64) -> Result<(), Refusal> {
        if to <= self.compacted {
            return Err(Refusal::Compacted);
        }
        if to > self.revision {
            return Err(Refusal::Future);
        }
        self.compacted = to;
        Ok(())
    }

    /// Finishes the current command. If it has changed anything, this creates a revision.
    pub(crate) fn commit(&mut self) {
        if !self.pending.is_empty() {
            self.revision += 1;
            self.changes.push(std::mem::take(&mut self.pending));
        }
    }

    fn write(&mut self, version: KeyValue) {
        let is_delete = version.version == 0;
        let event = mvccpb::Event {
            r#type: i32::from(is_delete),
            kv: Some(version.clone()),
            prev_kv: None,
        };
        self.pending.push(KeyChange {
            key: version.key.clone(),
            is_delete,
            event: event.encode_to_vec().into(),
            before: self.get_at(&version.key, self.revision).cloned(),
        });
        self.versions.entry(version.key.clone()).or_default().push(version);
    }
}

fn version_at(versions: &[KeyValue], at: i64) -> Option<&KeyValue> {
    let newest = versions.iter().rev().find(|version| version.mod_revision <= at);
    newest.filter(|version| version.version > 0)
}

/// Returns whether a key is in a range, with etcd's conventions for `range_end`.
pub(crate) fn in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}
