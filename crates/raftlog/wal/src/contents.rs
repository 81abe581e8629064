//! The WAL's in-memory index, shared between the writer and its readers. It contains the file
//! location of each entry on disk (about twelve bytes each), and the entries that are not yet
//! written.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raftlog::{ReadError, TermRun};
use units::{Entry, Index, Position, Term};

use crate::segment::Segment;

/// Where an entry is stored on disk. The fields are 32 bits wide because every entry has a location
/// in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryLocation {
    /// The segment's sequence number.
    segment: u32,
    /// The offset of the entry's frame.
    offset: u32,
    /// The checksum of the previous record, from which the entry's own checksum is computed.
    checksum: u32,
}

/// The open segments of a log, and the term and location of each entry.
///
/// # Invariants
///
/// - Entry `first + n` is at `locations[n]` if it is on disk, otherwise in `pending`. `term_runs`
///   has the term of each entry.
/// - `locations` is sorted by segment and offset, and refers only to segments in `segments`.
/// - The next entry of an empty log has the index `first`, directly after `previous`.
pub(crate) struct LogContents {
    /// The segments, by consecutive sequence number, each with the offset at which its written data
    /// ends. New entries go to the last one.
    segments: VecDeque<(Arc<Segment>, u64)>,
    first: Index,
    /// The position directly before `first`.
    previous: Position,
    locations: VecDeque<EntryLocation>,
    /// Entries that are appended and not yet on disk.
    pending: Vec<Entry>,
    term_runs: VecDeque<TermRun>,
}

/// A shared handle to the log's contents. Its lock is held only for short in-memory operations.
#[derive(Clone)]
pub(crate) struct SharedContents(Arc<Mutex<LogContents>>);

/// Consecutive entries to read from one segment.
pub(crate) struct ReadSpan {
    pub(crate) segment: Arc<Segment>,
    /// The location of each entry, and the index and term that it must have.
    pub(crate) entries: Vec<(EntryLocation, Position)>,
    /// An offset at or slightly after the end of the last entry.
    pub(crate) end: u64,
}

impl EntryLocation {
    /// Returns `None` if the sequence number or the offset does not fit into 32 bits.
    pub(crate) fn new(sequence: u64, offset: u64, checksum: u32) -> Option<Self> {
        let segment = u32::try_from(sequence).ok()?;
        let offset = u32::try_from(offset).ok()?;
        Some(Self { segment, offset, checksum })
    }

    pub(crate) fn sequence(self) -> u64 {
        self.segment.into()
    }

    pub(crate) fn offset(self) -> u64 {
        self.offset.into()
    }

    pub(crate) fn checksum(self) -> u32 {
        self.checksum
    }
}

impl SharedContents {
    pub(crate) fn new(contents: LogContents) -> Self {
        Self(Arc::new(Mutex::new(contents)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LogContents> {
        // The mutex does not need poisoning: if the writer panics while it holds the lock, the
        // member stops. Readers may continue until then.
        self.0.lock()
    }
}

impl LogContents {
    /// Creates a log without entries, whose next entry follows `previous`.
    pub(crate) fn empty(previous: Position) -> Self {
        Self {
            segments: VecDeque::new(),
            first: previous.index.next(),
            previous,
            locations: VecDeque::new(),
            pending: Vec::new(),
            term_runs: VecDeque::new(),
        }
    }

    pub(crate) fn first(&self) -> Index {
        self.first
    }

    pub(crate) fn last(&self) -> Position {
        let length = (self.locations.len() + self.pending.len()) as u64;
        match self.term_runs.back() {
            Some(run) => Position { term: run.term, index: Index(self.first.0 + length - 1) },
            None => self.previous,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.term_runs.is_empty()
    }

    /// Returns the term of an entry, or `None` if the entry is not in the log.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index < self.first || index > self.last().index {
            return None;
        }
        let next_run = self.term_runs.partition_point(|run| run.first <= index);
        Some(self.term_runs[next_run - 1].term)
    }

    pub(crate) fn term_runs(&self) -> Vec<TermRun> {
        self.term_runs.iter().copied().collect()
    }

    /// Returns the entry index in the second segment's file name. All entries in the first segment
    /// are below that index.
    pub(crate) fn second_segment_start(&self) -> Option<Index> {
        self.segments.get(1).map(|(segment, _)| segment.name.first)
    }

    /// Returns the index after the last entry on disk.
    pub(crate) fn first_unwritten(&self) -> Index {
        Index(self.first.0 + self.locations.len() as u64)
    }

    pub(crate) fn into_segments(self) -> impl Iterator<Item = Arc<Segment>> {
        self.segments.into_iter().map(|(segment, _)| segment)
    }

    /// Returns the segment that is being written, and the offset at which its written data ends.
    pub(crate) fn last_segment(&self) -> (&Arc<Segment>, u64) {
        let (segment, end) = self.segments.back().expect("there is a segment to write to");
        (segment, *end)
    }

    /// Appends a segment with `end` bytes of written data. New entries go there.
    pub(crate) fn push_segment(&mut self, segment: Arc<Segment>, end: u64) {
        if let Some((last, _)) = self.segments.back() {
            assert_eq!(last.name.sequence + 1, segment.name.sequence, "no gap between segments");
        }
        self.segments.push_back((segment, end));
    }

    /// Removes the first segment and its entries.
    pub(crate) fn pop_segment(&mut self) -> Arc<Segment> {
        assert!(self.segments.len() > 1, "cannot remove the active segment");
        let (removed, _) = self.segments.pop_front().expect("checked above");
        let in_segment = self
            .locations
            .iter()
            .take_while(|location| location.sequence() == removed.name.sequence);
        let dropped_count = in_segment.count();
        if dropped_count == 0 {
            return removed;
        }
        let last = Index(self.first.0 + dropped_count as u64 - 1);
        let term = self.term(last).expect("the removed segment's last entry is still indexed");
        self.previous = Position { term, index: last };
        self.first = last.next();
        self.locations.drain(..dropped_count);
        if self.locations.is_empty() && self.pending.is_empty() {
            self.term_runs.clear();
        }
        while self.term_runs.get(1).is_some_and(|run| run.first <= self.first) {
            self.term_runs.pop_front();
        }
        if let Some(run) = self.term_runs.front_mut() {
            run.first = self.first;
        }
        removed
    }

    /// Adds an entry that replay found on disk, replacing any entries at or after its index.
    pub(crate) fn add_written(&mut self, position: Position, location: EntryLocation) {
        assert!(self.pending.is_empty(), "while a log is being opened, all entries are on disk");
        self.truncate(position.index);
        self.locations.push_back(location);
        self.extend_runs(position);
    }

    /// Appends entries that are not yet on disk, replacing any entries at or after the first one's
    /// index.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.truncate(first.index);
        for entry in entries {
            assert_eq!(entry.index, self.last().index.next(), "entries are contiguous");
            self.pending.push(entry.clone());
            self.extend_runs(Position { term: entry.term, index: entry.index });
        }
    }

    /// Records that the pending entries are on disk at `locations`, and that the last segment is
    /// written up to `end`.
    pub(crate) fn mark_written(&mut self, locations: &[EntryLocation], end: u64) {
        assert_eq!(locations.len(), self.pending.len(), "a group is written as a whole");
        assert!(end >= self.last_segment().1, "the end of the written data moved back to {end}");
        self.locations.extend(locations);
        self.pending.clear();
        self.segments.back_mut().expect("there is a segment to write to").1 = end;
    }

    /// Plans a read of the entries from `first` to `last`, as many as may fit into `bytes_max`
    /// bytes of data. Returns the spans to read from disk, and the entries from memory that follow
    /// them.
    pub(crate) fn plan_read(
        &self,
        first: Index,
        last: Index,
        bytes_max: usize,
    ) -> Result<(Vec<ReadSpan>, Vec<Entry>), ReadError> {
        /// The maximum number of bytes that an entry occupies on disk in addition to its data: its
        /// frame, and a hard state record.
        const OVERHEAD_MAX: u64 = 256;
        /// The most entries planned at once, so that the lock is held only briefly.
        const ENTRIES_MAX: u64 = 1 << 15;
        let end = self.last().index;
        if first < self.first {
            return Err(ReadError::Trimmed { first: self.first });
        }
        if first > end {
            return Err(ReadError::Missing { last: end });
        }
        let last = last.min(end).min(Index(first.0.saturating_add(ENTRIES_MAX)));
        let begin = self.slot_of(first);
        let end = self.slot_of(last) + 1;
        let written_count = self.locations.len();
        let mut spans: Vec<ReadSpan> = Vec::new();
        let mut data_bytes_min: u64 = 0;
        for slot in begin..end.min(written_count) {
            let location = self.locations[slot];
            let index = Index(self.first.0 + slot as u64);
            let term = self.term(index).expect("every entry in the log has a term");
            let (segment, segment_end) = self.segment(location.sequence());
            let next = self.locations.get(slot + 1).filter(|next| next.segment == location.segment);
            let entry_end = next.map_or(segment_end, |next| next.offset());
            match spans.last_mut().filter(|span| Arc::ptr_eq(&span.segment, segment)) {
                Some(span) => {
                    span.entries.push((location, Position { term, index }));
                    span.end = entry_end;
                }
                None => spans.push(ReadSpan {
                    segment: Arc::clone(segment),
                    entries: vec![(location, Position { term, index })],
                    end: entry_end,
                }),
            }
            // The size of an entry's data is known only after the read, so use a lower bound. The
            // reader enforces the exact limit.
            data_bytes_min += (entry_end - location.offset()).saturating_sub(OVERHEAD_MAX);
            if data_bytes_min > bytes_max as u64 {
                return Ok((spans, Vec::new()));
            }
        }
        let in_memory = begin.saturating_sub(written_count)..end.saturating_sub(written_count);
        Ok((spans, self.pending[in_memory].to_vec()))
    }

    fn truncate(&mut self, from: Index) {
        let kept_count = self.slot_of(from);
        self.pending.truncate(kept_count.saturating_sub(self.locations.len()));
        self.locations.truncate(kept_count);
        while self.term_runs.back().is_some_and(|run| run.first >= from) {
            self.term_runs.pop_back();
        }
    }

    fn extend_runs(&mut self, position: Position) {
        if self.term_runs.back().is_none_or(|run| run.term != position.term) {
            self.term_runs.push_back(TermRun { first: position.index, term: position.term });
        }
    }

    fn segment(&self, sequence: u64) -> (&Arc<Segment>, u64) {
        let slot = sequence - self.segments[0].0.name.sequence;
        let (segment, end) = &self.segments[usize::try_from(slot).expect("fits in usize")];
        (segment, *end)
    }

    /// Returns the number of entries in this log before `index`, which must be at least
    /// `self.first`.
    fn slot_of(&self, index: Index) -> usize {
        usize::try_from(index.0 - self.first.0).expect("the entry count fits in usize")
    }
}
