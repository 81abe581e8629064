//! Implements `keyedlog::KeyValueStore` for RocksDB, so that it can store a Raft log.

use std::ops::Range;
use std::path::{Path, PathBuf};

use home::{Fault, StorageDirKind};
use keyedlog::{EntryKey, ScanCallback, WriteGroup};
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, ReadOptions, WriteBatch, WriteOptions,
};
use store_rocksdb::fault;

/// The maximum number of memtables, including the active one.
const MEMTABLES_MAX: i32 = 2;

/// A durable Raft log based on RocksDB. It needs a directory to itself.
pub type RocksdbLog = keyedlog::KeyedLog<RocksdbStore>;

/// The log's memory limits, and whether it syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the block cache, in bytes. Only reads for lagging followers use it.
    pub cache_bytes: usize,
    /// The size at which a memtable is flushed, in bytes. Up to two memtables are in memory.
    pub memtable_bytes: usize,
    /// Whether to skip fsync. A crash of the machine can then destroy the log.
    pub skips_syncs: bool,
}

impl Options {
    /// The default options. The cache is small, because entries are read at most once.
    pub const DEFAULT: Self =
        Self { cache_bytes: 8 << 20, memtable_bytes: 16 << 20, skips_syncs: false };

    fn rocksdb_options(&self) -> rocksdb::Options {
        let mut options = store_rocksdb::options();
        options.set_write_buffer_size(self.memtable_bytes);
        options.set_max_write_buffer_number(MEMTABLES_MAX);
        options.set_target_file_size_base(self.memtable_bytes as u64);
        // Entries are trimmed soon after they are written, so compression is not worthwhile.
        options.set_compression_type(DBCompressionType::None);
        let mut block_options = BlockBasedOptions::default();
        block_options.set_block_cache(&Cache::new_lru_cache(self.cache_bytes));
        options.set_block_based_table_factory(&block_options);
        options
    }
}

/// A RocksDB database that contains a log.
pub struct RocksdbStore {
    database: DB,
    path: PathBuf,
    skips_syncs: bool,
}

impl keyedlog::KeyValueStore for RocksdbStore {
    type Options = Options;

    const KIND: StorageDirKind =
        StorageDirKind { owner: "raftlog-rocksdb", format: 1, marker: "log", content: "content" };

    fn create(directory: &Path, options: &Options) -> Result<Self, Fault> {
        let database = store_rocksdb::create(directory, options.rocksdb_options())?;
        Ok(Self { database, path: directory.into(), skips_syncs: options.skips_syncs })
    }

    fn open(directory: &Path, options: &Options) -> Result<Self, Fault> {
        let database = store_rocksdb::open(directory, &options.rocksdb_options())?;
        Ok(Self { database, path: directory.into(), skips_syncs: options.skips_syncs })
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.database.get(key).map_err(|error| fault("reading", &self.path, &error))
    }

    fn scan(&self, from: &[u8], visit: &mut ScanCallback<'_>) -> Result<(), Fault> {
        let mut options = ReadOptions::default();
        // A scan reads each record only once, so it should not evict blocks from the cache.
        options.fill_cache(false);
        let mut records = self.database.raw_iterator_opt(options);
        records.seek(from);
        while let Some((key, value)) = records.item() {
            visit(key, value)?;
            records.next();
        }
        records.status().map_err(|error| fault("reading", &self.path, &error))
    }

    fn write(&self, group: WriteGroup) -> Result<(), Fault> {
        let mut batch = WriteBatch::default();
        if let Some(keys) = group.deleted {
            batch.delete_range(keys.start, keys.end);
        }
        for (key, value) in group.puts {
            batch.put(key, value);
        }
        self.commit(batch)
    }

    fn remove(&self, keys: Range<EntryKey>) -> Result<(), Fault> {
        if keys.is_empty() {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        batch.delete_range(keys.start, keys.end);
        // Deleting files is durable immediately, so the range tombstone must be durable first.
        // Otherwise a power failure could bring back entries that precede a deleted file, and leave
        // a gap in the log.
        self.commit(batch)?;
        // This call treats the end key as inclusive, so stop just before the first key to keep.
        let removed = self.database.delete_file_in_range(keys.start, predecessor(keys.end));
        removed.map_err(|error| fault("removing files in", &self.path, &error))
    }
}

/// Returns the key directly before `key`, which must not be all zeros.
fn predecessor(mut key: EntryKey) -> EntryKey {
    for byte in key.iter_mut().rev() {
        let borrows = *byte == 0;
        *byte = byte.wrapping_sub(1);
        if !borrows {
            return key;
        }
    }
    unreachable!("keys of entries do not consist of zeros")
}

impl RocksdbStore {
    fn commit(&self, batch: WriteBatch) -> Result<(), Fault> {
        let mut options = WriteOptions::default();
        options.set_sync(!self.skips_syncs);
        store_rocksdb::write(&self.database, &self.path, batch, options)
    }
}

#[cfg(test)]
mod tests;
