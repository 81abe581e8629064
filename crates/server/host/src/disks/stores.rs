//! The engine and the log's reader, which all threads of a member share.

use std::sync::Arc;

use backend::{Backend, Fault, ImageWriter, Records, Stats};
use parking_lot::{Mutex, RwLock};
use raftlog::LogReader;
use state::{Halt, Machine, TABLES};

use super::pace::Pace;

/// The engine and the log's reader, while they are open.
pub(crate) struct OpenStores {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) reader: Arc<dyn LogReader>,
}

/// The engine and the log's reader until the member stops. Then they can be opened again, even if
/// handles of the member are left.
pub(crate) struct SharedStores {
    /// Decides when background work on them runs.
    pub(crate) pace: Arc<Pace>,
    open: RwLock<Option<OpenStores>>,
    /// Held while the engine is made durable or replaced, which exclude each other.
    sync_lock: Mutex<()>,
    /// The content of the snapshot in the spool, if that is an image.
    image: Mutex<Option<Box<dyn ImageWriter>>>,
}

impl SharedStores {
    pub(crate) fn new(
        backend: Arc<dyn Backend>,
        reader: Arc<dyn LogReader>,
        pace: Arc<Pace>,
    ) -> Self {
        let open = OpenStores { backend, reader };
        Self {
            pace,
            open: RwLock::new(Some(open)),
            sync_lock: Mutex::new(()),
            image: Mutex::default(),
        }
    }

    /// Uses engine or log unless the member has stopped. Stopping waits until this returns.
    pub(crate) fn with<T>(&self, operation: impl FnOnce(&OpenStores) -> T) -> Option<T> {
        let open = self.open.read();
        open.as_ref().map(operation)
    }

    /// Closes the engine and the log's reader, once nothing uses them any more.
    pub(crate) fn close(&self) {
        let open = self.open.write().take();
        self.discard_image();
        // The lock is released before this, because closing an engine may take long.
        drop(open);
    }

    /// The engine's sizes; none once the member has stopped.
    pub(crate) fn stats(&self) -> Stats {
        self.with(|open| open.backend.stats()).unwrap_or_default()
    }

    /// A state machine over what the engine holds.
    pub(crate) fn open_machine(&self, config: state::Config) -> Result<Machine, Halt> {
        self.with_engine(|backend| Machine::open(Arc::clone(backend), config))
    }

    /// Replaces everything in the engine by these records, durably.
    pub(crate) fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let _exclusive = self.sync_lock.lock();
        self.with_engine(|backend| backend.replace(records))
    }

    /// Begins to store an image, unless the member has stopped. The caller must hold the spool.
    pub(crate) fn begin_image(&self) -> Option<Result<(), Fault>> {
        self.with(|open| open.backend.write_image(&TABLES).map(|it| *self.image.lock() = Some(it)))
    }

    /// Uses that image, unless the member has stopped.
    pub(crate) fn with_image<T>(
        &self,
        operation: impl FnOnce(&mut dyn ImageWriter) -> T,
    ) -> Option<T> {
        self.image.lock().as_mut().map(|image| operation(&mut **image))
    }

    pub(crate) fn discard_image(&self) {
        *self.image.lock() = None;
    }

    /// Replaces everything in the engine with the snapshot in the spool: its image if it has one,
    /// or else these records.
    pub(crate) fn install(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let Some(image) = self.image.lock().take() else { return self.replace(records) };
        let _exclusive = self.sync_lock.lock();
        image.install()
    }

    /// Has the engine merge its files in the background, because much was deleted.
    pub(crate) fn merge_soon(&self) {
        self.with_engine(|backend| backend.merge_soon());
    }

    /// Makes everything durable that was written to the engine before.
    pub(crate) fn sync(&self) -> Result<(), Fault> {
        let _exclusive = self.sync_lock.lock();
        self.with_engine(|backend| backend.sync())
    }

    /// See [`Backend::sync_incrementally`].
    pub(crate) fn sync_incrementally(&self) -> Result<(), Fault> {
        let _exclusive = self.sync_lock.lock();
        self.with_engine(|backend| backend.sync_incrementally())
    }

    /// For the member's own threads, which end before the engine is closed.
    fn with_engine<T>(&self, operation: impl FnOnce(&Arc<dyn Backend>) -> T) -> T {
        self.with(|open| operation(&open.backend))
            .expect("a member's threads end before its engine")
    }
}
