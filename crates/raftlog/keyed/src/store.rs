//! The store that a log needs.

use std::ops::Range;
use std::path::Path;

use home::{Fault, HomeKind};

use crate::codec::KEY_BYTES;

/// The key of an entry. Keys ascend with the generation and the index.
pub type EntryKey = [u8; KEY_BYTES];

/// Receives a key and its value.
pub type ScanCallback<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Fault> + 'a;

/// Changes that are written atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteGroup {
    /// Keys and their new values.
    pub puts: Vec<(Vec<u8>, Vec<u8>)>,
    /// Keys to remove, from the first one up to but excluding the last one. The range contains no
    /// key of `puts`.
    pub deleted: Option<Range<EntryKey>>,
}

/// An ordered key-value store in its own directory. One thread writes, and others read
/// concurrently. After the store has been dropped, it can be opened again.
///
/// A store reports damaged data as [`Fault::Corrupt`] and never returns it. But it may silently
/// drop everything after unreadable data at its end.
pub trait KeyValueStore: Send + Sync + Sized + 'static {
    /// The store's options.
    type Options;

    /// The owner of the directory, and the names in it.
    const KIND: HomeKind;

    /// Whether a power failure can take groups from the store that were durable. The log then syncs
    /// the number of groups after each one, so that it notices every such loss.
    const CAN_LOSE_SYNCED_DATA: bool = false;

    /// Creates an empty store. Neither its files nor their names have to be durable.
    ///
    /// # Errors
    ///
    /// A fault.
    fn create(directory: &Path, options: &Self::Options) -> Result<Self, Fault>;

    /// Opens an existing store. All groups that it shows are durable.
    ///
    /// # Errors
    ///
    /// A fault.
    fn open(directory: &Path, options: &Self::Options) -> Result<Self, Fault>;

    /// Returns the value of a key.
    ///
    /// # Errors
    ///
    /// A fault.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault>;

    /// Calls the visitor with all keys from `from` on, in order, and with their values.
    ///
    /// # Errors
    ///
    /// A fault of the store or of the visitor.
    fn scan(&self, from: &[u8], visit: &mut ScanCallback<'_>) -> Result<(), Fault>;

    /// Writes a group atomically. When this function returns, the group and all earlier ones are
    /// durable.
    ///
    /// # Errors
    ///
    /// A fault. It is then unknown what was written.
    fn write(&self, group: WriteGroup) -> Result<(), Fault>;

    /// Removes keys that no reader needs. After a crash, some of the last keys may still
    /// exist, without a gap.
    ///
    /// # Errors
    ///
    /// A fault.
    fn remove(&self, keys: Range<EntryKey>) -> Result<(), Fault>;
}
