//! Batches: changes that are written atomically.

use alloc::vec::Vec;

use bytes::Bytes;

/// An ordered table. The owner of the data defines its tables as constants. Engines store the
/// number, so a number must never be reused for another table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table {
    /// The number that engines store.
    pub id: u8,
    /// The name, for messages.
    pub name: &'static str,
}

/// Changes that become visible and durable together. They take effect in the order in which they
/// were added.
///
/// Small keys and values may share a buffer, so an engine should copy those that it keeps.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    operations: Vec<(Table, Operation)>,
    bytes: usize,
}

/// A change of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Deletes a key. It is not an error if the key does not exist.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Deletes all keys with `start <= key < end`.
    DeleteRange {
        /// The lower bound, included.
        start: Bytes,
        /// The upper bound, excluded. `None` means the end of the table.
        end: Option<Bytes>,
    },
    /// Sets the value of a key.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
}

impl Batch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty batch with room for so many changes.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        Self { operations: Vec::with_capacity(capacity), bytes: 0 }
    }

    /// Sets the value of a key.
    pub fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let (key, value) = (key.into(), value.into());
        self.push(table, Operation::Put { key, value });
    }

    /// Deletes a key.
    pub fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.push(table, Operation::Delete { key: key.into() });
    }

    /// Deletes all keys with `start <= key < end`. Without an end, deletes all keys from `start`
    /// on.
    pub fn delete_range(&mut self, table: Table, start: impl Into<Bytes>, end: Option<Bytes>) {
        self.push(table, Operation::DeleteRange { start: start.into(), end });
    }

    /// The changes, in order.
    #[must_use]
    pub fn operations(&self) -> &[(Table, Operation)] {
        &self.operations
    }

    /// Converts the batch into its changes, in order.
    #[must_use]
    pub fn into_operations(self) -> Vec<(Table, Operation)> {
        self.operations
    }

    /// Whether the batch contains no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// The total size of all keys and values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    fn push(&mut self, table: Table, operation: Operation) {
        self.bytes += match &operation {
            Operation::Delete { key } => key.len(),
            Operation::DeleteRange { start, end } => {
                start.len() + end.as_ref().map_or(0, Bytes::len)
            }
            Operation::Put { key, value } => key.len() + value.len(),
        };
        self.operations.push((table, operation));
    }
}
