//! An in-memory Raft log, on a simulated disk that tracks which writes would survive a crash.
//!
//! It is meant for tests, which choose what a crash loses, and for single members that are
//! benchmarked or embedded without files. All data is lost when the process exits, including the
//! member's votes. A member of a larger cluster must not use it, because after a restart it could
//! vote twice in one term.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use parking_lot::{Mutex, MutexGuard};
use units::{Entry, HardState, Index, Position, Term};

use crate::{Fault, Identity, LogReader, Marker, Opened, RaftLog, ReadError, TermRun};

/// A simulated disk that holds at most one log. Clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<MemoryDiskState>>);

/// The state that a [`Disk`] shares with its log and readers.
///
/// # Invariants
///
/// - `visible` equals `durable` with all changes in `unsynced` applied.
#[derive(Debug, Default)]
struct MemoryDiskState {
    identity: Option<Identity>,
    durable: LogImage,
    visible: LogImage,
    unsynced: Vec<LogChange>,
    /// Incremented each time the log is opened or the disk crashes. Logs and readers that were
    /// created in an earlier generation return faults.
    generation: u64,
    in_use: bool,
    /// The fault that every write and sync returns, if [`Disk::fail`] was called.
    injected_fault: Option<Fault>,
}

/// The content of a log at one point in time. The entries directly follow the marker.
#[derive(Debug, Default)]
struct LogImage {
    marker: Marker,
    entries: VecDeque<Entry>,
    hard_state: HardState,
}

/// The smallest change that a crash can lose.
#[derive(Clone, Debug)]
enum LogChange {
    Entry(Entry),
    HardState(HardState),
}

struct MemoryLog {
    disk: Disk,
    generation: u64,
}

struct MemoryLogReader {
    disk: Disk,
    generation: u64,
}

impl Disk {
    /// Creates a disk without a log.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a log and opens it.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if the disk already holds a log.
    pub fn create(&self, identity: Identity) -> Result<Opened, Fault> {
        let mut state = self.state();
        if state.identity.is_some() {
            return Err(foreign_fault("it holds a log already"));
        }
        state.identity = Some(identity);
        drop(state);
        self.open()
    }

    /// Opens the log on this disk.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if the disk holds no log, and [`Fault::Locked`] if the log is
    /// already open.
    pub fn open(&self) -> Result<Opened, Fault> {
        let mut state = self.state();
        let Some(identity) = state.identity else {
            return Err(foreign_fault("there is no log"));
        };
        if state.in_use {
            return Err(Fault::Locked { path: "memory".to_string() });
        }
        // A member treats everything in a newly opened log as durable, so nothing may stay
        // unsynced.
        state.persist_unsynced();
        state.in_use = true;
        state.generation += 1;
        Ok(Opened {
            log: Box::new(MemoryLog { disk: self.clone(), generation: state.generation }),
            identity,
            hard_state: state.visible.hard_state,
            marker: state.visible.marker.clone(),
            runs: state.visible.runs(),
            last: state.visible.last(),
            repaired: None,
        })
    }

    /// Returns the number of entries and hard states that a crash at this moment could lose.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.state().unsynced.len()
    }

    /// Simulates a crash. `survivors` is the number of unsynced entries and hard states that
    /// survive, oldest first. The others are lost. The log that was open and its readers return
    /// faults from then on.
    pub fn crash(&self, survivors: usize) {
        let mut state = self.state();
        state.unsynced.truncate(survivors);
        state.persist_unsynced();
        state.visible = LogImage {
            marker: state.durable.marker.clone(),
            entries: state.durable.entries.clone(),
            hard_state: state.durable.hard_state,
        };
        state.generation += 1;
        state.in_use = false;
        state.injected_fault = None;
    }

    /// Makes every write and sync return this fault until the next crash.
    pub fn fail(&self, fault: Fault) {
        self.state().injected_fault = Some(fault);
    }

    fn state(&self) -> MutexGuard<'_, MemoryDiskState> {
        self.0.lock()
    }
}

impl MemoryDiskState {
    /// Fails if the disk has crashed or the log was reopened since `generation`.
    fn check_generation(&self, generation: u64) -> Result<(), Fault> {
        if self.generation == generation {
            return Ok(());
        }
        Err(Fault::Io {
            doing: "using a log in memory".to_string(),
            error: "it has crashed or was opened again".to_string(),
        })
    }

    fn check_writable(&self, generation: u64) -> Result<(), Fault> {
        self.check_generation(generation)?;
        self.injected_fault.clone().map_or(Ok(()), Err)
    }

    /// Makes a change visible to readers. It becomes durable at the next sync.
    fn record(&mut self, change: LogChange) {
        self.visible.apply(change.clone());
        self.unsynced.push(change);
    }

    fn persist_unsynced(&mut self) {
        for change in mem::take(&mut self.unsynced) {
            self.durable.apply(change);
        }
    }
}

impl LogImage {
    fn last(&self) -> Position {
        self.entries
            .back()
            .map_or(self.marker.position, |entry| Position { term: entry.term, index: entry.index })
    }

    fn term(&self, index: Index) -> Option<Term> {
        let offset_from_marker = index.0.checked_sub(self.marker.position.index.0)?;
        match offset_from_marker.checked_sub(1) {
            None => Some(self.marker.position.term),
            Some(slot) => self.entries.get(usize::try_from(slot).ok()?).map(|entry| entry.term),
        }
    }

    fn apply(&mut self, change: LogChange) {
        match change {
            LogChange::Entry(entry) => {
                let kept_count = entry.index.0 - self.marker.position.index.0 - 1;
                self.entries
                    .truncate(usize::try_from(kept_count).expect("the entry count fits in usize"));
                self.entries.push_back(entry);
            }
            LogChange::HardState(hard_state) => self.hard_state = hard_state,
        }
    }

    fn trim(&mut self, marker: &Marker) {
        while self.entries.front().is_some_and(|entry| entry.index <= marker.position.index) {
            self.entries.pop_front();
        }
        self.advance_marker(marker);
    }

    fn advance_marker(&mut self, marker: &Marker) {
        self.marker = marker.clone();
        self.hard_state.commit = self.hard_state.commit.max(marker.position.index);
    }

    fn runs(&self) -> Vec<TermRun> {
        let mut runs: Vec<TermRun> = Vec::new();
        for entry in &self.entries {
            if runs.last().is_none_or(|run| run.term != entry.term) {
                runs.push(TermRun { first: entry.index, term: entry.term });
            }
        }
        runs
    }
}

impl RaftLog for MemoryLog {
    fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), Fault> {
        let mut state = self.disk.state();
        state.check_writable(self.generation)?;
        for (nth, entry) in entries.iter().enumerate() {
            let last = state.visible.last();
            let image = &state.visible;
            assert!(
                entry.index <= last.index.next(),
                "{} leaves a gap after {last:?}",
                entry.index
            );
            assert!(entry.index > image.marker.position.index, "{} is trimmed", entry.index);
            assert!(entry.index > image.hard_state.commit, "{} is committed", entry.index);
            assert!(nth == 0 || entry.index == last.index.next(), "entries are contiguous");
            state.record(LogChange::Entry(entry.clone()));
        }
        if let Some(hard_state) = hard_state {
            let last = state.visible.last().index;
            let HardState { term, commit, .. } = state.visible.hard_state;
            assert!(hard_state.commit <= last, "{hard_state:?} is beyond the last entry {last}");
            assert!(hard_state.term >= term, "{hard_state:?} is older than term {term}");
            let commit = hard_state.commit.max(commit);
            state.record(LogChange::HardState(HardState { commit, ..hard_state }));
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Fault> {
        let mut state = self.disk.state();
        state.check_writable(self.generation)?;
        state.persist_unsynced();
        Ok(())
    }

    fn trim(&mut self, marker: &Marker) -> Result<(), Fault> {
        let mut state = self.disk.state();
        state.check_writable(self.generation)?;
        let Position { term, index } = marker.position;
        if index <= state.visible.marker.position.index {
            return Ok(());
        }
        assert_eq!(state.visible.term(index), Some(term), "the trim marker does not match the log");
        state.persist_unsynced();
        state.durable.trim(marker);
        state.visible.trim(marker);
        Ok(())
    }

    fn install(&mut self, marker: &Marker) -> Result<(), Fault> {
        let mut state = self.disk.state();
        state.check_writable(self.generation)?;
        let commit = state.visible.hard_state.commit;
        assert!(marker.position.index >= commit, "{marker:?} is below the commit index {commit}");
        state.persist_unsynced();
        let MemoryDiskState { durable, visible, .. } = &mut *state;
        for image in [durable, visible] {
            image.entries.clear();
            image.advance_marker(marker);
        }
        Ok(())
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(MemoryLogReader { disk: self.disk.clone(), generation: self.generation })
    }
}

impl Drop for MemoryLog {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        // After a crash, another log may already use the disk.
        if state.generation == self.generation {
            state.in_use = false;
        }
    }
}

impl LogReader for MemoryLogReader {
    fn read(&self, first: Index, last: Index, bytes_max: usize) -> Result<Vec<Entry>, ReadError> {
        assert!(first <= last, "invalid range: {first} to {last}");
        let state = self.disk.state();
        state.check_generation(self.generation)?;
        let image = &state.visible;
        let first_readable = image.marker.position.index.next();
        if first < first_readable {
            return Err(ReadError::Trimmed { first: first_readable });
        }
        if first > image.last().index {
            return Err(ReadError::Missing { last: image.last().index });
        }
        let skipped =
            usize::try_from(first.0 - first_readable.0).expect("the entry count fits in usize");
        let mut entries = Vec::new();
        let mut bytes: usize = 0;
        for entry in image.entries.range(skipped..).take_while(|entry| entry.index <= last) {
            bytes = bytes.saturating_add(entry.data.len());
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn bounds(&self) -> (Index, Index) {
        let state = self.disk.state();
        (state.visible.marker.position.index.next(), state.visible.last().index)
    }
}

fn foreign_fault(reason: &str) -> Fault {
    Fault::Foreign { directory: "memory".to_string(), what: reason.to_string() }
}
