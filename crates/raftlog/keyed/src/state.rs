//! The in-memory state of a Raft log, which the writer shares with its readers: the log's bounds,
//! the terms of all entries, and the entries that are not yet in the store.

use std::collections::VecDeque;

use raftlog::{ReadError, TermRun};
use units::{Entry, Index, Position, Term};

use crate::codec::LogGeneration;

/// The log's bounds and terms, and its write buffer.
///
/// # Invariants
///
/// - The store contains the entries in `first..first_unwritten`, under `generation`.
///   `unwritten_entries` contains the later ones. `term_runs` has the term of every entry.
/// - If the log is empty, its next entry has the index `first`, directly after `previous`.
#[derive(Debug)]
pub(crate) struct KeyedLogState {
    pub(crate) generation: LogGeneration,
    first: Index,
    /// The position directly before `first`.
    previous: Position,
    first_unwritten: Index,
    unwritten_entries: Vec<Entry>,
    term_runs: VecDeque<TermRun>,
    /// Incremented by each truncation and snapshot install. If it changes during a read, the read
    /// must restart, because it could otherwise mix old and new entries.
    epoch: u64,
}

impl KeyedLogState {
    /// Creates an empty log, whose next entry follows `previous`.
    pub(crate) fn empty(generation: LogGeneration, previous: Position) -> Self {
        let first = previous.index.next();
        Self {
            generation,
            first,
            previous,
            first_unwritten: first,
            unwritten_entries: Vec::new(),
            term_runs: VecDeque::new(),
            epoch: 0,
        }
    }

    pub(crate) fn first(&self) -> Index {
        self.first
    }

    pub(crate) fn last(&self) -> Position {
        let last = Index(self.first_unwritten.0 + self.unwritten_entries.len() as u64).previous();
        match self.term_runs.back() {
            Some(run) => Position { term: run.term, index: last },
            None => self.previous,
        }
    }

    pub(crate) fn unwritten_entries(&self) -> &[Entry] {
        &self.unwritten_entries
    }

    pub(crate) fn first_unwritten(&self) -> Index {
        self.first_unwritten
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) fn term_runs(&self) -> Vec<TermRun> {
        self.term_runs.iter().copied().collect()
    }

    /// Returns the term of an entry, or `None` if the entry is not in the log.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index < self.first || index > self.last().index {
            return None;
        }
        let next_run = self.term_runs.partition_point(|run| run.first <= index);
        Some(self.term_runs[next_run - 1].term)
    }

    /// Registers the next entry found in the store while the log is being opened. The first call
    /// sets the log's first index.
    pub(crate) fn add_written(&mut self, position: Position) {
        if self.term_runs.is_empty() {
            self.first = position.index;
            self.first_unwritten = position.index;
        }
        assert_eq!(position.index, self.first_unwritten, "entries in the store are contiguous");
        self.first_unwritten = position.index.next();
        self.record_term(position);
    }

    /// Buffers new entries. Any existing entries from the first new index onwards are truncated.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.truncate(first.index);
        for entry in entries {
            assert_eq!(entry.index, self.last().index.next(), "entries are contiguous");
            self.unwritten_entries.push(entry.clone());
            self.record_term(Position { term: entry.term, index: entry.index });
        }
    }

    /// Records that the buffered entries are in the store.
    pub(crate) fn mark_written(&mut self) {
        self.first_unwritten = Index(self.first_unwritten.0 + self.unwritten_entries.len() as u64);
        self.unwritten_entries.clear();
    }

    /// Removes the entries up to and including `last`, which must be in the store.
    pub(crate) fn trim(&mut self, last: Position) {
        assert!(last.index < self.first_unwritten, "only written entries are trimmed");
        assert!(last.index >= self.first, "a trim to {} is below entry {}", last.index, self.first);
        self.previous = last;
        self.first = last.index.next();
        if self.first == self.first_unwritten && self.unwritten_entries.is_empty() {
            self.term_runs.clear();
        }
        while self.term_runs.get(1).is_some_and(|run| run.first <= self.first) {
            self.term_runs.pop_front();
        }
        if let Some(run) = self.term_runs.front_mut() {
            run.first = self.first;
        }
    }

    /// Discards all entries, and restarts the log after the snapshot at `previous`.
    pub(crate) fn install(&mut self, generation: LogGeneration, previous: Position) {
        let epoch = self.epoch + 1;
        *self = Self { epoch, ..Self::empty(generation, previous) };
    }

    /// Fails unless the log contains the entry at index `first`.
    pub(crate) fn check_readable(&self, first: Index) -> Result<(), ReadError> {
        let last = self.last().index;
        if first < self.first {
            return Err(ReadError::Trimmed { first: self.first });
        }
        if first > last {
            return Err(ReadError::Missing { last });
        }
        Ok(())
    }

    fn truncate(&mut self, from: Index) {
        if from > self.last().index {
            return;
        }
        assert!(from >= self.first, "a truncation at {from} is below entry {}", self.first);
        self.epoch += 1;
        let kept_count = from.0.saturating_sub(self.first_unwritten.0);
        self.unwritten_entries.truncate(usize::try_from(kept_count).expect("fits in usize"));
        self.first_unwritten = self.first_unwritten.min(from);
        while self.term_runs.back().is_some_and(|run| run.first >= from) {
            self.term_runs.pop_back();
        }
    }

    fn record_term(&mut self, position: Position) {
        if self.term_runs.back().is_none_or(|run| run.term != position.term) {
            self.term_runs.push_back(TermRun { first: position.index, term: position.term });
        }
    }
}
