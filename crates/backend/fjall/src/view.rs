//! Views: the tree up to a sequence number.

use std::ops::Bound;
use std::sync::Arc;

use backend::flat::is_beyond;
use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use fjall::{Guard, Readable, Snapshot};
use home::{BatchCounter, catch_damage};

use crate::content::Content;
use crate::fault;

/// The tree up to a sequence number.
pub(crate) struct FjallView {
    snapshot: Snapshot,
    /// Declared last, so that it is dropped after the snapshot.
    content: Arc<Content>,
}

impl FjallView {
    pub(crate) fn of(snapshot: Snapshot, content: Arc<Content>) -> Self {
        Self { snapshot, content }
    }

    fn reading<T>(&self, read: impl FnOnce() -> fjall::Result<T>) -> Result<T, Fault> {
        let files = &self.content.files;
        catch_damage(files, || {
            Ok(read().map_err(|error| fault::of_fjall("reading", files, &error))?)
        })
    }

    /// Returns a record's key and value. With [`Projection::Keys`], the value is not read.
    fn record(
        &self,
        record: Guard,
        projection: Projection,
    ) -> Result<(fjall::Slice, fjall::Slice), Fault> {
        self.reading(|| match projection {
            Projection::Keys => Ok((record.key()?, fjall::Slice::empty())),
            Projection::Records => record.into_inner(),
        })
    }
}

impl View for FjallView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let keyspace = self.content.keyspace();
        let found = self
            .reading(|| self.snapshot.get(keyspace, BatchCounter::RECORD_KEYS.target(table, key)));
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
        let mut left = BatchCounter::RECORD_KEYS.within(table, bounds);
        while let Some(within) = left.take() {
            let keyspace = self.content.keyspace();
            let mut range =
                self.reading(|| Ok(self.snapshot.range::<&[u8], _>(keyspace, within.range())))?;
            loop {
                let next = self.reading(|| {
                    Ok(match direction {
                        Direction::Ascending => range.next(),
                        Direction::Descending => range.next_back(),
                    })
                });
                let Some(record) = next? else { return Ok(()) };
                let (key, value) = self.record(record, projection)?;
                let key = &key[BatchCounter::RECORD_KEYS.prefix_bytes()..];
                match visit(key, &value) {
                    Step::Seek(sought) if is_beyond(&sought, key, direction) => {
                        let sought =
                            Bound::Included(BatchCounter::RECORD_KEYS.target(table, &sought));
                        left = within.from(sought, direction);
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
