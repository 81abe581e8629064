//! Writing: the changes of a group of commands become one batch.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use backend::{Backend, Batch, Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::{LeaseId, Revision, planted};

use crate::arena::Arena;
use crate::change::{
    Changes, Event, EventKind, LargeRevision, Previous, encode_delete, encode_put, shared_key,
};
use crate::fences::HeadChange;
use crate::heads::Heads;
use crate::interval::Interval;
use crate::overlay::Overlay;
use crate::reader::{Reader, Refused, SupersededVersion};
use crate::record::KeyValue;
use crate::revision::RevisionKey;
use crate::size;
use crate::store::{Snapshot, Store};
use crate::tables::scan;
use crate::tables::{
    COMPACT_SCHEDULED, CURRENT, HEADS, HISTORY, KEYSPACE, KeyHead, LiveFields, PLAIN_KEY_BYTES_MAX,
    REVISIONS, SIZE, history_key, history_value, write_deleted_head, write_head, write_version,
};
use crate::uncached::UncachedView;

/// The keys whose cached heads are loaded together. They fit into the processor's first cache.
pub(crate) const PREFETCHED_KEYS: usize = 32;

/// The memory that a change takes until its batch is written, at most: its records in up to four
/// tables, its event, and its note in the list of recent creations and deletions.
#[must_use]
pub fn change_memory(key_bytes: usize, value_bytes: usize) -> usize {
    const OVERHEAD: usize = 1 << 10;
    OVERHEAD + 6 * key_bytes + 2 * value_bytes
}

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
    /// The state that the engine holds: that before the group, or after its last piece.
    written_store: Arc<Store>,
    /// The events of the current command, since its last piece.
    events: Vec<Event>,
    /// The number of changes that the current command has made.
    changes: u32,
    /// The memory that the ended commands take.
    finished_bytes: usize,
    /// The memory that the current command takes, since its last piece.
    command_bytes: usize,
    /// Whether a command is written in pieces. It is the last one of the group.
    has_pieces: bool,
    /// The changes of that command whose events are dropped.
    unlisted: Option<LargeRevision>,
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
            written_store: snapshot.store().clone(),
            events: Vec::new(),
            changes: 0,
            finished_bytes: 0,
            command_bytes: 0,
            has_pieces: false,
            unlisted: None,
            operations: Operations::default(),
        }
    }

    /// Continues the command whose last [piece](Self::write_piece) the snapshot ends with.
    /// `changes` is what [`changes`](Self::changes) returned for that piece.
    #[must_use]
    pub fn resume(snapshot: &Snapshot, changes: u32) -> Self {
        let mut group = Self { changes, has_pieces: true, ..Self::new(snapshot, Heads::new()) };
        // The engine holds the revision that the command makes.
        group.store.revision.0 -= i64::from(changes > 0);
        group
    }

    /// The number of changes that the current command has made.
    #[must_use]
    pub fn changes(&self) -> u32 {
        self.changes
    }

    /// The memory that the current command takes, apart from the pieces that are written.
    #[must_use]
    pub fn command_bytes(&self) -> usize {
        self.command_bytes
    }

    /// Whether a piece of the current command has been written.
    #[must_use]
    pub fn has_pieces(&self) -> bool {
        self.has_pieces
    }

    /// Whether the group must end after the last command: its commands take this much memory, or
    /// the last one was written in pieces.
    #[must_use]
    pub fn is_full(&self, bytes_max: usize) -> bool {
        self.has_pieces || self.finished_bytes >= bytes_max
    }

    /// The revision of the last command, if that was written in pieces.
    #[must_use]
    pub fn unlisted(&self) -> Option<&LargeRevision> {
        self.unlisted.as_ref()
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
    ) -> Result<Option<SupersededVersion>, Fault> {
        assert!(!key.is_empty(), "a key must not be empty");
        self.store.has_long_keys |= key.len() > PLAIN_KEY_BYTES_MAX;
        self.operations.puts += 1;
        self.operations.put_bytes += (key.len() + value.len()) as u64;
        let at = self.next_position();
        let head = self.reader().head(key)?;
        let superseded = head.and_then(|head| live_version(key, &head));
        let fields = match head.and_then(|head| head.live) {
            Some(before) => LiveFields { version: before.version + 1, lease, ..before },
            None => LiveFields { create: at.main, version: 1, lease },
        };
        let record = KeyValue { value, ..fields.without_value(key, at.main) };
        // A new generation has no link to the tombstone before it. The missing link shows that the
        // key was created, and a compaction finds the tombstone by itself.
        let previous = head.as_ref().filter(|head| head.is_live());
        let (revision_key, version) = write_version(&mut self.arena, at, false, previous, &record);
        let stored = &version[version.len() - record.len()..];
        let (encoded, bytes) = (encode_put(stored), stored.len() as u64);
        self.overlay.put(REVISIONS, revision_key, version);

        self.store.size += size::of_version(key.len(), bytes) + size::of_inline_copy(bytes);
        let head_entry = write_head(&mut self.arena, at, &record, self.store.fences.keys());
        self.write_head(key, KeyHead { at, live: Some(fields), bytes }, head_entry);
        if let Some(head) = &head {
            self.supersede(key, head);
        }
        if superseded.is_none() {
            // The head must be written before, because a split of the block counts its heads.
            let head_change =
                if head.is_some() { HeadChange::Recreated } else { HeadChange::Created };
            self.store.fences.record(&self.overlay, key, head_change)?;
            self.store.recent.push(at.main, true, key);
        }
        let (key, previous) = (shared_key(&encoded, &record), self.previous(key, head.as_ref())?);
        let (kind, create) = (EventKind::Put, superseded.is_none());
        self.record_event(Event { key, kind, create, encoded, previous }, value.len());
        Ok(superseded)
    }

    /// Deletes the keys of the interval in ascending order. Returns their last versions.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn delete_range(&mut self, keys: &Interval) -> Result<Vec<SupersededVersion>, Fault> {
        Ok(self.delete_some(keys, usize::MAX)?.0)
    }

    /// Deletes the keys of the interval in ascending order, until the current command takes
    /// `bytes_max` bytes of memory. Deletes at least one key if there is any. Returns the last
    /// versions of the deleted keys, and the rest of the interval if it has further keys.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn delete_some(
        &mut self,
        keys: &Interval,
        bytes_max: usize,
    ) -> Result<(Vec<SupersededVersion>, Option<Interval>), Fault> {
        let (mut found, mut rest) = (Vec::<(KeyHead, SupersededVersion)>::new(), None);
        if let Some(key) = keys.as_single() {
            let head = self.reader().head(key)?;
            found.extend(head.and_then(|head| Some((head, live_version(key, &head)?))));
        } else {
            let (mut arena, mut bytes) = (Arena::new(), self.command_bytes);
            let how = (Direction::Ascending, Projection::Records);
            scan(&self.overlay, HEADS, keys.bounds(), how, &mut |key, value| {
                let head = KeyHead::read(value)?;
                if !head.is_live() {
                    return Ok(Step::Next);
                }
                if bytes >= bytes_max && !found.is_empty() {
                    rest = Some(keys.from(Bytes::copy_from_slice(key)));
                    return Ok(Step::Stop);
                }
                bytes += change_memory(key.len(), 0);
                found.extend(
                    live_version(&arena.keep(key), &head).map(|superseded| (head, superseded)),
                );
                Ok(Step::Next)
            })?;
        }
        self.operations.deletes += u64::from(rest.is_none());
        for chunk in found.chunks(PREFETCHED_KEYS) {
            if chunk.len() > 1 {
                self.prefetch(chunk.iter().map(|(_, superseded)| &superseded.key[..]));
            }
            chunk.iter().try_for_each(|(head, superseded)| self.delete(&superseded.key, head))?;
        }
        if !planted!(FenceForgetsDelete) {
            self.store.fences.record_deletions(found.iter().map(|(_, superseded)| &superseded.key));
        }
        Ok((found.into_iter().map(|(_, superseded)| superseded).collect(), rest))
    }

    /// Writes the changes so far to the engine in the middle of a command, and frees their memory.
    /// The command's events are dropped: see [`unlisted`](Self::unlisted).
    ///
    /// The engine then holds a part of a revision. No reader may see that state. The caller must
    /// add a record to the piece from which it can [resume](Self::resume) the command after a
    /// crash.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn write_piece(&mut self, engine: &dyn Backend) -> Result<(), Fault> {
        self.drop_events();
        let before = self.store.revision;
        self.store.revision = self.newest();
        self.write_store_changes();
        self.written_store = Arc::new(self.store.clone());
        self.store.revision = before;
        (self.command_bytes, self.has_pieces) = (0, true);
        engine.write(mem::replace(&mut self.overlay, Overlay::new(engine.view())).into_batch())?;
        // The rest of the command needs a view that contains this piece. Most of what it scans
        // is about to be deleted, and not worth caching.
        self.overlay = Overlay::new(Arc::new(UncachedView(engine.view())));
        Ok(())
    }

    /// Ends the current command. Returns its changes, or `None` if it changed nothing or was
    /// written in pieces.
    pub fn end(&mut self) -> Option<Arc<Changes>> {
        if self.has_pieces {
            self.drop_events();
        }
        let revision = self.newest();
        self.store.revision = revision;
        assert!(
            self.has_pieces || self.events.len() == self.changes as usize,
            "{} changes have {} events",
            self.changes,
            self.events.len()
        );
        self.changes = 0;
        self.finished_bytes += mem::take(&mut self.command_bytes);
        if self.events.is_empty() {
            return None;
        }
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
        assert!(self.changes == 0, "a compaction must be a separate command");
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
        assert!(self.changes == 0, "the last command was not ended");
        self.write_store_changes();
        (self.overlay.into_batch(), self.store, self.heads)
    }

    /// The revision that the current command reads by default: once the command has changed
    /// something, the one that it makes.
    fn newest(&self) -> Revision {
        let current = self.store.revision;
        if self.changes == 0 { current } else { current.next() }
    }

    /// The position of the current command's next change.
    fn next_position(&self) -> RevisionKey {
        RevisionKey { main: self.store.revision.next(), sub: self.changes }
    }

    /// Deletes a living key, whose head is `head`. The caller updates the fences.
    fn delete(&mut self, key: &Bytes, head: &KeyHead) -> Result<(), Fault> {
        let at = self.next_position();
        let record = KeyValue { key, ..KeyValue::default() };
        let (revision_key, version) = write_version(&mut self.arena, at, true, Some(head), &record);
        self.overlay.put(REVISIONS, revision_key, version);
        self.store.size += size::of_version(key.len(), record.len() as u64);
        let head_entry = write_deleted_head(&mut self.arena, key, at);
        self.write_head(key, KeyHead { at, live: None, bytes: 0 }, head_entry);
        self.supersede(key, head);
        self.store.recent.push(at.main, false, key);
        let deleted = KeyValue { modified: at.main, ..record };
        let previous = self.previous(key, Some(head))?;
        // Of the events of a command in pieces, only the keys are used.
        let (key, encoded) = if self.has_pieces {
            (key.clone(), Bytes::new())
        } else {
            let encoded = encode_delete(&deleted);
            (shared_key(&encoded, &deleted), encoded)
        };
        self.record_event(
            Event { key, kind: EventKind::Delete, create: false, encoded, previous },
            0,
        );
        Ok(())
    }

    /// Counts a change of the current command, and keeps its event.
    fn record_event(&mut self, event: Event, value_bytes: usize) {
        self.changes = self.changes.checked_add(1).expect("a command has fewer changes than 2^32");
        self.command_bytes += change_memory(event.key.len(), value_bytes) + event.previous.memory();
        self.events.push(event);
    }

    /// Drops the events of the current command, and keeps only their lowest and highest key.
    fn drop_events(&mut self) {
        let revision = self.newest();
        for Event { key, .. } in self.events.drain(..) {
            let single_key =
                || LargeRevision { revision, lowest: key.clone(), highest: key.clone() };
            let unlisted = self.unlisted.get_or_insert_with(single_key);
            if key < unlisted.lowest {
                unlisted.lowest = key;
            } else if key > unlisted.highest {
                unlisted.highest = key;
            }
        }
    }

    /// Adds the changes of the store to the batch.
    fn write_store_changes(&mut self) {
        let (store, old) = (&mut self.store, &self.written_store);
        store.fences.write(&old.fences, &mut self.overlay);
        store.recent.seal(store.revision);
        if (store.revision, store.has_long_keys) != (old.revision, old.has_long_keys) {
            self.overlay.put(KEYSPACE, CURRENT, store.encode_revision());
        }
        let size = size::encode(store);
        if size != size::encode(old) {
            self.overlay.put(KEYSPACE, SIZE, size.to_vec());
        }
    }

    /// Replaces the key's head. `head_entry` is its encoding for the engine.
    fn write_head(&mut self, key: &[u8], head: KeyHead, head_entry: (Bytes, Bytes)) {
        if head.is_live() || !planted!(DeadHeadLives) {
            self.heads.insert(key, head);
        }
        self.overlay.put_folded(HEADS, head_entry.0, head_entry.1);
    }

    /// Removes the head of a deleted key, because a compaction has removed its tombstone.
    pub(crate) fn purge_head(&mut self, key: &Bytes) -> Result<(), Fault> {
        self.heads.remove(key);
        self.overlay.delete_folded(HEADS, key);
        self.store.fences.record(&self.overlay, key, HeadChange::Purged)
    }

    /// Notes in `history` that the version in `head` is superseded.
    pub(crate) fn supersede(&mut self, key: &[u8], head: &KeyHead) {
        let tombstone = !head.is_live();
        self.store.subtract_size(size::of_inline_copy(head.bytes));
        self.overlay.put(HISTORY, history_key(key, head.at), history_value(tombstone));
    }

    /// The state of the key before the current command. `head` is the key's head at this point,
    /// which the current command may have written.
    fn previous(&self, key: &[u8], head: Option<&KeyHead>) -> Result<Previous, Fault> {
        // The events of a command in pieces are dropped.
        let Some(head) = head.filter(|_| !self.has_pieces) else { return Ok(Previous::None) };
        if head.at.main > self.store.revision && !planted!(PreviousOfTxn) {
            // The current command has changed the key before. Its first event has the state before
            // the command.
            let first = self.events.iter().find(|event| event.key == key);
            return Ok(first.expect("every change has an event").previous.clone());
        }
        if !head.is_live() {
            return Ok(Previous::None);
        }
        if head.at.main > self.written_store.revision {
            // Watchers receive the group's events before its batch is published, so the previous
            // version may not be readable yet. The event therefore contains a copy.
            let record = self.reader().version(head.at)?;
            return Ok(Previous::Record(Bytes::copy_from_slice(&record.bytes)));
        }
        Ok(Previous::At(head.at))
    }
}

/// The version in a head; `None` if the key is deleted.
fn live_version(key: &Bytes, head: &KeyHead) -> Option<SupersededVersion> {
    let lease = head.live?.lease;
    Some(SupersededVersion { key: key.clone(), at: head.at, lease })
}
