//! A content of the engine: a store, the number of its last batch, and the history for views.

use std::sync::Arc;

use backend::flat::{Changes, Within};
use backend::{Batch, Records, Stats, View};
use home::{BatchCounter, ContentDir, Fault, HomeKind, catch_damage, sync_recursively};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use store_sled::{SledDatabase, fault};

use crate::undo_log::UndoLog;
use crate::view::SledView;

const DATABASE_DIR: &str = "sled";
/// The size of the batches in which a replacement is written, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// An ordered storage engine based on `sled`, in a directory of its own.
pub type SledBackend = home::Engine<SledContentStore>;
/// The free space that a replacement leaves for the buffers that `sled` has not written yet.
const HEADROOM_BYTES: u64 = 8 << 20;
/// How many times `sled` may write a new record, because it rewrites pages when they split.
const WRITE_AMPLIFICATION: u64 = 4;

/// The options of an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the page cache in memory, in bytes.
    pub cache_bytes: u64,
    /// The effect of a power failure.
    pub power_failure: PowerFailure,
}

/// The effect of a power failure on synced data. There is only one value. It makes callers
/// acknowledge this limit, which the crate's documentation describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerFailure {
    /// A power failure can make all data unreadable. The next start then fails, and the member must
    /// be replaced.
    MayCostTheData,
}

impl Options {
    /// The cache size that members use.
    pub const CACHE_BYTES: u64 = 64 << 20;
}

/// A store in a directory of its own. Views keep it alive, and with it its lock.
///
/// # Invariants
///
/// - Batches are numbered without gaps, and the tree contains the number of the last one.
/// - While a thread holds the lock of `history`, the tree contains only complete batches.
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

    const KIND: HomeKind =
        HomeKind { owner: "backend-sled", format: 1, marker: "engine", content: "content" };

    fn create(
        dir: ContentDir,
        options: &Options,
        records: &mut dyn Records,
    ) -> Result<Self, backend::Fault> {
        let Options { cache_bytes, power_failure: PowerFailure::MayCostTheData } = *options;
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
        let Options { cache_bytes, power_failure: PowerFailure::MayCostTheData } = *options;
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
        let failed = |error| fault("writing", path, &error);
        let mut changes =
            BatchCounter::RECORD_KEYS.changes(batch, |key_range| self.keys_in(key_range))?;
        // The history stays locked until the whole batch is in the tree, so that no view sees half
        // of it.
        let mut undo_log = self.undo_log_mut();
        catch_damage(path, || {
            if undo_log.has_views() {
                for key in changes.keys() {
                    undo_log.save_old_value(key, self.database.tree().get(key).map_err(failed)?);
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
        // The number is read before the sync, which may not cover batches that are written
        // meanwhile.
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
            // The engine stops if a write finds no disk space.
            cramped: false,
        }
    }
}

impl SledContentStore {
    pub(crate) fn database(&self) -> &SledDatabase {
        &self.database
    }

    /// Locks the history for reading. No batch is written while the lock is held.
    pub(crate) fn undo_log(&self) -> RwLockReadGuard<'_, UndoLog> {
        // If a thread panicked while it held the lock, the engine has stopped.
        self.undo_log.read()
    }

    pub(crate) fn undo_log_mut(&self) -> RwLockWriteGuard<'_, UndoLog> {
        self.undo_log.write()
    }

    fn keys_in(&self, key_range: &Within) -> Result<Vec<Vec<u8>>, Fault> {
        let path = self.database.path();
        catch_damage(path, || {
            let found = self.database.tree().range::<&[u8], _>(key_range.range()).keys();
            found
                .map(|key| key.map(|key| key.to_vec()))
                .collect::<Result<_, _>>()
                .map_err(|error| fault("reading", path, &error))
        })
    }
}

/// Writes records in ascending order into an empty store, followed by the number of the first
/// batch.
fn bulk_load(
    database: &SledDatabase,
    dir: &ContentDir,
    records: &mut dyn Records,
) -> Result<(), backend::Fault> {
    // If a write fails in `sled`'s threads, a flush can wait for ever. So the disk must not fill.
    let apply = |writes, bytes: usize| {
        dir.check_free_space(HEADROOM_BYTES + WRITE_AMPLIFICATION * bytes as u64)?;
        database.apply(writes)
    };
    let (mut writes, mut bytes) = (Changes::new(), 0);
    let mut records = BatchCounter::RECORD_KEYS.ascending(records);
    while let Some((key, value)) = records.next()? {
        bytes += key.len() + value.len();
        writes.insert(key.to_vec(), Some(value));
        if bytes > CHUNK_BYTES {
            apply(std::mem::take(&mut writes), bytes)?;
            bytes = 0;
        }
    }
    let first = BatchCounter::FIRST.to_be_bytes().to_vec();
    writes.insert(BatchCounter::COUNT_KEY.into(), Some(first.into()));
    Ok(apply(writes, bytes)?)
}
