//! The write path: applies a group of commands to the keyspace, and collects their changes in one
//! write batch for the storage engine.
//!
//! A command that is too large for memory is written in several chunks.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use backend::{Backend, Batch, Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::{LeaseId, Revision, injected_bug};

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
use crate::store::{KeyView, Store};
use crate::tables::scan;
use crate::tables::{
    COMPACT_SCHEDULED, CURRENT, HEADS, HISTORY, KEYSPACE, KeyHead, LiveFields, PLAIN_KEY_BYTES_MAX,
    REVISIONS, SIZE, history_key, history_value, write_deleted_head, write_head, write_version,
};
use crate::uncached::UncachedView;

/// The number of keys whose cached heads are prefetched together. They fit in the CPU's L1 cache.
pub(crate) const PREFETCHED_KEYS: usize = 32;

/// Returns an upper bound on the memory that one change uses until its batch is written: entries in
/// up to four tables, its event, and its entry in the list of recent creations and deletions.
#[must_use]
pub fn change_memory(key_bytes: usize, value_bytes: usize) -> usize {
    const OVERHEAD: usize = 1 << 10;
    OVERHEAD + 6 * key_bytes + 2 * value_bytes
}

/// A sequence of commands that are written and published together. Each command sees the changes of
/// the earlier ones.
///
/// The batch copies keys and values instead of sharing the commands' buffers. An engine may retain
/// a key for a long time, which must not keep a whole Raft log entry in memory.
///
/// A command consists of any number of calls to [`put`](Self::put) and
/// [`delete_range`](Self::delete_range), followed by [`end`](Self::end). Changes cannot be undone,
/// so check whether a command is allowed before its first change.
pub struct Group {
    pub(crate) overlay: Overlay,
    /// Allocates small versions and heads.
    pub(crate) arena: Arena,
    pub(crate) store: Store,
    /// The cache of heads, which includes the changes of the commands so far.
    heads: Heads,
    /// The state that is already written to the engine: the one before this group, or the one after
    /// the last written chunk.
    written_store: Arc<Store>,
    /// The current command's events since its last written chunk.
    events: Vec<Event>,
    /// The number of changes that the current command has made.
    change_count: u32,
    /// The memory used by the finished commands.
    finished_bytes: usize,
    /// The memory used by the current command since its last written chunk.
    command_bytes: usize,
    /// Whether a command is being written in chunks. That command is the last one of the group.
    has_chunks: bool,
    /// A summary of the chunked command's changes, whose events are dropped.
    large_revision: Option<LargeRevision>,
    pub(crate) operations: Operations,
}

/// Counts of key operations, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// The number of puts.
    pub puts: u64,
    /// The total size of the keys and values that were put.
    pub put_bytes: u64,
    /// The number of delete operations. Each can delete any number of keys.
    pub deletes: u64,
    /// The number of range reads that commands made.
    pub ranges: u64,
    /// The number of old versions that compaction removed.
    pub dropped: u64,
}

impl Operations {
    /// Returns the total number of puts, deletes and range reads.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.puts + self.deletes + self.ranges
    }
}

impl Group {
    /// Starts a group on top of `keys`, which must be the newest. `heads` is the cache that the
    /// previous group returned, or an empty one.
    #[must_use]
    pub fn new(keys: &KeyView, heads: Heads) -> Self {
        Self {
            overlay: Overlay::new(keys.view().clone()),
            store: Store::clone(keys.store()),
            arena: Arena::new(),
            heads,
            written_store: keys.store().clone(),
            events: Vec::new(),
            change_count: 0,
            finished_bytes: 0,
            command_bytes: 0,
            has_chunks: false,
            large_revision: None,
            operations: Operations::default(),
        }
    }

    /// Resumes a command that was interrupted between two [chunks](Self::write_chunk). `keys`
    /// must include the last written chunk. `changes` is the value that [`changes`](Self::changes)
    /// returned when that chunk was written.
    #[must_use]
    pub fn resume(keys: &KeyView, changes: u32) -> Self {
        let mut group =
            Self { change_count: changes, has_chunks: true, ..Self::new(keys, Heads::new()) };
        // If the command has made changes, the engine already holds its new revision. Step back to
        // the revision before the command.
        group.store.revision.0 -= i64::from(changes > 0);
        group
    }

    /// Returns the number of changes that the current command has made.
    #[must_use]
    pub fn changes(&self) -> u32 {
        self.change_count
    }

    /// Returns the memory used by the current command, excluding chunks that are already written.
    #[must_use]
    pub fn command_bytes(&self) -> usize {
        self.command_bytes
    }

    /// Returns whether a chunk of the current command has been written.
    #[must_use]
    pub fn has_chunks(&self) -> bool {
        self.has_chunks
    }

    /// Returns whether the group must be finished before the next command: its commands use at
    /// least `bytes_max` of memory, or the last one was written in chunks.
    #[must_use]
    pub fn is_full(&self, bytes_max: usize) -> bool {
        self.has_chunks || self.finished_bytes >= bytes_max
    }

    /// If the last command was written in chunks, returns its revision and key range.
    /// [`end`](Self::end) does not list the events of such a command.
    #[must_use]
    pub fn unlisted(&self) -> Option<&LargeRevision> {
        self.large_revision.as_ref()
    }

    /// Returns a reader that sees all changes so far, including those of the current command.
    #[must_use]
    pub fn reader(&self) -> Reader<'_> {
        Reader::new(&self.overlay, &self.store, self.newest()).with_heads(&self.heads)
    }

    /// Returns the operation counts so far.
    #[must_use]
    pub fn operations(&self) -> Operations {
        self.operations
    }

    /// Counts a range read by a command, for metrics.
    pub fn note_range(&mut self) {
        self.operations.ranges += 1;
    }

    /// Returns the in-memory state, with the revision from before the current command.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the write buffer, through which other crates read their own tables. Reads include
    /// the changes in this batch.
    #[must_use]
    pub fn tables(&self) -> &Overlay {
        &self.overlay
    }

    /// Like [`tables`](Self::tables), for writing. Do not write to the keyspace's own tables.
    pub fn tables_mut(&mut self) -> &mut Overlay {
        &mut self.overlay
    }

    /// Prefetches the cached heads of keys that the next commands need into the CPU cache.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.heads.prefetch(keys);
    }

    /// Puts a key. Returns its previous version if the key existed.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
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
            Some(previous_fields) => {
                LiveFields { version: previous_fields.version + 1, lease, ..previous_fields }
            }
            None => LiveFields { create: at.main, version: 1, lease },
        };
        let record = KeyValue { value, ..fields.without_value(key, at.main) };
        // A recreated key is not linked to its earlier tombstone. The missing link marks the
        // version as a creation, and compaction finds the tombstone in its own scan.
        let previous = head.as_ref().filter(|head| head.is_live());
        let (revision_key, version) = write_version(&mut self.arena, at, false, previous, &record);
        let stored = &version[version.len() - record.len()..];
        let encoded = encode_put(stored);
        let bytes = stored.len() as u64;
        self.overlay.put(REVISIONS, revision_key, version);

        self.store.size += size::version_size(key.len(), bytes) + size::inline_copy_size(bytes);
        let head_entry = write_head(&mut self.arena, at, &record, self.store.fences.live_keys());
        self.write_head(key, KeyHead { at, live: Some(fields), bytes }, head_entry);
        if let Some(head) = &head {
            self.supersede(key, head);
        }
        if superseded.is_none() {
            // The head must already be written, because splitting the block scans its heads.
            let head_change =
                if head.is_some() { HeadChange::Recreated } else { HeadChange::Created };
            self.store.fences.record_change(&self.overlay, key, head_change)?;
            self.store.recent.push(at.main, true, key);
        }
        let previous = self.previous_state(key, head.as_ref())?;
        let key = shared_key(&encoded, &record);
        let kind = EventKind::Put;
        let create = superseded.is_none();
        self.record_event(Event { key, kind, create, encoded, previous }, value.len());
        Ok(superseded)
    }

    /// Deletes the keys of the interval in ascending order. Returns their last versions.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn delete_range(&mut self, keys: &Interval) -> Result<Vec<SupersededVersion>, Fault> {
        Ok(self.delete_some(keys, usize::MAX)?.0)
    }

    /// Deletes the keys of the interval in ascending order, until the current command uses
    /// `bytes_max` bytes of memory. Deletes at least one key if there is any. Returns the last
    /// versions of the deleted keys, and the rest of the interval if keys remain.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn delete_some(
        &mut self,
        keys: &Interval,
        bytes_max: usize,
    ) -> Result<(Vec<SupersededVersion>, Option<Interval>), Fault> {
        let mut to_delete = Vec::<(KeyHead, SupersededVersion)>::new();
        let mut rest = None;
        if let Some(key) = keys.as_single() {
            let head = self.reader().head(key)?;
            to_delete.extend(head.and_then(|head| Some((head, live_version(key, &head)?))));
        } else {
            let mut arena = Arena::new();
            let mut bytes = self.command_bytes;
            let scan_mode = (Direction::Ascending, Projection::Records);
            scan(&self.overlay, HEADS, keys.bounds(), scan_mode, &mut |key, value| {
                let head = KeyHead::read(value)?;
                if !head.is_live() {
                    return Ok(Step::Next);
                }
                if bytes >= bytes_max && !to_delete.is_empty() {
                    rest = Some(keys.from(Bytes::copy_from_slice(key)));
                    return Ok(Step::Stop);
                }
                bytes += change_memory(key.len(), 0);
                to_delete.extend(
                    live_version(&arena.keep(key), &head).map(|superseded| (head, superseded)),
                );
                Ok(Step::Next)
            })?;
        }
        // A delete that takes several calls counts once, in the last call.
        self.operations.deletes += u64::from(rest.is_none());
        for chunk in to_delete.chunks(PREFETCHED_KEYS) {
            if chunk.len() > 1 {
                self.prefetch(chunk.iter().map(|(_, superseded)| &superseded.key[..]));
            }
            chunk.iter().try_for_each(|(head, superseded)| self.delete(&superseded.key, head))?;
        }
        if !injected_bug!(FenceForgetsDelete) {
            self.store
                .fences
                .record_deletions(to_delete.iter().map(|(_, superseded)| &superseded.key));
        }
        Ok((to_delete.into_iter().map(|(_, superseded)| superseded).collect(), rest))
    }

    /// Writes the changes so far to the engine as one chunk of the current command, and frees their
    /// memory. The command's events are dropped; see [`unlisted`](Self::unlisted).
    ///
    /// The engine then holds a partial revision, which no reader may see. Before this call, the
    /// caller must add a progress record to the batch, so that it can [resume](Self::resume) the
    /// command after a crash.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn write_chunk(&mut self, engine: &dyn Backend) -> Result<(), Fault> {
        self.drop_events();
        // The chunk stores the command's new revision, but in memory the revision advances only
        // when the command ends.
        let previous_revision = self.store.revision;
        self.store.revision = self.newest();
        self.write_store_changes();
        self.written_store = Arc::new(self.store.clone());
        self.store.revision = previous_revision;
        self.command_bytes = 0;
        self.has_chunks = true;
        engine.write(mem::replace(&mut self.overlay, Overlay::new(engine.view())).into_batch())?;
        // The rest of the command needs a view that includes this chunk. Most of what it scans is
        // about to be deleted, so bypass the engine's cache.
        self.overlay = Overlay::new(Arc::new(UncachedView(engine.view())));
        Ok(())
    }

    /// Ends the current command. Returns its changes, or `None` if it changed nothing or was
    /// written in chunks.
    pub fn end(&mut self) -> Option<Arc<Changes>> {
        if self.has_chunks {
            self.drop_events();
        }
        let revision = self.newest();
        // If the command changed anything, this advances the store to its new revision.
        self.store.revision = revision;
        assert!(
            self.has_chunks || self.events.len() == self.change_count as usize,
            "each change must have one event, but there are {} changes and {} events",
            self.change_count,
            self.events.len()
        );
        self.change_count = 0;
        self.finished_bytes += mem::take(&mut self.command_bytes);
        if self.events.is_empty() {
            return None;
        }
        // The changes stay in memory for watchers, so allocate their vector without spare capacity.
        let mut events = Vec::with_capacity(self.events.len());
        events.append(&mut self.events);
        Some(Arc::new(Changes { revision, events }))
    }

    /// Schedules a compaction. From this command on, reads below `to` are refused.
    /// [`Compaction`](crate::Compaction) removes the history later.
    ///
    /// # Errors
    ///
    /// Returns an error if `to` is already compacted, or is higher than the newest revision.
    pub fn compact(&mut self, to: Revision) -> Result<(), Refused> {
        assert!(self.change_count == 0, "a compaction must be a separate command");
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

    /// Finishes the group. Returns the batch to write, and the store and head cache that are valid
    /// once it is written.
    #[must_use]
    pub fn finish(mut self) -> (Batch, Store, Heads) {
        assert!(self.change_count == 0, "the last command was not ended");
        self.write_store_changes();
        (self.overlay.into_batch(), self.store, self.heads)
    }

    /// Returns the revision that the current command reads by default. After the command's first
    /// change, this is the revision that it creates.
    fn newest(&self) -> Revision {
        let current = self.store.revision;
        if self.change_count == 0 { current } else { current.next() }
    }

    /// Returns the main and sub revision of the current command's next change.
    fn next_position(&self) -> RevisionKey {
        RevisionKey { main: self.store.revision.next(), sub: self.change_count }
    }

    /// Deletes a live key whose current head is `head`. The caller updates the fences.
    fn delete(&mut self, key: &Bytes, head: &KeyHead) -> Result<(), Fault> {
        let at = self.next_position();
        let record = KeyValue { key, ..KeyValue::default() };
        let (revision_key, version) = write_version(&mut self.arena, at, true, Some(head), &record);
        self.overlay.put(REVISIONS, revision_key, version);
        self.store.size += size::version_size(key.len(), record.len() as u64);
        let head_entry = write_deleted_head(&mut self.arena, key, at);
        self.write_head(key, KeyHead { at, live: None, bytes: 0 }, head_entry);
        self.supersede(key, head);
        self.store.recent.push(at.main, false, key);
        let deleted = KeyValue { modified: at.main, ..record };
        let previous = self.previous_state(key, Some(head))?;
        // A chunked command uses only the keys of its events, so skip the encoding.
        let (key, encoded) = if self.has_chunks {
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

    /// Counts a change of the current command, and stores its event.
    fn record_event(&mut self, event: Event, value_bytes: usize) {
        self.change_count =
            self.change_count.checked_add(1).expect("a command must make fewer than 2^32 changes");
        self.command_bytes += change_memory(event.key.len(), value_bytes) + event.previous.memory();
        self.events.push(event);
    }

    /// Drops the current command's events, and remembers only their lowest and highest key.
    fn drop_events(&mut self) {
        let revision = self.newest();
        for Event { key, .. } in self.events.drain(..) {
            let single_key =
                || LargeRevision { revision, lowest: key.clone(), highest: key.clone() };
            let summary = self.large_revision.get_or_insert_with(single_key);
            if key < summary.lowest {
                summary.lowest = key;
            } else if key > summary.highest {
                summary.highest = key;
            }
        }
    }

    /// Adds the changed fences, revision and size to the batch.
    fn write_store_changes(&mut self) {
        let store = &mut self.store;
        let old = &self.written_store;
        store.fences.write(&old.fences, &mut self.overlay);
        store.recent.finish_batch(store.revision);
        if (store.revision, store.has_long_keys) != (old.revision, old.has_long_keys) {
            self.overlay.put(KEYSPACE, CURRENT, store.encode_revision());
        }
        let size = size::encode(store);
        if size != size::encode(old) {
            self.overlay.put(KEYSPACE, SIZE, size.to_vec());
        }
    }

    /// Replaces a key's head in the cache and in the batch. `head_entry` is its encoded key and
    /// value.
    fn write_head(&mut self, key: &[u8], head: KeyHead, head_entry: (Bytes, Bytes)) {
        if head.is_live() || !injected_bug!(DeadHeadLives) {
            self.heads.insert(key, head);
        }
        self.overlay.put_folded(HEADS, head_entry.0, head_entry.1);
    }

    /// Removes the head of a deleted key, because a compaction has removed its tombstone.
    pub(crate) fn purge_head(&mut self, key: &Bytes) -> Result<(), Fault> {
        self.heads.remove(key);
        self.overlay.delete_folded(HEADS, key);
        self.store.fences.record_change(&self.overlay, key, HeadChange::Purged)
    }

    /// Records the version that `head` points to as superseded, in the `history` table.
    pub(crate) fn supersede(&mut self, key: &[u8], head: &KeyHead) {
        let tombstone = !head.is_live();
        self.store.subtract_size(size::inline_copy_size(head.bytes));
        self.overlay.put(HISTORY, history_key(key, head.at), history_value(tombstone));
    }

    /// Returns the key's state before the current command. `head` is the key's latest head, which
    /// the current command may have written.
    fn previous_state(&self, key: &[u8], head: Option<&KeyHead>) -> Result<Previous, Fault> {
        // A chunked command's events are dropped, so they need no previous state.
        let Some(head) = head.filter(|_| !self.has_chunks) else { return Ok(Previous::None) };
        if head.at.main > self.store.revision && !injected_bug!(PreviousOfTxn) {
            // The current command has already changed this key. Its first event for the key has the
            // state before the command.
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

/// Returns the version that `head` points to, or `None` if the key is deleted.
fn live_version(key: &Bytes, head: &KeyHead) -> Option<SupersededVersion> {
    let lease = head.live?.lease;
    Some(SupersededVersion { key: key.clone(), at: head.at, lease })
}
