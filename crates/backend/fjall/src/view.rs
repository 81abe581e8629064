//! Read views of the `fjall` engine, backed by `fjall` snapshots. All tables share one keyspace;
//! `BatchCounter::RECORD_KEYS` maps a table and a key to the prefixed key that is stored.

use std::ops::Bound;
use std::sync::Arc;

use backend::flat::is_beyond;
use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use fjall::{Guard, Readable, Snapshot};
use home::{BatchCounter, catch_damage};

use crate::content::FjallContentStore;
use crate::fault;

/// A consistent snapshot of all tables.
pub(crate) struct FjallView {
    snapshot: Snapshot,
    /// Declared last, so that it is dropped after the snapshot.
    store: Arc<FjallContentStore>,
}

impl FjallView {
    pub(crate) fn new(snapshot: Snapshot, store: Arc<FjallContentStore>) -> Self {
        Self { snapshot, store }
    }

    /// Runs a read, and converts its error or panic into a [`Fault`].
    fn guarded_read<T>(&self, read: impl FnOnce() -> fjall::Result<T>) -> Result<T, Fault> {
        let db_path = &self.store.db_path;
        catch_damage(db_path, || {
            Ok(read().map_err(|error| fault::from_fjall("reading", db_path, &error))?)
        })
    }

    /// Returns a record's key and value. With [`Projection::Keys`], the value is not read.
    fn load_record(
        &self,
        record: Guard,
        projection: Projection,
    ) -> Result<(fjall::Slice, fjall::Slice), Fault> {
        self.guarded_read(|| match projection {
            Projection::Keys => Ok((record.key()?, fjall::Slice::empty())),
            Projection::Records => record.into_inner(),
        })
    }
}

impl View for FjallView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let keyspace = self.store.keyspace();
        let found = self.guarded_read(|| {
            self.snapshot.get(keyspace, BatchCounter::RECORD_KEYS.target(table, key))
        });
        Ok(found?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        let mut remaining = BatchCounter::RECORD_KEYS.within(table, bounds);
        while let Some(key_range) = remaining.take() {
            let keyspace = self.store.keyspace();
            let mut range = self.guarded_read(|| {
                Ok(self.snapshot.range::<&[u8], _>(keyspace, key_range.range()))
            })?;
            loop {
                let next = self.guarded_read(|| {
                    Ok(match direction {
                        Direction::Ascending => range.next(),
                        Direction::Descending => range.next_back(),
                    })
                });
                let Some(record) = next? else { return Ok(()) };
                let (key, value) = self.load_record(record, projection)?;
                let key = &key[BatchCounter::RECORD_KEYS.prefix_bytes()..];
                match visit(key, &value) {
                    Step::Seek(target) if is_beyond(&target, key, direction) => {
                        let target =
                            Bound::Included(BatchCounter::RECORD_KEYS.target(table, &target));
                        remaining = key_range.from(target, direction);
                        break;
                    }
                    Step::Next | Step::Seek(_) => {}
                    Step::Stop => return Ok(()),
                }
            }
        }
        Ok(())
    }
}
