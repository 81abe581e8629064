//! Views: the tree, combined with the old values of keys that were changed since.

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

use crate::content::Content;
use crate::history::Value;

/// The number of records in the first chunk of a scan. It is small because the scan may stop or
/// seek soon.
const CHUNK_MIN: usize = 16;
/// The maximum number of records in later chunks. The writer waits while a chunk is read.
const CHUNK_MAX: usize = 256;
/// A chunk ends once its values have this many bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// The tree as it was after a batch.
pub(crate) struct SledView {
    number: u64,
    content: Arc<Content>,
}

type Tree = Box<dyn Iterator<Item = sled::Result<(IVec, IVec)>>>;
type Former<'a> = Box<dyn Iterator<Item = (&'a IVec, &'a Value)> + 'a>;

/// The next records of a scan, and the remaining bounds, if there are any.
struct Chunk {
    records: VecDeque<(IVec, IVec)>,
    rest: Option<Within>,
}

impl SledView {
    /// Creates a view of a batch for which [`open_view`](crate::history::History::open_view) was
    /// called.
    pub(crate) fn of(number: u64, content: Arc<Content>) -> Self {
        Self { number, content }
    }

    fn reading<T>(&self, read: impl FnOnce() -> sled::Result<T>) -> Result<T, Fault> {
        let path = self.content.store().path();
        catch_damage(path, || Ok(read().map_err(|error| fault("reading", path, &error))?))
    }

    /// Reads up to `count` records within the bounds, in the direction of the scan.
    fn chunk(&self, within: Within, direction: Direction, count: usize) -> Result<Chunk, Fault> {
        let history = self.content.history();
        self.reading(|| {
            let tree = self.content.store().tree().range::<&[u8], _>(within.range());
            let former = history.range(within.range(), self.number);
            let (tree, former): (Tree, Former<'_>) = match direction {
                Direction::Ascending => (Box::new(tree), Box::new(former)),
                Direction::Descending => (Box::new(tree.rev()), Box::new(former.rev())),
            };
            let (mut tree, mut former) = (tree.peekable(), former.peekable());
            let (mut records, mut bytes) = (VecDeque::new(), 0);
            while records.len() < count && bytes < CHUNK_BYTES {
                let order = match (tree.peek(), former.peek()) {
                    (None, None) => return Ok(Chunk { records, rest: None }),
                    (Some(Err(_)) | Some(Ok(_)), None) | (Some(Err(_)), _) => Ordering::Less,
                    (None, Some(_)) => Ordering::Greater,
                    (Some(Ok((key, _))), Some((other, _))) => match direction {
                        Direction::Ascending => key.cmp(other),
                        Direction::Descending => other.cmp(&key),
                    },
                };
                // If both have the key, the view sees the old value.
                let in_tree = if order.is_le() { tree.next().transpose()? } else { None };
                let before = if order.is_ge() { former.next() } else { None };
                let seen = match before {
                    Some((key, before)) => before.clone().map(|value| (key.clone(), value)),
                    None => in_tree,
                };
                bytes += seen.as_ref().map_or(0, |(_, value)| value.len());
                records.extend(seen);
            }
            drop((tree, former));
            let last = records.back().map(|(key, _)| Bound::Excluded(key.to_vec()));
            let rest = last.and_then(|last| within.from(last, direction));
            Ok(Chunk { records, rest })
        })
    }
}

impl Drop for SledView {
    fn drop(&mut self) {
        self.content.history_mut().close_view(self.number);
    }
}

impl View for SledView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let (key, history) = (BatchCounter::RECORD_KEYS.target(table, key), self.content.history());
        let value = match history.seen(&key, self.number) {
            Some(before) => before.clone(),
            None => self.reading(|| self.content.store().tree().get(&key))?,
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
        let (mut left, mut count) = (BatchCounter::RECORD_KEYS.within(table, bounds), CHUNK_MIN);
        while let Some(within) = left.take() {
            let Chunk { mut records, rest } = self.chunk(within, direction, count)?;
            (left, count) = (rest, CHUNK_MAX.min(2 * count));
            while let Some((key, value)) = records.pop_front() {
                let key = &key[BatchCounter::RECORD_KEYS.prefix_bytes()..];
                let step = match projection {
                    Projection::Keys => visit(key, &[]),
                    Projection::Records => visit(key, &value),
                };
                match step {
                    Step::Seek(sought) if is_beyond(&sought, key, direction) => {
                        let sought = BatchCounter::RECORD_KEYS.target(table, &sought);
                        let skipped =
                            |(next, _): &(IVec, IVec)| is_beyond(&sought, next, direction);
                        while records.front().is_some_and(skipped) {
                            records.pop_front();
                        }
                        if records.is_empty() {
                            let sought = Bound::Included(sought);
                            left = left.and_then(|left| left.from(sought, direction));
                        }
                    }
                    Step::Next | Step::Seek(_) => {}
                    Step::Stop => return Ok(()),
                }
            }
        }
        Ok(())
    }
}
