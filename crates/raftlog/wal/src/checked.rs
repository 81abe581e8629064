//! Reads and checks the segments of a log, and repairs the end of the last one.

use bytes::Bytes;
use home::EngineProgress;
use raftlog::{Fault, Marker};
use units::{Index, Position, Term, planted};

use crate::contents::Contents;
use crate::directory::Directory;
use crate::history::assemble;
use crate::record::Stop;
use crate::replay::{self, Replay};
use crate::segment::{Name, Segment};
use crate::torn::{self, Tail};

/// Segments that are locked and form a whole log. Nothing in them has been changed.
pub(crate) struct CheckedLog {
    pub(crate) segments: Vec<Segment>,
    /// The end of each segment's records.
    pub(crate) ends: Vec<usize>,
    pub(crate) tail: End,
    pub(crate) replay: Replay,
    pub(crate) contents: Contents,
    pub(crate) marker: Marker,
}

impl CheckedLog {
    /// Locks and reads these segments, of which there is at least one.
    pub(crate) fn read(directory: &Directory, names: &[Name]) -> Result<Self, Fault> {
        let segments = lock(directory, names)?;
        let (replay, ends, tail) = read(&segments)?;
        let last = segments.last().expect("there is at least one segment");
        let (contents, marker) = assemble(&replay.items, replay.hard_state)
            .map_err(|what| last.corrupt(tail.end, what))?;
        Ok(Self { segments, ends, tail, replay, contents, marker })
    }

    /// Whether the log has the engine's last entry, and all that follow it.
    pub(crate) fn continues(&self, engine: &EngineProgress) -> bool {
        let applied = Position { term: Term(engine.term), index: Index(engine.applied) };
        self.marker.position == applied
            || self.marker.position.index < applied.index
                && self.contents.term(applied.index) == Some(applied.term)
    }

    /// Whether the log has no entry after its marker.
    pub(crate) fn is_bare(&self) -> bool {
        self.contents.last().index <= self.marker.position.index
    }
}

fn lock(directory: &Directory, names: &[Name]) -> Result<Vec<Segment>, Fault> {
    let mut segments = Vec::new();
    for name in names {
        let segment = directory.open(*name)?;
        segment.lock()?;
        segments.push(segment);
    }
    Ok(segments)
}

/// Reads all segments. Returns the records, the end of each segment's records, and details of the
/// last segment's end.
fn read(segments: &[Segment]) -> Result<(Replay, Vec<usize>, End), Fault> {
    let (mut replay, mut ends) = (Replay::default(), Vec::new());
    let (last, others) = segments.split_last().expect("there is at least one segment");
    for segment in others {
        let image = segment.image()?;
        let replay::End { offset, stop, .. } = replay.segment(segment, &image)?;
        ends.push(offset);
        if stop != Stop::End {
            let what = match stop {
                Stop::Garbled(what) => what,
                Stop::Cut | Stop::End => "the record goes beyond the end of the file",
            };
            return Err(segment.corrupt(offset, what));
        }
    }
    let image = last.image()?;
    let replay::End { offset: end, stop, synced } = replay.segment(last, &image)?;
    ends.push(end);
    let is_torn = match torn::examine(&image, end, &stop, replay.last()) {
        Tail::Clean => false,
        Tail::Damaged(what) => return Err(last.corrupt(end, what)),
        Tail::Torn => true,
    };
    Ok((replay, ends, End { image, end, synced, is_torn }))
}

/// The end of the last segment.
pub(crate) struct End {
    image: Bytes,
    /// The end of the last complete record.
    end: usize,
    /// The end of the data that was certainly synced.
    synced: usize,
    /// Whether a crash interrupted a write after `end`.
    pub(crate) is_torn: bool,
}

impl End {
    /// Makes all complete records durable, because the member relies on everything that an opened
    /// log shows. The previous process may have exited before its sync. Or its sync failed: then
    /// the page cache still shows data that the disk does not hold, and only another write brings
    /// that data to the disk.
    pub(crate) fn make_durable(&self, segment: &Segment) -> Result<(), Fault> {
        if !planted!(UnsettledStart) {
            segment.write(&self.image[self.synced..self.end], self.synced as u64)?;
        }
        segment.sync()
    }

    /// Truncates the segment after its last complete record and returns a description of the
    /// repair. If there is disk space, a copy of the segment is kept beside it, as etcd does.
    pub(crate) fn repair(&self, directory: &Directory, segment: &Segment) -> Result<String, Fault> {
        // The zeros that were allocated ahead need no copy.
        let written = self.image.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
        let broken = format!("{}.broken", segment.name);
        let copy = directory.create(&broken)?;
        let copy = Segment::new(segment.name, directory.path().join(&broken), copy);
        let copied = copy.write_copy(&self.image[..written])?;
        if !copied {
            directory.remove(&broken)?;
        }
        directory.sync()?;
        segment.set_length(self.end as u64)?;
        segment.sync()?;
        let (name, end, lost) = (segment.name, self.end, written.saturating_sub(self.end));
        let copy = if copied {
            format!("a copy is in {broken}")
        } else {
            "there was no room for a copy".to_string()
        };
        Ok(format!(
            "a crash interrupted the last write to {name}: discarded its last {lost} bytes, from \
             offset {end} on, which were never acknowledged; {copy}"
        ))
    }
}
