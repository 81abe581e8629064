//! The WAL's writer: group commit, segment rotation, trimming and snapshot installation.

use std::mem;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use home::EngineProgress;
use raftlog::{
    Fault, Identity, LogReader, Marker, Opened, RaftLog, SalvagedLog, SpaceWaiter, WriteCost,
};
use units::{Entry, HardState, Index, Position, injected_bug};

use crate::contents::{EntryLocation, LogContents, SharedContents};
use crate::directory::{NO_WAIT, Wait, WalDirectory};
use crate::files::Files;
use crate::next_segment::{NextSegment, TEMP_SEGMENT_NAME, create_temp_segment};
use crate::open;
use crate::reader::WalReader;
use crate::record::RecordEncoder;
use crate::replay::WalReplay;
use crate::segment::{PAGE_BYTES, Segment, SegmentName};

/// The preallocated size of a segment. A group that would nearly fill a segment goes to a new one,
/// so only a very large group exceeds this size. An existing segment that is longer, such as one of
/// etcd's with 64 MB, is filled to its full length.
///
/// Trimmed entries and preallocated space can take up to two and a half segments, so segments
/// should be small. Each new segment costs a directory fsync, which takes far less time than
/// writing this much data.
pub const SEGMENT_BYTES: u64 = 8_000_000;

/// The last `1 / RESERVE_DIVISOR` of a segment stays unused as long as a next segment can be
/// allocated. If the disk is full, this reserve lets elections continue: it has space for the vote
/// and the leader's first entry of thousands of terms.
const RESERVE_DIVISOR: u64 = 32;

/// The maximum size of the entries that wait for a sync. A larger group is written and synced
/// immediately, so that memory stays bounded.
const GROUP_BYTES_MAX: usize = 16 << 20;

/// The number of zeros written after a small group, if that range of the segment was never written,
/// as in a log's first segment. Only one sync in many then has to wait for the file system's
/// journal; see `next_segment.rs`.
const ZERO_FILL_BYTES: u64 = 128 << 10;

/// The size limit for groups that are followed by zero-filling. For larger groups, writing each
/// byte twice costs more than the file system's journal commit.
const SMALL_GROUP_BYTES: usize = 8 << 10;

/// A Raft log in etcd's WAL format, in a directory of its own.
///
/// # Invariants
///
/// - `segment` is the last segment in `contents`, and `end` is the offset after its last record.
/// - All written data is synced. Unwritten entries are in `group`, and `is_hard_state_dirty` is set
///   if `hard_state` is unwritten.
/// - After a fault, nothing is written.
pub struct Wal {
    directory: WalDirectory,
    segment_bytes: u64,
    identity: Identity,
    contents: SharedContents,
    segment: Arc<Segment>,
    end: u64,
    /// The offset up to which the segment has been written, including zero-filling.
    filled_end: u64,
    encoder: RecordEncoder,
    marker: Marker,
    /// The newest appended hard state.
    hard_state: HardState,
    /// Whether `hard_state` differs from the last one written.
    is_hard_state_dirty: bool,
    /// The entries that are appended but not yet written. Truncated entries are removed from it.
    group: Vec<Entry>,
    group_bytes: usize,
    /// The file locations of the entries in the group being written. The vector is kept to reuse
    /// its memory.
    locations: Vec<EntryLocation>,
    next_segment: Option<NextSegment>,
    space_waiter: SpaceWaiter,
    /// The size and duration of the last write, until [`RaftLog::last_write`] returns them.
    last_write: Option<WriteCost>,
    fault: Option<Fault>,
}

impl Wal {
    /// Returns whether a directory contains a log.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Io`] if the directory cannot be read.
    pub fn exists(files: &Arc<dyn Files>, directory: &Path) -> Result<bool, Fault> {
        Ok(!WalDirectory::new(Arc::clone(files), directory).segment_names()?.is_empty())
    }

    /// Creates an empty log and opens it. The directory's parent must exist. After a crash, the
    /// directory either has its first segment or is unchanged.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if the directory contains other data, or [`Fault::Io`] if a file
    /// operation fails.
    pub fn create(
        files: Arc<dyn Files>,
        directory: &Path,
        identity: Identity,
        segment_bytes: u64,
    ) -> Result<Opened, Fault> {
        let directory = WalDirectory::new(files, directory);
        let names = directory.file_names()?;
        let is_data = |name: &String| {
            !(name.starts_with('.') || name.ends_with(".tmp") || name == "lost+found")
        };
        if names.iter().flatten().any(is_data) {
            return Err(directory.foreign_fault("it is not empty"));
        }
        // A new directory is built under a temporary name and then renamed. An existing directory
        // is used in place, because it can be a mount point or a symlink, which a rename cannot
        // replace.
        let sibling = names.is_none().then(|| directory.with_suffix(".tmp"));
        let target = sibling.as_ref().unwrap_or(&directory);
        if let Some(sibling) = &sibling {
            sibling.create_dir()?;
        }
        for name in target.file_names()?.unwrap_or_default() {
            if sibling.is_some() || name == TEMP_SEGMENT_NAME {
                target.remove(&name)?;
            }
        }
        let name = SegmentName::FIRST;
        let mut segment = Segment::new(
            name,
            target.path().join(TEMP_SEGMENT_NAME),
            target.create(TEMP_SEGMENT_NAME, NO_WAIT)?,
        );
        segment.lock()?;
        segment.allocate(segment_bytes)?;
        let mut encoder = RecordEncoder::new(0);
        encoder.header(identity);
        encoder.marker(&Marker::default());
        segment.write(encoder.bytes(), 0, NO_WAIT)?;
        segment.sync()?;
        target.rename(TEMP_SEGMENT_NAME, name, NO_WAIT)?;
        target.sync()?;
        if let Some(sibling) = &sibling {
            sibling.rename_to(&directory)?;
        }
        // `open` needs the lock that this handle holds.
        drop(segment);
        // `open` also makes the directory's new name durable.
        open::open(directory, segment_bytes, None)
    }

    /// Opens the log in a directory. The log may have been written by etcd. If the last write is
    /// torn, it is discarded, and a copy of the segment is saved.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if there is no log, [`Fault::Locked`] if the log or one of its
    /// readers is still open, and [`Fault::Corrupt`] if the log has damage that a crash cannot
    /// cause.
    pub fn open(
        files: Arc<dyn Files>,
        directory: &Path,
        segment_bytes: u64,
    ) -> Result<Opened, Fault> {
        open::open(WalDirectory::new(files, directory), segment_bytes, None)
    }

    /// Like [`open`](Self::open), but also takes the storage engine's progress. If another version
    /// of the log was copied over the directory, the progress is used to distinguish the copied
    /// segments from leftover ones.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`open`](Self::open).
    pub fn open_for_engine(
        files: Arc<dyn Files>,
        directory: &Path,
        segment_bytes: u64,
        engine: &EngineProgress,
    ) -> Result<Opened, Fault> {
        open::open(WalDirectory::new(files, directory), segment_bytes, Some(engine))
    }

    /// Reads the consecutive entries of a damaged log from index `first` up to the first invalid
    /// record. No file is modified.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be read.
    pub fn salvage(
        files: Arc<dyn Files>,
        directory: &Path,
        first: Index,
    ) -> Result<SalvagedLog, Fault> {
        crate::salvage::valid_prefix(&WalDirectory::new(files, directory), first)
    }

    /// Creates the writer for a log that `open` has replayed. `contents` must already include the
    /// segments.
    pub(crate) fn from_replay(
        directory: WalDirectory,
        segment_bytes: u64,
        replay: WalReplay,
        contents: LogContents,
        marker: Marker,
    ) -> Self {
        let (segment, end) = contents.last_segment();
        Self {
            directory,
            segment_bytes,
            identity: replay.identity.expect("every segment has a header"),
            segment: Arc::clone(segment),
            end,
            filled_end: end,
            encoder: RecordEncoder::new(replay.checksum),
            marker,
            hard_state: replay.hard_state,
            is_hard_state_dirty: false,
            group: Vec::new(),
            group_bytes: 0,
            locations: Vec::new(),
            next_segment: None,
            space_waiter: Box::new(|| false),
            last_write: None,
            fault: None,
            contents: SharedContents::new(contents),
        }
    }

    /// Wraps the log in an [`Opened`], together with the state that was recovered from disk.
    pub(crate) fn into_opened(self, repaired: Option<String>) -> Opened {
        let (runs, last) = {
            let contents = self.contents.lock();
            (contents.term_runs(), contents.last())
        };
        Opened {
            identity: self.identity,
            hard_state: self.hard_state,
            marker: self.marker.clone(),
            runs,
            last,
            repaired,
            log: Box::new(self),
        }
    }

    /// Runs an operation unless an earlier one failed. After a fault, every operation returns that
    /// fault.
    fn run_unless_failed(
        &mut self,
        operation: impl FnOnce(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        if let Some(fault) = &self.fault {
            return Err(fault.clone());
        }
        let result = operation(self);
        self.fault = result.as_ref().err().cloned();
        result
    }

    /// Makes all appended data durable, followed by a marker if there is one.
    fn flush(&mut self, marker: Option<&Marker>) -> Result<(), Fault> {
        if self.group.is_empty() && !self.is_hard_state_dirty && marker.is_none() {
            return Ok(());
        }
        let sequence = self.segment.name.sequence + 1;
        let first = self.contents.lock().first_unwritten();
        let next = self.next_segment_if_due(SegmentName { sequence, first })?;
        let has_rotated = next.is_some();
        let begin = if has_rotated { 0 } else { self.end };
        self.write_group(marker, next)?;
        // Switch the readers from the group's entries in memory to their locations on disk.
        let mut contents = self.contents.lock();
        if has_rotated {
            contents.push_segment(Arc::clone(&self.segment), self.end);
        }
        contents.mark_written(&self.locations, self.end);
        drop(contents);
        self.group.clear();
        self.group_bytes = 0;
        if let Some(next_segment) = &mut self.next_segment {
            next_segment.record_group(self.end - begin);
        } else if self.end >= self.full_length() / 2 {
            self.next_segment = Some(NextSegment::start(&self.directory, self.segment_bytes));
        }
        Ok(())
    }

    /// Returns a new segment with this name if it is time to rotate, or `None` if the group should
    /// be written to the current segment. A write beyond the preallocated length would fail on a
    /// full disk, so the log rotates while the segment still has space.
    fn next_segment_if_due(&mut self, name: SegmentName) -> Result<Option<Segment>, Fault> {
        let full_length = self.full_length();
        if self.end >= full_length {
            return self.take_preallocated_segment(name).map(Some);
        }
        let is_nearly_full =
            self.end + self.group_bytes as u64 + full_length / RESERVE_DIVISOR >= full_length;
        let allocated = self.next_segment.take_if(|_| is_nearly_full).and_then(NextSegment::wait);
        Ok(allocated.map(|segment| segment.with_name(name, self.directory.path())))
    }

    /// Returns the length at which the current segment is full.
    fn full_length(&self) -> u64 {
        self.segment.allocated_bytes.max(self.segment_bytes)
    }

    /// Writes and syncs the group, the marker and the hard state. They are written to the start of
    /// `new_segment` if there is one, and otherwise to the end of the current segment. A new
    /// segment is renamed to its final name once its content is durable.
    fn write_group(
        &mut self,
        marker: Option<&Marker>,
        new_segment: Option<Segment>,
    ) -> Result<(), Fault> {
        debug_assert!(self.fault.is_none(), "writing to the WAL after the fault {:?}", self.fault);
        let next_name = new_segment.as_ref().map(|segment| segment.name);
        let (segment, begin, filled_end) = match new_segment {
            None => (Arc::clone(&self.segment), self.end, self.filled_end),
            Some(segment) => {
                let zeroed_bytes = segment.zeroed_bytes;
                (Arc::new(segment), 0, zeroed_bytes)
            }
        };
        self.encoder.clear();
        if next_name.is_some() {
            self.encoder.header(self.identity);
        }
        self.locations.clear();
        for entry in &self.group {
            let offset = begin + self.encoder.bytes().len() as u64;
            let location =
                EntryLocation::new(segment.name.sequence, offset, self.encoder.checksum());
            self.locations.push(location.expect("sequence numbers and offsets are far below 2^32"));
            self.encoder.entry(entry);
        }
        if let Some(marker) = marker {
            self.encoder.marker(marker);
        }
        // An unchanged hard state is written too, because it marks the end of the group.
        if self.hard_state != HardState::default() {
            self.encoder.hard_state(self.hard_state);
        }
        let length = self.encoder.bytes().len();
        let end = begin + length as u64;
        let started = Instant::now();
        let wait: Wait<'_> = &*self.space_waiter;
        // Zeros that were written long ago may have left the kernel's cache. It would read their
        // page from the disk first, unless the write covers all of it.
        let page_end = end.next_multiple_of(PAGE_BYTES);
        if page_end > begin.next_multiple_of(PAGE_BYTES) && page_end <= filled_end {
            self.encoder.pad(usize::try_from(page_end - end).expect("less than a page"));
        }
        segment.write(self.encoder.bytes(), begin, wait)?;
        let is_small_and_new = end > filled_end && length < SMALL_GROUP_BYTES;
        let filled_end = if is_small_and_new {
            segment.write_zeros(end, ZERO_FILL_BYTES, wait)?
        } else {
            filled_end.max(end)
        };
        let writing = started.elapsed();
        if !injected_bug!(SkippedSync) {
            segment.sync()?;
        }
        let syncing = started.elapsed().saturating_sub(writing);
        let writing = Some(writing);
        self.last_write = Some(WriteCost { bytes: length as u64, writing, syncing });
        if let Some(name) = next_name {
            self.directory.rename(TEMP_SEGMENT_NAME, name, wait)?;
            self.directory
                .files()
                .create_placeholder(&self.directory.path().join(TEMP_SEGMENT_NAME));
            if !injected_bug!(MissingDirectorySync) {
                self.directory.sync()?;
            }
            // Release the previous segment's unused space. This only removes zeros, so it need not
            // be durable.
            self.segment.set_length(self.end)?;
        }
        self.segment = segment;
        self.end = end;
        self.filled_end = filled_end;
        self.is_hard_state_dirty = false;
        Ok(())
    }

    /// Waits for the segment that is being preallocated, and returns it. Creates the segment on
    /// this thread if preallocation was not started or has failed.
    fn take_preallocated_segment(&mut self, name: SegmentName) -> Result<Segment, Fault> {
        let received = self.next_segment.take().and_then(NextSegment::wait);
        let segment = match received {
            Some(segment) => segment,
            None => create_temp_segment(&self.directory, self.segment_bytes, &*self.space_waiter)?,
        };
        Ok(segment.with_name(name, self.directory.path()))
    }

    /// Removes the segments that contain no entries after the marker.
    ///
    /// The removals share one directory fsync, because appends are blocked meanwhile. A crash
    /// before that fsync can bring back any of the segments; `open` discards those before a gap.
    pub(crate) fn remove_trimmed(&mut self) -> Result<(), Fault> {
        let mut contents = self.contents.lock();
        let mut trimmed = Vec::new();
        while contents
            .second_segment_start()
            .is_some_and(|first| first <= self.marker.position.index)
        {
            trimmed.push(contents.pop_segment());
        }
        drop(contents);
        if trimmed.is_empty() {
            return Ok(());
        }
        let removed = trimmed.iter().try_for_each(|segment| {
            segment.prepare_removal();
            self.directory.remove(&segment.name.to_string())
        });
        // Closing a removed file may truncate it. Without a directory fsync, a crash could bring
        // the truncated file back. So after a fault, the files stay open until the process exits.
        removed.and_then(|()| self.directory.sync()).inspect_err(|_| mem::forget(trimmed))
    }
}

impl RaftLog for Wal {
    fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), Fault> {
        self.run_unless_failed(|wal| {
            let mut contents = wal.contents.lock();
            if let Some(first) = entries.first().map(|entry| entry.index) {
                let last = contents.last().index;
                let commit = wal.hard_state.commit;
                assert!(first <= last.next(), "{first} leaves a gap after {last}");
                assert!(first > wal.marker.position.index, "{first} is trimmed");
                assert!(first > commit, "{first} is committed");
                contents.append(entries);
                while wal.group.last().is_some_and(|entry| entry.index >= first) {
                    let replaced = wal.group.pop().expect("the group has a last entry");
                    wal.group_bytes -= replaced.data.len();
                }
                wal.group_bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
                // `contents` has its own list for readers, so that the writer can encode `group`
                // without the lock. Both lists share the entries' data.
                wal.group.extend_from_slice(entries);
            }
            if let Some(hard_state) = hard_state {
                let last = contents.last().index;
                let HardState { term, commit, .. } = wal.hard_state;
                assert!(hard_state.commit <= last, "{hard_state:?} is beyond entry {last}");
                assert!(hard_state.term >= term, "{hard_state:?} is older than term {term}");
                let hard_state = HardState { commit: hard_state.commit.max(commit), ..hard_state };
                wal.is_hard_state_dirty |= wal.hard_state != hard_state;
                wal.hard_state = hard_state;
            }
            drop(contents);
            if wal.group_bytes > GROUP_BYTES_MAX { wal.flush(None) } else { Ok(()) }
        })
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.run_unless_failed(|wal| wal.flush(None))
    }

    fn trim(&mut self, marker: &Marker) -> Result<(), Fault> {
        let Position { term, index } = marker.position;
        if index <= self.marker.position.index {
            return Ok(());
        }
        self.run_unless_failed(|wal| {
            let stored_term = wal.contents.lock().term(index);
            assert_eq!(stored_term, Some(term), "the trim marker does not match the log");
            wal.hard_state.commit = wal.hard_state.commit.max(index);
            wal.flush(Some(marker))?;
            wal.marker = marker.clone();
            wal.remove_trimmed()
        })
    }

    fn install(&mut self, marker: &Marker) -> Result<(), Fault> {
        self.run_unless_failed(|wal| {
            let Position { index, .. } = marker.position;
            let commit = wal.hard_state.commit;
            assert!(index >= commit, "{marker:?} is below the commit index {commit}");
            wal.hard_state.commit = index;
            wal.group.clear();
            wal.group_bytes = 0;
            // The gap in the sequence numbers separates the new log from the old segments. etcd
            // uses the index in the file name to find the segment at which to start reading.
            let sequence = wal.segment.name.sequence + 2;
            let segment = wal.take_preallocated_segment(SegmentName { sequence, first: index })?;
            wal.write_group(Some(marker), Some(segment))?;
            wal.marker = marker.clone();
            let mut contents = LogContents::empty(marker.position);
            contents.push_segment(Arc::clone(&wal.segment), wal.end);
            let old_contents = mem::replace(&mut *wal.contents.lock(), contents);
            for segment in old_contents.into_segments() {
                segment.prepare_removal();
                wal.directory.remove(&segment.name.to_string())?;
            }
            // Make the removals durable now. If the old segments came back after new entries were
            // appended, they would look like an old copy of the log.
            wal.directory.sync()
        })
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(WalReader::new(self.contents.clone()))
    }

    fn last_write(&mut self) -> Option<WriteCost> {
        self.last_write.take()
    }

    fn set_space_waiter(&mut self, waiter: SpaceWaiter) {
        self.space_waiter = waiter;
    }

    fn preallocated_bytes(&self) -> Option<u64> {
        let has_next = self.next_segment.as_ref().is_some_and(NextSegment::is_allocated);
        let current = self.segment.allocated_bytes.saturating_sub(self.end);
        // A group is never split, so the space of the two segments does not add up.
        let largest = if has_next { current.max(self.segment_bytes) } else { current };
        let unavailable = self.full_length() / RESERVE_DIVISOR + self.group_bytes as u64;
        Some(largest.saturating_sub(unavailable))
    }
}

impl Drop for Wal {
    /// Writes any buffered data, usually just a commit index. An error is ignored because none of
    /// this data was acknowledged.
    fn drop(&mut self) {
        if thread::panicking() {
            // The panic may have interrupted a change and left the state inconsistent.
            return;
        }
        let _unacknowledged = self.run_unless_failed(|wal| wal.flush(None));
        if self.next_segment.take().and_then(NextSegment::wait).is_some() {
            // If this fails, the next `open` removes the file.
            let _best_effort = self.directory.remove(TEMP_SEGMENT_NAME);
        }
    }
}
