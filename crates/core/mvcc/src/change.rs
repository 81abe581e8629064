//! Watch events: their types, their protobuf encoding, and reading past events from the storage
//! engine.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Bound, RangeInclusive};

use backend::{Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::Revision;

use crate::reader::Reader;
use crate::record::{KeyValue, Meta, write_varint};
use crate::revision::RevisionKey;
use crate::tables::scan;
use crate::tables::{REVISIONS, StoredVersion, corrupt_table};

/// Protobuf field tags of `mvccpb.Event`.
const TYPE_TAG: u8 = 0x08;
const KV_TAG: u8 = 0x12;

/// The enum value of `DELETE`. `PUT` is 0, which protobuf omits.
const TYPE_DELETE: u8 = 1;

/// The events of one revision, in the order in which its command made the changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The revision that the command created.
    pub revision: Revision,
    /// The events; never empty.
    pub events: Vec<Event>,
}

/// A summary of a revision that has too many changes to keep its events in memory. The events can
/// be read from the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeRevision {
    /// The revision that the command created.
    pub revision: Revision,
    /// The lowest key that changed.
    pub lowest: Bytes,
    /// The highest key that changed.
    pub highest: Bytes,
}

/// Selects which changes to read from the engine. The result never splits a revision.
pub struct Selection<'a> {
    /// Returns whether to include the change of a key at a revision. Called in revision order.
    pub wants: &'a mut dyn FnMut(Revision, &[u8]) -> bool,
    /// Stop after the revision in which the selected events exceed this many bytes of memory.
    pub kept_bytes_max: usize,
    /// Stop after the revision in which the scan exceeds this many bytes, selected or not.
    pub read_bytes_max: usize,
    /// The memory limit for the events of one revision. The result ends before a revision that
    /// exceeds it; use [`KeyView::each_change`](crate::KeyView::each_change) to read that one.
    pub revision_bytes_max: usize,
}

/// A stored change, borrowed from the engine during a scan.
pub struct StoredChange<'a> {
    at: RevisionKey,
    version: StoredVersion<'a>,
    meta: Meta,
    /// The size of the change's entry in the engine.
    bytes: usize,
}

/// A put or delete of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key that changed.
    pub key: Bytes,
    /// Whether the key was put or deleted.
    pub kind: EventKind,
    /// Whether this put created the key, which starts a new generation.
    pub create: bool,
    /// The encoded `mvccpb.Event`, without `prev_kv`.
    pub encoded: Bytes,
    /// The state of the key before the event's revision.
    pub previous: Previous,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key has a new value.
    Put,
    /// The key is deleted.
    Delete,
}

/// The state of a key before the revision that an event belongs to, with all changes of that
/// revision undone. [`KeyView::previous`](crate::KeyView::previous) reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Previous {
    /// The key did not exist.
    None,
    /// The key had this encoded `KeyValue`.
    Record(Bytes),
    /// The key had the version at this position, which a compaction may have removed.
    At(RevisionKey),
}

impl Event {
    /// Returns the event's approximate memory use in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.encoded.len() + self.previous.memory()
    }

    /// Returns whether an earlier change in `revision` may have touched the same key. This is
    /// always possible for a put that creates the key: it has no link to the key's previous
    /// tombstone, which may be in the same revision.
    pub(crate) fn may_repeat_key(&self, revision: Revision) -> bool {
        self.create || matches!(self.previous, Previous::At(before) if before.main == revision)
    }
}

impl StoredChange<'_> {
    /// Returns the change's main and sub revision.
    #[must_use]
    pub fn at(&self) -> RevisionKey {
        self.at
    }

    /// Returns the key that changed.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.meta.key(self.version.record())
    }

    /// Returns whether the key was put or deleted.
    #[must_use]
    pub fn kind(&self) -> EventKind {
        if self.version.tombstone { EventKind::Delete } else { EventKind::Put }
    }

    /// Copies the change into an [`Event`]. [`Event::previous`] is valid only after a call to
    /// [`KeyView::resolve_previous`](crate::KeyView::resolve_previous).
    #[must_use]
    pub fn event(&self) -> Event {
        decode_event(self.at, &self.version, &self.meta)
    }
}

impl Previous {
    /// Returns the size of the embedded record, or 0 if there is none.
    pub(crate) fn memory(&self) -> usize {
        match self {
            Self::Record(record) => record.len(),
            Self::None | Self::At(_) => 0,
        }
    }
}

/// Encodes the event of a put.
pub(crate) fn encode_put(record: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(6 + record.len());
    bytes.push(KV_TAG);
    write_varint(&mut bytes, record.len() as u64);
    bytes.extend_from_slice(record);
    bytes.into()
}

/// Encodes the event of a deletion. Its record holds the key and the revision.
pub(crate) fn encode_delete(record: &KeyValue<'_>) -> Bytes {
    let mut bytes = Vec::with_capacity(8 + record.len());
    bytes.extend_from_slice(&[TYPE_TAG, TYPE_DELETE, KV_TAG]);
    write_varint(&mut bytes, record.len() as u64);
    record.write(&mut bytes);
    bytes.into()
}

/// Returns the key as a zero-copy slice of `encoded`, an event that was encoded from `record`.
pub(crate) fn shared_key(encoded: &Bytes, record: &KeyValue<'_>) -> Bytes {
    encoded.slice_ref(&encoded[encoded.len() - record.len()..][record.key_range()])
}

impl Reader<'_> {
    /// See [`KeyView::select`](crate::KeyView::select).
    pub(crate) fn select(
        &self,
        from: Revision,
        to: Revision,
        Selection { wants, kept_bytes_max, read_bytes_max, revision_bytes_max }: Selection<'_>,
    ) -> Result<(Vec<Arc<Changes>>, Revision), Fault> {
        let mut selected: Vec<Changes> = Vec::new();
        let mut kept_bytes = 0;
        let mut read_bytes = 0;
        let mut current_revision = from;
        let mut complete_through = to;
        let mut kept_bytes_before = 0;
        let mut first_events = FirstEventIndex::default();
        self.each_change(RevisionKey::first(from)..=RevisionKey::last(to), &mut |change| {
            let revision = change.at.main;
            if revision != current_revision
                && (kept_bytes > kept_bytes_max || read_bytes > read_bytes_max)
            {
                complete_through = current_revision;
                return Step::Stop;
            }
            current_revision = revision;
            read_bytes += change.bytes;
            if !wants(revision, change.key()) {
                return Step::Next;
            }
            if selected.last().is_none_or(|last| last.revision != revision) {
                selected.push(Changes { revision, events: Vec::new() });
                kept_bytes_before = kept_bytes;
                first_events = FirstEventIndex::default();
            }
            let mut event = change.event();
            let events = &mut selected
                .last_mut()
                .expect("an entry for this revision was pushed above")
                .events;
            if event.may_repeat_key(revision)
                && let Some(first) = first_events.find(events, &event.key)
            {
                // The command has already changed this key. `Previous` describes the state before
                // the whole command, so take it from the first change.
                event.previous = first.previous.clone();
            }
            kept_bytes += event.memory();
            events.push(event);
            if kept_bytes - kept_bytes_before > revision_bytes_max {
                // The revision is too large for memory, so the result ends before it.
                selected.pop();
                complete_through = Revision(revision.0 - 1);
                return Step::Stop;
            }
            Step::Next
        })?;
        Ok((selected.into_iter().map(Arc::new).collect(), complete_through))
    }

    /// See [`KeyView::each_change`](crate::KeyView::each_change).
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn each_change(
        &self,
        positions: RangeInclusive<RevisionKey>,
        visit: &mut dyn FnMut(&StoredChange<'_>) -> Step,
    ) -> Result<(), Fault> {
        let from = positions.start().encode();
        let to = positions.end().encode();
        let bounds = (Bound::Included(&from[..]), Bound::Included(&to[..]));
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, scan_mode, &mut |key, value| {
            let at = RevisionKey::decode(key)
                .ok_or_else(|| corrupt_table(REVISIONS, "a key is not a revision"))?;
            let version = StoredVersion::read(value)?;
            let meta = version.meta()?;
            Ok(visit(&StoredChange { at, version, meta, bytes: key.len() + value.len() }))
        })
    }
}

/// Maps each key to its first event in a revision. The index is built lazily, because most
/// revisions need no lookup.
#[derive(Default)]
struct FirstEventIndex {
    positions: BTreeMap<Bytes, usize>,
    indexed_len: usize,
}

impl FirstEventIndex {
    /// Returns the first event for `key`. `events` may only have grown since the previous call.
    fn find<'a>(&mut self, events: &'a [Event], key: &[u8]) -> Option<&'a Event> {
        assert!(
            self.indexed_len <= events.len(),
            "the event list must not shrink: {} events are indexed, but it has {}",
            self.indexed_len,
            events.len()
        );
        for (position, event) in events.iter().enumerate().skip(self.indexed_len) {
            self.positions.entry(event.key.clone()).or_insert(position);
        }
        self.indexed_len = events.len();
        self.positions.get(key).map(|position| &events[*position])
    }
}

fn decode_event(at: RevisionKey, version: &StoredVersion<'_>, meta: &Meta) -> Event {
    let key = meta.key(version.record());
    let previous = version.previous.map_or(Previous::None, Previous::At);
    if version.tombstone {
        let record = KeyValue { key, modified: at.main, ..KeyValue::default() };
        let encoded = encode_delete(&record);
        let key = shared_key(&encoded, &record);
        let kind = EventKind::Delete;
        return Event { key, kind, create: false, encoded, previous };
    }
    let encoded = encode_put(version.record());
    let tail = encoded.slice(encoded.len() - version.record().len()..);
    let key = tail.slice_ref(meta.key(&tail));
    let kind = EventKind::Put;
    let create = meta.version == 1;
    Event { key, kind, create, encoded, previous }
}
