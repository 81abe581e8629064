//! Writing: the changes of a group of commands become one batch.

use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::{Batch, Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::{LeaseId, Revision, planted};

use crate::arena::Arena;
use crate::change::{Changes, Event, EventKind, Previous, encode_delete, encode_put, key_of};
use crate::fences::Turn;
use crate::heads::Heads;
use crate::interval::Interval;
use crate::overlay::Overlay;
use crate::reader::{Former, Reader, Refused};
use crate::record::KeyValue;
use crate::revision::RevisionKey;
use crate::size;
use crate::store::{Snapshot, Store};
use crate::tables::scan;
use crate::tables::{
    COMPACT_SCHEDULED, CURRENT, HEADS, HISTORY, Head, KEYSPACE, Life, PLAIN_KEY_BYTES_MAX,
    REVISIONS, SIZE, history_key, history_value, write_dead_head, write_head, write_version,
};

/// Commands that are written and published together. Each command sees the changes of those before
/// it.
///
/// The batch does not share memory with the commands: an engine may keep a key for long, and the
/// key must not keep a whole log entry in memory.
///
/// A command consists of any number of calls to [`put`](Self::put) and
/// [`delete_range`](Self::delete_range), followed by [`end`](Self::end). Changes cannot be undone,
/// so check whether a command is allowed before its first change.
pub struct Group {
    pub(crate) overlay: Overlay,
    /// The memory of small versions and heads.
    pub(crate) arena: Arena,
    pub(crate) store: Store,
    /// The heads of recently written keys, after the commands so far.
    heads: Heads,
    /// The state before the group.
    former: Arc<Store>,
    /// The events of the current command.
    events: Vec<Event>,
    pub(crate) operations: Operations,
}

/// Operations on keys, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// The puts.
    pub puts: u64,
    /// The bytes of the keys and values that were put.
    pub put_bytes: u64,
    /// The deletions. One can delete any number of keys.
    pub deletes: u64,
    /// The ranges that were read between writes.
    pub ranges: u64,
    /// The old versions that a compaction has removed.
    pub dropped: u64,
}

impl Operations {
    /// How many operations of commands these are.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.puts + self.deletes + self.ranges
    }
}

impl Group {
    /// Starts a group on top of a snapshot, which must be the newest. `heads` is what the previous
    /// group returned, or an empty cache.
    #[must_use]
    pub fn new(snapshot: &Snapshot, heads: Heads) -> Self {
        Self {
            overlay: Overlay::new(snapshot.view().clone()),
            store: Store::clone(snapshot.store()),
            arena: Arena::new(),
            heads,
            former: snapshot.store().clone(),
            events: Vec::new(),
            operations: Operations::default(),
        }
    }

    /// Reads the state after the commands so far, with the changes of the current one.
    #[must_use]
    pub fn reader(&self) -> Reader<'_> {
        Reader::new(&self.overlay, &self.store, self.newest()).with_heads(&self.heads)
    }

    /// The operations so far.
    #[must_use]
    pub fn operations(&self) -> Operations {
        self.operations
    }

    /// Counts a range that a command has read.
    pub fn note_range(&mut self) {
        self.operations.ranges += 1;
    }

    /// The store before the current command.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The tables of other crates, with the changes that belong to the same batch.
    #[must_use]
    pub fn tables(&self) -> &Overlay {
        &self.overlay
    }

    /// Like [`tables`](Self::tables), for writing. Do not write to the keyspace's own tables.
    pub fn tables_mut(&mut self) -> &mut Overlay {
        &mut self.overlay
    }

    /// Loads the cached heads of keys that the next commands need into the processor's cache.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.heads.prefetch(keys);
    }

    /// Puts a key. Returns its previous version if the key existed.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn put(
        &mut self,
        key: &Bytes,
        value: &[u8],
        lease: LeaseId,
    ) -> Result<Option<Former>, Fault> {
        assert!(!key.is_empty(), "a key must not be empty");
        self.store.has_long_keys |= key.len() > PLAIN_KEY_BYTES_MAX;
        self.operations.puts += 1;
        self.operations.put_bytes += (key.len() + value.len()) as u64;
        let at = self.next_place();
        let head = self.reader().head(key)?;
        let former = head.and_then(|head| former(key, &head));
        let life = match head.and_then(|head| head.life) {
            Some(before) => Life { version: before.version + 1, lease, ..before },
            None => Life { create: at.main, version: 1, lease },
        };
        let record = KeyValue { value, ..life.without_value(key, at.main) };
        // A new generation has no link to the tombstone before it. The missing link shows that the
        // key was created, and a compaction finds the tombstone by itself.
        let previous = head.as_ref().filter(|head| head.lives());
        let (place, version) = write_version(&mut self.arena, at, false, previous, &record);
        let encoded = encode_put(&version[version.len() - record.len()..]);
        self.overlay.put(REVISIONS, place, version);
        let bytes = record.len() as u64;
        self.store.size += size::of_version(key.len(), bytes) + size::of_copy(bytes);
        let written = write_head(&mut self.arena, at, &record, self.store.fences.keys());
        self.write_head(key, Head { at, life: Some(life), bytes }, written);
        if let Some(head) = &head {
            self.supersede(key, head);
        }
        if former.is_none() {
            // The head must be written before, because a split of the block counts its heads.
            let turn = if head.is_some() { Turn::Revived } else { Turn::Born };
            self.store.fences.turn(&self.overlay, key, turn)?;
            self.store.lately.push(at.main, true, key);
        }
        self.events.push(Event {
            key: key_of(&encoded, &record),
            kind: EventKind::Put,
            create: former.is_none(),
            encoded,
            previous: self.previous(key, head.as_ref())?,
        });
        Ok(former)
    }

    /// Deletes the keys of the interval in ascending order. Returns their last versions.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn delete_range(&mut self, keys: &Interval) -> Result<Vec<Former>, Fault> {
        self.operations.deletes += 1;
        let mut found: Vec<(Head, Former)> = Vec::new();
        let mut meet = |key: &Bytes, head: Head| {
            found.extend(former(key, &head).map(|former| (head, former)));
        };
        if let Some(key) = keys.as_single() {
            if let Some(head) = self.reader().head(key)? {
                meet(key, head);
            }
        } else {
            let mut arena = Arena::new();
            let how = (Direction::Ascending, Projection::Records);
            scan(&self.overlay, HEADS, keys.bounds(), how, &mut |key, value| {
                let head = Head::read(value)?;
                if head.lives() {
                    meet(&arena.keep(key), head);
                }
                Ok(Step::Next)
            })?;
        }
        for (head, former) in &found {
            self.delete(&former.key, head)?;
        }
        Ok(found.into_iter().map(|(_, former)| former).collect())
    }

    /// Ends the current command. Returns its changes, or `None` if it changed nothing.
    pub fn end(&mut self) -> Option<Arc<Changes>> {
        if self.events.is_empty() {
            return None;
        }
        let revision = self.newest();
        assert!(revision > self.store.revision, "a change must raise the revision");
        self.store.revision = revision;
        // Changes stay in memory for watchers, so their vector has no spare room.
        let mut events = Vec::with_capacity(self.events.len());
        events.append(&mut self.events);
        Some(Arc::new(Changes { revision, events }))
    }

    /// Schedules a compaction: reads below the revision are refused from this command on.
    /// [`Compaction`](crate::Compaction) removes the history.
    ///
    /// # Errors
    ///
    /// The revision is already compacted, or is higher than the newest.
    pub fn compact(&mut self, to: Revision) -> Result<(), Refused> {
        assert!(self.events.is_empty(), "a compaction must be a separate command");
        if to <= self.store.compacted {
            return Err(Refused::Compacted);
        }
        if to > self.store.revision {
            return Err(Refused::Future);
        }
        self.store.compacted = to;
        self.overlay.put(KEYSPACE, COMPACT_SCHEDULED, to.0.to_be_bytes().to_vec());
        Ok(())
    }

    /// Ends the group. Returns the batch to write, and the store and the heads that are valid once
    /// it is written.
    #[must_use]
    pub fn finish(mut self) -> (Batch, Store, Heads) {
        assert!(self.events.is_empty(), "the last command was not ended");
        self.store.fences.write(&self.former.fences, &mut self.overlay);
        self.store.lately.seal(self.store.revision);
        if self.store.revision != self.former.revision {
            self.overlay.put(KEYSPACE, CURRENT, self.store.current());
        }
        let size = size::encode(&self.store);
        if size != size::encode(&self.former) {
            self.overlay.put(KEYSPACE, SIZE, size.to_vec());
        }
        (self.overlay.into_batch(), self.store, self.heads)
    }

    /// The revision that the current command reads by default: once the command has changed
    /// something, the one that it makes.
    fn newest(&self) -> Revision {
        let current = self.store.revision;
        if self.events.is_empty() { current } else { current.next() }
    }

    /// The position of the current command's next change.
    fn next_place(&self) -> RevisionKey {
        let sub = u32::try_from(self.events.len()).expect("a command has fewer changes than 2^32");
        RevisionKey { main: self.store.revision.next(), sub }
    }

    /// Deletes a living key, whose head is `head`.
    fn delete(&mut self, key: &Bytes, head: &Head) -> Result<(), Fault> {
        let at = self.next_place();
        let record = KeyValue { key, ..KeyValue::default() };
        let (place, version) = write_version(&mut self.arena, at, true, Some(head), &record);
        self.overlay.put(REVISIONS, place, version);
        self.store.size += size::of_version(key.len(), record.len() as u64);
        let written = write_dead_head(&mut self.arena, key, at);
        self.write_head(key, Head { at, life: None, bytes: 0 }, written);
        self.supersede(key, head);
        if !planted!(FenceForgetsDelete) {
            self.store.fences.turn(&self.overlay, key, Turn::Died)?;
        }
        self.store.lately.push(at.main, false, key);
        let gone = KeyValue { modified: at.main, ..record };
        let encoded = encode_delete(&gone);
        self.events.push(Event {
            key: key_of(&encoded, &gone),
            kind: EventKind::Delete,
            create: false,
            encoded,
            previous: self.previous(key, Some(head))?,
        });
        Ok(())
    }

    /// Replaces the key's head. `written` is its encoding for the engine.
    fn write_head(&mut self, key: &[u8], head: Head, written: (Bytes, Bytes)) {
        if head.lives() || !planted!(DeadHeadLives) {
            self.heads.note(key, head);
        }
        self.overlay.put_folded(HEADS, written.0, written.1);
    }

    /// Removes the head of a deleted key, because a compaction has removed its tombstone.
    pub(crate) fn bury(&mut self, key: &Bytes) -> Result<(), Fault> {
        self.heads.forget(key);
        self.overlay.delete_folded(HEADS, key);
        self.store.fences.turn(&self.overlay, key, Turn::Buried)
    }

    /// Notes in `history` that the version in `head` is superseded.
    pub(crate) fn supersede(&mut self, key: &[u8], head: &Head) {
        let tombstone = !head.lives();
        self.store.free(size::of_copy(head.bytes));
        self.overlay.put(HISTORY, history_key(key, head.at), history_value(tombstone));
    }

    /// The state of the key before the current command. `head` is the key's head at this point,
    /// which the current command may have written.
    fn previous(&self, key: &[u8], head: Option<&Head>) -> Result<Previous, Fault> {
        let Some(head) = head else { return Ok(Previous::None) };
        if head.at.main > self.store.revision && !planted!(PreviousOfTxn) {
            // The current command has changed the key before. Its first event has the state before
            // the command.
            let first = self.events.iter().find(|event| event.key == key);
            return Ok(first.expect("every change has an event").previous.clone());
        }
        if !head.lives() {
            return Ok(Previous::None);
        }
        if head.at.main > self.former.revision {
            // Watchers receive the group's events before its batch is published, so the previous
            // version may not be readable yet. The event therefore contains a copy.
            let record = self.reader().version(head.at)?;
            return Ok(Previous::Record(Bytes::copy_from_slice(&record.bytes)));
        }
        Ok(Previous::At(head.at))
    }
}

/// The version in a head; `None` if the key is deleted.
fn former(key: &Bytes, head: &Head) -> Option<Former> {
    let lease = head.life?.lease;
    Some(Former { key: key.clone(), at: head.at, lease })
}
