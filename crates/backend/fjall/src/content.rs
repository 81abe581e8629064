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

const FILES: &str = "fjall";
/// The name of the keyspace.
const RECORDS: &str = "records";
/// The maximum size of journals whose batches are not in files yet. `fjall` requires at least 64
/// MiB.
const JOURNAL_BYTES_MAX: u64 = 128 << 20;
/// The number of threads that write and merge files. One of them must always be free to write.
const THREADS: usize = 2;
/// The number of memtables waiting to be written at which a batch waits. `fjall` itself starts to
/// wait at one more, but it does not check whether the thread that writes them has failed.
const SEALED_MAX: usize = 3;
/// The number of files in level 0 at which a batch waits.
const LEVEL_0_MAX: usize = 28;
/// The time between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// An ordered storage engine based on `fjall`, in a directory of its own.
pub type FjallBackend = home::Engine<Content>;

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
    pub const USUAL: Self = Self { cache_bytes: 64 << 20, memtable_bytes: 16 << 20 };
}

/// A database in a directory of its own. Views keep it alive, and with it its lock.
///
/// # Invariants
///
/// - Batches are numbered without gaps, and the tree contains the number of the last one.
/// - The published snapshot was taken between two batches. `fjall` makes newer sequence numbers
///   visible whenever it adds a file to the tree, even while a batch is being written. So a
///   snapshot that is taken at another moment can contain half a batch.
pub struct Content {
    /// The snapshot for new views.
    published: Mutex<Snapshot>,
    keyspace: Keyspace,
    database: Database,
    pub(crate) files: PathBuf,
    books: BatchCounter,
    /// Declared last, so that it is dropped after all files are closed.
    place: ContentDir,
}

impl home::ContentStore for Content {
    type Options = Options;

    const KIND: HomeKind =
        HomeKind { owner: "backend-fjall", format: 1, marker: "engine", content: "content" };

    fn create(
        place: ContentDir,
        options: &Options,
        records: &mut dyn Records,
    ) -> Result<Self, backend::Fault> {
        let files = place.path().join(FILES);
        let (database, keyspace) = open(&files, options)?;
        fill(&files, &keyspace, records)?;
        let synced = database.persist(PersistMode::SyncAll);
        synced.map_err(|error| fault::of_fjall("syncing", &files, &error))?;
        sync_recursively(&files)?;
        let books = BatchCounter::create(&place)?;
        let published = Mutex::new(database.snapshot());
        Ok(Self { published, keyspace, database, files, books, place })
    }

    fn open(place: ContentDir, options: &Options) -> Result<Self, Fault> {
        let files = place.path().join(FILES);
        let mut books = BatchCounter::open(&place)?;
        // Tree 0 is `fjall`'s own list of keyspaces. Tree 1 is the only keyspace in that list.
        for tree in 0..=1 {
            check_list(&files.join(format!("keyspaces/{tree}")))?;
        }
        // The last process may have ended before its list of files was durable. It must be, before
        // `fjall` removes the files of an older one.
        sync_recursively(&files)?;
        let (database, keyspace) = open(&files, options)?;
        let count = catch_damage(&files, || {
            let count = keyspace.get(BatchCounter::COUNT_KEY);
            count.map_err(|error| fault::of_fjall("reading", &files, &error))
        })?;
        books.check(&files, count.as_deref())?;
        let published = Mutex::new(database.snapshot());
        Ok(Self { published, keyspace, database, files, books, place })
    }

    fn dir(&self) -> &ContentDir {
        &self.place
    }

    fn view(self: &Arc<Self>) -> Arc<dyn View> {
        Arc::new(FjallView::of(self.snapshot(), Arc::clone(self)))
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let changes = BatchCounter::RECORD_KEYS.changes(batch, |within| self.keys(within))?;
        self.wait_for_files()?;
        let mut writes = self.database.batch();
        writes.insert(&self.keyspace, BatchCounter::COUNT_KEY, self.books.next_value());
        for (key, value) in changes {
            match value {
                Some(value) => writes.insert(&self.keyspace, key, &*value),
                None => writes.remove(&self.keyspace, key),
            }
        }
        writes.commit().map_err(|error| fault::of_fjall("writing", &self.files, &error))?;
        self.books.record_write();
        let former = mem::replace(&mut *self.published.lock(), self.database.snapshot());
        // Dropped after the lock is released, because the last snapshot of its kind takes longer to
        // drop.
        drop(former);
        Ok(())
    }

    fn sync(&self) -> Result<(), Fault> {
        // The number is read before the sync, which may not cover batches that are written
        // meanwhile.
        let written = self.books.written();
        let synced = self.database.persist(PersistMode::SyncAll);
        synced.map_err(|error| fault::of_fjall("syncing", &self.files, &error))?;
        self.books.record_sync(written)
    }

    fn stats(&self) -> Stats {
        let (disk_bytes, unwritten) = (self.place.disk_bytes(), self.database.write_buffer_size());
        Stats {
            disk_bytes,
            // The files that the tree reads, and the data that is not in files yet.
            live_bytes: (self.keyspace.disk_space() + unwritten).min(disk_bytes),
            memory_bytes: self.database.cache_size() + unwritten,
            // The engine stops if a write finds no disk space.
            cramped: false,
        }
    }
}

impl Content {
    fn snapshot(&self) -> Snapshot {
        self.published.lock().clone()
    }

    pub(crate) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    fn keys(&self, within: &Within) -> Result<Vec<Vec<u8>>, Fault> {
        let failed = |error| fault::of_fjall("reading", &self.files, &error);
        catch_damage(&self.files, || {
            let found = self.snapshot().range::<&[u8], _>(&self.keyspace, within.range());
            found.map(|record| record.key().map(|key| key.to_vec()).map_err(failed)).collect()
        })
    }

    /// Waits while batches arrive faster than files can be written.
    fn wait_for_files(&self) -> Result<(), Fault> {
        while self.keyspace.sealed_memtable_count() >= SEALED_MAX
            || self.keyspace.l0_table_count() >= LEVEL_0_MAX
        {
            // This call returns an error if one of `fjall`'s threads has failed.
            let alive = self.database.persist(PersistMode::Buffer);
            alive.map_err(|error| fault::of_fjall("writing", &self.files, &error))?;
            thread::sleep(LOOK_EVERY);
        }
        Ok(())
    }
}

fn open(files: &Path, options: &Options) -> Result<(Database, Keyspace), Fault> {
    catch_damage(files, || {
        let database = Database::builder(files)
            .cache_size(options.cache_bytes)
            .worker_threads(THREADS)
            .max_journaling_size(JOURNAL_BYTES_MAX)
            // Unsynced data may be lost, so a system call for each batch would have no benefit.
            .manual_journal_persist(true)
            .open();
        let database = database.map_err(|error| fault::of_fjall("opening", files, &error))?;
        let memtable = KeyspaceCreateOptions::default().max_memtable_size(options.memtable_bytes);
        let keyspace = database.keyspace(RECORDS, || memtable);
        let keyspace = keyspace.map_err(|error| fault::of_fjall("opening", files, &error))?;
        Ok((database, keyspace))
    })
}

/// Writes records in ascending order to files of an empty tree.
fn fill(
    files: &Path,
    keyspace: &Keyspace,
    records: &mut dyn Records,
) -> Result<(), backend::Fault> {
    let failed = |error| fault::of_fjall("writing", files, &error);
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
fn check_list(tree: &Path) -> Result<(), Fault> {
    let read = |path: &Path| fs::read(path).map_err(|error| Fault::reading(path, &error));
    let current = tree.join("current");
    let pointer = read(&current)?;
    let parts = pointer.split_first_chunk::<8>();
    let parts = parts.and_then(|(number, rest)| Some((number, rest.first_chunk::<16>()?)));
    let Some((number, sum)) = parts else {
        return Err(Fault::corrupt(&current, "it is too short"));
    };
    let list = tree.join(format!("v{}", u64::from_le_bytes(*number)));
    if xxh3_128(&read(&list)?) != u128::from_le_bytes(*sum) {
        return Err(Fault::corrupt(&list, "its checksum is wrong"));
    }
    Ok(())
}
