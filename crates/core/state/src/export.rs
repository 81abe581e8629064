//! Reading the whole state, for a snapshot that is sent to a peer or saved.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::ops::Bound;

use backend::{Direction, Fault, Projection, Records, Step, Table, View};
use bytes::Bytes;
use mvcc::{Arena, KEY_TABLES};
use units::planted;

use crate::published::Published;
use crate::tables::{LEASE_KEYS, STATE_TABLES};

/// All tables, sorted by id. An export contains them in this order.
pub const TABLES: [Table; KEY_TABLES.len() + STATE_TABLES.len()] = {
    let mut tables = [KEY_TABLES[0]; KEY_TABLES.len() + STATE_TABLES.len()];
    let mut at = 0;
    // An insertion sort, because `sort` cannot run in a constant.
    while at < tables.len() {
        tables[at] = if at < KEY_TABLES.len() {
            KEY_TABLES[at]
        } else {
            STATE_TABLES[at - KEY_TABLES.len()]
        };
        let mut to = at;
        while to > 0 && tables[to - 1].id > tables[to].id {
            (tables[to - 1], tables[to]) = (tables[to], tables[to - 1]);
            to -= 1;
        }
        at += 1;
    }
    tables
};

/// Bytes to read ahead. This is small, so that several exports can run at once.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// All records of all tables in one published state, table by table and in the order of keys.
/// [`Backend::replace`](backend::Backend::replace) accepts them at the receiver.
pub struct StateExport {
    view: Arc<dyn View>,
    /// Records that are read, but not yet returned.
    buffer: VecDeque<(Table, Bytes, Bytes)>,
    /// The tables that are not read completely. The first one continues after the key `after`.
    tables: &'static [Table],
    last_key: Option<Bytes>,
}

impl StateExport {
    /// Exports the published state. The export keeps its view until it is dropped.
    #[must_use]
    pub fn new(published: &Published) -> Self {
        Self::of_view(published.snapshot.view().clone())
    }

    pub(crate) fn of_view(view: Arc<dyn View>) -> Self {
        Self { view, buffer: VecDeque::new(), tables: &TABLES, last_key: None }
    }

    /// Reads the next records of the table. Adds none if the table has ended.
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
            if !(planted!(SnapshotIncomplete) && *table == LEASE_KEYS) {
                self.read_ahead(*table)?;
            }
            if self.buffer.is_empty() {
                (self.tables, self.last_key) = (rest, None);
            }
        }
        Ok(self.buffer.pop_front())
    }
}
