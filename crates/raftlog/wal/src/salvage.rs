//! Salvages the readable entries of a WAL that is too damaged to open.

use raftlog::{Fault, SalvagedLog};
use units::{Entry, Index};

use crate::directory::WalDirectory;
use crate::record::{self, ParseStop, RecordType, WalFrame};

/// Returns the consecutive entries from index `first` up to the first corrupt record. If the log
/// starts after `first`, so does the result. Segments that end before `first` are not read, so
/// corruption in them does not matter.
pub(crate) fn valid_prefix(directory: &WalDirectory, first: Index) -> Result<SalvagedLog, Fault> {
    let names = directory.segment_names()?;
    let start = names.iter().rposition(|name| name.first <= first).unwrap_or(0);
    let mut log = SalvagedLog::default();
    let mut checksum = None;
    for name in &names[start..] {
        let image = directory.open(*name)?.read_all()?;
        let mut offset = 0;
        loop {
            let frame = match WalFrame::parse(&image, offset) {
                Ok(frame) => frame,
                Err(ParseStop::End) => break,
                Err(ParseStop::Truncated | ParseStop::Invalid(_)) => return Ok(log),
            };
            let is_chained = match (frame.kind, checksum) {
                (RecordType::Checksum, _) => {
                    offset == 0 && checksum.is_none_or(|it| it == frame.checksum)
                }
                (_, previous) => previous.is_some_and(|previous| frame.is_chained_to(previous)),
            };
            if !is_chained || !push_record(&mut log, &frame, first) {
                return Ok(log);
            }
            checksum = Some(frame.checksum);
            offset = frame.end;
        }
    }
    Ok(log)
}

/// Adds a record to `log`. Returns `false` if it is invalid, or belongs to an unknown or another
/// member.
fn push_record(log: &mut SalvagedLog, frame: &WalFrame, first: Index) -> bool {
    match frame.kind {
        RecordType::Metadata => record::identity(&frame.data)
            .is_some_and(|identity| *log.identity.get_or_insert(identity) == identity),
        RecordType::Entry => log.identity.is_some() && push_entry(&mut log.entries, frame, first),
        RecordType::Checksum | RecordType::Marker | RecordType::State => true,
    }
}

/// Adds a record's entry. Returns `false` if it is invalid or cannot follow the entries so far.
fn push_entry(entries: &mut Vec<Entry>, frame: &WalFrame, first: Index) -> bool {
    let Some(entry) = record::entry(&frame.data) else { return false };
    // A record with the index of an earlier entry overwrites that entry. In Raft, the two must then
    // have different terms.
    let kept_count = entries.partition_point(|earlier| earlier.index < entry.index);
    let is_after_gap =
        entries.last().is_some_and(|last| last.index.0 < entry.index.0.saturating_sub(1));
    if is_after_gap || entries.get(kept_count).is_some_and(|replaced| replaced.term == entry.term) {
        return false;
    }
    entries.truncate(kept_count);
    entries.extend((entry.index >= first).then_some(entry));
    true
}
