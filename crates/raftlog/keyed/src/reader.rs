//! Reads entries from a Raft log in a key-value store, concurrently with the log's writer.

use std::sync::Arc;

use raftlog::{LogReader, ReadError};
use units::{Entry, Index, Position};

use crate::codec::{self, LogGeneration};
use crate::fault::to_log_fault;
use crate::log::SharedLog;
use crate::store::KeyValueStore;

/// The maximum number of entries to read at a time. A reader holds the state lock meanwhile, which
/// blocks the writer.
const CHUNK_ENTRIES: usize = 64;
/// The maximum number of bytes to read at a time, for the same reason as [`CHUNK_ENTRIES`].
const CHUNK_BYTES: usize = 1 << 20;

/// Reads entries in chunks, and releases the lock between them so that the writer can proceed. If
/// the writer truncates the log or installs a snapshot meanwhile, the read restarts.
pub(crate) struct KeyedLogReader<S> {
    shared: Arc<SharedLog<S>>,
}

/// The entries that a read has collected so far, and its size limit.
struct ReadProgress {
    first: Index,
    entries: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl<S: KeyValueStore> KeyedLogReader<S> {
    pub(crate) fn new(shared: Arc<SharedLog<S>>) -> Self {
        Self { shared }
    }

    /// Reads the next chunk. Returns the log's current epoch, which changes with each truncation
    /// and snapshot install, and whether more entries remain to be read.
    fn read_chunk(
        &self,
        progress: &mut ReadProgress,
        last: Index,
    ) -> Result<(u64, bool), ReadError> {
        let state = self.shared.state();
        let last = last.min(state.last().index);
        let bytes_before = progress.bytes;
        for _ in 0..CHUNK_ENTRIES {
            let index = progress.next_index();
            if index > last || progress.bytes - bytes_before > CHUNK_BYTES {
                break;
            }
            state.check_readable(index)?;
            let entry = match index.0.checked_sub(state.first_unwritten().0) {
                Some(offset) => state.unwritten_entries()
                    [usize::try_from(offset).expect("fits in usize")]
                .clone(),
                None => {
                    let term = state.term(index).expect("every entry in the log has a term");
                    self.read_entry(state.generation, Position { term, index })?
                }
            };
            if !progress.try_push(entry) {
                return Ok((state.epoch(), false));
            }
        }
        Ok((state.epoch(), progress.next_index() <= last))
    }

    /// Reads an entry from the store and verifies its index and term.
    fn read_entry(
        &self,
        generation: LogGeneration,
        position: Position,
    ) -> Result<Entry, ReadError> {
        let value = self.shared.store.get(&codec::entry_key(generation, position.index));
        let value = value.map_err(to_log_fault)?;
        let entry = value.and_then(|bytes| codec::parse_entry(position.index, &bytes));
        entry.filter(|entry| entry.term == position.term).ok_or_else(|| {
            let Position { term, index } = position;
            let reason = format!("entry {index} of term {term} cannot be read back");
            to_log_fault(home::Fault::corrupt(&self.shared.store_dir, reason)).into()
        })
    }
}

impl<S: KeyValueStore> LogReader for KeyedLogReader<S> {
    fn read(&self, first: Index, last: Index, bytes_max: usize) -> Result<Vec<Entry>, ReadError> {
        assert!(first <= last, "invalid range: {first} to {last}");
        loop {
            let mut progress = ReadProgress { first, entries: Vec::new(), bytes: 0, bytes_max };
            let epoch = {
                let state = self.shared.state();
                state.check_readable(first)?;
                state.epoch()
            };
            loop {
                let (current_epoch, has_more) = self.read_chunk(&mut progress, last)?;
                if current_epoch != epoch {
                    break;
                }
                if !has_more {
                    return Ok(progress.entries);
                }
            }
        }
    }

    fn bounds(&self) -> (Index, Index) {
        let state = self.shared.state();
        (state.first(), state.last().index)
    }
}

impl ReadProgress {
    fn next_index(&self) -> Index {
        Index(self.first.0 + self.entries.len() as u64)
    }

    /// Adds an entry if it is the first or fits within the size limit. Returns whether it was
    /// added.
    fn try_push(&mut self, entry: Entry) -> bool {
        let bytes = self.bytes.saturating_add(entry.data.len());
        let fits = self.entries.is_empty() || bytes <= self.bytes_max;
        if fits {
            self.bytes = bytes;
            self.entries.push(entry);
        }
        fits
    }
}
