//! Rebuilds the log's in-memory index from the entries and snapshot markers found during WAL
//! replay.

#[cfg(test)]
mod tests;

use raftlog::Marker;
use units::{HardState, Index, Position, Term};

use crate::contents::LogContents;
use crate::replay::ReplayedRecord;

/// An inconsistency between the stored entries, the marker and the hard state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InconsistentSegments {
    #[error("entries {first} to {last} are missing")]
    EntriesMissing { first: Index, last: Index },
    #[error("entry {index} does not have the term {term} of its commit")]
    TermMismatch { index: Index, term: Term },
    #[error("the log ends at {last}, but entries up to {commit} were committed")]
    CommittedEntriesMissing { last: Index, commit: Index },
    #[error("there is no marker to start from: segments are missing")]
    NoMarker,
}

/// Builds the log from the replayed records. Returns it with the snapshot marker to start from: the
/// newest one at or below the commit index. On failure, returns a description of what is missing.
///
/// Entries before the marker stay readable as long as they are contiguous with it. If there is a
/// gap, the log starts after the gap. All entries after the marker must be present.
pub(crate) fn rebuild_log(
    records: &[ReplayedRecord],
    hard_state: HardState,
) -> Result<(LogContents, Marker), InconsistentSegments> {
    let is_committed = |marker: &Marker| marker.position.index <= hard_state.commit;
    let markers = records.iter().filter_map(|record| match record {
        ReplayedRecord::Marker(marker) => Some(&**marker),
        ReplayedRecord::Entry(..) => None,
    });
    let Some(marker) =
        markers.filter(|marker| is_committed(marker)).max_by_key(|marker| marker.position.index)
    else {
        return Err(InconsistentSegments::NoMarker);
    };
    let mut contents = LogContents::empty(Position::default());
    for record in records {
        match record {
            ReplayedRecord::Entry(position, location) => {
                let first = contents.first();
                let last = contents.last().index;
                if position.index < first || position.index > last.next() {
                    contents = LogContents::empty(position_before(position.index));
                }
                contents.add_written(*position, *location);
            }
            ReplayedRecord::Marker(marker) if is_committed(marker) => {
                apply_marker(marker, &mut contents)
            }
            // The marker is above the commit index: it belongs to a snapshot, and a crash lost the
            // hard state that would have committed it.
            ReplayedRecord::Marker(_) => {}
        }
    }
    let Position { term, index } = marker.position;
    if contents.is_empty() || contents.last().index < index {
        contents = LogContents::empty(marker.position);
    }
    let first = contents.first();
    let last = contents.last().index;
    if first > index.next() {
        return Err(InconsistentSegments::EntriesMissing {
            first: index.next(),
            last: first.previous(),
        });
    }
    if contents.term(index).is_some_and(|stored_term| stored_term != term) {
        return Err(InconsistentSegments::TermMismatch { index, term });
    }
    if hard_state.commit > last {
        let commit = hard_state.commit;
        return Err(InconsistentSegments::CommittedEntriesMissing { last, commit });
    }
    Ok((contents, marker.clone()))
}

/// Applies a marker to the entries replayed so far. If the marker conflicts with them or lies after
/// the last one, it belongs to a snapshot that replaced the log, so the entries are discarded. A
/// marker before the first entry has no effect.
fn apply_marker(marker: &Marker, contents: &mut LogContents) {
    let Position { term, index } = marker.position;
    let is_in_log = contents.term(index) == Some(term);
    if contents.is_empty() || (index >= contents.first() && !is_in_log) {
        *contents = LogContents::empty(marker.position);
    }
}

/// Returns the position before `index`. The entry there is missing, so its term is unknown. Term 0
/// is a placeholder that no code reads.
fn position_before(index: Index) -> Position {
    Position { term: Term(0), index: index.previous() }
}
