//! A thread-safe in-memory journal with fault injection. Tests of whole members use it in place of
//! a database.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use units::{ClusterId, Index, NodeId, Term};

use crate::{
    Batch, Checkpoint, CheckpointId, Error, Fault, Faulty, Fence, Head, Journal, Memory, Mishap,
    Page,
};

/// A connection to a [`Faulty`] journal that is shared behind a lock. A clone is another connection
/// to the same journal.
#[derive(Clone, Debug, Default)]
pub struct Shared(Arc<Mutex<FaultInjectionState>>);

#[derive(Debug, Default)]
struct FaultInjectionState {
    journal: Faulty,
    mishap: Mishap,
    queued_write_mishaps: VecDeque<Mishap>,
    calls: u64,
}

impl Shared {
    /// Injects a fault into all calls on all connections. [`Mishap::None`] turns that off.
    pub fn set_mishap(&self, mishap: Mishap) {
        self.0.lock().mishap = mishap;
    }

    /// Queues a fault for a single write. Each write consumes one queued fault, in order.
    pub fn inject(&self, mishap: Mishap) {
        self.0.lock().queued_write_mishaps.push_back(mishap);
    }

    /// Returns a copy of the durable state.
    #[must_use]
    pub fn save(&self) -> Memory {
        self.0.lock().journal.durable().clone()
    }

    /// Rolls back to a saved state, which loses acknowledged writes.
    pub fn restore(&self, saved: Memory) {
        self.0.lock().journal.restore(saved);
    }

    /// Runs `change` on the underlying model, for example to fail over or to release delayed
    /// writes. Journal calls block meanwhile.
    pub fn with<T>(&self, change: impl FnOnce(&mut Faulty) -> T) -> T {
        change(&mut self.0.lock().journal)
    }

    fn run_read<T>(&self, call: impl FnOnce(&mut dyn Journal) -> T) -> T {
        let state = &mut *self.0.lock();
        state.calls += 1;
        call(&mut state.journal.connect(state.mishap))
    }

    fn run_write<T>(&self, call: impl FnOnce(&mut dyn Journal) -> T) -> T {
        let state = &mut *self.0.lock();
        state.calls += 1;
        let mishap = state.queued_write_mishaps.pop_front().unwrap_or(state.mishap);
        call(&mut state.journal.connect(mishap))
    }
}

impl Journal for Shared {
    fn head(&mut self) -> Result<Option<Head>, Fault> {
        self.run_read(|journal| journal.head())
    }

    fn create(&mut self, cluster: ClusterId, from: Option<Checkpoint>) -> Result<Head, Error> {
        self.run_write(|journal| journal.create(cluster, from))
    }

    fn acquire(&mut self, seen: &Head, term: Term, leader: NodeId) -> Result<Head, Error> {
        self.run_write(|journal| journal.acquire(seen, term, leader))
    }

    fn append(&mut self, fence: Fence, batch: &Batch) -> Result<Head, Error> {
        self.run_write(|journal| journal.append(fence, batch))
    }

    fn read(&mut self, first: Index, since: Term, bytes_max: usize) -> Result<Option<Page>, Fault> {
        self.run_read(|journal| journal.read(first, since, bytes_max))
    }

    fn put_piece(&mut self, id: CheckpointId, number: u32, data: &[u8]) -> Result<(), Fault> {
        self.run_write(|journal| journal.put_piece(id, number, data))
    }

    fn put_checkpoint(&mut self, fence: Fence, checkpoint: Checkpoint) -> Result<Head, Error> {
        self.run_write(|journal| journal.put_checkpoint(fence, checkpoint))
    }

    fn piece(&mut self, id: CheckpointId, number: u32) -> Result<Option<Bytes>, Fault> {
        self.run_read(|journal| journal.piece(id, number))
    }

    fn trim(&mut self, fence: Fence) -> Result<Head, Error> {
        self.run_write(|journal| journal.trim(fence))
    }
}
