//! Reads and validates the WAL's segment files on startup, and repairs a torn write in the last one
//! (`torn.rs`).

use bytes::Bytes;
use home::EngineProgress;
use raftlog::{Fault, Marker};
use units::{Index, Position, Term, injected_bug};

use crate::contents::LogContents;
use crate::directory::{NO_WAIT, WalDirectory};
use crate::rebuild::rebuild_log;
use crate::record::ParseStop;
use crate::replay::{self, WalReplay};
use crate::segment::{Segment, SegmentName};
use crate::torn::{self, TailState};

/// Locked segments that form a complete, valid log. None of the files has been modified yet.
pub(crate) struct ValidatedLog {
    pub(crate) segments: Vec<Segment>,
    /// For each segment, the offset at which its records end.
    pub(crate) record_ends: Vec<usize>,
    pub(crate) tail: LastSegmentTail,
    pub(crate) replay: WalReplay,
    pub(crate) contents: LogContents,
    pub(crate) marker: Marker,
}

impl ValidatedLog {
    /// Locks, reads and validates the named segments. `names` must not be empty.
    pub(crate) fn read(directory: &WalDirectory, names: &[SegmentName]) -> Result<Self, Fault> {
        let segments = open_and_lock(directory, names)?;
        let (replay, ends, tail) = read(&segments)?;
        let last = segments.last().expect("there is at least one segment");
        let (contents, marker) = rebuild_log(&replay.records, replay.hard_state)
            .map_err(|reason| last.corruption_fault(tail.end, reason))?;
        Ok(Self { segments, record_ends: ends, tail, replay, contents, marker })
    }

    /// Returns whether the storage engine can resume from this log: the engine's last applied entry
    /// is either at the snapshot marker, or follows the marker and has the same term in the log.
    pub(crate) fn is_resumable_by(&self, engine: &EngineProgress) -> bool {
        let applied = Position { term: Term(engine.term), index: Index(engine.applied) };
        self.marker.position == applied
            || self.marker.position.index < applied.index
                && self.contents.term(applied.index) == Some(applied.term)
    }

    /// Returns whether the log has no entry after its snapshot marker.
    pub(crate) fn ends_at_marker(&self) -> bool {
        self.contents.last().index <= self.marker.position.index
    }
}

fn open_and_lock(directory: &WalDirectory, names: &[SegmentName]) -> Result<Vec<Segment>, Fault> {
    let mut segments = Vec::new();
    for name in names {
        let segment = directory.open(*name)?;
        segment.lock()?;
        segments.push(segment);
    }
    Ok(segments)
}

/// Replays all segments. Returns the records, the offset at which each segment's records end, and
/// the state of the last segment's tail.
fn read(segments: &[Segment]) -> Result<(WalReplay, Vec<usize>, LastSegmentTail), Fault> {
    let mut replay = WalReplay::default();
    let mut ends = Vec::new();
    let (last, earlier_segments) = segments.split_last().expect("there is at least one segment");
    for segment in earlier_segments {
        let image = segment.read_all()?;
        let replay::SegmentEnd { offset, stop, .. } = replay.read_segment(segment, &image)?;
        ends.push(offset);
        if stop != ParseStop::End {
            let reason = match stop {
                ParseStop::Invalid(reason) => reason,
                ParseStop::Truncated | ParseStop::End => {
                    "the record goes beyond the end of the file"
                }
            };
            return Err(segment.corruption_fault(offset, reason));
        }
    }
    let image = last.read_all()?;
    let replay::SegmentEnd { offset: end, stop, synced_end: synced } =
        replay.read_segment(last, &image)?;
    ends.push(end);
    let is_torn = match torn::classify_tail(&image, end, &stop, replay.last_position()) {
        TailState::Clean => false,
        TailState::Corrupt(reason) => return Err(last.corruption_fault(end, reason)),
        TailState::Torn => true,
    };
    Ok((replay, ends, LastSegmentTail { image, end, synced_end: synced, is_torn }))
}

/// The contents of the last segment, and what replay found at the end of its records.
pub(crate) struct LastSegmentTail {
    image: Bytes,
    /// The offset after the last complete record.
    end: usize,
    /// The offset up to which the data is known to have been synced.
    synced_end: usize,
    /// Whether a crash interrupted a write after `end`.
    pub(crate) is_torn: bool,
}

impl LastSegmentTail {
    /// Rewrites and syncs the records that may not be durable yet, because the member treats
    /// everything in an opened log as durable. The previous process may have exited before its
    /// fsync. Its fsync may also have failed. The page cache then still returns data that is not on
    /// disk, and a later fsync persists that data only if it is written again.
    pub(crate) fn make_durable(&self, segment: &Segment) -> Result<(), Fault> {
        if !injected_bug!(UnsettledStart) {
            segment.write(
                &self.image[self.synced_end..self.end],
                self.synced_end as u64,
                NO_WAIT,
            )?;
        }
        segment.sync()
    }

    /// Truncates the segment after its last complete record, and returns a description of the
    /// repair. If there is disk space, a copy of the segment is saved as `<name>.broken`, as in
    /// etcd.
    pub(crate) fn repair(
        &self,
        directory: &WalDirectory,
        segment: &Segment,
    ) -> Result<String, Fault> {
        // The preallocated zeros at the end need not be copied.
        let written_bytes =
            self.image.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
        let copy_name = format!("{}.broken", segment.name);
        let copy = directory.create(&copy_name, NO_WAIT)?;
        let copy = Segment::new(segment.name, directory.path().join(&copy_name), copy);
        let is_copied = copy.try_write_and_sync(&self.image[..written_bytes])?;
        if !is_copied {
            directory.remove(&copy_name)?;
        }
        directory.sync()?;
        segment.set_length(self.end as u64)?;
        segment.sync()?;
        let name = segment.name;
        let end = self.end;
        let lost = written_bytes.saturating_sub(self.end);
        let copy = if is_copied {
            format!("a copy is in {copy_name}")
        } else {
            "there was no room for a copy".to_string()
        };
        Ok(format!(
            "a crash interrupted the last write to {name}: discarded its last {lost} bytes, from \
             offset {end} on, which were never acknowledged; {copy}"
        ))
    }
}
