//! Read views of the RocksDB engine, backed by RocksDB snapshots.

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

    fn fault(&self, error: &rocksdb::Error) -> Fault {
        fault("reading", &self.snapshot.borrow_owner().db_path, error).into()
    }
}

impl View for RocksdbView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let found = self
            .snapshot
            .borrow_dependent()
            .get_pinned(BatchCounter::RECORD_KEYS.target(table, key));
        let found = found.map_err(|error| self.fault(&error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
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
        let mut records = self.snapshot.borrow_dependent().raw_iterator_opt(options);
        match direction {
            Direction::Ascending => records.seek_to_first(),
            Direction::Descending => records.seek_to_last(),
        }
        while let Some((key, value)) = records.item() {
            let key = &key[BatchCounter::RECORD_KEYS.prefix_bytes()..];
            let step = match projection {
                Projection::Keys => visit(key, &[]),
                Projection::Records => visit(key, value),
            };
            match step {
                Step::Seek(target) if is_beyond(&target, key, direction) => {
                    seek(
                        &mut records,
                        &BatchCounter::RECORD_KEYS.target(table, &target),
                        direction,
                    );
                }
                Step::Next | Step::Seek(_) => advance(&mut records, direction),
                Step::Stop => return Ok(()),
            }
        }
        records.status().map_err(|error| self.fault(&error))
    }
}

fn advance(records: &mut DBRawIterator<'_>, direction: Direction) {
    match direction {
        Direction::Ascending => records.next(),
        Direction::Descending => records.prev(),
    }
}

fn seek(records: &mut DBRawIterator<'_>, target: &[u8], direction: Direction) {
    match direction {
        Direction::Ascending => records.seek(target),
        Direction::Descending => records.seek_for_prev(target),
    }
}
