//! Write batches: puts and deletes that a storage engine applies atomically.

use alloc::vec::Vec;

use bytes::Bytes;

/// A named, ordered keyspace within an engine, like a bucket in bbolt. The crate that owns the data
/// defines its tables as constants. Engines persist the ID, so an ID must never be reused for
/// another table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table {
    /// The ID that engines store on disk.
    pub id: u8,
    /// The name shown in error messages.
    pub name: &'static str,
}

/// Operations that become visible and durable atomically. They take effect in the order in which
/// they were added.
///
/// Small keys and values may be slices of one shared buffer, so an engine should copy any that it
/// retains.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    operations: Vec<(Table, Operation)>,
    bytes: usize,
}

/// A single write to one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Deletes a key. It is not an error if the key does not exist.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Deletes all keys with `start <= key < end`.
    DeleteRange {
        /// The inclusive lower bound.
        start: Bytes,
        /// The exclusive upper bound. `None` means the end of the table.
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

    /// Creates an empty batch with space for `capacity` operations.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        Self { operations: Vec::with_capacity(capacity), bytes: 0 }
    }

    /// Sets the value of a key.
    pub fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let key = key.into();
        let value = value.into();
        self.push(table, Operation::Put { key, value });
    }

    /// Deletes a key.
    pub fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.push(table, Operation::Delete { key: key.into() });
    }

    /// Deletes all keys with `start <= key < end`. If `end` is `None`, the range extends to the end
    /// of the table.
    pub fn delete_range(&mut self, table: Table, start: impl Into<Bytes>, end: Option<Bytes>) {
        self.push(table, Operation::DeleteRange { start: start.into(), end });
    }

    /// Returns the operations, in order.
    #[must_use]
    pub fn operations(&self) -> &[(Table, Operation)] {
        &self.operations
    }

    /// Consumes the batch and returns its operations, in order.
    #[must_use]
    pub fn into_operations(self) -> Vec<(Table, Operation)> {
        self.operations
    }

    /// Returns whether the batch contains no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Returns the total size of all keys and values, in bytes.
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
