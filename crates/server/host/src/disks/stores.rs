//! The engine and the log's reader, which all threads of a member share.

use std::sync::Arc;

use backend::{Backend, Fault, Records, Stats};
use parking_lot::{Mutex, RwLock};
use raftlog::LogReader;
use state::{Halt, Machine};

use super::pace::Pace;

/// The engine and the log's reader, while they are open.
pub(crate) struct OpenStores {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) reader: Arc<dyn LogReader>,
}

/// The engine and the log's reader until the member stops. Then they can be opened again, even if
/// handles of the member are left.
pub(crate) struct Stores {
    /// Decides when background work on them runs.
    pub(crate) pace: Arc<Pace>,
    open: RwLock<Option<OpenStores>>,
    /// Held while the engine is made durable or replaced, which exclude each other.
    engine: Mutex<()>,
}

impl Stores {
    pub(crate) fn new(
        backend: Arc<dyn Backend>,
        reader: Arc<dyn LogReader>,
        pace: Arc<Pace>,
    ) -> Self {
        let open = OpenStores { backend, reader };
        Self { pace, open: RwLock::new(Some(open)), engine: Mutex::new(()) }
    }

    /// Uses engine or log unless the member has stopped. Stopping waits until this returns.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&OpenStores) -> T) -> Option<T> {
        let open = self.open.read();
        open.as_ref().map(act)
    }

    /// Closes the engine and the log's reader, once nothing uses them any more.
    pub(crate) fn close(&self) {
        let open = self.open.write().take();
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
        let _exclusive = self.engine.lock();
        self.with_engine(|backend| backend.replace(records))
    }

    /// Has the engine merge its files in the background, because much was deleted.
    pub(crate) fn merge_soon(&self) {
        self.with_engine(|backend| backend.merge_soon());
    }

    /// Makes everything durable that was written to the engine before.
    pub(crate) fn sync(&self) -> Result<(), Fault> {
        let _exclusive = self.engine.lock();
        self.with_engine(|backend| backend.sync())
    }

    /// See [`Backend::sync_incrementally`].
    pub(crate) fn sync_incrementally(&self) -> Result<(), Fault> {
        let _exclusive = self.engine.lock();
        self.with_engine(|backend| backend.sync_incrementally())
    }

    /// For the member's own threads, which end before the engine is closed.
    fn with_engine<T>(&self, act: impl FnOnce(&Arc<dyn Backend>) -> T) -> T {
        self.with(|open| act(&open.backend)).expect("a member's threads end before its engine")
    }
}
