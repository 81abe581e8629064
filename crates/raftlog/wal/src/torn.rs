//! Distinguishes corruption from a *torn* write at the end of the WAL: one that a crash
//! interrupted, and that can be discarded.
//!
//! After a crash, some sectors of the last group may have their old content. Such sectors contain
//! zeros, because segments are preallocated, or they lie beyond the end of the file, because the
//! file system lost the new length. Corruption, in contrast, can affect any byte.
//!
//! The last group is torn if its first incomplete record has such a sector *and* no later record
//! shows that the group was synced. The group was then never acknowledged, and may be discarded.
//! Everything else is reported as corruption.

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
    /// An incomplete write follows, which was never synced.
    Torn,
    /// Corrupt data follows. The string describes the corruption.
    Corrupt(&'static str),
}

/// Classifies the data after the last complete record of the last segment. `image` is the segment's
/// content, the record ends at `offset`, and `last` is the position of the last complete entry.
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
        return TailState::Corrupt("a synced record is incomplete: later records follow it");
    }
    match stop {
        ParseStop::Invalid(reason) if !has_empty_sector(image, offset) => {
            TailState::Corrupt(reason)
        }
        // The record's first sector, its end, or a sector between them was not written.
        ParseStop::End | ParseStop::Truncated | ParseStop::Invalid(_) => TailState::Torn,
    }
}

/// Returns whether the record at `offset` is all zeros within some sector, which suggests that the
/// sector was never written. Sectors are aligned to the start of the file. The length field does
/// not count as part of the record.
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

/// Returns whether later records show that the record at `offset` was synced.
///
/// A group ends with a hard state, and is synced before the next group is written. So either of
/// these proves that the record was synced:
///
/// - A later hard state is followed by an entry, which must belong to a later group.
/// - A later record is the entry that directly follows `last`, in the same term. The incomplete
///   record then cannot be an entry, so it is the hard state that ended an earlier group.
///
/// (etcd skips the sync for a hard state in which only the commit index changed, but it syncs
/// everything else.)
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

/// Parses two consecutive records at `at`, if the second one's checksum continues the first one's.
/// Arbitrary bytes practically never pass this check.
fn parse_chained_pair(image: &Bytes, at: usize) -> Option<(WalFrame, WalFrame)> {
    let frame = WalFrame::parse(image, at).ok()?;
    let next = WalFrame::parse(image, frame.end).ok()?;
    next.is_chained_to(frame.checksum).then_some((frame, next))
}
