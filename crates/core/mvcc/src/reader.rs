//! The read path: gets and range scans, at the newest revision or an older one.
//!
//! A read starts at the key's [head](crate), which may contain the newest version inline. Older
//! versions are found through the `history` table. See `tables.rs` for the layout.

use alloc::vec::Vec;
use core::mem;
use core::ops::ControlFlow;

use backend::{Bounds, Direction, Fault, Projection, Step, View};
use bytes::Bytes;
use units::{LeaseId, Revision};

use crate::arena::Arena;
use crate::folded::Unfolded;
use crate::heads::Heads;
use crate::history::HistoryLookups;
use crate::interval::Interval;
use crate::read_ahead::{ReadAheadBuffer, missing_version};
use crate::record::{Meta, Record};
use crate::revision::RevisionKey;
use crate::store::Store;
use crate::tables::scan;
use crate::tables::{HEADS, InlineRecord, KeyHead, REVISIONS, StoredVersion, read_head, record};

/// Reads one state of the keyspace: that of a view, or the state in the middle of a command.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) store: &'a Store,
    /// The revision that the heads reflect. After the current command's first change, this is the
    /// store's revision plus one.
    newest: Revision,
    /// The writer's head cache.
    head_cache: Option<&'a Heads>,
}

/// Options for a range scan.
#[derive(Clone, Copy, Debug)]
pub struct Walk {
    /// The key order.
    pub order: Direction,
    /// Whether the visitor needs values. With [`Projection::Keys`], records may lack their value
    /// and are cheaper to read.
    pub projection: Projection,
    /// The number of records that the visitor is expected to consume. This limits read-ahead only;
    /// the scan continues until the visitor stops it.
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
    /// The record without its value, and the full record's length (0 if unknown).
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
            "the reader's revision {newest} must be the store's revision {} or the next one",
            store.revision
        );
        Self { view, store, newest, head_cache: None }
    }

    /// Makes the reader consult the head cache first.
    pub(crate) fn with_heads(self, heads: &'a Heads) -> Self {
        Self { head_cache: Some(heads), ..self }
    }

    /// Returns the revision that is read by default. After the current command's first change, this
    /// is the revision that the command creates.
    #[must_use]
    pub fn newest(&self) -> Revision {
        self.newest
    }

    /// Returns the compacted revision, below which reads are refused, or −1 if there has been no
    /// compaction.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.store.compacted
    }

    /// Resolves the revision in a request: 0 and negative numbers mean the newest.
    ///
    /// # Errors
    ///
    /// Returns an error if the revision is in the future or is compacted.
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
    /// Fails if the engine reports a fault.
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
            return self.read_historical(key, at);
        }
        match inline {
            Some(record) => Ok(Some(record)),
            // The head has no inline record, or comes from the cache, which holds no values.
            None if head.is_live() => self.version(head.at).map(Some),
            None => Ok(None),
        }
    }

    /// Returns the revisions, version and lease of a key's newest record, or `None` if the key does
    /// not exist.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Fault> {
        let Some(KeyHead { at, live: Some(fields), .. }) = self.head(key)? else {
            return Ok(None);
        };
        let revisions = (fields.create, at.main);
        Ok(Some(Meta::without_bytes(revisions, fields.version, fields.lease)))
    }

    /// Visits the records of an interval at a [resolved](Self::resolve) revision in key order,
    /// until the visitor breaks.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn scan(
        &self,
        keys: &Interval,
        at: Revision,
        walk: Walk,
        visit: &mut dyn FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        // Skip the blocks of adjacent keys that have no live key. The per-block key counts
        // (`fences`) are valid only for the newest revision.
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
        let mut read_ahead = ReadAheadBuffer::new(*self, at, walk.ahead);
        let mut flow = ControlFlow::Continue(());
        let scan_mode = (walk.order, Projection::Records);
        scan(self.view, HEADS, bounds, scan_mode, &mut |key, value| {
            let (head, inline) = read_head(value)?;
            if head.at.main > at {
                read_ahead.push_superseded(key);
            } else if let Some(InlineRecord { record, meta, .. }) = inline {
                // Pass the record on without copying it, unless earlier records are still buffered.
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
        // Flush the records that are still buffered.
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
                self.read_historical(key, at)?.map(|record| visit(ScannedRecord::from(record)))
            } else if let Some(InlineRecord { record, meta, .. }) = inline {
                Some(visit(ScannedRecord { meta, encoded: RecordBytes::Borrowed(record) }))
            } else if let Some(fields) = head.live {
                buffer.clear();
                fields.without_value(key, head.at.main).write(&mut buffer);
                let meta = Meta::read(&buffer).expect("a record that was just encoded must parse");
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

    /// Reads the full record of a superseded version.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn record(&self, superseded: &SupersededVersion) -> Result<Record, Fault> {
        self.version(superseded.at)
    }

    /// Returns the key's head, from the cache or the engine.
    pub(crate) fn head(&self, key: &[u8]) -> Result<Option<KeyHead>, Fault> {
        if let Some(head) = self.cached_head(key) {
            return Ok(Some(head));
        }
        Unfolded(self.view).get(HEADS, key)?.map(|value| KeyHead::read(&value)).transpose()
    }

    fn cached_head(&self, key: &[u8]) -> Option<KeyHead> {
        self.head_cache.and_then(|heads| heads.find(key))
    }

    /// Reads the key at a revision that is older than its head.
    fn read_historical(&self, key: &[u8], at: Revision) -> Result<Option<Record>, Fault> {
        self.find_in_history(key, at)?.map(|position| self.version(position)).transpose()
    }

    /// Returns the position of the version that a key had at a revision that is older than its
    /// head, or `None` if the key did not exist then.
    pub(crate) fn find_in_history(
        &self,
        key: &[u8],
        at: Revision,
    ) -> Result<Option<RevisionKey>, Fault> {
        let mut lookup = HistoryLookups::new(at);
        lookup.push(key, 0);
        let mut found = None;
        lookup.run(self.view, |_, position| found = Some(position))?;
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
    /// Returns the encoded `KeyValue`.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        match &self.encoded {
            RecordBytes::Borrowed(bytes) | RecordBytes::WithoutValue(bytes, _) => bytes,
            RecordBytes::Shared(bytes) => bytes,
        }
    }

    /// Returns the length of the encoded `KeyValue` including its value, even if the scan did not
    /// read the value. Returns `None` if the length is unknown, because the head was written in the
    /// older on-disk format 1.
    #[must_use]
    pub fn whole_length(&self) -> Option<usize> {
        match self.encoded {
            RecordBytes::WithoutValue(_, length) => {
                usize::try_from(length).ok().filter(|length| *length > 0)
            }
            RecordBytes::Borrowed(_) | RecordBytes::Shared(_) => Some(self.bytes().len()),
        }
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.meta.key(self.bytes())
    }

    /// Returns the value, which is empty if the scan did not read it.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        self.meta.value(self.bytes())
    }

    /// Returns the record without its value and lease, as etcd returns it for `keys_only`.
    #[must_use]
    pub fn key_only(&self) -> &[u8] {
        self.meta.key_only(self.bytes())
    }

    /// Returns the encoded `KeyValue` if it is reference-counted, and can be retained without a
    /// copy.
    #[must_use]
    pub fn shared(&self) -> Option<&Bytes> {
        match &self.encoded {
            RecordBytes::Borrowed(_) | RecordBytes::WithoutValue(..) => None,
            RecordBytes::Shared(bytes) => Some(bytes),
        }
    }

    /// Converts this into an owned record, copying it into `arena` if it is borrowed.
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
