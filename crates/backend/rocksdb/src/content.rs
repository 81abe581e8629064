//! Opens, writes and syncs one RocksDB database.
//!
//! `home::Engine` implements `Backend` on top of this store, and manages its content directories.

use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use backend::flat::Within;
use backend::{Batch, Operation, Records, Stats, View};
use home::{BatchCounter, ContentDir, Fault, StorageDirKind, sync_recursively};
use rocksdb::properties::{BLOCK_CACHE_USAGE, CUR_SIZE_ALL_MEM_TABLES, LIVE_SST_FILES_SIZE};
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, IngestExternalFileOptions, SstFileWriter,
    WriteBatch, WriteOptions,
};
use store_rocksdb::fault;

use crate::view::RocksdbView;

const DATABASE_DIR: &str = "rocksdb";
/// The maximum number of memtables, including the active one.
const MEMTABLES_MAX: i32 = 4;
/// The data block size: the unit of reading and decompression.
const BLOCK_BYTES: usize = 16 << 10;
/// The Bloom filter size, which gives a false positive rate of about 1%.
const BLOOM_BITS_PER_KEY: f64 = 10.0;
/// The compression of each level. The upper levels are not compressed, because they are soon
/// rewritten, and are read most often.
const COMPRESSION: [DBCompressionType; 3] =
    [DBCompressionType::None, DBCompressionType::None, DBCompressionType::Snappy];

/// A storage engine based on RocksDB. It needs a directory to itself.
pub type RocksdbBackend = home::Engine<RocksdbContentStore>;

/// Memory limits for the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the block cache, which also holds indexes and filters, in bytes.
    pub cache_bytes: usize,
    /// The size at which a memtable is flushed, in bytes. Up to four memtables are in memory if the
    /// disk cannot keep up.
    pub memtable_bytes: usize,
}

impl Options {
    /// The default options, which match those of `backend-lsm`.
    pub const DEFAULT: Self = Self { cache_bytes: 64 << 20, memtable_bytes: 16 << 20 };

    fn rocksdb_options(&self) -> rocksdb::Options {
        // This makes each WAL file record where the previous one ended. Otherwise a power failure
        // could keep the start of a new WAL file and silently lose the tail of the old one.
        let parsed = store_rocksdb::options().get_options_from_string("track_and_verify_wals=true");
        let mut options = parsed.expect("the linked RocksDB has this option");
        options.set_write_buffer_size(self.memtable_bytes);
        options.set_max_write_buffer_number(MEMTABLES_MAX);
        options.set_target_file_size_base(self.memtable_bytes as u64);
        options.set_max_bytes_for_level_base(4 * self.memtable_bytes as u64);
        options.set_compression_per_level(&COMPRESSION);
        // Unsynced batches may be lost anyway, so skip the system call after each one.
        options.set_manual_wal_flush(true);
        let mut block_options = BlockBasedOptions::default();
        block_options.set_block_cache(&Cache::new_lru_cache(self.cache_bytes));
        block_options.set_block_size(BLOCK_BYTES);
        block_options.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
        block_options.set_cache_index_and_filter_blocks(true);
        block_options.set_pin_l0_filter_and_index_blocks_in_cache(true);
        options.set_block_based_table_factory(&block_options);
        options
    }
}

/// An open RocksDB database. Views keep it alive, and so keep its directory locked.
///
/// # Invariants
///
/// - Batches are numbered consecutively, and the database stores the number of the last one.
pub struct RocksdbContentStore {
    database: DB,
    pub(crate) db_path: PathBuf,
    /// Counts the written and the synced batches, so that `open` detects lost batches.
    batch_counter: BatchCounter,
    /// Declared last, so that it is dropped after all files are closed.
    dir: ContentDir,
}

impl home::ContentStore for RocksdbContentStore {
    type Options = Options;

    const KIND: StorageDirKind = StorageDirKind {
        owner: "backend-rocksdb",
        format: 1,
        marker: "engine",
        content: "content",
    };

    fn create(
        dir: ContentDir,
        options: &Options,
        records: &mut dyn Records,
    ) -> Result<Self, backend::Fault> {
        let db_path = dir.path().join(DATABASE_DIR);
        let database = store_rocksdb::create(&db_path, options.rocksdb_options())?;
        let batch_counter = BatchCounter::create(&dir)?;
        let store = Self { database, db_path, batch_counter, dir };
        store.bulk_load(options, records)?;
        sync_recursively(&store.db_path)?;
        Ok(store)
    }

    fn open(dir: ContentDir, options: &Options) -> Result<Self, Fault> {
        let mut batch_counter = BatchCounter::open(&dir)?;
        let db_path = dir.path().join(DATABASE_DIR);
        let database = store_rocksdb::open(&db_path, &options.rocksdb_options())?;
        let count = database
            .get(BatchCounter::COUNT_KEY)
            .map_err(|error| fault("reading", &db_path, &error))?;
        batch_counter.check(&db_path, count.as_deref())?;
        Ok(Self { database, db_path, batch_counter, dir })
    }

    fn dir(&self) -> &ContentDir {
        &self.dir
    }

    fn view(self: &Arc<Self>) -> Arc<dyn View> {
        Arc::new(RocksdbView::new(Arc::clone(self)))
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let mut writes = WriteBatch::default();
        for (table, operation) in batch.into_operations() {
            match operation {
                Operation::Put { key, value } => {
                    writes.put(BatchCounter::RECORD_KEYS.key(table, &key), value)
                }
                Operation::Delete { key } => {
                    writes.delete(BatchCounter::RECORD_KEYS.key(table, &key))
                }
                Operation::DeleteRange { start, end } => {
                    if let Some(key_range) =
                        BatchCounter::RECORD_KEYS.range(table, &start, end.as_deref())
                    {
                        let (low, high) = half_open_range(key_range);
                        writes.delete_range(low, high);
                    }
                }
            }
        }
        // Update the counter in the same write, so that a lost batch shows up as a lower count.
        writes.put(BatchCounter::COUNT_KEY, self.batch_counter.next_value());
        self.commit(writes)?;
        self.batch_counter.record_write();
        Ok(())
    }

    fn sync(&self) -> Result<(), Fault> {
        // Read the counter first, because the sync may not cover concurrent writes.
        let written = self.batch_counter.written();
        let synced = self.database.flush_wal(true);
        synced.map_err(|error| fault("syncing", &self.db_path, &error))?;
        self.batch_counter.record_sync(written)
    }

    fn stats(&self) -> Stats {
        // Ignore errors here. The next read or write reports them.
        let property =
            |name| self.database.property_int_value(name).ok().flatten().unwrap_or_default();
        let disk_bytes = self.dir.disk_bytes();
        let memtable_bytes = property(CUR_SIZE_ALL_MEM_TABLES);
        Stats {
            disk_bytes,
            // The current SST files, plus the unflushed data.
            live_bytes: (property(LIVE_SST_FILES_SIZE) + memtable_bytes).min(disk_bytes),
            memory_bytes: property(BLOCK_CACHE_USAGE) + memtable_bytes,
            // This engine stops on a full disk instead of buffering writes.
            cramped: false,
        }
    }
}

impl RocksdbContentStore {
    pub(crate) fn database(&self) -> &DB {
        &self.database
    }

    fn commit(&self, writes: WriteBatch) -> Result<(), Fault> {
        store_rocksdb::write(&self.database, &self.db_path, writes, WriteOptions::default())
    }

    /// Loads sorted records into an empty database, and initializes the batch counter. The calling
    /// thread writes and ingests the SST files, because on a full disk a background flush would
    /// wait for space instead of failing.
    fn bulk_load(
        &self,
        options: &Options,
        records: &mut dyn Records,
    ) -> Result<(), backend::Fault> {
        let to_fault = |error| fault("writing", &self.db_path, &error);
        let file_bytes = options.memtable_bytes as u64;
        let options = options.rocksdb_options();
        let mut records = BatchCounter::RECORD_KEYS.ascending(records);
        let mut record = records.next()?;
        let mut paths = Vec::new();
        while record.is_some() {
            let path = self.dir.path().join(format!("filling-{}.sst", paths.len()));
            let mut file = SstFileWriter::create(&options);
            file.open(&path).map_err(to_fault)?;
            while let Some((key, value)) = record.take_if(|_| file.file_size() < file_bytes) {
                file.put(key, value).map_err(to_fault)?;
                record = records.next()?;
            }
            file.finish().map_err(to_fault)?;
            paths.push(path);
        }
        if !paths.is_empty() {
            let mut ingest_options = IngestExternalFileOptions::default();
            ingest_options.set_move_files(true);
            self.database.ingest_external_file_opts(&ingest_options, paths).map_err(to_fault)?;
        }
        let mut writes = WriteBatch::default();
        writes.put(BatchCounter::COUNT_KEY, BatchCounter::FIRST.to_be_bytes());
        self.commit(writes)?;
        Ok(self.database.flush_wal(true).map_err(to_fault)?)
    }
}

/// Converts the bounds into an inclusive start key and an exclusive end key.
pub(crate) fn half_open_range(key_range: Within) -> (Vec<u8>, Vec<u8>) {
    // A key's successor is the same key with a zero byte appended.
    let successor = |mut key: Vec<u8>| {
        key.push(0);
        key
    };
    match key_range.into_bounds() {
        (Bound::Included(low), Bound::Excluded(high)) => (low, high),
        (Bound::Excluded(low), Bound::Excluded(high)) => (successor(low), high),
        (Bound::Included(low), Bound::Included(high)) => (low, successor(high)),
        (Bound::Excluded(low), Bound::Included(high)) => (successor(low), successor(high)),
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => {
            unreachable!("keys have a prefix, so their ranges are bounded on both sides")
        }
    }
}
