//! The writer side of a Raft log in a key-value store. It buffers appends, and writes each sync,
//! trim or snapshot install as one group.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use home::{StorageDir, Watermark};
use parking_lot::{Mutex, MutexGuard};
use raftlog::{Fault, Identity, LogReader, Marker, Opened, RaftLog, WriteCost};
use units::{Entry, HardState, Index, Position};

use crate::codec::{self, LogGeneration};
use crate::fault::to_log_fault;
use crate::open::{self, LoadedLog};
use crate::reader::KeyedLogReader;
use crate::state::KeyedLogState;
use crate::store::{KeyValueStore, WriteGroup};

/// The maximum size of buffered entries. A larger group is written and synced immediately, to bound
/// memory use.
const GROUP_BYTES_MAX: usize = 16 << 20;

/// A Raft log in a key-value store. It needs a directory to itself.
///
/// # Invariants
///
/// - All data in the store is synced. Unwritten entries are buffered in the shared state, and
///   `is_hard_state_dirty` is set if `hard_state` is unwritten.
/// - The store has no entry of the current generation at or after `stored_end`.
/// - After a fault, nothing is written.
pub struct KeyedLog<S: KeyValueStore> {
    shared: Arc<SharedLog<S>>,
    /// A copy of `group_count` in a file outside the store. Opening the log compares the two to
    /// detect lost groups.
    watermark: Watermark,
    /// The number of groups written so far.
    group_count: u64,
    marker: Marker,
    /// The newest appended hard state.
    hard_state: HardState,
    /// Whether `hard_state` differs from the last one written.
    is_hard_state_dirty: bool,
    unwritten_bytes: usize,
    /// The index after the last entry in the store. Truncated entries count until a group deletes
    /// them.
    stored_end: Index,
    /// The size and duration of the last write, until the caller collects them.
    last_write: Option<WriteCost>,
    fault: Option<Fault>,
}

/// The data that the writer shares with its readers.
pub(crate) struct SharedLog<S> {
    pub(crate) store: S,
    /// The directory of the store.
    pub(crate) store_dir: PathBuf,
    /// Locked only for in-memory operations and for reading one chunk, never during a sync.
    state: Mutex<KeyedLogState>,
    /// Keeps the log's directory locked. Declared last, so that it is dropped after the store.
    _storage_dir: StorageDir,
}

impl<S: KeyValueStore> KeyedLog<S> {
    /// Returns whether a directory contains a log.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if the directory contains something else, and [`Fault::Corrupt`]
    /// or [`Fault::Io`] if its `log` file cannot be read.
    pub fn exists(directory: &Path) -> Result<bool, Fault> {
        StorageDir::has_content(directory, S::KIND).map_err(to_log_fault)
    }

    /// Creates an empty log and opens it. The directory must be empty or not exist.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if the directory is not empty, or another fault on an I/O error.
    pub fn create(
        directory: &Path,
        identity: Identity,
        options: &S::Options,
    ) -> Result<Opened, Fault> {
        open::create::<S>(directory, identity, options).map(Self::from_loaded).map_err(to_log_fault)
    }

    /// Opens the log in a directory.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if there is no log, [`Fault::Locked`] while the log or one of its
    /// readers is open, and [`Fault::Corrupt`] if the log is corrupt or synced groups are missing.
    pub fn open(directory: &Path, options: &S::Options) -> Result<Opened, Fault> {
        open::open::<S>(directory, options).map(Self::from_loaded).map_err(to_log_fault)
    }

    fn from_loaded(loaded: LoadedLog<S>) -> Opened {
        let LoadedLog {
            identity,
            hard_state,
            marker,
            group_count,
            state,
            watermark,
            store,
            store_dir,
            storage_dir,
        } = loaded;
        let runs = state.term_runs();
        let last = state.last();
        let end = state.first_unwritten();
        let state = Mutex::new(state);
        let log = Self {
            shared: Arc::new(SharedLog { store, store_dir, state, _storage_dir: storage_dir }),
            watermark,
            group_count,
            marker: marker.clone(),
            hard_state,
            is_hard_state_dirty: false,
            unwritten_bytes: 0,
            stored_end: end,
            last_write: None,
            fault: None,
        };
        Opened { identity, hard_state, marker, runs, last, repaired: None, log: Box::new(log) }
    }

    /// Runs an operation unless an earlier one failed. After a fault, every operation returns that
    /// fault.
    fn run_unless_failed(
        &mut self,
        operation: impl FnOnce(&mut Self) -> Result<(), home::Fault>,
    ) -> Result<(), Fault> {
        if let Some(fault) = &self.fault {
            return Err(fault.clone());
        }
        let result = operation(self).map_err(to_log_fault);
        self.fault = result.as_ref().err().cloned();
        result
    }

    /// Makes all appended data durable, together with a marker if there is one.
    fn flush(&mut self, marker: Option<&Marker>) -> Result<(), home::Fault> {
        let state = self.shared.state();
        if state.unwritten_entries().is_empty() && !self.is_hard_state_dirty && marker.is_none() {
            return Ok(());
        }
        assert!(
            state.first_unwritten() <= self.stored_end,
            "the store ends before entry {}",
            state.first_unwritten()
        );
        let generation = state.generation;
        let entries = state.unwritten_entries().iter();
        let puts = entries.map(|entry| {
            (codec::entry_key(generation, entry.index).to_vec(), codec::encode_entry(entry))
        });
        let mut group = WriteGroup { puts: puts.collect(), deleted: None };
        // After a truncation, delete the stored entries beyond the log's new end. Truncated entries
        // below the new end need no deletion, because the puts overwrite them.
        let next = state.last().index.next();
        if next < self.stored_end {
            group.deleted = Some(
                codec::entry_key(generation, next)..codec::entry_key(generation, self.stored_end),
            );
        }
        // Unlock, so that readers do not wait for the sync in `write_group`.
        drop(state);
        if let Some(marker) = marker {
            group.puts.push((codec::MARKER_KEY.to_vec(), codec::encode_marker(generation, marker)));
        }
        self.write_group(group)?;
        let mut state = self.shared.state();
        state.mark_written();
        self.stored_end = state.first_unwritten();
        self.unwritten_bytes = 0;
        Ok(())
    }

    /// Adds the hard state and the group counter to `group`, and writes it durably.
    fn write_group(&mut self, mut group: WriteGroup) -> Result<(), home::Fault> {
        if self.hard_state != HardState::default() {
            group
                .puts
                .push((codec::HARD_STATE_KEY.to_vec(), codec::encode_hard_state(self.hard_state)));
        }
        let group_count = self.group_count + 1;
        group.puts.push((codec::GROUP_COUNT_KEY.to_vec(), codec::encode_count(group_count)));
        let bytes = group.puts.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        let started = Instant::now();
        self.shared.store.write(group)?;
        // The store writes and syncs in one step.
        self.last_write = Some(WriteCost { bytes, writing: None, syncing: started.elapsed() });
        // Raise the watermark only after the write. If it were ahead of the store after a crash,
        // the next start would report a lost group.
        if S::CAN_LOSE_SYNCED_DATA {
            self.watermark.raise(group_count)?;
        } else {
            self.watermark.raise_unsynced(group_count)?;
        }
        self.group_count = group_count;
        self.is_hard_state_dirty = false;
        Ok(())
    }

    /// Deletes the entries in `first..end`, which no reader needs. The deletion need not be
    /// durable.
    fn remove_entries(
        &self,
        generation: LogGeneration,
        first: Index,
        end: Index,
    ) -> Result<(), home::Fault> {
        if first >= end {
            return Ok(());
        }
        self.shared
            .store
            .remove(codec::entry_key(generation, first)..codec::entry_key(generation, end))
    }
}

impl<S> SharedLog<S> {
    pub(crate) fn state(&self) -> MutexGuard<'_, KeyedLogState> {
        // The mutex does not need poisoning: if the writer panics, the member stops, and readers
        // may continue until then.
        self.state.lock()
    }
}

impl<S: KeyValueStore> RaftLog for KeyedLog<S> {
    fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), Fault> {
        self.run_unless_failed(|log| {
            let mut state = log.shared.state();
            if let Some(first) = entries.first().map(|entry| entry.index) {
                let last = state.last().index;
                let commit = log.hard_state.commit;
                assert!(first <= last.next(), "{first} leaves a gap after {last}");
                assert!(first > commit, "{first} is committed: {commit}");
                assert!(first > log.marker.position.index, "{first} is trimmed");
                state.append(entries);
                log.unwritten_bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
            }
            if let Some(hard_state) = hard_state {
                let last = state.last().index;
                let HardState { term, commit, .. } = log.hard_state;
                assert!(hard_state.commit <= last, "{hard_state:?} is beyond entry {last}");
                assert!(hard_state.term >= term, "{hard_state:?} is older than term {term}");
                let hard_state = HardState { commit: hard_state.commit.max(commit), ..hard_state };
                log.is_hard_state_dirty |= log.hard_state != hard_state;
                log.hard_state = hard_state;
            }
            drop(state);
            if log.unwritten_bytes > GROUP_BYTES_MAX { log.flush(None) } else { Ok(()) }
        })
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.run_unless_failed(|log| log.flush(None))
    }

    fn trim(&mut self, marker: &Marker) -> Result<(), Fault> {
        let Position { term, index } = marker.position;
        if index <= self.marker.position.index {
            return Ok(());
        }
        self.run_unless_failed(|log| {
            let (stored_term, generation, first) = {
                let state = log.shared.state();
                (state.term(index), state.generation, state.first())
            };
            assert_eq!(stored_term, Some(term), "the trim marker does not match the log");
            log.hard_state.commit = log.hard_state.commit.max(index);
            // The marker must be durable before entries are removed. Otherwise a crash could leave
            // a gap between the marker and the first entry.
            log.flush(Some(marker))?;
            log.marker = marker.clone();
            // Update the bounds first, so that readers do not look for entries that are being
            // deleted.
            log.shared.state().trim(marker.position);
            log.remove_entries(generation, first, index.next())
        })
    }

    fn install(&mut self, marker: &Marker) -> Result<(), Fault> {
        self.run_unless_failed(|log| {
            let index = marker.position.index;
            let commit = log.hard_state.commit;
            assert!(index >= commit, "{marker:?} is below the commit index {commit}");
            log.hard_state.commit = index;
            let (old_generation, first) = {
                let state = log.shared.state();
                (state.generation, state.first())
            };
            let put =
                (codec::MARKER_KEY.to_vec(), codec::encode_marker(old_generation.next(), marker));
            log.write_group(WriteGroup { puts: vec![put], deleted: None })?;
            log.marker = marker.clone();
            log.unwritten_bytes = 0;
            log.shared.state().install(old_generation.next(), marker.position);
            let end = std::mem::replace(&mut log.stored_end, index.next());
            log.remove_entries(old_generation, first, end)
        })
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(KeyedLogReader::new(Arc::clone(&self.shared)))
    }

    fn last_write(&mut self) -> Option<WriteCost> {
        self.last_write.take()
    }
}

impl<S: KeyValueStore> Drop for KeyedLog<S> {
    /// Writes any buffered data, usually just a commit index. Errors are ignored, because none of
    /// this data was acknowledged.
    fn drop(&mut self) {
        if thread::panicking() {
            // The panic may have interrupted a change and left the state inconsistent.
            return;
        }
        let _unacknowledged = self.run_unless_failed(|log| log.flush(None));
    }
}
