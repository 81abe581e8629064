//! Read views of the RocksDB engine, backed by RocksDB snapshots.
//!
//! All tables share one keyspace. `BatchCounter::RECORD_KEYS` maps a table and a key to the stored
//! key, by adding a prefix.

use std::sync::Arc;

use backend::flat::is_beyond;
use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use home::BatchCounter;
use rocksdb::{DBRawIterator, ReadOptions, Snapshot};
use self_cell::self_cell;
use store_rocksdb::fault;

use crate::content::{RocksdbContentStore, half_open_range};

self_cell! {
    /// A snapshot that keeps alive the database from which it borrows.
    struct OwnedSnapshot {
        owner: Arc<RocksdbContentStore>,
        #[covariant]
        dependent: Snapshot,
    }
}

/// A consistent snapshot of all tables.
pub(crate) struct RocksdbView {
    snapshot: OwnedSnapshot,
}

impl RocksdbView {
    /// Creates a view of everything written so far.
    pub(crate) fn new(store: Arc<RocksdbContentStore>) -> Self {
        Self { snapshot: OwnedSnapshot::new(store, |store| store.database().snapshot()) }
    }

    /// Converts a RocksDB read error into a `Fault`, a disk or data error that stops the member.
    fn fault(&self, error: &rocksdb::Error) -> Fault {
        fault("reading", &self.snapshot.borrow_owner().db_path, error).into()
    }
}

impl View for RocksdbView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let pinned = self
            .snapshot
            .borrow_dependent()
            .get_pinned(BatchCounter::RECORD_KEYS.target(table, key));
        let pinned = pinned.map_err(|error| self.fault(&error))?;
        Ok(pinned.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        let Some(key_range) = BatchCounter::RECORD_KEYS.within(table, bounds) else {
            return Ok(());
        };
        let (low, high) = half_open_range(key_range);
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(low);
        options.set_iterate_upper_bound(high);
        let mut iter = self.snapshot.borrow_dependent().raw_iterator_opt(options);
        match direction {
            Direction::Ascending => iter.seek_to_first(),
            Direction::Descending => iter.seek_to_last(),
        }
        while let Some((key, value)) = iter.item() {
            let key = &key[BatchCounter::RECORD_KEYS.prefix_bytes()..];
            let step = match projection {
                Projection::Keys => visit(key, &[]),
                Projection::Records => visit(key, value),
            };
            match step {
                Step::Seek(target) if is_beyond(&target, key, direction) => {
                    seek(&mut iter, &BatchCounter::RECORD_KEYS.target(table, &target), direction);
                }
                // A seek to a key that is not ahead of the current one acts like `Next`.
                Step::Next | Step::Seek(_) => advance(&mut iter, direction),
                Step::Stop => return Ok(()),
            }
        }
        iter.status().map_err(|error| self.fault(&error))
    }
}

fn advance(iter: &mut DBRawIterator<'_>, direction: Direction) {
    match direction {
        Direction::Ascending => iter.next(),
        Direction::Descending => iter.prev(),
    }
}

fn seek(iter: &mut DBRawIterator<'_>, target: &[u8], direction: Direction) {
    match direction {
        Direction::Ascending => iter.seek(target),
        Direction::Descending => iter.seek_for_prev(target),
    }
}
