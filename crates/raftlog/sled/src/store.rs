//! Implements `keyedlog::KeyValueStore` for `sled`, so that it can store a Raft log.

use std::ops::Range;
use std::path::Path;

use home::{Fault, StorageDirKind, catch_damage};
use keyedlog::{EntryKey, ScanCallback, WriteGroup};
use store_sled::{SledDatabase, fault};

/// The maximum number of keys to delete per batch, because a batch blocks all other operations.
const DELETE_BATCH_KEYS: usize = 1024;

/// A durable Raft log based on `sled`. It needs a directory to itself.
pub type SledLog = keyedlog::KeyedLog<SledStore>;

/// The options of the `sled` log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the page cache, in bytes.
    pub cache_bytes: u64,
    /// The caller's acknowledgement that a power failure can destroy the log.
    pub power_failure: PowerFailure,
}

/// The effect of a power failure on synced data. It has a single variant, which forces callers to
/// acknowledge the risk that the crate documentation describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerFailure {
    /// A power failure can make the whole log unreadable. The next start then fails, and the member
    /// must be replaced.
    MayCostTheLog,
}

impl Options {
    /// The default cache size. It is large enough for recently appended entries, and for the
    /// entries that are read for lagging followers.
    pub const CACHE_BYTES: u64 = 32 << 20;
}

/// A `sled` database that contains a log.
pub struct SledStore(SledDatabase);

impl keyedlog::KeyValueStore for SledStore {
    type Options = Options;

    const KIND: StorageDirKind =
        StorageDirKind { owner: "raftlog-sled", format: 2, marker: "log", content: "content" };

    const CAN_LOSE_SYNCED_DATA: bool = true;

    fn create(directory: &Path, options: &Options) -> Result<Self, Fault> {
        Self::open(directory, options)
    }

    fn open(directory: &Path, options: &Options) -> Result<Self, Fault> {
        let Options { cache_bytes, power_failure: PowerFailure::MayCostTheLog } = *options;
        SledDatabase::open(directory, cache_bytes, keyedlog::GROUP_COUNT_KEY).map(Self)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.guarded_read(|| Ok(self.0.tree().get(key)?.map(|value| value.to_vec())))
    }

    fn scan(&self, from: &[u8], visit: &mut ScanCallback<'_>) -> Result<(), Fault> {
        let mut records = self.0.tree().range(from..);
        while let Some((key, value)) = self.guarded_read(|| records.next().transpose())? {
            visit(&key, &value)?;
        }
        Ok(())
    }

    fn write(&self, group: WriteGroup) -> Result<(), Fault> {
        let deleted = group.deleted.map_or_else(|| Ok(Vec::new()), |keys| self.keys_in(keys))?;
        let puts = group.puts.into_iter().map(|(key, value)| (key, Some(value)));
        self.0.apply(deleted.iter().map(delete_op).chain(puts).collect())?;
        self.0.sync()
    }

    fn remove(&self, keys: Range<EntryKey>) -> Result<(), Fault> {
        // Keys are deleted in ascending order, so a crash between two batches leaves no gap.
        for keys in self.keys_in(keys)?.chunks(DELETE_BATCH_KEYS) {
            self.0.apply(keys.iter().map(delete_op).collect())?;
        }
        Ok(())
    }
}

impl SledStore {
    fn keys_in(&self, range: Range<EntryKey>) -> Result<Vec<sled::IVec>, Fault> {
        self.guarded_read(|| self.0.tree().range(range).keys().collect())
    }

    /// Runs a read, and converts its error or panic into a fault.
    fn guarded_read<T>(&self, read: impl FnOnce() -> sled::Result<T>) -> Result<T, Fault> {
        let path = self.0.path();
        catch_damage(path, || read().map_err(|error| fault("reading", path, &error)))
    }
}

fn delete_op(key: &sled::IVec) -> (Vec<u8>, Option<Vec<u8>>) {
    (key.to_vec(), None)
}
