//! Maps all tables to one ordered map, for engines whose store has no tables. The key of a record
//! in the map consists of a prefix, the table's number and the record's own key. The prefix
//! separates records from other data in the same map.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;

use crate::{Batch, Bounds, Direction, Fault, KEY_BYTES_MAX, Operation, Records, Table};

/// The mapping from tables to keys of the map.
#[derive(Clone, Copy, Debug)]
pub struct Flat {
    prefix: &'static [u8],
}

/// The result of a batch for each key: the new value, or `None` if the key is deleted.
pub type Changes = BTreeMap<Vec<u8>, Option<Bytes>>;

impl Flat {
    /// Records have keys that begin with these bytes.
    #[must_use]
    pub const fn behind(prefix: &'static [u8]) -> Self {
        Self { prefix }
    }

    /// The number of bytes before a record's own key.
    #[must_use]
    pub const fn prefix_bytes(self) -> usize {
        self.prefix.len() + 1
    }

    /// The key of a record in the map.
    #[must_use]
    pub fn key(self, table: Table, key: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.prefix_bytes() + key.len());
        bytes.extend_from_slice(self.prefix);
        bytes.push(table.id);
        bytes.extend_from_slice(key);
        bytes
    }

    /// The key to look up in the map. It is truncated if it is longer than any key in the map. That
    /// does not change the result of a comparison with those keys.
    #[must_use]
    pub fn target(self, table: Table, key: &[u8]) -> Vec<u8> {
        self.key(table, &key[..key.len().min(KEY_BYTES_MAX + 1)])
    }

    /// The bounds in the map for bounds in a table, or `None` if no key can lie between them.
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

    /// The bounds in the map for the deletion of a range of keys, or `None` if the range is empty.
    #[must_use]
    pub fn range(self, table: Table, start: &[u8], end: Option<&[u8]>) -> Option<Within> {
        let high = end.map_or(Bound::Unbounded, Bound::Excluded);
        self.within(table, (Bound::Included(start), high))
    }

    /// The result of a batch for each key, for stores that cannot delete ranges. `existing_keys` returns the
    /// existing keys within the bounds of a range.
    ///
    /// # Errors
    ///
    /// The errors of `existing_keys`.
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
                    // `existing_keys` knows only the store, so keys that this batch has put are deleted
                    // here.
                    let batch_changes = changes.range_mut::<[u8], _>(within.range());
                    batch_changes.for_each(|(_, value)| *value = None);
                    changes.extend(existing_keys(&within)?.into_iter().map(|key| (key, None)));
                }
            }
        }
        Ok(changes)
    }

    /// Converts the records of a source into records of the map.
    pub fn ascending(self, records: &mut dyn Records) -> Ascending<'_> {
        Ascending { flat: self, records, last_key: Vec::new() }
    }
}

/// Records of the map in ascending order, for filling an empty map.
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
    /// A fault of the source, or [`Fault::Corrupt`] if its records are not in ascending order.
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

/// Bounds in the map. At least one key can lie between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Within {
    low: Bound<Vec<u8>>,
    high: Bound<Vec<u8>>,
}

impl Within {
    /// The bounds for the rest of a scan, or `None` if no key can lie between them. `start` replaces
    /// the lower bound of an ascending scan, or the upper bound of a descending one.
    #[must_use]
    pub fn from(mut self, start: Bound<Vec<u8>>, direction: Direction) -> Option<Self> {
        match direction {
            Direction::Ascending => self.low = start,
            Direction::Descending => self.high = start,
        }
        (!self.is_empty()).then_some(self)
    }

    /// The bounds as a range for maps.
    #[must_use]
    pub fn range(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (self.low.as_ref().map(Vec::as_slice), self.high.as_ref().map(Vec::as_slice))
    }

    /// The lower and the upper bound.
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

/// Whether a scan at `key` has to move on to reach the key `target`.
#[must_use]
pub fn is_beyond(target: &[u8], key: &[u8], direction: Direction) -> bool {
    match direction {
        Direction::Ascending => target > key,
        Direction::Descending => target < key,
    }
}

/// The upper bound that excludes exactly the keys after all those that begin with these bytes.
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
