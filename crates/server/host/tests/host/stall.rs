//! An engine whose writes can be stopped, so that committed entries are not applied.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use backend::{Backend, Batch, Fault, MemBackend, Records, Stats, View};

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
        *self.is_on() = true;
    }

    /// Lets writes continue.
    pub(crate) fn end(&self) {
        *self.is_on() = false;
        self.0.1.notify_all();
    }

    /// Blocks while the stall is on.
    pub(crate) fn wait(&self) {
        let mut is_on = self.is_on();
        while *is_on {
            is_on = self.0.1.wait(is_on).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn is_on(&self) -> MutexGuard<'_, bool> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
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
