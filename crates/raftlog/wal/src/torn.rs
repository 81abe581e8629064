//! Distinguishes a write that a crash interrupted from damage.
//!
//! After a crash, some sectors of the last group may have their old content. They contain zeros,
//! because a segment is allocated before it is written, or they lie beyond the end of the file,
//! because the file system lost the new length. Damage can affect any byte.
//!
//! The last group is torn if its first incomplete record has such a sector *and* no later record
//! shows that the group was synced. Then the group was never acknowledged, and it may be discarded.
//! Everything else is reported as damage.

use bytes::Bytes;
use units::Position;

use crate::record::{self, LENGTH_BYTES, ParseStop, RecordType, WalFrame, record_bounds};

/// The smallest unit that disks write atomically.
const SECTOR_BYTES: usize = 512;

/// The state of the last segment after its last complete record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TailState {
    /// No data follows.
    Clean,
    /// An incomplete write follows, and it was not synced.
    Torn,
    /// Damaged data follows.
    Damaged(&'static str),
}

/// Examines the data after the last complete record of the last segment, which ends at `offset`.
/// `last` is the position of the last complete entry.
pub(crate) fn classify_tail(
    image: &Bytes,
    offset: usize,
    stop: &ParseStop,
    last: Position,
) -> TailState {
    if *stop == ParseStop::End && is_zero(&image[offset..]) {
        return TailState::Clean;
    }
    if was_synced(image, offset, last) {
        return TailState::Damaged("a synced record is incomplete: later records follow it");
    }
    match stop {
        ParseStop::Invalid(what) if !has_empty_sector(image, offset) => TailState::Damaged(what),
        // The record's first sector, its end, or a sector between them was not written.
        ParseStop::End | ParseStop::Truncated | ParseStop::Invalid(_) => TailState::Torn,
    }
}

/// Whether some sector of the record at `offset` was never written, at least as far as the record
/// covers it. Sectors are counted from the beginning of the file. The length field does not belong
/// to the record.
fn has_empty_sector(image: &Bytes, offset: usize) -> bool {
    let Ok((record, end)) = record_bounds(image, offset) else { return false };
    let mut begin = record.start;
    while begin < end {
        let next = (begin / SECTOR_BYTES + 1) * SECTOR_BYTES;
        if is_zero(&image[begin..next.min(end)]) {
            return true;
        }
        begin = next;
    }
    false
}

fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];
    bytes.chunks(SECTOR_BYTES).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// Whether later records show that the record at `offset` was synced.
///
/// A group ends with a hard state and is synced before the next group begins. So the record was
/// synced if an entry follows a later hard state. It was also synced if the next entry of the same
/// term follows: then the incomplete record is not an entry but the hard state at the end of a
/// group. (etcd itself does not sync a hard state of which only the commit index changed, but it
/// syncs everything else.)
fn was_synced(image: &Bytes, offset: usize, last: Position) -> bool {
    let next_entry = Position { index: last.index.next(), ..last };
    let mut is_after_hard_state = false;
    let mut at = offset + LENGTH_BYTES;
    while at < image.len() {
        let Some((frame, next)) = parse_chained_pair(image, at) else {
            // Records begin at multiples of 8 bytes, so the search needs no smaller steps.
            at += LENGTH_BYTES;
            continue;
        };
        for record in [&frame, &next] {
            let entry = match record.kind {
                RecordType::Entry => record::entry(&record.data),
                _ => None,
            };
            if entry
                .is_some_and(|entry| is_after_hard_state || record::position(&entry) == next_entry)
            {
                return true;
            }
            is_after_hard_state |= record.kind == RecordType::State;
        }
        at = frame.end;
    }
    false
}

/// Returns two consecutive records if the second one's checksum continues the first one's. Other
/// data practically never matches.
fn parse_chained_pair(image: &Bytes, at: usize) -> Option<(WalFrame, WalFrame)> {
    let frame = WalFrame::parse(image, at).ok()?;
    let next = WalFrame::parse(image, frame.end).ok()?;
    next.is_chained_to(frame.checksum).then_some((frame, next))
}
