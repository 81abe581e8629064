//! The in-memory index of the Raft log: the term of every entry, and a cache of the newest entries.
//! Each § refers to the Raft dissertation.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::TermRun;
use units::{Entry, Index, Position, Term};

/// The in-memory view of the Raft log.
///
/// Terms are run-length encoded, because there are many entries and few terms. Only the newest
/// entries are cached, for the state machine and for peers that are slightly behind. Older entries
/// are read from disk.
///
/// # Invariants
///
/// - `runs` has one [`TermRun`] (a term and its first index) for each term among the entries after
///   `head`, up to `last`. The runs' first indexes and terms are strictly increasing.
/// - `cache` ends at `last` and has no gaps. Entries that are not cached are durable.
#[derive(Clone, Debug)]
pub struct Log {
    /// The position just before the first readable entry (etcd's dummy entry).
    head: Position,
    runs: VecDeque<TermRun>,
    last: Position,
    cache: VecDeque<Entry>,
    cached_bytes: usize,
}

/// Returns the entry's size in memory: its data plus the `Entry` struct. Byte limits are measured
/// in this size.
pub fn weight(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len()
}

impl Log {
    /// Creates the view of an on-disk log that contains the entries after `head` up to `last`. The
    /// cache starts empty.
    pub fn new(head: Position, runs: Vec<TermRun>, last: Position) -> Self {
        let log = Self { head, runs: runs.into(), last, cache: VecDeque::new(), cached_bytes: 0 };
        let first = log.runs.front().map_or(head.index.next(), |run| run.first);
        assert!(
            first == head.index.next()
                && log.runs.is_empty() == (head == last)
                && log.runs.back().is_none_or(|run| run.term == last.term)
                && log.runs.iter().is_sorted_by(|a, b| a.first < b.first && a.term < b.term),
            "the term runs are inconsistent with a log from {head:?} to {last:?}: {:?}",
            log.runs
        );
        log
    }

    /// Returns the position just before the first readable entry.
    pub fn head(&self) -> Position {
        self.head
    }

    /// Returns the position of the last entry.
    pub fn last(&self) -> Position {
        self.last
    }

    /// Returns the term at `index`, if that entry is readable or is the head.
    pub fn term(&self, index: Index) -> Option<Term> {
        if index < self.head.index || index > self.last.index {
            return None;
        }
        if index == self.head.index {
            return Some(self.head.term);
        }
        let next_run = self.runs.partition_point(|run| run.first <= index);
        Some(self.runs[next_run - 1].term)
    }

    /// Returns whether the log contains an entry with this index and term. By the Log Matching
    /// Property (§3.5), it then agrees up to that index with every other log that contains the
    /// entry.
    pub fn matches(&self, position: Position) -> bool {
        self.term(position.index) == Some(position.term)
    }

    /// Finds where this log may match another log that contains `from`, like etcd's
    /// `findConflictByTerm`. Returns the last position whose index is at most `from.index` and
    /// whose term is at most `from.term`. No later entry can match the other log.
    ///
    /// By exchanging these positions, a leader and a follower find the end of their common prefix
    /// in about one message per term. This is the optimization at the end of §3.5, with etcd's
    /// refinement that both sides send a term.
    pub fn not_above(&self, from: Position) -> Position {
        let index = from.index.min(self.last.index);
        let first_higher_run = self.runs.partition_point(|run| run.term <= from.term);
        let index = match self.runs.get(first_higher_run) {
            Some(run) => index.min(run.first.previous()),
            None => index,
        };
        // The terms of entries before the head are unknown.
        let index = index.max(self.head.index);
        Position { term: self.term(index).expect("the index lies between head and last"), index }
    }

    /// Appends an entry.
    pub fn push(&mut self, entry: Entry) {
        assert!(
            entry.index == self.last.index.next() && entry.term >= self.last.term,
            "entry {} of term {} does not follow {:?}",
            entry.index,
            entry.term,
            self.last
        );
        if self.runs.back().is_none_or(|run| run.term < entry.term) {
            self.runs.push_back(TermRun { first: entry.index, term: entry.term });
        }
        self.last = Position { term: entry.term, index: entry.index };
        self.cached_bytes += weight(&entry);
        self.cache.push_back(entry);
    }

    /// Removes the entries after `last`.
    pub fn truncate(&mut self, last: Index) {
        let term = self.term(last).expect("the truncation index must be in the log");
        while self.cache.back().is_some_and(|entry| entry.index > last) {
            let entry = self
                .cache
                .pop_back()
                .expect("the loop condition ensures that the cache is not empty");
            self.cached_bytes -= weight(&entry);
        }
        while self.runs.back().is_some_and(|run| run.first > last) {
            self.runs.pop_back();
        }
        self.last = Position { term, index: last };
    }

    /// Removes the entries up to `index`.
    pub fn trim(&mut self, index: Index) {
        if index <= self.head.index {
            return;
        }
        let term = self.term(index).expect("the trim index must be in the log");
        self.evict_while(|entry, _| entry.index <= index);
        while self.runs.get(1).is_some_and(|run| run.first <= index.next()) {
            self.runs.pop_front();
        }
        if index == self.last.index {
            self.runs.clear();
        } else if let Some(run) = self.runs.front_mut() {
            run.first = index.next();
        }
        self.head = Position { term, index };
    }

    /// Replaces the log by an empty one that continues after a snapshot.
    pub fn reset(&mut self, head: Position) {
        *self = Self::new(head, Vec::new(), head);
    }

    /// Evicts the oldest entries while the cache exceeds `bytes_max`. Entries after `until` are
    /// never evicted.
    pub fn evict(&mut self, until: Index, bytes_max: usize) {
        self.evict_while(|entry, bytes| bytes > bytes_max && entry.index <= until);
    }

    fn evict_while(&mut self, should_evict: impl Fn(&Entry, usize) -> bool) {
        while self.cache.front().is_some_and(|entry| should_evict(entry, self.cached_bytes)) {
            let entry = self
                .cache
                .pop_front()
                .expect("the loop condition ensures that the cache is not empty");
            self.cached_bytes -= weight(&entry);
        }
    }

    /// Returns the total [`weight`] of the cached entries.
    pub fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Returns the index of the first cached entry, or the index after the last entry if the cache
    /// is empty.
    pub fn cache_first(&self) -> Index {
        Index(self.last.index.0 + 1 - self.cache.len() as u64)
    }

    /// Returns the entries from `first` to `last` inclusive, which must be cached.
    pub fn cached(&self, first: Index, last: Index) -> impl Iterator<Item = &Entry> {
        assert!(
            first >= self.cache_first() && last <= self.last.index,
            "entries {first} to {last} were requested, but the cache has only {} to {}",
            self.cache_first(),
            self.last.index
        );
        let skip = (first.0 - self.cache_first().0) as usize;
        let take = (last.0 + 1).saturating_sub(first.0) as usize;
        self.cache.range(skip..skip + take)
    }

    /// Checks that entries read from disk are still valid, because the log may have changed during
    /// the read. Returns the longest prefix of `entries` that starts at `first`, has no gaps, and
    /// contains no entry that has been trimmed or replaced.
    pub fn still_valid<'a>(&self, first: Index, entries: &'a [Entry]) -> &'a [Entry] {
        let is_current = |(offset, entry): &(usize, &Entry)| {
            entry.index.0 == first.0 + *offset as u64 && self.term(entry.index) == Some(entry.term)
        };
        let count = entries.iter().enumerate().take_while(is_current).count();
        &entries[..count]
    }
}

/// Returns the longest prefix of `entries` that fits in `bytes_max`, and its size in bytes. The
/// first entry is included even if it exceeds the limit.
pub fn fitting<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    bytes_max: usize,
) -> (Vec<Entry>, usize) {
    let mut batch = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        if !batch.is_empty() && bytes + weight(entry) > bytes_max {
            break;
        }
        bytes += weight(entry);
        batch.push(entry.clone());
    }
    (batch, bytes)
}

#[cfg(test)]
mod tests;
