//! Opens, writes and syncs a `sled` database, and maintains the undo log with which read views
//! emulate snapshots.
//!
//! `home::Engine` implements `Backend` on top of this store, and manages its content directories.
//!
//! Errors are reported as a `Fault`, a disk or data error. `sled` can panic on damaged files, and
//! `catch_damage` converts such a panic into a `Fault`.

use std::sync::Arc;

use backend::flat::{Changes, Within};
use backend::{Batch, Records, Stats, View};
use home::{BatchCounter, ContentDir, Fault, StorageDirKind, catch_damage, sync_recursively};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use store_sled::{SledDatabase, fault};

use crate::undo_log::UndoLog;
use crate::view::SledView;

const DATABASE_DIR: &str = "sled";
/// The size of the batches in a bulk load, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// A storage engine based on `sled`. It needs a directory to itself.
pub type SledBackend = home::Engine<SledContentStore>;
/// The free space that a bulk load leaves for data that `sled` has buffered but not yet written.
const HEADROOM_BYTES: u64 = 8 << 20;
/// How many times `sled` may write a new record, because it rewrites pages when they split.
const WRITE_AMPLIFICATION: u64 = 4;

/// The options of the `sled` engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the page cache, in bytes.
    pub cache_bytes: u64,
    /// The caller's acknowledgement that a power failure can destroy the data.
    pub power_failure: PowerFailureRisk,
}

/// The effect of a power failure on synced data. It has a single variant, which forces callers to
/// acknowledge the risk that the crate documentation describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerFailureRisk {
    /// A power failure can make all data unreadable. The next start then fails, and the member must
    /// be replaced.
    MayLoseAllData,
}

impl Options {
    /// The default cache size.
    pub const CACHE_BYTES: u64 = 64 << 20;
}

/// An open `sled` database. Views keep it alive, and so keep its directory locked.
///
/// # Invariants
///
/// - Batches are numbered consecutively, and the tree stores the number of the last one.
/// - A thread that acquires the `undo_log` lock sees only complete batches in the tree.
pub struct SledContentStore {
    database: SledDatabase,
    batch_counter: BatchCounter,
    undo_log: RwLock<UndoLog>,
    cache_bytes: u64,
    /// Declared last, so that it is dropped after all files are closed.
    dir: ContentDir,
}

impl home::ContentStore for SledContentStore {
    type Options = Options;

    const KIND: StorageDirKind =
        StorageDirKind { owner: "backend-sled", format: 1, marker: "engine", content: "content" };

    fn create(
        dir: ContentDir,
        options: &Options,
        records: &mut dyn Records,
    ) -> Result<Self, backend::Fault> {
        let Options { cache_bytes, power_failure: PowerFailureRisk::MayLoseAllData } = *options;
        let database = SledDatabase::open(
            &dir.path().join(DATABASE_DIR),
            cache_bytes,
            BatchCounter::COUNT_KEY,
        )?;
        bulk_load(&database, &dir, records)?;
        database.sync()?;
        sync_recursively(database.path())?;
        let batch_counter = BatchCounter::create(&dir)?;
        let undo_log = RwLock::new(UndoLog::new(BatchCounter::FIRST));
        Ok(Self { database, batch_counter, undo_log, cache_bytes, dir })
    }

    fn open(dir: ContentDir, options: &Options) -> Result<Self, Fault> {
        let Options { cache_bytes, power_failure: PowerFailureRisk::MayLoseAllData } = *options;
        let mut batch_counter = BatchCounter::open(&dir)?;
        let database = SledDatabase::open(
            &dir.path().join(DATABASE_DIR),
            cache_bytes,
            BatchCounter::COUNT_KEY,
        )?;
        let count = catch_damage(database.path(), || {
            let count = database.tree().get(BatchCounter::COUNT_KEY);
            count.map_err(|error| fault("reading", database.path(), &error))
        })?;
        batch_counter.check(database.path(), count.as_deref())?;
        let undo_log = RwLock::new(UndoLog::new(batch_counter.written()));
        Ok(Self { database, batch_counter, undo_log, cache_bytes, dir })
    }

    fn dir(&self) -> &ContentDir {
        &self.dir
    }

    fn view(self: &Arc<Self>) -> Arc<dyn View> {
        let batch_number = self.undo_log_mut().open_view();
        Arc::new(SledView::new(batch_number, Arc::clone(self)))
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let path = self.database.path();
        let to_fault = |error| fault("writing", path, &error);
        let mut changes =
            BatchCounter::RECORD_KEYS.changes(batch, |key_range| self.keys_in(key_range))?;
        // Keep the undo log locked until the whole batch is in the tree, so that no view sees half
        // of it.
        let mut undo_log = self.undo_log_mut();
        catch_damage(path, || {
            if undo_log.has_views() {
                for key in changes.keys() {
                    undo_log.save_old_value(key, self.database.tree().get(key).map_err(to_fault)?);
                }
            }
            changes.insert(
                BatchCounter::COUNT_KEY.into(),
                Some(self.batch_counter.next_value().to_vec().into()),
            );
            self.database.apply(changes)?;
            self.batch_counter.record_write();
            undo_log.advance();
            Ok(())
        })
    }

    fn sync(&self) -> Result<(), Fault> {
        // Read the counter first, because the sync may not cover concurrent writes.
        let written = self.batch_counter.written();
        self.database.sync()?;
        self.batch_counter.record_sync(written)
    }

    fn stats(&self) -> Stats {
        let disk_bytes = self.dir.disk_bytes();
        Stats {
            disk_bytes,
            // `sled` reports only the total size of its files.
            live_bytes: disk_bytes,
            memory_bytes: self.cache_bytes + self.undo_log().bytes() as u64,
            // `cramped` means that the disk is full and writes are buffered in memory. This engine
            // stops on a full disk instead.
            cramped: false,
        }
    }
}

impl SledContentStore {
    pub(crate) fn database(&self) -> &SledDatabase {
        &self.database
    }

    /// Locks the undo log for reading, which blocks the writer.
    pub(crate) fn undo_log(&self) -> RwLockReadGuard<'_, UndoLog> {
        // Poisoning is not a concern: a panic under this lock stops the engine.
        self.undo_log.read()
    }

    pub(crate) fn undo_log_mut(&self) -> RwLockWriteGuard<'_, UndoLog> {
        self.undo_log.write()
    }

    fn keys_in(&self, key_range: &Within) -> Result<Vec<Vec<u8>>, Fault> {
        let path = self.database.path();
        catch_damage(path, || {
            let keys = self.database.tree().range::<&[u8], _>(key_range.range()).keys();
            keys.map(|key| key.map(|key| key.to_vec()))
                .collect::<Result<_, _>>()
                .map_err(|error| fault("reading", path, &error))
        })
    }
}

/// Loads sorted records into an empty database, and initializes the batch counter.
fn bulk_load(
    database: &SledDatabase,
    dir: &ContentDir,
    records: &mut dyn Records,
) -> Result<(), backend::Fault> {
    // Check the free space first, because a flush can hang forever after a write has failed on one
    // of `sled`'s threads.
    let apply = |writes, bytes: usize| {
        dir.check_free_space(HEADROOM_BYTES + WRITE_AMPLIFICATION * bytes as u64)?;
        database.apply(writes)
    };
    let mut writes = Changes::new();
    let mut bytes = 0;
    let mut records = BatchCounter::RECORD_KEYS.ascending(records);
    while let Some((key, value)) = records.next()? {
        bytes += key.len() + value.len();
        writes.insert(key.to_vec(), Some(value));
        if bytes > CHUNK_BYTES {
            apply(std::mem::take(&mut writes), bytes)?;
            bytes = 0;
        }
    }
    let first_batch_number = BatchCounter::FIRST.to_be_bytes().to_vec();
    writes.insert(BatchCounter::COUNT_KEY.into(), Some(first_batch_number.into()));
    Ok(apply(writes, bytes)?)
}
