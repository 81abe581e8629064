//! The interface that a key-value store must provide to store a Raft log.
//!
//! The log writes each group to the store as one atomic batch.

use std::ops::Range;
use std::path::Path;

use home::{Fault, StorageDirKind};

use crate::codec::KEY_BYTES;

/// The key of an entry. Keys sort by generation (the number of snapshots installed so far), and
/// then by index.
pub type EntryKey = [u8; KEY_BYTES];

/// A scan callback, which receives each key and its value.
pub type ScanCallback<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Fault> + 'a;

/// A batch of puts and deletes that is written atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteGroup {
    /// Keys and their new values.
    pub puts: Vec<(Vec<u8>, Vec<u8>)>,
    /// A half-open range of keys to delete. It contains no key from `puts`.
    pub deleted: Option<Range<EntryKey>>,
}

/// An ordered key-value store in its own directory. One thread writes, and others read
/// concurrently. The store can be reopened after it has been dropped.
///
/// A store never returns corrupt data; it returns [`Fault::Corrupt`] instead. However, recovery may
/// silently drop everything after an unreadable record.
pub trait KeyValueStore: Send + Sync + Sized + 'static {
    /// The store's options.
    type Options;

    /// The implementation's name and format version as stored on disk, and the file names to use in
    /// the log's directory.
    const KIND: StorageDirKind;

    /// Whether a power failure can lose groups that the store had synced. If so, the log fsyncs its
    /// own group count after each write, so that it detects every such loss.
    const CAN_LOSE_SYNCED_DATA: bool = false;

    /// Creates an empty store. The caller syncs its files and directories.
    ///
    /// # Errors
    ///
    /// Returns a fault if the store cannot be created.
    fn create(directory: &Path, options: &Self::Options) -> Result<Self, Fault>;

    /// Opens an existing store. All groups that it recovers must be durable when this returns.
    ///
    /// # Errors
    ///
    /// Returns a fault if the store is corrupt or cannot be opened.
    fn open(directory: &Path, options: &Self::Options) -> Result<Self, Fault>;

    /// Returns the value of a key.
    ///
    /// # Errors
    ///
    /// Returns a fault if the record is corrupt or cannot be read.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault>;

    /// Calls `visit` with each key and value from `from` onwards, in key order.
    ///
    /// # Errors
    ///
    /// Returns the first fault from the store or from `visit`.
    fn scan(&self, from: &[u8], visit: &mut ScanCallback<'_>) -> Result<(), Fault>;

    /// Writes a group atomically. When this function returns, the group and all earlier ones are
    /// durable.
    ///
    /// # Errors
    ///
    /// Returns a fault if the write or the sync fails. The group may or may not have been written.
    fn write(&self, group: WriteGroup) -> Result<(), Fault>;

    /// Deletes keys that no reader needs. The deletion need not be durable. However, the keys that
    /// reappear after a crash must be a suffix of the range, so that the log has no gap.
    ///
    /// # Errors
    ///
    /// Returns a fault if the deletion fails.
    fn remove(&self, keys: Range<EntryKey>) -> Result<(), Fault>;
}
