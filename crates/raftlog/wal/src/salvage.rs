//! Reads the entries of a log that cannot be opened.

use raftlog::Fault;
use units::{Entry, Index};

use crate::directory::WalDirectory;
use crate::record::{self, ParseStop, RecordType, WalFrame};

/// The consecutive entries from index `first` on, up to the first damaged record. They begin later
/// if the log does. Segments that end before `first` are not read, so their damage does not matter.
pub(crate) fn valid_prefix(directory: &WalDirectory, first: Index) -> Result<Vec<Entry>, Fault> {
    let names = directory.segment_names()?;
    let start = names.iter().rposition(|name| name.first <= first).unwrap_or(0);
    let (mut entries, mut checksum) = (Vec::new(), None);
    for name in &names[start..] {
        let (image, mut offset) = (directory.open(*name)?.read_all()?, 0);
        loop {
            let frame = match WalFrame::parse(&image, offset) {
                Ok(frame) => frame,
                Err(ParseStop::End) => break,
                Err(ParseStop::Truncated | ParseStop::Invalid(_)) => return Ok(entries),
            };
            let is_chained = match (frame.kind, checksum) {
                (RecordType::Checksum, _) => {
                    offset == 0 && checksum.is_none_or(|it| it == frame.checksum)
                }
                (_, previous) => previous.is_some_and(|previous| frame.is_chained_to(previous)),
            };
            if !is_chained
                || frame.kind == RecordType::Entry && !push_entry(&mut entries, &frame, first)
            {
                return Ok(entries);
            }
            (checksum, offset) = (Some(frame.checksum), frame.end);
        }
    }
    Ok(entries)
}

/// Adds a record's entry. Returns `false` if it cannot follow the others.
fn push_entry(entries: &mut Vec<Entry>, frame: &WalFrame, first: Index) -> bool {
    let Some(entry) = record::entry(&frame.data) else { return false };
    // Only another leader replaces entries.
    let kept = entries.partition_point(|earlier| earlier.index < entry.index);
    let is_after_gap =
        entries.last().is_some_and(|last| last.index.0 < entry.index.0.saturating_sub(1));
    if is_after_gap || entries.get(kept).is_some_and(|replaced| replaced.term == entry.term) {
        return false;
    }
    entries.truncate(kept);
    entries.extend((entry.index >= first).then_some(entry));
    true
}
