//! Support for copying an engine's database while writes continue, which is how
//! [`Engine`](crate::Engine) defragments. The copy first reads all records from a view. It then
//! applies the *backlog*: the batches that were written after the view was taken.
//!
//! ```text
//!   view ──► ViewRecords ──► new database ◄── WriteBacklog ◄── batches written in the meantime
//! ```

use std::collections::VecDeque;
use std::mem;
use std::ops::Bound;
use std::sync::Arc;

use backend::{Batch, Direction, Fault, Projection, Records, Step, Table, View};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

/// How many bytes of records are read from the view at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// The maximum size of the backlog, which bounds memory use. It corresponds to about half a minute
/// of writes under typical load.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// Once the backlog is this large, the copy is barely throttled, so that it can finish before the
/// backlog reaches [`BACKLOG_BYTES_MAX`].
const URGENT_BYTES: usize = BACKLOG_BYTES_MAX / 8;

/// What to do when the backlog reaches [`BACKLOG_BYTES_MAX`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum OverflowPolicy {
    /// Cancel the copy. This is for background copies, which no caller waits for.
    #[default]
    CancelCopy,
    /// Block the writer until the copy catches up.
    BlockWriter,
}

/// The batches that were written during the running copy, and are not in the new database yet.
#[derive(Default)]
pub(crate) struct WriteBacklog {
    state: Mutex<BacklogState>,
    /// Notified when the copy takes batches, and when it finishes.
    drained: Condvar,
}

#[derive(Default)]
struct BacklogState {
    /// `None` if no copy is running, or if the running copy was cancelled.
    batches: Option<Vec<Batch>>,
    bytes: usize,
    on_overflow: OverflowPolicy,
}

impl WriteBacklog {
    /// Starts to buffer batches for a new copy.
    pub(crate) fn start(&self, on_overflow: OverflowPolicy) {
        *self.state.lock() = BacklogState { batches: Some(Vec::new()), bytes: 0, on_overflow };
    }

    /// Stops buffering, and returns the remaining batches. Returns `None` if the copy was
    /// cancelled, in which case the backlog has been discarded.
    pub(crate) fn finish(&self) -> Option<Vec<Batch>> {
        let state = mem::take(&mut *self.state.lock());
        self.drained.notify_all();
        state.batches
    }

    /// Returns the batches written since the last call, and their size in bytes. Returns `None` if
    /// the copy was cancelled.
    pub(crate) fn take(&self) -> Option<(Vec<Batch>, usize)> {
        let mut state = self.state.lock();
        let bytes = mem::take(&mut state.bytes);
        let batches = state.batches.as_mut().map(mem::take);
        self.drained.notify_all();
        batches.map(|batches| (batches, bytes))
    }

    /// Blocks while the backlog is full.
    pub(crate) fn wait_for_copy(&self) {
        let is_full = |state: &mut BacklogState| state.bytes >= BACKLOG_BYTES_MAX;
        self.drained.wait_while(&mut self.state.lock(), is_full);
    }

    /// Returns whether the running copy is falling behind the writer.
    pub(crate) fn is_urgent(&self) -> bool {
        self.state.lock().bytes >= URGENT_BYTES
    }

    /// Returns whether a copy is running, so that the next batch must be buffered.
    pub(crate) fn is_copy_running(&self) -> bool {
        self.state.lock().batches.is_some()
    }

    /// Buffers a batch that was just written, if a copy is running.
    pub(crate) fn push(&self, batch: Batch) {
        let mut state = self.state.lock();
        let bytes = batch.bytes();
        if let Some(batches) = &mut state.batches {
            batches.push(batch);
            state.bytes += bytes;
            if state.bytes >= BACKLOG_BYTES_MAX && state.on_overflow == OverflowPolicy::CancelCopy {
                // Free the memory right away. The copy stops when it sees that the backlog is gone.
                *state = BacklogState::default();
            }
        }
    }
}

/// An iterator over all records of a view, in the order that [`Records`] requires.
pub(crate) struct ViewRecords<'a> {
    view: Arc<dyn View>,
    /// The table to read next, or `None` after the last one.
    table: Option<u8>,
    /// The last key that was read from this table.
    last_key: Option<Vec<u8>>,
    chunk: VecDeque<(Table, Bytes, Bytes)>,
    /// Returns whether the copy has been cancelled.
    is_cancelled: &'a (dyn Fn() -> bool + Sync),
    /// Called with the size of each record. It may sleep, to throttle the copy.
    on_record: &'a mut (dyn FnMut(usize) + Send),
}

impl<'a> ViewRecords<'a> {
    pub(crate) fn new(
        view: Arc<dyn View>,
        is_cancelled: &'a (dyn Fn() -> bool + Sync),
        on_record: &'a mut (dyn FnMut(usize) + Send),
    ) -> Self {
        Self {
            view,
            table: Some(0),
            last_key: None,
            chunk: VecDeque::new(),
            is_cancelled,
            on_record,
        }
    }

    /// Reads the next chunk of records from a table.
    fn read_chunk(&mut self, id: u8) -> Result<(), Fault> {
        let table = Table { id, name: "copied" };
        let low = self.last_key.take();
        let low = low.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut bytes = 0;
        let chunk = &mut self.chunk;
        self.view.scan(
            table,
            (low, Bound::Unbounded),
            Direction::Ascending,
            Projection::Records,
            &mut |key, value| {
                bytes += key.len() + value.len();
                chunk.push_back((
                    table,
                    Bytes::copy_from_slice(key),
                    Bytes::copy_from_slice(value),
                ));
                if bytes < CHUNK_BYTES { Step::Next } else { Step::Stop }
            },
        )?;
        if bytes < CHUNK_BYTES {
            // This crate does not know which tables exist, so it tries every table ID.
            self.table = id.checked_add(1);
        } else {
            self.last_key = self.chunk.back().map(|(_, key, _)| key.to_vec());
        }
        Ok(())
    }
}

impl Records for ViewRecords<'_> {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        while self.chunk.is_empty()
            && let Some(table) = self.table
        {
            if (self.is_cancelled)() {
                let error = "the engine is being closed or replaced".to_string();
                return Err(Fault::Io { doing: "copying records".to_string(), error });
            }
            self.read_chunk(table)?;
        }
        Ok(self
            .chunk
            .pop_front()
            .inspect(|(_, key, value)| (self.on_record)(key.len() + value.len())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: Table = Table { id: 1, name: "copies" };

    #[test]
    fn a_background_copy_is_cancelled_instead_of_blocking_the_writer() {
        let backlog = WriteBacklog::default();
        backlog.start(OverflowPolicy::CancelCopy);
        let mut batch = Batch::new();
        batch.put(TABLE, &b"key"[..], vec![0; BACKLOG_BYTES_MAX / 2]);
        backlog.push(batch.clone());
        assert!(backlog.is_copy_running() && backlog.is_urgent());
        backlog.push(batch);
        backlog.wait_for_copy();
        assert!(!backlog.is_copy_running(), "the copy is cancelled at the limit");
        assert!(backlog.take().is_none(), "the backlog was discarded");
        assert!(backlog.finish().is_none(), "the backlog was discarded");
    }
}
