//! The log's owner: groups and markers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use home::{Home, Watermark};
use parking_lot::{Mutex, MutexGuard};
use raftlog::{Fault, Identity, LogReader, Marker, Opened, RaftLog, WriteCost};
use units::{Entry, HardState, Index, Position};

use crate::codec::{self, Generation};
use crate::contents::Contents;
use crate::fault::log_fault;
use crate::open::{self, Start};
use crate::reader::Reader;
use crate::store::{Group, Store};

/// The most data that waits for a sync. A larger group is written and synced immediately, so that
/// memory stays bounded.
const GROUP_BYTES_MAX: usize = 16 << 20;

/// A raft log in a store, in a directory of its own.
///
/// # Invariants
///
/// - All data in the store is synced. Unwritten entries are in the group of the contents, and
///   `changed` tells whether `hard_state` is unwritten.
/// - The store has no entry of this generation at or after `end`.
/// - After a fault, nothing is written.
pub struct KeyedLog<S: Store> {
    shared: Arc<Shared<S>>,
    watermark: Watermark,
    /// The number of the last written group.
    count: u64,
    marker: Marker,
    /// The newest appended hard state.
    hard_state: HardState,
    /// Whether `hard_state` differs from the last one written.
    changed: bool,
    group_bytes: usize,
    end: Index,
    /// What the last write has cost, until it is reported.
    last_write: Option<WriteCost>,
    fault: Option<Fault>,
}

/// The state that the owner shares with its readers.
pub(crate) struct Shared<S> {
    pub(crate) store: S,
    /// The directory of the store.
    pub(crate) files: PathBuf,
    /// Locked only for operations in memory and for reads of one chunk, never during a sync.
    contents: Mutex<Contents>,
    /// Releases the directory's lock. Declared last, so that it is dropped after the store.
    _home: Home,
}

impl<S: Store> KeyedLog<S> {
    /// Returns whether a directory contains a log.
    ///
    /// # Errors
    ///
    /// [`Fault::Foreign`] if the directory contains something else, [`Fault::Corrupt`] or
    /// [`Fault::Io`] if its marker cannot be read.
    pub fn exists(directory: &Path) -> Result<bool, Fault> {
        Home::has_content(directory, S::KIND).map_err(log_fault)
    }

    /// Creates an empty log and opens it. The directory must be empty or not exist.
    ///
    /// # Errors
    ///
    /// [`Fault::Foreign`] if the directory contains anything, or a fault of the file system.
    pub fn create(
        directory: &Path,
        identity: Identity,
        options: &S::Options,
    ) -> Result<Opened, Fault> {
        open::create::<S>(directory, identity, options).map(Self::opened).map_err(log_fault)
    }

    /// Opens the log in a directory.
    ///
    /// # Errors
    ///
    /// [`Fault::Foreign`] if there is no log, [`Fault::Locked`] while the log or a reader of it is
    /// open, [`Fault::Corrupt`] if the log is damaged or synced groups are missing.
    pub fn open(directory: &Path, options: &S::Options) -> Result<Opened, Fault> {
        open::open::<S>(directory, options).map(Self::opened).map_err(log_fault)
    }

    fn opened(start: Start<S>) -> Opened {
        let Start { identity, hard_state, marker, count, contents, watermark, store, files, home } =
            start;
        let (runs, last, end) = (contents.runs(), contents.last(), contents.unwritten());
        let contents = Mutex::new(contents);
        let log = Self {
            shared: Arc::new(Shared { store, files, contents, _home: home }),
            watermark,
            count,
            marker: marker.clone(),
            hard_state,
            changed: false,
            group_bytes: 0,
            end,
            last_write: None,
            fault: None,
        };
        Opened { identity, hard_state, marker, runs, last, repaired: None, log: Box::new(log) }
    }

    /// Runs an operation unless an earlier one failed. After a fault, every operation returns that
    /// fault.
    fn unless_failed(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<(), home::Fault>,
    ) -> Result<(), Fault> {
        if let Some(fault) = &self.fault {
            return Err(fault.clone());
        }
        let done = act(self).map_err(log_fault);
        self.fault = done.as_ref().err().cloned();
        done
    }

    /// Makes all appended data durable, together with a marker if there is one.
    fn flush(&mut self, marker: Option<&Marker>) -> Result<(), home::Fault> {
        let contents = self.shared.contents();
        if contents.group().is_empty() && !self.changed && marker.is_none() {
            return Ok(());
        }
        assert!(
            contents.unwritten() <= self.end,
            "the store ends before entry {}",
            contents.unwritten()
        );
        let generation = contents.generation;
        let entries = contents.group().iter();
        let puts = entries
            .map(|entry| (codec::key(generation, entry.index).to_vec(), codec::entry(entry)));
        let mut group = Group { puts: puts.collect(), gone: None };
        // Remove all written entries after the log's current end. The group has already replaced
        // some of them.
        let next = contents.last().index.next();
        if next < self.end {
            group.gone = Some(codec::key(generation, next)..codec::key(generation, self.end));
        }
        // Readers must not wait for the sync in `write`.
        drop(contents);
        if let Some(marker) = marker {
            group.puts.push((codec::MARKER.to_vec(), codec::marker(generation, marker)));
        }
        self.write(group)?;
        let mut contents = self.shared.contents();
        contents.mark_written();
        self.end = contents.unwritten();
        self.group_bytes = 0;
        Ok(())
    }

    /// Writes the next group together with the hard state, and makes both durable.
    fn write(&mut self, mut group: Group) -> Result<(), home::Fault> {
        if self.hard_state != HardState::default() {
            group.puts.push((codec::HARD_STATE.to_vec(), codec::hard_state(self.hard_state)));
        }
        let count = self.count + 1;
        group.puts.push((codec::COUNT.to_vec(), codec::count(count)));
        let bytes = group.puts.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        let began = Instant::now();
        self.shared.store.write(group)?;
        // The store writes and syncs in one step.
        self.last_write = Some(WriteCost { bytes, writing: None, syncing: began.elapsed() });
        // If the watermark were ahead of the store after a crash, the next start would report a
        // lost group.
        if S::CAN_LOSE_SYNCED_DATA {
            self.watermark.raise(count)?;
        } else {
            self.watermark.raise_unsynced(count)?;
        }
        self.count = count;
        self.changed = false;
        Ok(())
    }

    /// Removes entries that no reader needs. The removal need not be durable.
    fn remove(&self, generation: Generation, first: Index, end: Index) -> Result<(), home::Fault> {
        if first >= end {
            return Ok(());
        }
        self.shared.store.remove(codec::key(generation, first)..codec::key(generation, end))
    }
}

impl<S> Shared<S> {
    pub(crate) fn contents(&self) -> MutexGuard<'_, Contents> {
        // If the owner panicked while it held the lock, the member stops. Readers may continue
        // until then.
        self.contents.lock()
    }
}

impl<S: Store> RaftLog for KeyedLog<S> {
    fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), Fault> {
        self.unless_failed(|log| {
            let mut contents = log.shared.contents();
            if let Some(first) = entries.first().map(|entry| entry.index) {
                let (last, commit) = (contents.last().index, log.hard_state.commit);
                assert!(first <= last.next(), "{first} leaves a gap after {last}");
                assert!(first > commit, "{first} is committed: {commit}");
                assert!(first > log.marker.position.index, "{first} is trimmed");
                contents.append(entries);
                log.group_bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
            }
            if let Some(hard_state) = hard_state {
                let last = contents.last().index;
                let HardState { term, commit, .. } = log.hard_state;
                assert!(hard_state.commit <= last, "{hard_state:?} is beyond entry {last}");
                assert!(hard_state.term >= term, "{hard_state:?} is older than term {term}");
                let hard_state = HardState { commit: hard_state.commit.max(commit), ..hard_state };
                log.changed |= log.hard_state != hard_state;
                log.hard_state = hard_state;
            }
            drop(contents);
            if log.group_bytes > GROUP_BYTES_MAX { log.flush(None) } else { Ok(()) }
        })
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.unless_failed(|log| log.flush(None))
    }

    fn trim(&mut self, marker: &Marker) -> Result<(), Fault> {
        let Position { term, index } = marker.position;
        if index <= self.marker.position.index {
            return Ok(());
        }
        self.unless_failed(|log| {
            let (held, generation, first) = {
                let contents = log.shared.contents();
                (contents.term(index), contents.generation, contents.first())
            };
            assert_eq!(held, Some(term), "a marker names an entry that is held");
            log.hard_state.commit = log.hard_state.commit.max(index);
            // The marker must be durable before entries are removed. Otherwise a crash could leave
            // a gap between the marker and the first entry.
            log.flush(Some(marker))?;
            log.marker = marker.clone();
            // Readers must not look for entries that are being removed.
            log.shared.contents().trim(marker.position);
            log.remove(generation, first, index.next())
        })
    }

    fn install(&mut self, marker: &Marker) -> Result<(), Fault> {
        self.unless_failed(|log| {
            let (index, commit) = (marker.position.index, log.hard_state.commit);
            assert!(index >= commit, "{marker:?} is below the commit index {commit}");
            log.hard_state.commit = index;
            let (former, first) = {
                let contents = log.shared.contents();
                (contents.generation, contents.first())
            };
            let put = (codec::MARKER.to_vec(), codec::marker(former.next(), marker));
            log.write(Group { puts: vec![put], gone: None })?;
            log.marker = marker.clone();
            log.group_bytes = 0;
            log.shared.contents().install(former.next(), marker.position);
            let end = std::mem::replace(&mut log.end, index.next());
            log.remove(former, first, end)
        })
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(Reader::new(Arc::clone(&self.shared)))
    }

    fn last_write(&mut self) -> Option<WriteCost> {
        self.last_write.take()
    }
}

impl<S: Store> Drop for KeyedLog<S> {
    /// Writes the remaining data, mostly a commit index. An error is ignored because none of this
    /// data was acknowledged.
    fn drop(&mut self) {
        if thread::panicking() {
            // The panic may have interrupted a change and left the state inconsistent.
            return;
        }
        let _unacknowledged = self.unless_failed(|log| log.flush(None));
    }
}
