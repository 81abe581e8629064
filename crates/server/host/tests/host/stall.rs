//! Test wrappers that simulate a hanging disk: an engine whose writes can be blocked, and a log
//! whose syncs can be blocked.

use std::sync::Arc;

use backend::{Backend, Batch, Fault, MemBackend, Records, Stats, View};
use parking_lot::{Condvar, Mutex};
use raftlog::{LogReader, Marker, RaftLog, WriteCost};
use units::{Entry, HardState};

/// A switch that blocks the writes of a [`StallingBackend`], or the syncs of a [`StallingLog`].
#[derive(Clone, Default)]
pub(crate) struct Stall(Arc<(Mutex<bool>, Condvar)>);

/// An in-memory engine whose writes block while its [`Stall`] is on.
pub(crate) struct StallingBackend {
    pub(crate) backend: MemBackend,
    pub(crate) stall: Stall,
}

/// A log whose syncs block while its [`Stall`] is on.
pub(crate) struct StallingLog {
    pub(crate) log: Box<dyn RaftLog>,
    pub(crate) stall: Stall,
}

impl Stall {
    /// Turns the stall on.
    pub(crate) fn begin(&self) {
        *self.0.0.lock() = true;
    }

    /// Turns the stall off, and wakes the blocked threads.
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

impl RaftLog for StallingLog {
    fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<(), raftlog::Fault> {
        self.log.append(entries, hard_state)
    }

    fn sync(&mut self) -> Result<(), raftlog::Fault> {
        self.stall.wait();
        self.log.sync()
    }

    fn trim(&mut self, marker: &Marker) -> Result<(), raftlog::Fault> {
        self.log.trim(marker)
    }

    fn install(&mut self, marker: &Marker) -> Result<(), raftlog::Fault> {
        self.log.install(marker)
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.log.reader()
    }

    fn last_write(&mut self) -> Option<WriteCost> {
        self.log.last_write()
    }
}
