//! Reading keys and intervals, at the newest revision and at older ones.

use alloc::vec::Vec;
use core::mem;
use core::ops::{Bound, ControlFlow};

use backend::{Bounds, Direction, Fault, Projection, Step, View};
use bytes::Bytes;
use units::{LeaseId, Revision};

use crate::arena::Arena;
use crate::folded::Unfolded;
use crate::heads::Heads;
use crate::interval::Interval;
use crate::read_ahead::{ReadAheadBuffer, missing_version};
use crate::record::{Meta, Record};
use crate::revision::{REVISION_KEY_BYTES, RevisionKey};
use crate::store::Store;
use crate::tables::scan;
use crate::tables::{
    HEADS, HISTORY, InlineRecord, KeyHead, REVISIONS, StoredVersion, history_key, history_revision,
    history_value, read_head, record,
};

/// Reads one state of the keyspace: that of a snapshot, or the state in the middle of a command.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) store: &'a Store,
    /// The revision of the heads. Once the current command has changed something, this is the
    /// store's revision plus one.
    newest: Revision,
    /// The writer's cache of heads.
    heads: Option<&'a Heads>,
}

/// How to scan an interval.
#[derive(Clone, Copy, Debug)]
pub struct Walk {
    /// The order of keys.
    pub order: Direction,
    /// What the visitor needs. With [`Projection::Keys`] records may lack their value, and reading
    /// them costs less.
    pub projection: Projection,
    /// The number of records that the visitor is expected to read. The scan reads no more than that
    /// ahead, but continues for as long as the visitor does.
    pub ahead: usize,
}

/// Why a revision cannot be read or compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The revision has been compacted.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is higher than the newest.
    #[error("required revision is a future revision")]
    Future,
}

/// A record that a scan passes to its visitor.
pub struct ScannedRecord<'a> {
    /// The fields of the record.
    pub meta: Meta,
    encoded: RecordBytes<'a>,
}

enum RecordBytes<'a> {
    Borrowed(&'a [u8]),
    Shared(Bytes),
    /// The record without its value, and the length of the whole one; 0 if that is unknown.
    WithoutValue(&'a [u8], u64),
}

/// A version that a put or a deletion has superseded, without its value. [`Reader::record`] reads
/// the whole record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupersededVersion {
    /// The key.
    pub key: Bytes,
    /// The position of the version.
    pub at: RevisionKey,
    /// The lease that the key was attached to, or [`LeaseId::NONE`].
    pub lease: LeaseId,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(view: &'a dyn View, store: &'a Store, newest: Revision) -> Self {
        debug_assert!(
            newest == store.revision || newest == store.revision.next(),
            "a reader at revision {newest} has a store at {}",
            store.revision
        );
        Self { view, store, newest, heads: None }
    }

    /// Uses a cache of heads.
    pub(crate) fn with_heads(self, heads: &'a Heads) -> Self {
        Self { heads: Some(heads), ..self }
    }

    /// The revision that is read by default. Once the current command has changed something, this
    /// is the revision that it makes.
    #[must_use]
    pub fn newest(&self) -> Revision {
        self.newest
    }

    /// Reads below this revision are refused; −1 if nothing was ever compacted.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.store.compacted
    }

    /// Translates the revision in a request: 0 and negative numbers mean the newest.
    ///
    /// # Errors
    ///
    /// The revision does not exist yet, or is compacted.
    pub fn resolve(&self, requested: Revision) -> Result<Revision, Refused> {
        if requested.0 <= 0 {
            return Ok(self.newest);
        }
        if requested > self.newest {
            return Err(Refused::Future);
        }
        if requested < self.store.compacted { Err(Refused::Compacted) } else { Ok(requested) }
    }

    /// Reads a key at a [resolved](Self::resolve) revision.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn get(&self, key: &[u8], at: Revision) -> Result<Option<Record>, Fault> {
        let (head, inline) = match self.cached_head(key) {
            Some(head) => (head, None),
            None => {
                let Some(value) = Unfolded(self.view).get(HEADS, key)? else {
                    return Ok(None);
                };
                let (head, inline) = read_head(&value)?;
                let record = |inline: InlineRecord<'_>| Record {
                    bytes: inline.shared_record(&value),
                    meta: inline.meta,
                };
                (head, inline.map(record))
            }
        };
        if head.at.main > at {
            return self.read_past(key, at);
        }
        match inline {
            Some(record) => Ok(Some(record)),
            // The head is short, or it comes from the cache, which holds no values.
            None if head.is_live() => self.version(head.at).map(Some),
            None => Ok(None),
        }
    }

    /// The fields of the key's newest record besides key and value.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Fault> {
        let Some(KeyHead { at, live: Some(fields), .. }) = self.head(key)? else {
            return Ok(None);
        };
        let revisions = (fields.create, at.main);
        Ok(Some(Meta::without_bytes(revisions, fields.version, fields.lease)))
    }

    /// Passes the records of an interval at a [resolved](Self::resolve) revision to the visitor, in
    /// the order of keys, until the visitor breaks.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn scan(
        &self,
        keys: &Interval,
        at: Revision,
        walk: Walk,
        visit: &mut dyn FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let occupied =
            (at >= self.newest).then(|| self.store.fences.occupied_ranges(keys)).flatten();
        let Some(mut ranges) = occupied else {
            return self.scan_bounds(keys.bounds(), at, walk, visit);
        };
        if walk.order == Direction::Descending {
            ranges.reverse();
        }
        let mut flow = ControlFlow::Continue(());
        for bounds in ranges {
            self.scan_bounds(bounds, at, walk, &mut |record| {
                flow = visit(record);
                flow
            })?;
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_bounds(
        &self,
        bounds: Bounds<'_>,
        at: Revision,
        walk: Walk,
        visit: &mut dyn FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        if walk.projection == Projection::Keys {
            return self.scan_keys(bounds, at, walk.order, visit);
        }
        let mut read_ahead = ReadAheadBuffer::new(*self, walk.ahead);
        let mut flow = ControlFlow::Continue(());
        let how = (walk.order, Projection::Records);
        scan(self.view, HEADS, bounds, how, &mut |key, value| {
            let (head, inline) = read_head(value)?;
            if head.at.main > at {
                if let Some((position, false)) = self.find_in_history(key, at)? {
                    read_ahead.push_unfetched(position);
                }
            } else if let Some(InlineRecord { record, meta, .. }) = inline {
                // The visitor gets the record without a copy, unless earlier ones still wait.
                if read_ahead.is_empty() {
                    read_ahead.count_unbuffered();
                    flow = visit(ScannedRecord { meta, encoded: RecordBytes::Borrowed(record) });
                } else {
                    read_ahead.push_loaded(head.at, record);
                }
            } else if head.is_live() {
                read_ahead.push_unfetched(head.at);
            }
            if read_ahead.is_full() {
                flow = read_ahead.flush(visit)?;
            }
            Ok(if flow.is_break() { Step::Stop } else { Step::Next })
        })?;
        // The last records still wait if the stretch was not full.
        if flow.is_continue() {
            _ = read_ahead.flush(visit)?;
        }
        Ok(())
    }

    /// Like [`scan`](Self::scan), but the records may lack their value.
    fn scan_keys(
        &self,
        bounds: Bounds<'_>,
        at: Revision,
        order: Direction,
        visit: &mut dyn FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let mut buffer = Vec::new();
        scan(self.view, HEADS, bounds, (order, Projection::Records), &mut |key, value| {
            let (head, inline) = read_head(value)?;
            let flow = if head.at.main > at {
                self.read_past(key, at)?.map(|record| visit(ScannedRecord::from(record)))
            } else if let Some(InlineRecord { record, meta, .. }) = inline {
                Some(visit(ScannedRecord { meta, encoded: RecordBytes::Borrowed(record) }))
            } else if let Some(fields) = head.live {
                buffer.clear();
                fields.without_value(key, head.at.main).write(&mut buffer);
                let meta = Meta::read(&buffer).expect("it was just written");
                Some(visit(ScannedRecord {
                    meta,
                    encoded: RecordBytes::WithoutValue(&buffer, head.bytes),
                }))
            } else {
                None
            };
            Ok(if flow.is_some_and(|flow| flow.is_break()) { Step::Stop } else { Step::Next })
        })
    }

    /// Reads the whole record of a superseded version.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn record(&self, superseded: &SupersededVersion) -> Result<Record, Fault> {
        self.version(superseded.at)
    }

    /// The key's head.
    pub(crate) fn head(&self, key: &[u8]) -> Result<Option<KeyHead>, Fault> {
        if let Some(head) = self.cached_head(key) {
            return Ok(Some(head));
        }
        Unfolded(self.view).get(HEADS, key)?.map(|value| KeyHead::read(&value)).transpose()
    }

    fn cached_head(&self, key: &[u8]) -> Option<KeyHead> {
        self.heads.and_then(|heads| heads.find(key))
    }

    /// Reads the key at a revision that is older than its head.
    fn read_past(&self, key: &[u8], at: Revision) -> Result<Option<Record>, Fault> {
        match self.find_in_history(key, at)? {
            Some((position, false)) => self.version(position).map(Some),
            Some((_, true)) | None => Ok(None),
        }
    }

    /// Whether the key existed at a revision that is older than its head.
    pub(crate) fn existed_at(&self, key: &[u8], at: Revision) -> Result<bool, Fault> {
        Ok(matches!(self.find_in_history(key, at)?, Some((_, false))))
    }

    /// The key's newest superseded version up to a revision, and whether it is a tombstone.
    fn find_in_history(
        &self,
        key: &[u8],
        at: Revision,
    ) -> Result<Option<(RevisionKey, bool)>, Fault> {
        let first = history_key(key, RevisionKey::last(at));
        let mut last = first.clone();
        let revision = last.len() - REVISION_KEY_BYTES;
        // Revisions are inverted in these keys, so the highest bytes stand for the oldest version.
        last[revision..].fill(u8::MAX);
        let bounds = (Bound::Included(&first[..]), Bound::Included(&last[..]));
        let mut found = None;
        // The versions of a key are sorted from new to old, so the first one is the one to find.
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, HISTORY, bounds, how, &mut |key, value| {
            found = Some((history_revision(key)?, history_value(true) == value));
            Ok(Step::Stop)
        })?;
        Ok(found)
    }

    /// Reads a version that must exist.
    pub(crate) fn version(&self, at: RevisionKey) -> Result<Record, Fault> {
        let value = self.view.get(REVISIONS, &at.encode())?.ok_or_else(|| missing_version(at))?;
        let version = StoredVersion::read(&value)?;
        record(REVISIONS, version.shared_record(&value))
    }
}

impl ScannedRecord<'_> {
    /// The encoded `KeyValue`.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        match &self.encoded {
            RecordBytes::Borrowed(bytes) | RecordBytes::WithoutValue(bytes, _) => bytes,
            RecordBytes::Shared(bytes) => bytes,
        }
    }

    /// The length of the encoded `KeyValue` with its value, even if the scan did not read that.
    /// `None` for a head of format 1 that lacks the value.
    #[must_use]
    pub fn whole_length(&self) -> Option<usize> {
        match self.encoded {
            RecordBytes::WithoutValue(_, length) => {
                usize::try_from(length).ok().filter(|length| *length > 0)
            }
            RecordBytes::Borrowed(_) | RecordBytes::Shared(_) => Some(self.bytes().len()),
        }
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.meta.key(self.bytes())
    }

    /// The value; empty if the scan did not read it.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        self.meta.value(self.bytes())
    }

    /// The record without value and lease: etcd's answer to a request for keys only.
    #[must_use]
    pub fn key_only(&self) -> &[u8] {
        self.meta.key_only(self.bytes())
    }

    /// The encoded `KeyValue` if it can be kept without a copy.
    #[must_use]
    pub fn shared(&self) -> Option<&Bytes> {
        match &self.encoded {
            RecordBytes::Borrowed(_) | RecordBytes::WithoutValue(..) => None,
            RecordBytes::Shared(bytes) => Some(bytes),
        }
    }

    /// Converts this into a record that can be kept, copied into the arena if necessary.
    #[must_use]
    pub fn record(mut self, arena: &mut Arena) -> Record {
        let meta = mem::take(&mut self.meta);
        let bytes = match self.encoded {
            RecordBytes::Borrowed(bytes) | RecordBytes::WithoutValue(bytes, _) => arena.keep(bytes),
            RecordBytes::Shared(bytes) => bytes,
        };
        Record { bytes, meta }
    }
}

impl From<Record> for ScannedRecord<'_> {
    fn from(record: Record) -> Self {
        Self { meta: record.meta, encoded: RecordBytes::Shared(record.bytes) }
    }
}
