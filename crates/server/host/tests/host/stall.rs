//! An engine whose writes can be stopped, so that committed entries are not applied.

use std::sync::Arc;

use backend::{Backend, Batch, Fault, MemBackend, Records, Stats, View};
use parking_lot::{Condvar, Mutex};

/// Stops the writes of a [`StallingBackend`].
#[derive(Clone, Default)]
pub(crate) struct Stall(Arc<(Mutex<bool>, Condvar)>);

/// An engine in memory whose writes wait while its [`Stall`] is on.
pub(crate) struct StallingBackend {
    pub(crate) backend: MemBackend,
    pub(crate) stall: Stall,
}

impl Stall {
    /// Makes all writes wait.
    pub(crate) fn begin(&self) {
        *self.0.0.lock() = true;
    }

    /// Lets writes continue.
    pub(crate) fn end(&self) {
        *self.0.0.lock() = false;
        self.0.1.notify_all();
    }

    /// Blocks while the stall is on.
    pub(crate) fn wait(&self) {
        self.0.1.wait_while(&mut self.0.0.lock(), |is_on| *is_on);
    }
}

impl Backend for StallingBackend {
    fn view(&self) -> Arc<dyn View> {
        self.backend.view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.stall.wait();
        self.backend.write(batch)
    }

    fn sync(&self) -> Result<(), Fault> {
        self.backend.sync()
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        self.backend.replace(records)
    }

    fn stats(&self) -> Stats {
        self.backend.stats()
    }
}
