//! A journal in memory that several threads use, for tests of members.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use units::{ClusterId, Index, NodeId, Term};

use crate::{
    Batch, Checkpoint, CheckpointId, Error, Fault, Faulty, Fence, Head, Journal, Memory, Mishap,
    Page,
};

/// A connection to a [`Faulty`] behind a lock. A clone is another connection to the same journal.
#[derive(Clone, Debug, Default)]
pub struct Shared(Arc<Mutex<FaultInjectionState>>);

#[derive(Debug, Default)]
struct FaultInjectionState {
    journal: Faulty,
    mishap: Mishap,
    queued_write_faults: VecDeque<Mishap>,
    calls: u64,
}

impl Shared {
    /// Sets what happens to all calls of all connections. [`Mishap::None`] ends the faults.
    pub fn set_mishap(&self, mishap: Mishap) {
        self.0.lock().mishap = mishap;
    }

    /// Sets what happens to one write: the next for which this was not yet done.
    pub fn inject(&self, mishap: Mishap) {
        self.0.lock().queued_write_faults.push_back(mishap);
    }

    /// The number of calls that all connections have made.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.0.lock().calls
    }

    /// A copy of what is durable.
    #[must_use]
    pub fn save(&self) -> Memory {
        self.0.lock().journal.durable().clone()
    }

    /// Goes back to a saved state, and so loses writes that were done.
    pub fn restore(&self, saved: Memory) {
        self.0.lock().journal.restore(saved);
    }

    /// Gives access to the model, for failovers and held writes. Calls wait meanwhile.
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
        let mishap = state.queued_write_faults.pop_front().unwrap_or(state.mishap);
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
