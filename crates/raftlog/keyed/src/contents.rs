//! The index of the log in memory, shared between the owner and its readers. It has the terms of
//! all entries, and the entries that are not in the store yet.

use std::collections::VecDeque;

use raftlog::{ReadError, TermRun};
use units::{Entry, Index, Position, Term};

use crate::codec::Generation;

/// # Invariants
///
/// - The store contains the entries from `first` up to but excluding `unwritten`, under
///   `generation`. `group` contains the later ones. `runs` has the term of each entry.
/// - The next entry of an empty log has the index `first`, directly after `before`.
#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) generation: Generation,
    first: Index,
    /// The position directly before `first`.
    before: Position,
    unwritten: Index,
    group: Vec<Entry>,
    runs: VecDeque<TermRun>,
    /// Counts truncations and installs. A read that spans one of them must start again, because its
    /// entries may not belong together.
    changes: u64,
}

impl Contents {
    /// A log without entries, whose next entry follows `before`.
    pub(crate) fn empty(generation: Generation, before: Position) -> Self {
        let first = before.index.next();
        Self {
            generation,
            first,
            before,
            unwritten: first,
            group: Vec::new(),
            runs: VecDeque::new(),
            changes: 0,
        }
    }

    pub(crate) fn first(&self) -> Index {
        self.first
    }

    pub(crate) fn last(&self) -> Position {
        let last = Index(self.unwritten.0 + self.group.len() as u64).previous();
        match self.runs.back() {
            Some(run) => Position { term: run.term, index: last },
            None => self.before,
        }
    }

    pub(crate) fn group(&self) -> &[Entry] {
        &self.group
    }

    pub(crate) fn unwritten(&self) -> Index {
        self.unwritten
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn runs(&self) -> Vec<TermRun> {
        self.runs.iter().copied().collect()
    }

    /// Returns the term of an entry, or `None` if the log does not hold it.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index < self.first || index > self.last().index {
            return None;
        }
        let after = self.runs.partition_point(|run| run.first <= index);
        Some(self.runs[after - 1].term)
    }

    /// Adds the next entry of the store while the log is being opened. The first call determines
    /// where the log begins.
    pub(crate) fn add_written(&mut self, position: Position) {
        if self.runs.is_empty() {
            self.first = position.index;
            self.unwritten = position.index;
        }
        assert_eq!(position.index, self.unwritten, "entries in the store are contiguous");
        self.unwritten = position.index.next();
        self.extend_runs(position);
    }

    /// Appends entries that are not in the store yet. Truncates the entries from the first one's
    /// index on.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.truncate(first.index);
        for entry in entries {
            assert_eq!(entry.index, self.last().index.next(), "entries are contiguous");
            self.group.push(entry.clone());
            self.extend_runs(Position { term: entry.term, index: entry.index });
        }
    }

    /// Records that the group is in the store.
    pub(crate) fn mark_written(&mut self) {
        self.unwritten = Index(self.unwritten.0 + self.group.len() as u64);
        self.group.clear();
    }

    /// Removes the entries up to this one, which must be in the store.
    pub(crate) fn trim(&mut self, last: Position) {
        assert!(last.index < self.unwritten, "only written entries are trimmed");
        assert!(last.index >= self.first, "a trim to {} is below entry {}", last.index, self.first);
        self.before = last;
        self.first = last.index.next();
        if self.first == self.unwritten && self.group.is_empty() {
            self.runs.clear();
        }
        while self.runs.get(1).is_some_and(|run| run.first <= self.first) {
            self.runs.pop_front();
        }
        if let Some(run) = self.runs.front_mut() {
            run.first = self.first;
        }
    }

    /// Continues the log after a snapshot.
    pub(crate) fn install(&mut self, generation: Generation, before: Position) {
        let changes = self.changes + 1;
        *self = Self { changes, ..Self::empty(generation, before) };
    }

    /// Checks whether a read can begin at this index.
    pub(crate) fn check(&self, first: Index) -> Result<(), ReadError> {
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
        self.changes += 1;
        let kept = from.0.saturating_sub(self.unwritten.0);
        self.group.truncate(usize::try_from(kept).expect("counted in memory"));
        self.unwritten = self.unwritten.min(from);
        while self.runs.back().is_some_and(|run| run.first >= from) {
            self.runs.pop_back();
        }
    }

    fn extend_runs(&mut self, position: Position) {
        if self.runs.back().is_none_or(|run| run.term != position.term) {
            self.runs.push_back(TermRun { first: position.index, term: position.term });
        }
    }
}
