//! Implements raft-rs's `Storage` trait on top of the in-memory view of the Raft log.

use std::cell::RefCell;

use consensus::kit::{Log, Unapplied, fitting};
use raftrs::eraftpb::{self, EntryType, Snapshot};
use raftrs::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};
use units::{Entry, Index, NodeId};

use crate::translate::entry_to_library;

/// The maximum number of pending log reads for peers. There is one for each distinct index that a
/// lagging peer needs. A peer over this limit is served after its next heartbeat response.
const PENDING_FETCHES_MAX: usize = 64;

/// The maximum number of placeholder entries that one call returns when raft-rs does not need their
/// data.
const PLACEHOLDER_ENTRIES_MAX: u64 = 4_096;

/// The `Storage` that raft-rs reads. It serves every call from memory and never blocks.
///
/// Older entries are not in memory. raft-rs requests them in two situations:
///
/// - To send them to a peer. The storage then returns a temporary error and queues a *fetch*: a
///   disk read that the caller of `Raftrs` performs. raft-rs retries when the fetch completes.
/// - To apply them, or to look for configuration changes. The storage then returns *placeholders*,
///   which have no data. That is enough, because `Raftrs` delivers the real entries to the state
///   machine itself.
pub(crate) struct RaftrsStorage {
    pub(crate) log: Log,
    /// The indexes of the configuration changes that are not applied yet.
    pub(crate) unapplied: Unapplied,
    /// The hard state and configuration with which raft-rs starts.
    initial_state: RaftState,
    /// The snapshot that raft-rs may send to this peer during the current call.
    offered_snapshot: Option<(NodeId, Snapshot)>,
    /// The entries returned by the most recent log read for a peer.
    fetched: Vec<Entry>,
    pending_fetches: RefCell<Vec<PendingLogFetch>>,
    /// The peers for which raft-rs has requested a snapshot.
    snapshot_requests: RefCell<Vec<NodeId>>,
}

/// A pending read of older entries that raft-rs wants to send to a peer.
struct PendingLogFetch {
    read: LogReadRange,
    /// Whether [`RaftrsStorage::take_new_reads`] has already returned this read.
    is_issued: bool,
    /// The value to pass to raft-rs's `on_entries_fetched` when the read completes.
    context: GetEntriesContext,
}

/// A range of entries to read from the log, with a size limit.
#[derive(Clone, Copy)]
pub(crate) struct LogReadRange {
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) bytes_max: usize,
}

impl RaftrsStorage {
    /// Creates the storage for a log that has no cached entries yet.
    pub(crate) fn new(log: Log, initial_state: RaftState) -> Self {
        Self {
            unapplied: Unapplied::new(log.last().index),
            log,
            initial_state,
            offered_snapshot: None,
            fetched: Vec::new(),
            pending_fetches: RefCell::default(),
            snapshot_requests: RefCell::default(),
        }
    }

    /// Sets or clears the snapshot that raft-rs may send.
    pub(crate) fn set_offered_snapshot(&mut self, offered_snapshot: Option<(NodeId, Snapshot)>) {
        self.offered_snapshot = offered_snapshot;
    }

    /// Completes a pending read for a peer: stores its entries, and returns raft-rs's context for
    /// it. Returns `None` if no such read starts at `first`, or if `entries` is empty.
    pub(crate) fn complete_fetch(
        &mut self,
        first: Index,
        entries: Vec<Entry>,
    ) -> Option<GetEntriesContext> {
        let fetches = self.pending_fetches.get_mut();
        let position =
            fetches.iter().position(|fetches| fetches.is_issued && fetches.read.first == first)?;
        let context = fetches.swap_remove(position).context;
        // An empty result means that the entries were trimmed in the meantime. raft-rs detects that
        // after the peer's next heartbeat response.
        if entries.is_empty() {
            return None;
        }
        self.fetched = entries;
        Some(context)
    }

    /// Returns the pending reads that have not been issued yet, and marks them as issued.
    pub(crate) fn take_new_reads(&mut self) -> Vec<LogReadRange> {
        let unissued = self.pending_fetches.get_mut().iter_mut().filter(|fetch| !fetch.is_issued);
        unissued
            .map(|fetch| {
                fetch.is_issued = true;
                fetch.read
            })
            .collect()
    }

    /// Drains the list of peers for which raft-rs has requested a snapshot.
    pub(crate) fn take_snapshot_requests(&mut self) -> Vec<NodeId> {
        std::mem::take(self.snapshot_requests.get_mut())
    }

    /// Returns the entries from `first` to `last` that fit in `bytes_max`, if they are in the cache
    /// or in the result of the most recent read.
    fn entries_in_memory(
        &self,
        first: Index,
        last: Index,
        bytes_max: usize,
    ) -> Option<Vec<eraftpb::Entry>> {
        let (entries, _) = if first >= self.log.cache_first() {
            fitting(self.log.cached(first, last), bytes_max)
        } else {
            let offset = self.fetched.iter().position(|entry| entry.index == first)?;
            // `genuine` drops the entries that were trimmed or replaced since the read.
            let still_valid = self.log.still_valid(first, &self.fetched[offset..]);
            fitting(still_valid.iter().take_while(|entry| entry.index <= last), bytes_max)
        };
        let entries: Vec<_> = entries.into_iter().map(entry_to_library).collect();
        (!entries.is_empty()).then_some(entries)
    }

    /// Returns placeholder entries without data. Any entry that may be an unapplied configuration
    /// change is marked as one.
    fn placeholders(&self, first: Index, last: Index) -> Vec<eraftpb::Entry> {
        let last = last.min(Index(first.0 + PLACEHOLDER_ENTRIES_MAX - 1));
        let placeholder = |index| eraftpb::Entry {
            entry_type: match self.unapplied.holds(Index(index)) {
                true => EntryType::EntryConfChange,
                false => EntryType::EntryNormal,
            },
            term: self.log.term(Index(index)).map_or(0, |term| term.0),
            index,
            ..eraftpb::Entry::default()
        };
        (first.0..=last.0).map(placeholder).collect()
    }

    fn queue_fetch(&self, read: LogReadRange, context: GetEntriesContext) {
        let mut fetches = self.pending_fetches.borrow_mut();
        let is_duplicate = fetches.iter().any(|fetches| fetches.read.first == read.first);
        if !is_duplicate && fetches.len() < PENDING_FETCHES_MAX {
            fetches.push(PendingLogFetch { read, is_issued: false, context });
        }
    }
}

impl Storage for RaftrsStorage {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(self.initial_state.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<eraftpb::Entry>> {
        let first = Index(low);
        let last = Index(high).previous();
        if first <= self.log.head().index {
            return Err(Error::Store(StorageError::Compacted));
        }
        // raft-rs allows an asynchronous read only when it needs the entries for a peer.
        if !context.can_async() {
            return Ok(self.placeholders(first, last));
        }
        let bytes_max = max_size.into().map_or(usize::MAX, |size| size as usize);
        self.entries_in_memory(first, last, bytes_max).ok_or_else(|| {
            let last = last.min(self.log.cache_first().previous());
            self.queue_fetch(LogReadRange { first, last, bytes_max }, context);
            Error::Store(StorageError::LogTemporarilyUnavailable)
        })
    }

    fn term(&self, index: u64) -> Result<u64> {
        let is_trimmed = index < self.log.head().index.0;
        let error = if is_trimmed { StorageError::Compacted } else { StorageError::Unavailable };
        self.log.term(Index(index)).map(|term| term.0).ok_or(Error::Store(error))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.log.head().index.next().0)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.log.last().index.0)
    }

    fn snapshot(&self, _: u64, to: u64) -> Result<Snapshot> {
        match &self.offered_snapshot {
            Some((peer, snapshot)) if peer.0 == to => Ok(snapshot.clone()),
            _ => {
                self.snapshot_requests.borrow_mut().push(NodeId(to));
                Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}
