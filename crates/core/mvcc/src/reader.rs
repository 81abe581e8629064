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
use crate::record::{Meta, Record};
use crate::revision::{REVISION_KEY_BYTES, RevisionKey};
use crate::store::Store;
use crate::stretch::{Stretch, missing};
use crate::tables::scan;
use crate::tables::{
    HEADS, HISTORY, Head, REVISIONS, Version, Whole, history_key, history_revision, history_value,
    read_head, record,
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
    text: Text<'a>,
}

enum Text<'a> {
    Lent(&'a [u8]),
    Shared(Bytes),
    /// The record without its value, and the length of the whole one; 0 if that is unknown.
    Short(&'a [u8], u64),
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
    pub fn resolve(&self, asked: Revision) -> Result<Revision, Refused> {
        if asked.0 <= 0 {
            return Ok(self.newest);
        }
        if asked > self.newest {
            return Err(Refused::Future);
        }
        if asked < self.store.compacted { Err(Refused::Compacted) } else { Ok(asked) }
    }

    /// Reads a key at a [resolved](Self::resolve) revision.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn get(&self, key: &[u8], at: Revision) -> Result<Option<Record>, Fault> {
        let (head, whole) = match self.remembered(key) {
            Some(head) => (head, None),
            None => {
                let Some(value) = Unfolded(self.view).get(HEADS, key)? else {
                    return Ok(None);
                };
                let (head, whole) = read_head(&value)?;
                let record =
                    |whole: Whole<'_>| Record { bytes: whole.share(&value), meta: whole.meta };
                (head, whole.map(record))
            }
        };
        if head.at.main > at {
            return self.past(key, at);
        }
        match whole {
            Some(record) => Ok(Some(record)),
            // The head is short, or it comes from the cache, which holds no values.
            None if head.lives() => self.version(head.at).map(Some),
            None => Ok(None),
        }
    }

    /// The fields of the key's newest record besides key and value.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Fault> {
        let Some(Head { at, life: Some(life), .. }) = self.head(key)? else {
            return Ok(None);
        };
        let revisions = (life.create, at.main);
        Ok(Some(Meta::alone(revisions, life.version, life.lease)))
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
        let occupied = (at >= self.newest).then(|| self.store.fences.occupied(keys)).flatten();
        let Some(mut parts) = occupied else {
            return self.scan_part(keys.bounds(), at, walk, visit);
        };
        if walk.order == Direction::Descending {
            parts.reverse();
        }
        let mut flow = ControlFlow::Continue(());
        for bounds in parts {
            self.scan_part(bounds, at, walk, &mut |record| {
                flow = visit(record);
                flow
            })?;
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_part(
        &self,
        bounds: Bounds<'_>,
        at: Revision,
        walk: Walk,
        visit: &mut dyn FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        if walk.projection == Projection::Keys {
            return self.scan_keys(bounds, at, walk.order, visit);
        }
        let mut stretch = Stretch::new(*self, walk.ahead);
        let mut flow = ControlFlow::Continue(());
        let how = (walk.order, Projection::Records);
        scan(self.view, HEADS, bounds, how, &mut |key, value| {
            let (head, whole) = read_head(value)?;
            if head.at.main > at {
                if let Some((place, false)) = self.superseded(key, at)? {
                    stretch.wait(place);
                }
            } else if let Some(Whole { record, meta, .. }) = whole {
                // The visitor gets the record without a copy, unless earlier ones still wait.
                if stretch.is_empty() {
                    stretch.pass();
                    flow = visit(ScannedRecord { meta, text: Text::Lent(record) });
                } else {
                    stretch.hold(head.at, record);
                }
            } else if head.lives() {
                stretch.wait(head.at);
            }
            if stretch.is_full() {
                flow = stretch.show(visit)?;
            }
            Ok(if flow.is_break() { Step::Stop } else { Step::Next })
        })?;
        // The last records still wait if the stretch was not full.
        if flow.is_continue() {
            _ = stretch.show(visit)?;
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
        let mut short = Vec::new();
        scan(self.view, HEADS, bounds, (order, Projection::Records), &mut |key, value| {
            let (head, whole) = read_head(value)?;
            let flow = if head.at.main > at {
                self.past(key, at)?.map(|record| visit(ScannedRecord::from(record)))
            } else if let Some(Whole { record, meta, .. }) = whole {
                Some(visit(ScannedRecord { meta, text: Text::Lent(record) }))
            } else if let Some(life) = head.life {
                short.clear();
                life.without_value(key, head.at.main).write(&mut short);
                let meta = Meta::read(&short).expect("it was just written");
                Some(visit(ScannedRecord { meta, text: Text::Short(&short, head.bytes) }))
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
    pub fn record(&self, former: &SupersededVersion) -> Result<Record, Fault> {
        self.version(former.at)
    }

    /// The key's head.
    pub(crate) fn head(&self, key: &[u8]) -> Result<Option<Head>, Fault> {
        if let Some(head) = self.remembered(key) {
            return Ok(Some(head));
        }
        Unfolded(self.view).get(HEADS, key)?.map(|value| Head::read(&value)).transpose()
    }

    fn remembered(&self, key: &[u8]) -> Option<Head> {
        self.heads.and_then(|heads| heads.find(key))
    }

    /// Reads the key at a revision that is older than its head.
    fn past(&self, key: &[u8], at: Revision) -> Result<Option<Record>, Fault> {
        match self.superseded(key, at)? {
            Some((place, false)) => self.version(place).map(Some),
            Some((_, true)) | None => Ok(None),
        }
    }

    /// Whether the key existed at a revision that is older than its head.
    pub(crate) fn lived(&self, key: &[u8], at: Revision) -> Result<bool, Fault> {
        Ok(matches!(self.superseded(key, at)?, Some((_, false))))
    }

    /// The key's newest superseded version up to a revision, and whether it is a tombstone.
    fn superseded(&self, key: &[u8], at: Revision) -> Result<Option<(RevisionKey, bool)>, Fault> {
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
        let value = self.view.get(REVISIONS, &at.encode())?.ok_or_else(|| missing(at))?;
        let version = Version::read(&value)?;
        record(REVISIONS, version.share(&value))
    }
}

impl ScannedRecord<'_> {
    /// The encoded `KeyValue`.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        match &self.text {
            Text::Lent(bytes) | Text::Short(bytes, _) => bytes,
            Text::Shared(bytes) => bytes,
        }
    }

    /// The length of the encoded `KeyValue` with its value, even if the scan did not read that.
    /// `None` for a head of format 1 that lacks the value.
    #[must_use]
    pub fn whole_length(&self) -> Option<usize> {
        match self.text {
            Text::Short(_, length) => usize::try_from(length).ok().filter(|length| *length > 0),
            Text::Lent(_) | Text::Shared(_) => Some(self.bytes().len()),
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
        match &self.text {
            Text::Lent(_) | Text::Short(..) => None,
            Text::Shared(bytes) => Some(bytes),
        }
    }

    /// Converts this into a record that can be kept, copied into the arena if necessary.
    #[must_use]
    pub fn record(mut self, arena: &mut Arena) -> Record {
        let meta = mem::take(&mut self.meta);
        let bytes = match self.text {
            Text::Lent(bytes) | Text::Short(bytes, _) => arena.keep(bytes),
            Text::Shared(bytes) => bytes,
        };
        Record { bytes, meta }
    }
}

impl From<Record> for ScannedRecord<'_> {
    fn from(record: Record) -> Self {
        Self { meta: record.meta, text: Text::Shared(record.bytes) }
    }
}
