//! Read views of the `sled` engine. `sled` has no snapshots, so a view reads the live tree, and
//! overlays the old values of changed keys, which the in-memory undo log keeps.
//!
//! All tables share one tree. `BatchCounter::RECORD_KEYS` maps a table and a key to the stored key,
//! by adding a prefix. `Within` is a range of stored keys.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use backend::flat::{Within, is_beyond};
use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use home::{BatchCounter, catch_damage};
use sled::IVec;
use store_sled::fault;

use crate::content::SledContentStore;
use crate::undo_log::OldValue;

/// The number of records in the first chunk of a scan. It is small because the scan may stop or
/// seek soon.
const FIRST_CHUNK_RECORDS: usize = 16;
/// The maximum number of records in later chunks. The writer waits while a chunk is read.
const CHUNK_RECORDS_MAX: usize = 256;
/// A chunk ends once its values have this many bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// A consistent snapshot of the tree as it was after the write batch `batch_number`.
pub(crate) struct SledView {
    batch_number: u64,
    store: Arc<SledContentStore>,
}

type TreeIter = Box<dyn Iterator<Item = sled::Result<(IVec, IVec)>>>;
type OldValueIter<'a> = Box<dyn Iterator<Item = (&'a IVec, &'a OldValue)> + 'a>;

/// The next records of a scan, and the key range that remains, if any.
struct ScanChunk {
    records: VecDeque<(IVec, IVec)>,
    remaining: Option<Within>,
}

impl SledView {
    /// Creates a view from the result of [`open_view`](crate::undo_log::UndoLog::open_view).
    /// Dropping the view unregisters it.
    pub(crate) fn new(batch_number: u64, store: Arc<SledContentStore>) -> Self {
        Self { batch_number, store }
    }

    /// Runs a read, and converts its error or panic into a `Fault` (a disk or data error). `sled`
    /// can panic on damaged files.
    fn guarded_read<T>(&self, read: impl FnOnce() -> sled::Result<T>) -> Result<T, Fault> {
        let path = self.store.database().path();
        catch_damage(path, || Ok(read().map_err(|error| fault("reading", path, &error))?))
    }

    /// Reads up to `records_max` records in `key_range`, in the direction of the scan, by merging
    /// the tree with the undo log.
    fn read_chunk(
        &self,
        key_range: Within,
        direction: Direction,
        records_max: usize,
    ) -> Result<ScanChunk, Fault> {
        let undo_log = self.store.undo_log();
        self.guarded_read(|| {
            let tree = self.store.database().tree().range::<&[u8], _>(key_range.range());
            let old_values = undo_log.range(key_range.range(), self.batch_number);
            let (tree, old_values): (TreeIter, OldValueIter<'_>) = match direction {
                Direction::Ascending => (Box::new(tree), Box::new(old_values)),
                Direction::Descending => (Box::new(tree.rev()), Box::new(old_values.rev())),
            };
            let mut tree = tree.peekable();
            let mut old_values = old_values.peekable();
            let mut records = VecDeque::new();
            let mut bytes = 0;
            while records.len() < records_max && bytes < CHUNK_BYTES {
                // `Less` takes the next item from the tree, which also surfaces a read error.
                // `Greater` takes it from the undo log, and `Equal` from both.
                let order = match (tree.peek(), old_values.peek()) {
                    (None, None) => return Ok(ScanChunk { records, remaining: None }),
                    (Some(Err(_)) | Some(Ok(_)), None) | (Some(Err(_)), _) => Ordering::Less,
                    (None, Some(_)) => Ordering::Greater,
                    (Some(Ok((key, _))), Some((old_key, _))) => match direction {
                        Direction::Ascending => key.cmp(old_key),
                        Direction::Descending => old_key.cmp(&key),
                    },
                };
                // If both the tree and the undo log have the key, the view sees the old value.
                let tree_record = if order.is_le() { tree.next().transpose()? } else { None };
                let old_value = if order.is_ge() { old_values.next() } else { None };
                let visible = match old_value {
                    Some((key, old_value)) => old_value.clone().map(|value| (key.clone(), value)),
                    None => tree_record,
                };
                bytes += visible.as_ref().map_or(0, |(_, value)| value.len());
                records.extend(visible);
            }
            drop((tree, old_values));
            let last = records.back().map(|(key, _)| Bound::Excluded(key.to_vec()));
            let remaining = last.and_then(|last| key_range.from(last, direction));
            Ok(ScanChunk { records, remaining })
        })
    }
}

impl Drop for SledView {
    fn drop(&mut self) {
        self.store.undo_log_mut().close_view(self.batch_number);
    }
}

impl View for SledView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let key = BatchCounter::RECORD_KEYS.target(table, key);
        let undo_log = self.store.undo_log();
        let value = match undo_log.value_for_view(&key, self.batch_number) {
            Some(old_value) => old_value.clone(),
            None => self.guarded_read(|| self.store.database().tree().get(&key))?,
        };
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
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
        let mut records_max = FIRST_CHUNK_RECORDS;
        while let Some(key_range) = remaining.take() {
            let ScanChunk { mut records, remaining: next_range } =
                self.read_chunk(key_range, direction, records_max)?;
            remaining = next_range;
            records_max = CHUNK_RECORDS_MAX.min(2 * records_max);
            while let Some((key, value)) = records.pop_front() {
                let key = &key[BatchCounter::RECORD_KEYS.prefix_bytes()..];
                let step = match projection {
                    Projection::Keys => visit(key, &[]),
                    Projection::Records => visit(key, &value),
                };
                match step {
                    Step::Seek(target) if is_beyond(&target, key, direction) => {
                        let target = BatchCounter::RECORD_KEYS.target(table, &target);
                        let is_before_target =
                            |(next, _): &(IVec, IVec)| is_beyond(&target, next, direction);
                        while records.front().is_some_and(is_before_target) {
                            records.pop_front();
                        }
                        if records.is_empty() {
                            let target = Bound::Included(target);
                            remaining =
                                remaining.and_then(|remaining| remaining.from(target, direction));
                        }
                    }
                    // A seek to a key that is not ahead of the current one acts like `Next`.
                    Step::Next | Step::Seek(_) => {}
                    Step::Stop => return Ok(()),
                }
            }
        }
        Ok(())
    }
}
