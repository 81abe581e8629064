//! Measures how far a member's data reaches, so that it can be compared with that of other members.
//! The result covers the applied state and the log entries that are not applied yet. Neither is
//! modified.

use std::sync::Arc;

use lifecycle::fencing::DataExtent;
use raftlog::{LogReader, ReadError};
use state::{CommandOp, Members, Published, is_read_only, predict_members};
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
    let mut last_term = state.applied.term;
    let mut unapplied_writes = 0;
    for_each_unapplied(state, log, |entry| {
        unapplied_writes += u64::from(can_change_keys(entry));
        last_term = entry.term;
    })?;
    let entries_at_index = if (first_index..=last_index).contains(&index) {
        log.read(index, index, 0)?
    } else {
        Vec::new()
    };
    Ok(DataExtent {
        revision: state.snapshot.revision().0,
        unapplied_writes,
        last_term,
        term_at_index: entries_at_index.first().map(|entry| entry.term),
    })
}

/// Returns the members in `state`, and then those after each unapplied membership entry in `log`.
pub(crate) fn logged_memberships(
    state: &Published,
    log: &dyn LogReader,
    learners_max: usize,
) -> Result<Vec<Arc<Members>>, ReadError> {
    let mut memberships = vec![Arc::clone(&state.members)];
    let mut members = state.members.clone();
    for_each_unapplied(state, log, |entry| {
        if entry.kind != EntryKind::Normal {
            members = predict_members(state, Arc::clone(&members), entry, learners_max);
            memberships.push(Arc::clone(&members));
        }
    })?;
    Ok(memberships)
}

fn for_each_unapplied(
    state: &Published,
    log: &dyn LogReader,
    mut visit: impl FnMut(&Entry),
) -> Result<(), ReadError> {
    let mut index = state.applied.index;
    let (_, last_index) = log.bounds();
    while index < last_index {
        for entry in log.read(index.next(), last_index, READ_BYTES_MAX)? {
            visit(&entry);
            index = entry.index;
        }
    }
    Ok(())
}

fn can_change_keys(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal
        && state::decode(entry.data.clone()).is_ok_and(|command| match CommandOp::of(&command) {
            CommandOp::Put(_) | CommandOp::DeleteRange(_) | CommandOp::Revoke(_) => true,
            CommandOp::Txn(txn) => !is_read_only(txn),
            _ => false,
        })
}
