//! Replays the WAL on startup: reads and validates the records of all segments in order.

use std::mem;

use bytes::Bytes;
use raftlog::{Fault, Identity, Marker};
use units::{Entry, EntryKind, HardState, Position, injected_bug};

use crate::contents::EntryLocation;
use crate::record::{self, ParseStop, RecordType, WalFrame};
use crate::segment::Segment;

/// The records of the segments read so far.
#[derive(Default)]
pub(crate) struct WalReplay {
    /// The member and cluster IDs in the first segment. All other segments must have the same ones.
    pub(crate) identity: Option<Identity>,
    /// The last hard state.
    pub(crate) hard_state: HardState,
    /// Entries and snapshot markers, in the order in which they were written.
    pub(crate) records: Vec<ReplayedRecord>,
    /// The checksum of the last record.
    pub(crate) checksum: u32,
}

/// A record from which the log's in-memory index is rebuilt.
#[derive(Clone)]
pub(crate) enum ReplayedRecord {
    /// An entry's term and index, and its location on disk.
    Entry(Position, EntryLocation),
    /// A snapshot marker: a position from which the log can start.
    Marker(Box<Marker>),
}

/// Where and why the replay of a segment stopped.
pub(crate) struct SegmentEnd {
    /// The end of the last complete record, in bytes from the start of the segment.
    pub(crate) offset: usize,
    /// Why no record follows.
    pub(crate) stop: ParseStop,
    /// An offset up to which the segment is known to have been synced. It is at or before the start
    /// of the last group (the records of one write), because a group is written only after the
    /// previous one was synced.
    pub(crate) synced_end: usize,
}

impl WalReplay {
    /// Reads all records of the next segment, up to the first incomplete one. A complete record
    /// that is invalid is a fault.
    pub(crate) fn read_segment(
        &mut self,
        segment: &Segment,
        image: &Bytes,
    ) -> Result<SegmentEnd, Fault> {
        let mut offset = 0;
        let mut identity = None;
        // Each group ends with a hard state, so the offset after a hard state is the end of a
        // group.
        let mut synced_end = 0;
        let mut last_group_end = 0;
        let stop = loop {
            let frame = match WalFrame::parse(image, offset) {
                Ok(frame) => frame,
                Err(stop) => break stop,
            };
            if (offset == 0) != (frame.kind == RecordType::Checksum) {
                let reason = "a checksum record is missing here or out of place: it must be the \
                            first record of a segment and nowhere else";
                return Err(segment.corruption_fault(offset, reason));
            }
            if frame.kind == RecordType::Checksum {
                // Earlier segments may have been removed, so the first remaining one may begin with
                // any checksum.
                if self.checksum != 0 && self.checksum != frame.checksum {
                    let reason = "the checksum does not continue the previous segment: that \
                                segment lost records, or this one belongs to another log";
                    return Err(segment.corruption_fault(offset, reason));
                }
                self.checksum = frame.checksum;
            } else if !frame.is_chained_to(self.checksum) && !injected_bug!(UncheckedRead) {
                break ParseStop::Invalid("the checksum does not match");
            } else {
                if frame.kind == RecordType::Metadata {
                    identity = record::identity(&frame.data);
                } else if identity.is_none() {
                    return Err(
                        segment.corruption_fault(offset, "the record comes before the metadata")
                    );
                }
                self.apply_record(segment.name.sequence, offset, &frame)
                    .map_err(|reason| segment.corruption_fault(offset, reason))?;
                self.checksum = frame.checksum;
            }
            if frame.kind == RecordType::State {
                synced_end = last_group_end;
                last_group_end = frame.end;
            }
            offset = frame.end;
        };
        // The header is synced before the segment gets its final name, so a crash cannot leave it
        // incomplete.
        if identity.is_none() {
            return Err(segment.corruption_fault(offset, "the segment has no metadata"));
        }
        Ok(SegmentEnd { offset, stop, synced_end })
    }

    /// Returns the position of the last entry.
    pub(crate) fn last_position(&self) -> Position {
        let position = |item: &ReplayedRecord| match item {
            ReplayedRecord::Entry(position, _) => Some(*position),
            ReplayedRecord::Marker(_) => None,
        };
        self.records.iter().rev().find_map(position).unwrap_or_default()
    }

    /// Applies a record whose checksum is valid. The checksum does not cover the record type, so a
    /// corrupt type is detected only because the data is invalid for that type.
    fn apply_record(
        &mut self,
        sequence: u64,
        offset: usize,
        frame: &WalFrame,
    ) -> Result<(), &'static str> {
        const INVALID_RECORD: &str =
            "the record is complete but invalid; perhaps a newer version wrote it";
        let data = &frame.data;
        match frame.kind {
            RecordType::Checksum => unreachable!("the caller handles checksum records"),
            RecordType::Metadata => {
                let identity = record::identity(data).ok_or(INVALID_RECORD)?;
                if *self.identity.get_or_insert(identity) != identity {
                    return Err("the segment belongs to another log than the previous one");
                }
            }
            RecordType::State => {
                let hard_state = record::hard_state(data).ok_or(INVALID_RECORD)?;
                let previous = mem::replace(&mut self.hard_state, hard_state);
                if hard_state.term < previous.term || hard_state.commit < previous.commit {
                    return Err("the hard state is older than the previous one");
                }
            }
            RecordType::Marker => {
                self.records.push(ReplayedRecord::Marker(Box::new(
                    record::marker(data).ok_or(INVALID_RECORD)?,
                )));
            }
            RecordType::Entry => {
                let entry = record::entry(data).ok_or(INVALID_RECORD)?;
                let position = record::position(&entry);
                let Entry { kind, index, data, .. } = entry;
                // Detect a hard state of term 1 or 2 whose record type was corrupted to `Entry`. It
                // decodes as an empty configuration change that overwrites an earlier entry. A real
                // log has no such record: an entry can only be overwritten by a new leader's first
                // entry, which is an empty normal entry.
                if index <= self.last_position().index
                    && kind != EntryKind::Normal
                    && data.is_empty()
                {
                    return Err(INVALID_RECORD);
                }
                if index <= self.hard_state.commit {
                    return Err("the entry replaces a committed one");
                }
                let location = EntryLocation::new(sequence, offset as u64, self.checksum);
                self.records.push(ReplayedRecord::Entry(position, location.ok_or(INVALID_RECORD)?));
            }
        }
        Ok(())
    }
}
