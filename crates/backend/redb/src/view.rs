//! Read views of the `redb` engine, backed by read transactions. All tables share one B-tree, whose
//! keys start with the table ID.

use std::ops::Bound;
use std::sync::Arc;

use backend::flat::is_beyond;
use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use redb::ReadableTable;

use crate::content::{KEY_LAYOUT, RecordsSnapshot, RedbContentStore};
use crate::fault;

/// A consistent snapshot of all tables.
pub(crate) struct RedbView {
    /// The snapshot, or the fault from opening it. `Backend::view` cannot fail, so reads return the
    /// fault.
    snapshot: Result<RecordsSnapshot, home::Fault>,
    /// Declared last, so that the database outlives the snapshot.
    store: Arc<RedbContentStore>,
}

impl RedbView {
    pub(crate) fn new(
        snapshot: Result<RecordsSnapshot, home::Fault>,
        store: Arc<RedbContentStore>,
    ) -> Self {
        Self { snapshot, store }
    }

    fn snapshot(&self) -> Result<&RecordsSnapshot, home::Fault> {
        self.snapshot.as_ref().map_err(Clone::clone)
    }

    fn to_fault(&self, error: &redb::StorageError) -> home::Fault {
        fault::from_storage_error("reading", &self.store.path, error)
    }
}

impl View for RedbView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let found = self.snapshot()?.get(KEY_LAYOUT.target(table, key).as_slice());
        let found = found.map_err(|error| self.to_fault(&error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(value.value())))
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        let snapshot = self.snapshot()?;
        let mut remaining = KEY_LAYOUT.within(table, bounds);
        while let Some(key_range) = remaining.take() {
            let range = snapshot.range(key_range.range());
            let mut range = range.map_err(|error| self.to_fault(&error))?;
            loop {
                let next = match direction {
                    Direction::Ascending => range.next(),
                    Direction::Descending => range.next_back(),
                };
                let Some(record) = next else { return Ok(()) };
                let (key, value) = record.map_err(|error| self.to_fault(&error))?;
                let key = &key.value()[KEY_LAYOUT.prefix_bytes()..];
                let step = match projection {
                    Projection::Keys => visit(key, &[]),
                    Projection::Records => visit(key, value.value()),
                };
                match step {
                    Step::Seek(target) if is_beyond(&target, key, direction) => {
                        let target = Bound::Included(KEY_LAYOUT.target(table, &target));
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
