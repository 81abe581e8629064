//! Reads the whole state, for a snapshot that is sent to a peer or saved to a file.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::ops::Bound;

use backend::{Direction, Fault, Projection, Records, Step, Table, View};
use bytes::Bytes;
use mvcc::{Arena, KEY_TABLES};
use units::injected_bug;

use crate::published::Published;
use crate::tables::{LEASE_KEYS, STATE_TABLES};

/// All tables, sorted by ID. An export contains them in this order.
pub const TABLES: [Table; KEY_TABLES.len() + STATE_TABLES.len()] = {
    let mut tables = [KEY_TABLES[0]; KEY_TABLES.len() + STATE_TABLES.len()];
    let mut sorted_len = 0;
    // An insertion sort, because `sort` is not available in a const context.
    while sorted_len < tables.len() {
        tables[sorted_len] = if sorted_len < KEY_TABLES.len() {
            KEY_TABLES[sorted_len]
        } else {
            STATE_TABLES[sorted_len - KEY_TABLES.len()]
        };
        let mut index = sorted_len;
        while index > 0 && tables[index - 1].id > tables[index].id {
            tables.swap(index - 1, index);
            index -= 1;
        }
        sorted_len += 1;
    }
    tables
};

/// Bytes to read ahead. This is small, so that several exports can run at once.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// Yields every record of a [`Published`] state, table by table and in key order. The receiver
/// passes the records to [`Backend::replace`](backend::Backend::replace).
pub struct StateExport {
    view: Arc<dyn View>,
    /// Records that have been read, but not yet returned.
    buffer: VecDeque<(Table, Bytes, Bytes)>,
    /// The tables that have not been fully read. The scan of the first one resumes after
    /// `last_key`.
    tables: &'static [Table],
    last_key: Option<Bytes>,
}

impl StateExport {
    /// Starts an export of the published state. It holds the state's engine view until it is
    /// dropped.
    #[must_use]
    pub fn new(published: &Published) -> Self {
        Self::of_view(published.snapshot.view().clone())
    }

    pub(crate) fn of_view(view: Arc<dyn View>) -> Self {
        Self { view, buffer: VecDeque::new(), tables: &TABLES, last_key: None }
    }

    /// Refills the empty buffer with the next records of `table`. Adds none at the end of the
    /// table.
    fn read_ahead(&mut self, table: Table) -> Result<(), Fault> {
        assert!(self.buffer.is_empty(), "{} records are still buffered", self.buffer.len());
        let mut arena = Arena::new();
        let mut bytes = 0;
        let start = self.last_key.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let bounds = (start, Bound::Unbounded);
        let buffer = &mut self.buffer;
        self.view.scan_once(
            table,
            bounds,
            Direction::Ascending,
            Projection::Records,
            &mut |key, value| {
                buffer.push_back((table, arena.keep(key), arena.keep(value)));
                bytes += key.len() + value.len();
                if bytes < READ_AHEAD_BYTES { Step::Next } else { Step::Stop }
            },
        )?;
        self.last_key = self.buffer.back().map(|(_, key, _)| key.clone());
        Ok(())
    }
}

impl Records for StateExport {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        while self.buffer.is_empty() {
            let Some((table, rest)) = self.tables.split_first() else {
                return Ok(None);
            };
            if !(injected_bug!(SnapshotIncomplete) && *table == LEASE_KEYS) {
                self.read_ahead(*table)?;
            }
            if self.buffer.is_empty() {
                self.tables = rest;
                self.last_key = None;
            }
        }
        Ok(self.buffer.pop_front())
    }
}
