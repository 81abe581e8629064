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
const AHEAD_BYTES: usize = 256 << 10;

/// All records of all tables in one published state, table by table and in the order of keys.
/// [`Backend::replace`](backend::Backend::replace) accepts them at the receiver.
pub struct Export {
    view: Arc<dyn View>,
    /// Records that are read, but not yet returned.
    ahead: VecDeque<(Table, Bytes, Bytes)>,
    /// The tables that are not read completely. The first one continues after the key `after`.
    tables: &'static [Table],
    after: Option<Bytes>,
}

impl Export {
    /// Exports the published state. The export keeps its view until it is dropped.
    #[must_use]
    pub fn new(published: &Published) -> Self {
        Self::of_view(published.snapshot.view().clone())
    }

    pub(crate) fn of_view(view: Arc<dyn View>) -> Self {
        Self { view, ahead: VecDeque::new(), tables: &TABLES, after: None }
    }

    /// Reads the next records of the table. Adds none if the table has ended.
    fn read_ahead(&mut self, table: Table) -> Result<(), Fault> {
        assert!(self.ahead.is_empty(), "{} records are still buffered", self.ahead.len());
        let mut arena = Arena::new();
        let mut bytes = 0;
        let start = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let bounds = (start, Bound::Unbounded);
        let ahead = &mut self.ahead;
        self.view.scan_once(
            table,
            bounds,
            Direction::Ascending,
            Projection::Records,
            &mut |key, value| {
                ahead.push_back((table, arena.keep(key), arena.keep(value)));
                bytes += key.len() + value.len();
                if bytes < AHEAD_BYTES { Step::Next } else { Step::Stop }
            },
        )?;
        self.after = self.ahead.back().map(|(_, key, _)| key.clone());
        Ok(())
    }
}

impl Records for Export {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        while self.ahead.is_empty() {
            let Some((table, rest)) = self.tables.split_first() else {
                return Ok(None);
            };
            if !(planted!(SnapshotIncomplete) && *table == LEASE_KEYS) {
                self.read_ahead(*table)?;
            }
            if self.ahead.is_empty() {
                (self.tables, self.after) = (rest, None);
            }
        }
        Ok(self.ahead.pop_front())
    }
}
