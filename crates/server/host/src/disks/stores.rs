//! Shares the storage engine and the Raft log reader between a member's threads, and closes both
//! when the member stops.

use std::sync::Arc;

use backend::{Backend, Fault, ImageWriter, Records, Stats};
use parking_lot::{Mutex, RwLock};
use raftlog::LogReader;
use state::{Halt, ReplicatedState, TABLES};

use super::pace::Pace;

/// The engine and the log reader, while they are open.
pub(crate) struct OpenStores {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) reader: Arc<dyn LogReader>,
}

/// Owns the engine and the log reader until the member stops. Closing them here releases their
/// files, so that they can be opened again even if handles to the stopped member still exist.
pub(crate) struct SharedStores {
    /// Throttles background work on the engine and the log.
    pub(crate) pace: Arc<Pace>,
    open: RwLock<Option<OpenStores>>,
    /// Held while the engine is synced or its contents are replaced, since these must not overlap.
    sync_lock: Mutex<()>,
    /// The received snapshot that awaits installation, if it is an image (a copy of engine files).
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

    /// Runs `operation` on the engine and the log reader. Returns `None` if they are closed.
    /// [`close`](Self::close) waits until this returns.
    pub(crate) fn with<T>(&self, operation: impl FnOnce(&OpenStores) -> T) -> Option<T> {
        let open = self.open.read();
        open.as_ref().map(operation)
    }

    /// Closes the engine and the log reader, after the running operations have finished.
    pub(crate) fn close(&self) {
        let open = self.open.write().take();
        self.discard_image();
        // Drop them outside the lock, because closing an engine may take long.
        drop(open);
    }

    /// Returns the engine's sizes, or zeros once the member has stopped.
    pub(crate) fn stats(&self) -> Stats {
        self.with(|open| open.backend.stats()).unwrap_or_default()
    }

    /// Opens a state machine on the engine's contents.
    pub(crate) fn open_machine(&self, config: state::Config) -> Result<ReplicatedState, Halt> {
        self.with_engine(|backend| ReplicatedState::open(Arc::clone(backend), config))
    }

    /// Durably replaces the engine's contents with `records`.
    pub(crate) fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let _exclusive = self.sync_lock.lock();
        self.with_engine(|backend| backend.replace(records))
    }

    /// Starts storing an image. Returns `None` if the member has stopped. Only one received
    /// snapshot can await installation, so the caller must first reserve that slot in the snapshot
    /// spool.
    pub(crate) fn begin_image(&self) -> Option<Result<(), Fault>> {
        self.with(|open| {
            open.backend.write_image(&TABLES).map(|writer| *self.image.lock() = Some(writer))
        })
    }

    /// Runs `operation` on the image that is being stored. Returns `None` if the member has
    /// stopped.
    pub(crate) fn with_image<T>(
        &self,
        operation: impl FnOnce(&mut dyn ImageWriter) -> T,
    ) -> Option<T> {
        self.image.lock().as_mut().map(|image| operation(&mut **image))
    }

    pub(crate) fn discard_image(&self) {
        *self.image.lock() = None;
    }

    /// Replaces the engine's contents with the received snapshot: the stored image if there is one,
    /// otherwise `records`.
    pub(crate) fn install(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let Some(image) = self.image.lock().take() else { return self.replace(records) };
        let _exclusive = self.sync_lock.lock();
        image.install()
    }

    /// Tells the engine to merge its files in the background soon, because much data was deleted.
    pub(crate) fn merge_soon(&self) {
        self.with_engine(|backend| backend.merge_soon());
    }

    /// Makes all earlier writes to the engine durable.
    pub(crate) fn sync(&self) -> Result<(), Fault> {
        let _exclusive = self.sync_lock.lock();
        self.with_engine(|backend| backend.sync())
    }

    /// Syncs the engine incrementally; see [`Backend::sync_incrementally`].
    pub(crate) fn sync_incrementally(&self) -> Result<(), Fault> {
        let _exclusive = self.sync_lock.lock();
        self.with_engine(|backend| backend.sync_incrementally())
    }

    /// Runs `operation` on the engine, and panics if it is closed. Only for the member's own
    /// threads, which exit before the engine is closed.
    fn with_engine<T>(&self, operation: impl FnOnce(&Arc<dyn Backend>) -> T) -> T {
        self.with(|open| operation(&open.backend))
            .expect("a member's threads must exit before its engine is closed")
    }
}
