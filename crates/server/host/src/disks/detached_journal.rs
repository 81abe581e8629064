//! A connection to the journal whose blocking calls are abandoned when the member stops.

use std::sync::{Arc, mpsc};
use std::thread::Builder;

use bytes::Bytes;
use journal::{
    Batch, Checkpoint, CheckpointId, Error, Fault, FaultKind, Fence, Head, Journal, Page,
};
use tokio::runtime::Handle as Runtime;
use tokio::sync::oneshot;
use units::{ClusterId, Index, NodeId, Term};

use crate::monitoring::Metrics;
use crate::shutdown::Shutdown;

/// A function that opens a connection to the journal.
pub type OpenJournal = Arc<dyn Fn() -> Box<dyn Journal> + Send + Sync>;

type JournalOperation = Box<dyn FnOnce(&mut dyn Journal) + Send>;

/// Forwards each call to a detached thread that owns only the connection.
///
/// The caller holds an engine view or a snapshot file, so shutdown has to wait for it. Because the
/// blocking call runs on the detached thread, the caller can return at shutdown even if the
/// database is unresponsive.
pub(super) struct DetachedJournal<'a> {
    /// The thread closes the connection when this sender is dropped.
    calls: mpsc::Sender<JournalOperation>,
    metrics: &'a Metrics,
    shutdown: &'a Shutdown,
    runtime: &'a Runtime,
    /// New calls fail once this function returns `false`.
    is_needed: &'a (dyn Fn() -> bool + Sync),
}

impl<'a> DetachedJournal<'a> {
    /// Starts the thread. The returned journal blocks, so it must be used on a blocking thread.
    pub(super) fn new(
        open: OpenJournal,
        metrics: &'a Metrics,
        shutdown: &'a Shutdown,
        runtime: &'a Runtime,
        is_needed: &'a (dyn Fn() -> bool + Sync),
    ) -> Self {
        let (calls, queued) = mpsc::channel::<JournalOperation>();
        let run = move || {
            let mut journal = open();
            queued.into_iter().for_each(|call| call(&mut *journal));
        };
        // If the thread cannot be spawned, the channel is closed and every call fails.
        drop(Builder::new().name("checkpoint".into()).spawn(run));
        Self { calls, metrics, shutdown, runtime, is_needed }
    }

    fn call<T, E>(
        &self,
        name: &'static str,
        call: impl FnOnce(&mut dyn Journal) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: Clone + From<Fault> + Into<Error> + Send + 'static,
    {
        let aborted = |reason: &str| E::from(Fault::new(FaultKind::Unreachable, reason));
        if self.shutdown.has_stopped() || !(self.is_needed)() {
            return Err(aborted("the checkpoint is not needed any more"));
        }
        let (sender, response) = oneshot::channel();
        let call: JournalOperation = Box::new(move |journal| drop(sender.send(call(journal))));
        // If the thread is gone, this drops `sender`.
        drop(self.calls.send(call));
        let result = match self.runtime.block_on(self.shutdown.unless_stopped(response)) {
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(aborted("the thread of the connection has failed")),
            None => Err(aborted("the member has stopped")),
        };
        self.metrics.journal.count_call(name, &result);
        result
    }
}

impl Journal for DetachedJournal<'_> {
    fn head(&mut self) -> Result<Option<Head>, Fault> {
        self.call("head", |journal| journal.head())
    }

    fn create(&mut self, cluster: ClusterId, from: Option<Checkpoint>) -> Result<Head, Error> {
        self.call("create", move |journal| journal.create(cluster, from))
    }

    fn acquire(&mut self, seen: &Head, term: Term, leader: NodeId) -> Result<Head, Error> {
        let seen = *seen;
        self.call("acquire", move |journal| journal.acquire(&seen, term, leader))
    }

    fn append(&mut self, fence: Fence, batch: &Batch) -> Result<Head, Error> {
        let batch = batch.clone();
        self.call("append", move |journal| journal.append(fence, &batch))
    }

    fn read(&mut self, first: Index, since: Term, bytes_max: usize) -> Result<Option<Page>, Fault> {
        self.call("read", move |journal| journal.read(first, since, bytes_max))
    }

    fn put_piece(&mut self, id: CheckpointId, number: u32, data: &[u8]) -> Result<(), Fault> {
        let data = data.to_vec();
        self.call("put_piece", move |journal| journal.put_piece(id, number, &data))
    }

    fn put_checkpoint(&mut self, fence: Fence, checkpoint: Checkpoint) -> Result<Head, Error> {
        self.call("put_checkpoint", move |journal| journal.put_checkpoint(fence, checkpoint))
    }

    fn piece(&mut self, id: CheckpointId, number: u32) -> Result<Option<Bytes>, Fault> {
        self.call("piece", move |journal| journal.piece(id, number))
    }

    fn trim(&mut self, fence: Fence) -> Result<Head, Error> {
        self.call("trim", move |journal| journal.trim(fence))
    }
}
