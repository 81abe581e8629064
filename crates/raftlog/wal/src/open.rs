//! Opening a log: reads and checks all segments, then repairs the end.

use std::sync::Arc;

use bytes::Bytes;
use raftlog::{Fault, Opened};
use units::planted;

use crate::directory::Directory;
use crate::history::assemble;
use crate::record::Stop;
use crate::replay::{self, Replay};
use crate::segment::{Name, Segment};
use crate::torn::{self, Tail};
use crate::wal::Wal;

/// Opens a log. Locks, reads and checks every segment, and changes files only after all checks
/// succeed.
pub(crate) fn open(directory: Directory, segment_bytes: u64) -> Result<Opened, Fault> {
    let names = directory.segments()?;
    let (stale, names) = names.split_at(beginning(&names));
    if names.is_empty() {
        return Err(directory.foreign("it contains no segments"));
    }
    let mut segments = lock(&directory, names)?;
    let (replay, ends, tail) = read(&segments)?;
    let last = segments.last_mut().expect("there is at least one segment");
    let (mut contents, marker) =
        assemble(&replay.items, replay.hard_state).map_err(|what| last.corrupt(tail.end, what))?;

    let repaired = tail.is_torn.then(|| tail.repair(&directory, last)).transpose()?;
    last.allocate(segment_bytes)?;
    tail.make_durable(last)?;
    remove_leftovers(&directory, stale)?;
    directory.sync()?;
    directory.sync_parent()?;

    for (segment, end) in segments.into_iter().zip(ends) {
        contents.push_segment(Arc::new(segment), end as u64);
    }
    let mut wal = Wal::opened(directory, segment_bytes, replay, contents, marker);
    wal.remove_trimmed()?;
    Ok(wal.into_opened(repaired))
}

/// The number of segments before the last gap in the sequence. An install or a trim made them
/// obsolete, and a crash undid their removal.
fn beginning(names: &[Name]) -> usize {
    let gap = |two: &[Name]| two[0].sequence.checked_add(1) != Some(two[1].sequence);
    names.windows(2).rposition(gap).map_or(0, |nth| nth + 1)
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
struct End {
    image: Bytes,
    /// The end of the last complete record.
    end: usize,
    /// The end of the data that was certainly synced.
    synced: usize,
    /// Whether a crash interrupted a write after `end`.
    is_torn: bool,
}

impl End {
    /// Makes all complete records durable, because the member relies on everything that an opened
    /// log shows. The previous process may have exited before its sync. Or its sync failed: then
    /// the page cache still shows data that the disk does not hold, and only another write brings
    /// that data to the disk.
    fn make_durable(&self, segment: &Segment) -> Result<(), Fault> {
        if !planted!(UnsettledStart) {
            segment.write(&self.image[self.synced..self.end], self.synced as u64)?;
        }
        segment.sync()
    }

    /// Truncates the segment after its last complete record and returns a description of the
    /// repair. If there is disk space, a copy of the segment is kept beside it, as etcd does.
    fn repair(&self, directory: &Directory, segment: &Segment) -> Result<String, Fault> {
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

fn remove_leftovers(directory: &Directory, stale: &[Name]) -> Result<(), Fault> {
    if !stale.is_empty() {
        // The last process may have ended before the name of their successor was durable.
        directory.sync()?;
    }
    for name in stale {
        directory.remove(&name.to_string())?;
    }
    for name in directory.names()?.unwrap_or_default() {
        // Release 0.1.2 can leave a directory with the name `.tmp`.
        if name.ends_with(".tmp") && name != ".tmp" {
            directory.remove(&name)?;
        }
    }
    Ok(())
}
