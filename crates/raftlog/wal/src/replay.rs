//! Reads the records of all segments in order while a log is being opened.

use std::mem;

use bytes::Bytes;
use raftlog::{Fault, Identity, Marker};
use units::{Entry, EntryKind, HardState, Position, planted};

use crate::contents::EntryLocation;
use crate::record::{self, Frame, RecordType, Stop};
use crate::segment::Segment;

/// The records of the segments read so far.
#[derive(Default)]
pub(crate) struct Replay {
    /// The identity in the first segment. All other segments must have the same one.
    pub(crate) identity: Option<Identity>,
    /// The last hard state.
    pub(crate) hard_state: HardState,
    /// Entries and markers in the order in which they were written.
    pub(crate) items: Vec<Item>,
    /// The checksum of the last record.
    pub(crate) checksum: u32,
}

/// A record that the state of the log is built from.
#[derive(Clone)]
pub(crate) enum Item {
    /// An entry's position in the log, and its place on disk.
    Entry(Position, EntryLocation),
    /// A position from which the log can start.
    Marker(Box<Marker>),
}

/// The end of the records of a segment.
pub(crate) struct End {
    /// The end of the last complete record, in bytes from the start of the segment.
    pub(crate) offset: usize,
    /// Why no record follows.
    pub(crate) stop: Stop,
    /// An offset up to which the segment was certainly synced. It is not after the beginning of the
    /// last group, because a group is written only after the previous one was synced.
    pub(crate) synced: usize,
}

impl Replay {
    /// Reads all records of the next segment, up to the first incomplete one. A complete record
    /// that is invalid is a fault.
    pub(crate) fn segment(&mut self, segment: &Segment, image: &Bytes) -> Result<End, Fault> {
        let mut offset = 0;
        let mut identity = None;
        // Each group ends with a hard state, so the offset after a hard state is the end of a
        // group.
        let (mut synced, mut last_group) = (0, 0);
        let stop = loop {
            let frame = match Frame::parse(image, offset) {
                Ok(frame) => frame,
                Err(stop) => break stop,
            };
            if (offset == 0) != (frame.kind == RecordType::Checksum) {
                let what = "a checksum record is missing here or out of place: it must be the \
                            first record of a segment and nowhere else";
                return Err(segment.corrupt(offset, what));
            }
            if frame.kind == RecordType::Checksum {
                // Earlier segments may have been removed, so the first remaining one may begin with
                // any checksum.
                if self.checksum != 0 && self.checksum != frame.checksum {
                    let what = "the checksum does not continue the previous segment: that segment \
                                lost records, or this one belongs to another log";
                    return Err(segment.corrupt(offset, what));
                }
                self.checksum = frame.checksum;
            } else if !frame.follows(self.checksum) && !planted!(UncheckedRead) {
                break Stop::Garbled("the checksum does not match");
            } else {
                if frame.kind == RecordType::Metadata {
                    identity = record::identity(&frame.data);
                } else if identity.is_none() {
                    return Err(segment.corrupt(offset, "the record comes before the metadata"));
                }
                self.record(segment.name.sequence, offset, &frame)
                    .map_err(|what| segment.corrupt(offset, what))?;
                self.checksum = frame.checksum;
            }
            if frame.kind == RecordType::State {
                (synced, last_group) = (last_group, frame.end);
            }
            offset = frame.end;
        };
        // A head is synced before its segment gets its final name, so a crash cannot leave an
        // incomplete one.
        if identity.is_none() {
            return Err(segment.corrupt(offset, "the segment has no metadata"));
        }
        Ok(End { offset, stop, synced })
    }

    /// The position of the last entry.
    pub(crate) fn last(&self) -> Position {
        let position = |item: &Item| match item {
            Item::Entry(position, _) => Some(*position),
            Item::Marker(_) => None,
        };
        self.items.iter().rev().find_map(position).unwrap_or_default()
    }

    /// Applies a record whose checksum is right. The checksum does not cover the record's kind, so
    /// a wrong kind is detected by data that is invalid for it.
    fn record(&mut self, sequence: u64, offset: usize, frame: &Frame) -> Result<(), &'static str> {
        const NONSENSE: &str =
            "the record is complete but invalid; perhaps a newer version wrote it";
        let data = &frame.data;
        match frame.kind {
            RecordType::Checksum => unreachable!("the caller handles checksum records"),
            RecordType::Metadata => {
                let identity = record::identity(data).ok_or(NONSENSE)?;
                if *self.identity.get_or_insert(identity) != identity {
                    return Err("the segment belongs to another log than the previous one");
                }
            }
            RecordType::State => {
                let hard_state = record::hard_state(data).ok_or(NONSENSE)?;
                let before = mem::replace(&mut self.hard_state, hard_state);
                if hard_state.term < before.term || hard_state.commit < before.commit {
                    return Err("the hard state is older than the previous one");
                }
            }
            RecordType::Marker => {
                self.items.push(Item::Marker(Box::new(record::marker(data).ok_or(NONSENSE)?)));
            }
            RecordType::Entry => {
                let entry = record::entry(data).ok_or(NONSENSE)?;
                let position = record::position(&entry);
                let Entry { kind, index, data, .. } = entry;
                // Only the first entry of a new leader replaces another entry, and that entry is
                // normal and empty. A hard state of term 1 or 2 whose kind was changed to an entry
                // would be decoded as an empty configuration change.
                if index <= self.last().index && kind != EntryKind::Normal && data.is_empty() {
                    return Err(NONSENSE);
                }
                if index <= self.hard_state.commit {
                    return Err("the entry replaces a committed one");
                }
                let place = EntryLocation::new(sequence, offset as u64, self.checksum);
                self.items.push(Item::Entry(position, place.ok_or(NONSENSE)?));
            }
        }
        Ok(())
    }
}
