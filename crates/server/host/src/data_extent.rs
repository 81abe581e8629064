//! Measures how recent a member's data is, including unapplied log entries, without changing it.

use lifecycle::fencing::DataExtent;
use raftlog::{LogReader, ReadError};
use state::{CommandOp, Published, is_read_only};
use units::{Entry, EntryKind, Index};

/// How many bytes of entries are read at once. This limits memory use.
const READ_BYTES_MAX: usize = 4 << 20;

/// Returns the revision of `state`, the number of writes in `log` that it has not applied, the term
/// of the last entry, and the term of the entry at `index`.
///
/// # Errors
///
/// Returns an error if the log lacks the entries that follow the state, or cannot be read.
pub fn data_extent(
    state: &Published,
    log: &dyn LogReader,
    index: Index,
) -> Result<DataExtent, ReadError> {
    let (first, end) = log.bounds();
    let (mut last, mut unapplied_writes) = (state.applied, 0);
    while last.index < end {
        for entry in log.read(last.index.next(), end, READ_BYTES_MAX)? {
            unapplied_writes += u64::from(can_change_keys(&entry));
            (last.term, last.index) = (entry.term, entry.index);
        }
    }
    let at_index =
        if (first..=end).contains(&index) { log.read(index, index, 0)? } else { Vec::new() };
    Ok(DataExtent {
        revision: state.snapshot.revision().0,
        unapplied_writes,
        last_term: last.term,
        term_at_index: at_index.first().map(|entry| entry.term),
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
