//! A content of the engine: a database with one keyspace, and the number of its last batch.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, mem, thread};

use backend::flat::Within;
use backend::{Batch, Records, Stats, View};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable, Snapshot};
use home::{BatchCounter, ContentDir, Fault, HomeKind, catch_damage, sync_recursively};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128;

use crate::fault;
use crate::view::FjallView;

const DATABASE_DIR: &str = "fjall";
/// The name of the keyspace.
const KEYSPACE: &str = "records";
/// The maximum size of journals whose batches are not in files yet. `fjall` requires at least 64
/// MiB.
const JOURNAL_BYTES_MAX: u64 = 128 << 20;
/// The number of threads that write and merge files. One of them must always be free to write.
const WORKER_THREADS: usize = 2;
/// The number of memtables waiting to be written at which a batch waits. `fjall` itself starts to
/// wait at one more, but it does not check whether the thread that writes them has failed.
const SEALED_MEMTABLES_MAX: usize = 3;
/// The number of files in level 0 at which a batch waits.
const LEVEL_0_FILES_MAX: usize = 28;
/// The time between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// An ordered storage engine based on `fjall`, in a directory of its own.
pub type FjallBackend = home::Engine<FjallContentStore>;

/// Limits for the engine's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the cache for blocks of files, in bytes.
    pub cache_bytes: u64,
    /// The size of the changes that are gathered before they are written to a file, in bytes. Up to
    /// four such memtables are in memory if the disk cannot keep up.
    pub memtable_bytes: u64,
}

impl Options {
    /// The options that members use, the same as for `backend-lsm`.
    pub const DEFAULT: Self = Self { cache_bytes: 64 << 20, memtable_bytes: 16 << 20 };
}

/// A database in a directory of its own. Views keep it alive, and with it its lock.
///
/// # Invariants
///
/// - Batches are numbered without gaps, and the tree contains the number of the last one.
/// - The published snapshot was taken between two batches. `fjall` makes newer sequence numbers
///   visible whenever it adds a file to the tree, even while a batch is being written. So a
///   snapshot that is taken at another moment can contain half a batch.
pub struct FjallContentStore {
    /// The snapshot for new views.
    published: Mutex<Snapshot>,
    keyspace: Keyspace,
    database: Database,
    pub(crate) db_path: PathBuf,
    batch_counter: BatchCounter,
    /// Declared last, so that it is dropped after all files are closed.
    dir: ContentDir,
}

impl home::ContentStore for FjallContentStore {
    type Options = Options;

    const KIND: HomeKind =
        HomeKind { owner: "backend-fjall", format: 1, marker: "engine", content: "content" };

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
        let published = Mutex::new(database.snapshot());
        Ok(Self { published, keyspace, database, db_path, batch_counter, dir })
    }

    fn open(dir: ContentDir, options: &Options) -> Result<Self, Fault> {
        let db_path = dir.path().join(DATABASE_DIR);
        let mut batch_counter = BatchCounter::open(&dir)?;
        // Tree 0 is `fjall`'s own list of keyspaces. Tree 1 is the only keyspace in that list.
        for tree in 0..=1 {
            verify_manifest(&db_path.join(format!("keyspaces/{tree}")))?;
        }
        // The last process may have ended before its list of files was durable. It must be, before
        // `fjall` removes the files of an older one.
        sync_recursively(&db_path)?;
        let (database, keyspace) = open(&db_path, options)?;
        let count = catch_damage(&db_path, || {
            let count = keyspace.get(BatchCounter::COUNT_KEY);
            count.map_err(|error| fault::from_fjall("reading", &db_path, &error))
        })?;
        batch_counter.check(&db_path, count.as_deref())?;
        let published = Mutex::new(database.snapshot());
        Ok(Self { published, keyspace, database, db_path, batch_counter, dir })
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
        let previous = mem::replace(&mut *self.published.lock(), self.database.snapshot());
        // Dropped after the lock is released, because the last snapshot of its kind takes longer to
        // drop.
        drop(previous);
        Ok(())
    }

    fn sync(&self) -> Result<(), Fault> {
        // The number is read before the sync, which may not cover batches that are written
        // meanwhile.
        let written = self.batch_counter.written();
        let synced = self.database.persist(PersistMode::SyncAll);
        synced.map_err(|error| fault::from_fjall("syncing", &self.db_path, &error))?;
        self.batch_counter.record_sync(written)
    }

    fn stats(&self) -> Stats {
        let (disk_bytes, unflushed) = (self.dir.disk_bytes(), self.database.write_buffer_size());
        Stats {
            disk_bytes,
            // The files that the tree reads, and the data that is not in files yet.
            live_bytes: (self.keyspace.disk_space() + unflushed).min(disk_bytes),
            memory_bytes: self.database.cache_size() + unflushed,
            // The engine stops if a write finds no disk space.
            cramped: false,
        }
    }
}

impl FjallContentStore {
    fn snapshot(&self) -> Snapshot {
        self.published.lock().clone()
    }

    pub(crate) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    fn keys_in(&self, within: &Within) -> Result<Vec<Vec<u8>>, Fault> {
        let failed = |error| fault::from_fjall("reading", &self.db_path, &error);
        catch_damage(&self.db_path, || {
            let found = self.snapshot().range::<&[u8], _>(&self.keyspace, within.range());
            found.map(|record| record.key().map(|key| key.to_vec()).map_err(failed)).collect()
        })
    }

    /// Waits while batches arrive faster than files can be written.
    fn apply_backpressure(&self) -> Result<(), Fault> {
        while self.keyspace.sealed_memtable_count() >= SEALED_MEMTABLES_MAX
            || self.keyspace.l0_table_count() >= LEVEL_0_FILES_MAX
        {
            // This call returns an error if one of `fjall`'s threads has failed.
            let alive = self.database.persist(PersistMode::Buffer);
            alive.map_err(|error| fault::from_fjall("writing", &self.db_path, &error))?;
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
            // Unsynced data may be lost, so a system call for each batch would have no benefit.
            .manual_journal_persist(true)
            .open();
        let database = database.map_err(|error| fault::from_fjall("opening", db_path, &error))?;
        let memtable = KeyspaceCreateOptions::default().max_memtable_size(options.memtable_bytes);
        let keyspace = database.keyspace(KEYSPACE, || memtable);
        let keyspace = keyspace.map_err(|error| fault::from_fjall("opening", db_path, &error))?;
        Ok((database, keyspace))
    })
}

/// Writes records in ascending order to files of an empty tree.
fn bulk_load(
    db_path: &Path,
    keyspace: &Keyspace,
    records: &mut dyn Records,
) -> Result<(), backend::Fault> {
    let failed = |error| fault::from_fjall("writing", db_path, &error);
    let mut ingestion = keyspace.start_ingestion().map_err(failed)?;
    // An ingestion needs ascending keys, and this one sorts before all records.
    ingestion.write(BatchCounter::COUNT_KEY, BatchCounter::FIRST.to_be_bytes()).map_err(failed)?;
    let mut records = BatchCounter::RECORD_KEYS.ascending(records);
    while let Some((key, value)) = records.next()? {
        ingestion.write(key, &*value).map_err(failed)?;
    }
    Ok(ingestion.finish().map_err(failed)?)
}

/// Verifies the checksum of the list of a tree's files.
fn verify_manifest(tree: &Path) -> Result<(), Fault> {
    let read = |path: &Path| fs::read(path).map_err(|error| Fault::reading(path, &error));
    let current = tree.join("current");
    let pointer = read(&current)?;
    let fields = pointer.split_first_chunk::<8>();
    let fields = fields.and_then(|(number, rest)| Some((number, rest.first_chunk::<16>()?)));
    let Some((number, checksum)) = fields else {
        return Err(Fault::corrupt(&current, "it is too short"));
    };
    let manifest = tree.join(format!("v{}", u64::from_le_bytes(*number)));
    if xxh3_128(&read(&manifest)?) != u128::from_le_bytes(*checksum) {
        return Err(Fault::corrupt(&manifest, "its checksum is wrong"));
    }
    Ok(())
}
