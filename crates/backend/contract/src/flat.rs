//! Emulates tables on a store that has a single ordered keyspace.
//!
//! Each record is stored under a *flat key*: a fixed prefix, the table ID, and then the record's
//! own key. The prefix separates the records from other data in the same keyspace.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;

use crate::{Batch, Bounds, Direction, Fault, KEY_BYTES_MAX, Operation, Records, Table};

/// The mapping from a table and a key to a flat key.
#[derive(Clone, Copy, Debug)]
pub struct Flat {
    prefix: &'static [u8],
}

/// The net effect of a batch on each flat key: the new value, or `None` for a delete.
pub type Changes = BTreeMap<Vec<u8>, Option<Bytes>>;

impl Flat {
    /// Creates a mapping whose flat keys all start with `prefix`.
    #[must_use]
    pub const fn behind(prefix: &'static [u8]) -> Self {
        Self { prefix }
    }

    /// Returns the number of bytes that precede a record's own key: the prefix and the table ID.
    #[must_use]
    pub const fn prefix_bytes(self) -> usize {
        self.prefix.len() + 1
    }

    /// Returns the flat key under which a record is stored.
    #[must_use]
    pub fn key(self, table: Table, key: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.prefix_bytes() + key.len());
        bytes.extend_from_slice(self.prefix);
        bytes.push(table.id);
        bytes.extend_from_slice(key);
        bytes
    }

    /// Returns the flat key for a lookup or a seek. An oversized key is truncated to one byte more
    /// than [`KEY_BYTES_MAX`], which does not change how it compares with stored keys.
    #[must_use]
    pub fn target(self, table: Table, key: &[u8]) -> Vec<u8> {
        self.key(table, &key[..key.len().min(KEY_BYTES_MAX + 1)])
    }

    /// Converts bounds in a table into a range of flat keys. Returns `None` if the range is empty.
    #[must_use]
    pub fn within(self, table: Table, (low, high): Bounds<'_>) -> Option<Within> {
        let bound = |bound: Bound<&[u8]>| bound.map(|key| self.target(table, key));
        let low = match low {
            Bound::Unbounded => Bound::Included(self.key(table, &[])),
            low => bound(low),
        };
        let high = match high {
            Bound::Unbounded => prefix_end(self.key(table, &[])),
            high => bound(high),
        };
        let within = Within { low, high };
        (!within.is_empty()).then_some(within)
    }

    /// Returns the flat keys that a range delete covers, or `None` if the range is empty.
    #[must_use]
    pub fn range(self, table: Table, start: &[u8], end: Option<&[u8]>) -> Option<Within> {
        let high = end.map_or(Bound::Unbounded, Bound::Excluded);
        self.within(table, (Bound::Included(start), high))
    }

    /// Reduces a batch to one put or delete per key, for stores that have no range deletes.
    /// `existing_keys` must return the stored keys in the given range.
    ///
    /// # Errors
    ///
    /// Returns the first error from `existing_keys`.
    pub fn changes<F>(
        self,
        batch: Batch,
        mut existing_keys: impl FnMut(&Within) -> Result<Vec<Vec<u8>>, F>,
    ) -> Result<Changes, F> {
        let mut changes = Changes::new();
        for (table, operation) in batch.into_operations() {
            match operation {
                Operation::Put { key, value } => {
                    changes.insert(self.key(table, &key), Some(value));
                }
                Operation::Delete { key } => {
                    changes.insert(self.key(table, &key), None);
                }
                Operation::DeleteRange { start, end } => {
                    let Some(within) = self.range(table, &start, end.as_deref()) else { continue };
                    // `existing_keys` only sees the store, so also delete the keys that earlier
                    // operations in this batch have put.
                    let batch_changes = changes.range_mut::<[u8], _>(within.range());
                    batch_changes.for_each(|(_, value)| *value = None);
                    changes.extend(existing_keys(&within)?.into_iter().map(|key| (key, None)));
                }
            }
        }
        Ok(changes)
    }

    /// Wraps `records` so that it yields flat keys, and checks that they are sorted.
    pub fn ascending(self, records: &mut dyn Records) -> Ascending<'_> {
        Ascending { flat: self, records, last_key: Vec::new() }
    }
}

/// A stream of records with flat keys in ascending order, for bulk loading an empty store.
pub struct Ascending<'a> {
    flat: Flat,
    records: &'a mut dyn Records,
    last_key: Vec<u8>,
}

impl Ascending<'_> {
    /// Returns the next record, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Returns the source's fault, or [`Fault::Corrupt`] if its records are out of order.
    #[expect(clippy::should_implement_trait, reason = "what it shows ends with the next call")]
    pub fn next(&mut self) -> Result<Option<(&[u8], Bytes)>, Fault> {
        let Some((table, key, value)) = self.records.next()? else { return Ok(None) };
        let key = self.flat.key(table, &key);
        if self.last_key >= key {
            let what = alloc::format!("records of {} are not in order", table.name);
            return Err(Fault::Corrupt { file: "the replacement".to_string(), what });
        }
        self.last_key = key;
        Ok(Some((&self.last_key, value)))
    }
}

/// A non-empty range of flat keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Within {
    low: Bound<Vec<u8>>,
    high: Bound<Vec<u8>>,
}

impl Within {
    /// Returns the remainder of a scan that resumes at `start`, or `None` if it is empty. `start`
    /// replaces the lower bound of an ascending scan, or the upper bound of a descending one.
    #[must_use]
    pub fn from(mut self, start: Bound<Vec<u8>>, direction: Direction) -> Option<Self> {
        match direction {
            Direction::Ascending => self.low = start,
            Direction::Descending => self.high = start,
        }
        (!self.is_empty()).then_some(self)
    }

    /// Returns the bounds as borrowed slices, as `BTreeMap::range` takes them.
    #[must_use]
    pub fn range(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (self.low.as_ref().map(Vec::as_slice), self.high.as_ref().map(Vec::as_slice))
    }

    /// Returns the lower and upper bounds.
    #[must_use]
    pub fn into_bounds(self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        (self.low, self.high)
    }

    fn is_empty(&self) -> bool {
        match self.range() {
            (Bound::Included(low), Bound::Included(high)) => low > high,
            (
                Bound::Included(low) | Bound::Excluded(low),
                Bound::Included(high) | Bound::Excluded(high),
            ) => low >= high,
            _ => false,
        }
    }
}

/// Returns whether `target` comes after `key` in the direction of the scan.
#[must_use]
pub fn is_beyond(target: &[u8], key: &[u8], direction: Direction) -> bool {
    match direction {
        Direction::Ascending => target > key,
        Direction::Descending => target < key,
    }
}

/// Returns the tightest upper bound that includes every key with the prefix `bytes`.
fn prefix_end(mut bytes: Vec<u8>) -> Bound<Vec<u8>> {
    while let Some(last_byte) = bytes.pop() {
        if let Some(next) = last_byte.checked_add(1) {
            bytes.push(next);
            return Bound::Excluded(bytes);
        }
    }
    Bound::Unbounded
}

#[cfg(test)]
mod tests;
