//! Opens, writes and syncs one `fjall` database.
//!
//! `home::Engine` implements `Backend` on top of this store, and manages its content directories.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, mem, thread};

use backend::flat::Within;
use backend::{Batch, Records, Stats, View};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable, Snapshot};
use home::{BatchCounter, ContentDir, Fault, StorageDirKind, catch_damage, sync_recursively};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128;

use crate::fault;
use crate::view::FjallView;

const DATABASE_DIR: &str = "fjall";
/// The name of the `fjall` keyspace that holds all tables.
const KEYSPACE: &str = "records";
/// The maximum size of the WAL, which `fjall` calls the journal. `fjall` requires at least 64 MiB.
const JOURNAL_BYTES_MAX: u64 = 128 << 20;
/// The number of threads for flushes and merges. One of them must always be free to flush.
const WORKER_THREADS: usize = 2;
/// Writes stall when this many memtables are waiting to be flushed. `fjall`'s own stall starts at
/// one more, but does not notice if the flush thread has failed.
const SEALED_MEMTABLES_MAX: usize = 3;
/// Writes stall when level 0 has this many files.
const LEVEL_0_FILES_MAX: usize = 28;
/// How often a stalled write checks whether it can proceed.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A storage engine based on `fjall`. It needs a directory to itself.
pub type FjallBackend = home::Engine<FjallContentStore>;

/// Memory limits for the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the block cache, in bytes.
    pub cache_bytes: u64,
    /// The size at which a memtable is flushed, in bytes. Up to four memtables are in memory if the
    /// disk cannot keep up.
    pub memtable_bytes: u64,
}

impl Options {
    /// The default options, which match those of `backend-lsm`.
    pub const DEFAULT: Self = Self { cache_bytes: 64 << 20, memtable_bytes: 16 << 20 };
}

/// An open `fjall` database. Views keep it alive, and so keep its directory locked.
///
/// # Invariants
///
/// - Batches are numbered consecutively, and the keyspace stores the number of the last one.
/// - The published snapshot was taken between two batches. `fjall` advances its visible sequence
///   number whenever it adds a file to the tree, even in the middle of a batch. A snapshot taken at
///   any other moment could therefore see half a batch.
pub struct FjallContentStore {
    /// The snapshot for new views.
    published_snapshot: Mutex<Snapshot>,
    keyspace: Keyspace,
    database: Database,
    pub(crate) db_path: PathBuf,
    /// Counts the written and the synced batches, so that `open` detects lost batches.
    batch_counter: BatchCounter,
    /// Declared last, so that it is dropped after all files are closed.
    dir: ContentDir,
}

impl home::ContentStore for FjallContentStore {
    type Options = Options;

    const KIND: StorageDirKind =
        StorageDirKind { owner: "backend-fjall", format: 1, marker: "engine", content: "content" };

    fn create(
        dir: ContentDir,
        options: &Options,
        records: &mut dyn Records,
    ) -> Result<Self, backend::Fault> {
        let db_path = dir.path().join(DATABASE_DIR);
        let (database, keyspace) = open(&db_path, options)?;
        bulk_load(&db_path, &keyspace, records)?;
        let synced = database.persist(PersistMode::SyncAll);
        synced.map_err(|error| fault::from_fjall("syncing", &db_path, &error))?;
        sync_recursively(&db_path)?;
        let batch_counter = BatchCounter::create(&dir)?;
        let published_snapshot = Mutex::new(database.snapshot());
        Ok(Self { published_snapshot, keyspace, database, db_path, batch_counter, dir })
    }

    fn open(dir: ContentDir, options: &Options) -> Result<Self, Fault> {
        let db_path = dir.path().join(DATABASE_DIR);
        let mut batch_counter = BatchCounter::open(&dir)?;
        // Tree 0 is `fjall`'s internal catalog of keyspaces, and tree 1 is this engine's keyspace.
        for tree in 0..=1 {
            verify_manifest(&db_path.join(format!("keyspaces/{tree}")))?;
        }
        // The previous process may have exited before its manifest was durable. Sync it before
        // `fjall` deletes the files of an older manifest.
        sync_recursively(&db_path)?;
        let (database, keyspace) = open(&db_path, options)?;
        // `fjall` can panic on corrupt files. `catch_damage` converts such a panic into a fault.
        let count = catch_damage(&db_path, || {
            let count = keyspace.get(BatchCounter::COUNT_KEY);
            count.map_err(|error| fault::from_fjall("reading", &db_path, &error))
        })?;
        batch_counter.check(&db_path, count.as_deref())?;
        let published_snapshot = Mutex::new(database.snapshot());
        Ok(Self { published_snapshot, keyspace, database, db_path, batch_counter, dir })
    }

    fn dir(&self) -> &ContentDir {
        &self.dir
    }

    fn view(self: &Arc<Self>) -> Arc<dyn View> {
        Arc::new(FjallView::new(self.snapshot(), Arc::clone(self)))
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let changes = BatchCounter::RECORD_KEYS.changes(batch, |within| self.keys_in(within))?;
        self.apply_backpressure()?;
        let mut writes = self.database.batch();
        writes.insert(&self.keyspace, BatchCounter::COUNT_KEY, self.batch_counter.next_value());
        for (key, value) in changes {
            match value {
                Some(value) => writes.insert(&self.keyspace, key, &*value),
                None => writes.remove(&self.keyspace, key),
            }
        }
        writes.commit().map_err(|error| fault::from_fjall("writing", &self.db_path, &error))?;
        self.batch_counter.record_write();
        let previous = mem::replace(&mut *self.published_snapshot.lock(), self.database.snapshot());
        // Drop the old snapshot outside the lock, because releasing the last reference to it is
        // slow.
        drop(previous);
        Ok(())
    }

    fn sync(&self) -> Result<(), Fault> {
        // Read the counter first, because the sync may not cover concurrent writes.
        let written = self.batch_counter.written();
        let synced = self.database.persist(PersistMode::SyncAll);
        synced.map_err(|error| fault::from_fjall("syncing", &self.db_path, &error))?;
        self.batch_counter.record_sync(written)
    }

    fn stats(&self) -> Stats {
        let disk_bytes = self.dir.disk_bytes();
        let unflushed = self.database.write_buffer_size();
        Stats {
            disk_bytes,
            // The current SST files, plus the unflushed data.
            live_bytes: (self.keyspace.disk_space() + unflushed).min(disk_bytes),
            memory_bytes: self.database.cache_size() + unflushed,
            // This engine stops on a full disk instead of buffering writes.
            cramped: false,
        }
    }
}

impl FjallContentStore {
    fn snapshot(&self) -> Snapshot {
        self.published_snapshot.lock().clone()
    }

    pub(crate) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    fn keys_in(&self, within: &Within) -> Result<Vec<Vec<u8>>, Fault> {
        let to_fault = |error| fault::from_fjall("reading", &self.db_path, &error);
        catch_damage(&self.db_path, || {
            let found = self.snapshot().range::<&[u8], _>(&self.keyspace, within.range());
            found.map(|record| record.key().map(|key| key.to_vec()).map_err(to_fault)).collect()
        })
    }

    /// Blocks while flushes or merges lag too far behind the writes.
    fn apply_backpressure(&self) -> Result<(), Fault> {
        while self.keyspace.sealed_memtable_count() >= SEALED_MEMTABLES_MAX
            || self.keyspace.l0_table_count() >= LEVEL_0_FILES_MAX
        {
            // This call returns an error if one of `fjall`'s threads has failed.
            let health_check = self.database.persist(PersistMode::Buffer);
            health_check.map_err(|error| fault::from_fjall("writing", &self.db_path, &error))?;
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

fn open(db_path: &Path, options: &Options) -> Result<(Database, Keyspace), Fault> {
    catch_damage(db_path, || {
        let database = Database::builder(db_path)
            .cache_size(options.cache_bytes)
            .worker_threads(WORKER_THREADS)
            .max_journaling_size(JOURNAL_BYTES_MAX)
            // Unsynced batches may be lost anyway, so skip the system call after each one.
            .manual_journal_persist(true)
            .open();
        let database = database.map_err(|error| fault::from_fjall("opening", db_path, &error))?;
        let keyspace_options =
            KeyspaceCreateOptions::default().max_memtable_size(options.memtable_bytes);
        let keyspace = database.keyspace(KEYSPACE, || keyspace_options);
        let keyspace = keyspace.map_err(|error| fault::from_fjall("opening", db_path, &error))?;
        Ok((database, keyspace))
    })
}

/// Writes sorted records directly to the SST files of an empty keyspace.
fn bulk_load(
    db_path: &Path,
    keyspace: &Keyspace,
    records: &mut dyn Records,
) -> Result<(), backend::Fault> {
    let to_fault = |error| fault::from_fjall("writing", db_path, &error);
    let mut ingestion = keyspace.start_ingestion().map_err(to_fault)?;
    // Ingestion requires sorted keys, and the counter's key sorts before all records.
    ingestion
        .write(BatchCounter::COUNT_KEY, BatchCounter::FIRST.to_be_bytes())
        .map_err(to_fault)?;
    let mut records = BatchCounter::RECORD_KEYS.ascending(records);
    while let Some((key, value)) = records.next()? {
        ingestion.write(key, &*value).map_err(to_fault)?;
    }
    Ok(ingestion.finish().map_err(to_fault)?)
}

/// Verifies the checksum of a tree's manifest, the list of its SST files.
fn verify_manifest(tree_dir: &Path) -> Result<(), Fault> {
    let read = |path: &Path| fs::read(path).map_err(|error| Fault::reading(path, &error));
    // The `current_path` file holds the number of the current manifest, followed by its checksum.
    let current_path = tree_dir.join("current");
    let pointer = read(&current_path)?;
    let fields = pointer.split_first_chunk::<8>();
    let fields = fields.and_then(|(number, rest)| Some((number, rest.first_chunk::<16>()?)));
    let Some((number, checksum)) = fields else {
        return Err(Fault::corrupt(&current_path, "it is too short"));
    };
    let manifest = tree_dir.join(format!("v{}", u64::from_le_bytes(*number)));
    if xxh3_128(&read(&manifest)?) != u128::from_le_bytes(*checksum) {
        return Err(Fault::corrupt(&manifest, "its checksum is wrong"));
    }
    Ok(())
}
