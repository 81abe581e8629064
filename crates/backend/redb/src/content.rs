//! Opens, writes and syncs one `redb` database.
//!
//! `home::Engine` implements `Backend` on top of this store, and manages its content directories.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use backend::flat::Flat;
use backend::{Batch, Operation, Records, Stats, View};
use home::{ContentDir, Fault, StorageDirKind, catch_damage};
use redb::{
    Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, Table, TableDefinition,
    WriteTransaction,
};
use rustix::io::retry_on_intr;

use crate::fault;
use crate::pages::{ChecksummedFile, FileOpener, OpenMode};
use crate::view::RedbView;

/// The key layout: the table ID, followed by the record's own key.
pub(crate) const KEY_LAYOUT: Flat = Flat::behind(b"");

/// The `redb` table that holds the records of all engine tables.
const RECORDS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("records");
/// The `redb` table that holds statistics about the records.
const METADATA: TableDefinition<'static, &str, u64> = TableDefinition::new("facts");
/// The metadata key for the total size of all keys and values, in bytes.
const LIVE_BYTES_KEY: &str = "live-bytes";

const DATABASE_FILE: &str = "redb";
/// The disk space that a sync needs in addition to the dirty pages, for their ancestors and the
/// free list.
const SYNC_OVERHEAD_BYTES: u64 = 1 << 20;

pub(crate) type RecordsSnapshot = ReadOnlyTable<&'static [u8], &'static [u8]>;
type RecordsWriter<'a> = Table<'a, &'static [u8], &'static [u8]>;

/// The file system to use, which tests replace, and the page cache size.
pub(crate) struct RedbConfig {
    pub(crate) disk: Box<dyn FileOpener>,
    pub(crate) cache_bytes: usize,
}

/// An open `redb` database. Views keep it alive, and so keep its file locked.
pub(crate) struct RedbContentStore {
    database: Database,
    pub(crate) path: PathBuf,
    cache_bytes: u64,
    /// Whether the last sync found too little disk space.
    is_disk_full: AtomicBool,
    /// Declared last, so that it is dropped after the file is closed.
    dir: ContentDir,
}

impl home::ContentStore for RedbContentStore {
    type Options = RedbConfig;

    const KIND: StorageDirKind =
        StorageDirKind { owner: "backend-redb", format: 1, marker: "engine", content: "content" };

    fn create(
        dir: ContentDir,
        config: &RedbConfig,
        records: &mut dyn Records,
    ) -> Result<Self, backend::Fault> {
        let store = Self::open_database(dir, config, OpenMode::Create)?;
        store.transact("writing", Durability::Immediate, |transaction| {
            let file = &store.path;
            let to_fault = |error| fault::from_table_error("writing", file, error);
            let mut metadata = transaction.open_table(METADATA).map_err(to_fault)?;
            let stored = metadata.insert(LIVE_BYTES_KEY, 0);
            stored.map_err(|error| fault::from_storage_error("writing", file, &error))?;
            transaction.open_table(RECORDS).map_err(to_fault).map(drop)
        })?;
        store.bulk_load(records)?;
        Ok(store)
    }

    fn open(dir: ContentDir, config: &RedbConfig) -> Result<Self, Fault> {
        let store = Self::open_database(dir, config, OpenMode::Existing)?;
        store.snapshot()?;
        Ok(store)
    }

    fn dir(&self) -> &ContentDir {
        &self.dir
    }

    fn view(self: &Arc<Self>) -> Arc<dyn View> {
        Arc::new(RedbView::new(self.snapshot(), Arc::clone(self)))
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.update_records(Durability::None, |records, live_bytes| {
            for (table, operation) in batch.into_operations() {
                match operation {
                    Operation::Put { key, value } => {
                        put(records, live_bytes, &KEY_LAYOUT.key(table, &key), &value)?;
                    }
                    Operation::Delete { key } => {
                        let key = KEY_LAYOUT.key(table, &key);
                        if let Some(value) = records.remove(key.as_slice())? {
                            *live_bytes -= (key.len() + value.value().len()) as u64;
                        }
                    }
                    Operation::DeleteRange { start, end } => {
                        let Some(key_range) = KEY_LAYOUT.range(table, &start, end.as_deref())
                        else {
                            continue;
                        };
                        records.retain_in(key_range.range(), |key, value| {
                            *live_bytes -= (key.len() + value.len()) as u64;
                            false
                        })?;
                    }
                }
            }
            Ok(())
        })
    }

    /// Checks that the disk has space for all the pages that a sync may have to write.
    fn check_free_space(&self) -> Result<(), Fault> {
        // `redb` uses up to half of its cache for dirty pages.
        let needed = self.cache_bytes / 2 + SYNC_OVERHEAD_BYTES;
        // If the free space is unknown, go ahead, and let the sync fail if it must.
        let has_space = match retry_on_intr(|| rustix::fs::statvfs(self.dir.path())) {
            Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize) >= needed,
            Err(_) => true,
        };
        self.is_disk_full.store(!has_space, Ordering::Relaxed);
        let operation = || format!("syncing {}", self.path.display());
        if has_space { Ok(()) } else { Err(Fault::Full { doing: operation() }) }
    }

    fn sync(&self) -> Result<(), Fault> {
        self.transact("syncing", Durability::Immediate, |_| Ok(()))
    }

    fn stats(&self) -> Stats {
        let disk_bytes = self.dir.disk_bytes();
        // Ignore an unreadable file here. The next read or write reports it.
        let live_bytes = self.live_bytes().unwrap_or(0);
        Stats {
            disk_bytes,
            live_bytes: live_bytes.min(disk_bytes),
            // An upper bound. `redb` tracks its actual cache usage only with a feature that slows
            // down every read.
            memory_bytes: self.cache_bytes,
            cramped: self.is_disk_full.load(Ordering::Relaxed),
        }
    }
}

impl RedbContentStore {
    fn open_database(dir: ContentDir, config: &RedbConfig, mode: OpenMode) -> Result<Self, Fault> {
        let file = dir.path().join(DATABASE_FILE);
        let to_fault = |error: std::io::Error| match error.kind() {
            std::io::ErrorKind::WouldBlock => {
                Fault::Locked { directory: dir.path().display().to_string() }
            }
            _ => fault::from_storage_error("opening", &file, &error.into()),
        };
        let raw_file = config.disk.open(&file, mode).map_err(to_fault)?;
        // `redb` would create a new database in an empty file.
        if mode == OpenMode::Existing && raw_file.len().map_err(to_fault)? == 0 {
            return Err(Fault::corrupt(&file, "the file is empty"));
        }
        let pages = ChecksummedFile::new(raw_file).map_err(to_fault)?;
        let database = catch_damage(&file, || {
            let opened =
                Database::builder().set_cache_size(config.cache_bytes).create_with_backend(pages);
            opened.map_err(|error| fault::from_database_error("opening", &file, error))
        })?;
        Ok(Self {
            database,
            path: file,
            cache_bytes: config.cache_bytes as u64,
            is_disk_full: AtomicBool::new(false),
            dir,
        })
    }

    /// Loads sorted records into an empty database, and makes them durable.
    fn bulk_load(&self, records: &mut dyn Records) -> Result<(), backend::Fault> {
        let mut ascending = KEY_LAYOUT.ascending(records);
        // Return an error from `records` separately, so that it is not reported as an error of the
        // database file.
        let mut source_result = Ok(());
        self.update_records(Durability::Immediate, |records, live_bytes| {
            loop {
                match ascending.next() {
                    Ok(Some((key, value))) => put(records, live_bytes, key, &value)?,
                    Ok(None) => return Ok(()),
                    Err(fault) => {
                        source_result = Err(fault);
                        return Ok(());
                    }
                }
            }
        })?;
        source_result
    }

    /// Returns the total size of all keys and values, in bytes.
    fn live_bytes(&self) -> Result<u64, Fault> {
        let to_fault = |error| fault::from_transaction_error("reading", &self.path, error);
        let transaction = self.database.begin_read().map_err(to_fault)?;
        let metadata = transaction.open_table(METADATA);
        let metadata =
            metadata.map_err(|error| fault::from_table_error("reading", &self.path, error))?;
        let bytes = ReadableTable::get(&metadata, LIVE_BYTES_KEY);
        let bytes =
            bytes.map_err(|error| fault::from_storage_error("reading", &self.path, &error))?;
        Ok(bytes.map_or(0, |bytes| bytes.value()))
    }

    /// Returns a read-only snapshot of the records.
    fn snapshot(&self) -> Result<RecordsSnapshot, Fault> {
        let to_fault = |error| fault::from_transaction_error("reading", &self.path, error);
        let transaction = self.database.begin_read().map_err(to_fault)?;
        let tree = transaction.open_table(RECORDS);
        tree.map_err(|error| fault::from_table_error("reading", &self.path, error))
    }

    /// Runs `update` in a write transaction. It receives the records and their total size, which it
    /// must keep up to date. The new size is stored in the same transaction.
    fn update_records(
        &self,
        durability: Durability,
        update: impl FnOnce(&mut RecordsWriter<'_>, &mut u64) -> redb::Result<()>,
    ) -> Result<(), Fault> {
        let table_fault = |error| fault::from_table_error("writing", &self.path, error);
        let storage_fault = |error| fault::from_storage_error("writing", &self.path, &error);
        self.transact("writing", durability, |transaction| {
            let mut metadata = transaction.open_table(METADATA).map_err(table_fault)?;
            let stored = metadata.get(LIVE_BYTES_KEY).map_err(storage_fault)?;
            let mut live_bytes = stored.map_or(0, |bytes| bytes.value());
            let mut records = transaction.open_table(RECORDS).map_err(table_fault)?;
            update(&mut records, &mut live_bytes).map_err(storage_fault)?;
            metadata.insert(LIVE_BYTES_KEY, live_bytes).map_err(storage_fault)?;
            Ok(())
        })
    }

    fn transact(
        &self,
        operation: &str,
        durability: Durability,
        body: impl FnOnce(&WriteTransaction) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let started = self.database.begin_write();
        let mut transaction =
            started.map_err(|error| fault::from_transaction_error(operation, &self.path, error))?;
        let result = transaction.set_durability(durability);
        result.expect(
            "`set_durability` fails only with savepoints or a shared file, and neither is used",
        );
        // Quick repair persists the free list, so that opening after a crash need not rebuild it.
        transaction.set_quick_repair(matches!(durability, Durability::Immediate));
        body(&transaction)?;
        transaction.commit().map_err(|error| fault::from_commit_error(operation, &self.path, error))
    }
}

fn put(
    records: &mut RecordsWriter<'_>,
    live_bytes: &mut u64,
    key: &[u8],
    value: &[u8],
) -> redb::Result<()> {
    let previous = records.insert(key, value)?;
    *live_bytes += (key.len() + value.len()) as u64;
    if let Some(previous) = previous {
        *live_bytes -= (key.len() + previous.value().len()) as u64;
    }
    Ok(())
}
