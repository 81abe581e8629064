//! Changes in the form in which watchers receive them.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::Revision;

use crate::reader::Reader;
use crate::record::{KeyValue, Meta, write_varint};
use crate::revision::RevisionKey;
use crate::tables::scan;
use crate::tables::{REVISIONS, Version, damaged};

/// Tags of `mvccpb.Event`.
const TYPE: u8 = 0x08;
const KV: u8 = 0x12;

/// The number of `DELETE`. The number of `PUT` is 0, so it is not written.
const TYPE_DELETE: u8 = 1;

/// All changes of one command: the events of one main revision, in the order in which the command
/// made them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The revision that the command made.
    pub revision: Revision,
    /// The events; never empty.
    pub events: Vec<Event>,
}

/// A revision with too many changes to keep their events in memory. They can be read from the
/// engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unlisted {
    /// The revision that the command made.
    pub revision: Revision,
    /// The lowest key that changed.
    pub lowest: Bytes,
    /// The highest key that changed.
    pub highest: Bytes,
}

/// Which changes to read from the engine. The limits are checked between revisions, because the
/// result contains whole ones.
pub struct Selection<'a> {
    /// Whether the change of a key at a revision is needed. Revisions are passed in order.
    pub wants: &'a mut dyn FnMut(Revision, &[u8]) -> bool,
    /// The memory of events after which to stop.
    pub kept_bytes_max: usize,
    /// The bytes of versions after which to stop, whether they are needed or not.
    pub read_bytes_max: usize,
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key that changed.
    pub key: Bytes,
    /// Whether the key was put or deleted.
    pub kind: EventKind,
    /// Whether this put created the key, so that a generation begins.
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
/// revision undone. [`Snapshot::previous`](crate::Snapshot::previous) reads it.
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
    /// The approximate memory that the event uses.
    #[must_use]
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.encoded.len() + self.previous.memory()
    }
}

impl Previous {
    /// The bytes of the copy that this contains.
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
    bytes.push(KV);
    write_varint(&mut bytes, record.len() as u64);
    bytes.extend_from_slice(record);
    bytes.into()
}

/// Encodes the event of a deletion. Its record holds the key and the revision.
pub(crate) fn encode_delete(record: &KeyValue<'_>) -> Bytes {
    let mut bytes = Vec::with_capacity(8 + record.len());
    bytes.extend_from_slice(&[TYPE, TYPE_DELETE, KV]);
    write_varint(&mut bytes, record.len() as u64);
    record.write(&mut bytes);
    bytes.into()
}

/// The key in an event that was encoded from this record, shared with the event's bytes.
pub(crate) fn key_of(encoded: &Bytes, record: &KeyValue<'_>) -> Bytes {
    encoded.slice_ref(&encoded[encoded.len() - record.len()..][record.key_place()])
}

impl Reader<'_> {
    /// See [`Snapshot::select`](crate::Snapshot::select).
    pub(crate) fn select(
        &self,
        from: Revision,
        to: Revision,
        Selection { wants, kept_bytes_max, read_bytes_max }: Selection<'_>,
    ) -> Result<(Vec<Arc<Changes>>, Revision), Fault> {
        let mut all: Vec<Changes> = Vec::new();
        let (mut kept, mut read, mut current, mut through) = (0, 0, from, to);
        let (from, to) = (RevisionKey::first(from).encode(), RevisionKey::last(to).encode());
        let bounds = (Bound::Included(&from[..]), Bound::Included(&to[..]));
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, how, &mut |key, value| {
            let at = RevisionKey::decode(key)
                .ok_or_else(|| damaged(REVISIONS, "a key is not a revision"))?;
            if at.main != current && (kept > kept_bytes_max || read > read_bytes_max) {
                through = current;
                return Ok(Step::Stop);
            }
            (current, read) = (at.main, read + key.len() + value.len());
            let version = Version::read(value)?;
            let meta = version.meta()?;
            if !wants(at.main, meta.key(version.record())) {
                return Ok(Step::Next);
            }
            if all.last().is_none_or(|last| last.revision != at.main) {
                all.push(Changes { revision: at.main, events: Vec::new() });
            }
            let mut event = read_event(at, &version, &meta);
            let events = &mut all.last_mut().expect("the revision has an element").events;
            let here = matches!(event.previous, Previous::At(before) if before.main == at.main);
            if (event.create || here)
                && let Some(first) = events.iter().find(|first| first.key == event.key)
            {
                // The same command changed the key before. `Previous` refers to the state before
                // the whole command, so it is that of the first change.
                event.previous = first.previous.clone();
            }
            kept += event.memory();
            events.push(event);
            Ok(Step::Next)
        })?;
        Ok((all.into_iter().map(Arc::new).collect(), through))
    }
}

fn read_event(at: RevisionKey, version: &Version<'_>, meta: &Meta) -> Event {
    let key = meta.key(version.record());
    let previous = version.previous.map_or(Previous::None, Previous::At);
    if version.tombstone {
        let record = KeyValue { key, modified: at.main, ..KeyValue::default() };
        let encoded = encode_delete(&record);
        let key = key_of(&encoded, &record);
        let kind = EventKind::Delete;
        return Event { key, kind, create: false, encoded, previous };
    }
    let encoded = encode_put(version.record());
    let tail = encoded.slice(encoded.len() - version.record().len()..);
    let key = tail.slice_ref(meta.key(&tail));
    let (kind, create) = (EventKind::Put, meta.version == 1);
    Event { key, kind, create, encoded, previous }
}
