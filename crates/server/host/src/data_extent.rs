//! Measures how far a member's data reaches, so that it can be compared with that of other members.
//! The result covers the applied state and the log entries that are not applied yet. Neither is
//! modified.

use lifecycle::fencing::DataExtent;
use raftlog::{LogReader, ReadError};
use state::{CommandOp, Published, is_read_only};
use units::{Entry, EntryKind, Index};

/// How many bytes of entries are read at once. This limits memory use.
const READ_BYTES_MAX: usize = 4 << 20;

/// Returns the revision of `state`, the number of writes in `log` that `state` has not applied yet,
/// the term of the last log entry, and the term of the entry at `index`.
///
/// # Errors
///
/// Returns an error if the log lacks the entries that follow the state, or cannot be read.
pub fn data_extent(
    state: &Published,
    log: &dyn LogReader,
    index: Index,
) -> Result<DataExtent, ReadError> {
    let (first_index, last_index) = log.bounds();
    let (mut position, mut unapplied_writes) = (state.applied, 0);
    while position.index < last_index {
        for entry in log.read(position.index.next(), last_index, READ_BYTES_MAX)? {
            unapplied_writes += u64::from(can_change_keys(&entry));
            (position.term, position.index) = (entry.term, entry.index);
        }
    }
    let entries_at_index = if (first_index..=last_index).contains(&index) {
        log.read(index, index, 0)?
    } else {
        Vec::new()
    };
    Ok(DataExtent {
        revision: state.snapshot.revision().0,
        unapplied_writes,
        last_term: position.term,
        term_at_index: entries_at_index.first().map(|entry| entry.term),
    })
}

fn can_change_keys(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal
        && state::decode(entry.data.clone()).is_ok_and(|command| match CommandOp::of(&command) {
            CommandOp::Put(_) | CommandOp::DeleteRange(_) | CommandOp::Revoke(_) => true,
            CommandOp::Txn(txn) => !is_read_only(txn),
            _ => false,
        })
}
