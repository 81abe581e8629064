//! A content of the engine: a store, the number of its last batch, and the history for views.

use std::sync::Arc;

use backend::flat::{Changes, Within};
use backend::{Batch, Records, Stats, View};
use home::{BatchCounter, ContentDir, Fault, HomeKind, catch_damage, sync_recursively};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use store_sled::{SledDatabase, fault};

use crate::history::History;
use crate::view::SledView;

const FILES: &str = "sled";
/// The size of the batches in which a replacement is written, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// An ordered storage engine based on `sled`, in a directory of its own.
pub type SledBackend = home::Engine<Content>;
/// The free space that a replacement leaves for the buffers that `sled` has not written yet.
const SPARE_BYTES: u64 = 8 << 20;
/// How many times `sled` may write a new record, because it rewrites pages when they split.
const WRITTEN_FACTOR: u64 = 4;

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
pub struct Content {
    store: SledDatabase,
    books: BatchCounter,
    history: RwLock<History>,
    cache_bytes: u64,
    /// Declared last, so that it is dropped after all files are closed.
    place: ContentDir,
}

impl home::ContentStore for Content {
    type Options = Options;

    const KIND: HomeKind =
        HomeKind { owner: "backend-sled", format: 1, marker: "engine", content: "content" };

    fn create(
        place: ContentDir,
        options: &Options,
        records: &mut dyn Records,
    ) -> Result<Self, backend::Fault> {
        let Options { cache_bytes, power_failure: PowerFailure::MayCostTheData } = *options;
        let store =
            SledDatabase::open(&place.path().join(FILES), cache_bytes, BatchCounter::COUNT_KEY)?;
        fill(&store, &place, records)?;
        store.sync()?;
        sync_recursively(store.path())?;
        let books = BatchCounter::create(&place)?;
        let history = RwLock::new(History::since(BatchCounter::FIRST));
        Ok(Self { store, books, history, cache_bytes, place })
    }

    fn open(place: ContentDir, options: &Options) -> Result<Self, Fault> {
        let Options { cache_bytes, power_failure: PowerFailure::MayCostTheData } = *options;
        let mut books = BatchCounter::open(&place)?;
        let store =
            SledDatabase::open(&place.path().join(FILES), cache_bytes, BatchCounter::COUNT_KEY)?;
        let count = catch_damage(store.path(), || {
            let count = store.tree().get(BatchCounter::COUNT_KEY);
            count.map_err(|error| fault("reading", store.path(), &error))
        })?;
        books.check(store.path(), count.as_deref())?;
        let history = RwLock::new(History::since(books.written()));
        Ok(Self { store, books, history, cache_bytes, place })
    }

    fn dir(&self) -> &ContentDir {
        &self.place
    }

    fn view(self: &Arc<Self>) -> Arc<dyn View> {
        let number = self.history_mut().open_view();
        Arc::new(SledView::of(number, Arc::clone(self)))
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let path = self.store.path();
        let failed = |error| fault("writing", path, &error);
        let mut changes = BatchCounter::RECORD_KEYS.changes(batch, |within| self.keys(within))?;
        // The history stays locked until the whole batch is in the tree, so that no view sees half
        // of it.
        let mut history = self.history_mut();
        catch_damage(path, || {
            if history.is_watched() {
                for key in changes.keys() {
                    history.remember(key, self.store.tree().get(key).map_err(failed)?);
                }
            }
            changes.insert(
                BatchCounter::COUNT_KEY.into(),
                Some(self.books.next_value().to_vec().into()),
            );
            self.store.apply(changes)?;
            self.books.record_write();
            history.advance();
            Ok(())
        })
    }

    fn sync(&self) -> Result<(), Fault> {
        // The number is read before the sync, which may not cover batches that are written
        // meanwhile.
        let written = self.books.written();
        self.store.sync()?;
        self.books.record_sync(written)
    }

    fn stats(&self) -> Stats {
        let disk_bytes = self.place.disk_bytes();
        Stats {
            disk_bytes,
            // `sled` reports only the total size of its files.
            live_bytes: disk_bytes,
            memory_bytes: self.cache_bytes + self.history().bytes() as u64,
            // The engine stops if a write finds no disk space.
            cramped: false,
        }
    }
}

impl Content {
    pub(crate) fn store(&self) -> &SledDatabase {
        &self.store
    }

    /// Locks the history for reading. No batch is written while the lock is held.
    pub(crate) fn history(&self) -> RwLockReadGuard<'_, History> {
        // If a thread panicked while it held the lock, the engine has stopped.
        self.history.read()
    }

    pub(crate) fn history_mut(&self) -> RwLockWriteGuard<'_, History> {
        self.history.write()
    }

    fn keys(&self, within: &Within) -> Result<Vec<Vec<u8>>, Fault> {
        let path = self.store.path();
        catch_damage(path, || {
            let found = self.store.tree().range::<&[u8], _>(within.range()).keys();
            found
                .map(|key| key.map(|key| key.to_vec()))
                .collect::<Result<_, _>>()
                .map_err(|error| fault("reading", path, &error))
        })
    }
}

/// Writes records in ascending order into an empty store, followed by the number of the first
/// batch.
fn fill(
    store: &SledDatabase,
    place: &ContentDir,
    records: &mut dyn Records,
) -> Result<(), backend::Fault> {
    // If a write fails in `sled`'s threads, a flush can wait for ever. So the disk must not fill.
    let apply = |writes, bytes: usize| {
        place.check_free_space(SPARE_BYTES + WRITTEN_FACTOR * bytes as u64)?;
        store.apply(writes)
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
