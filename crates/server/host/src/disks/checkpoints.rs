//! Stores and fetches checkpoints of the leader's state in the journal.
//!
//! A checkpoint allows the journal to be trimmed, and a member that is too far behind starts from
//! it. Each checkpoint transfer uses its own connection, so that appends do not wait behind its
//! chunks.
//!
//! Every write to the journal carries a [`Fence`], the leader's fencing token. The database rejects
//! the write with `Error::Fenced` if a newer term has started. A successful write returns the
//! journal's metadata, the [`Head`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use consensus::JournalEvent;
use go::{format_duration, format_size};
use hosting::checkpoint::{self, CheckpointStoreError};
use hosting::{Spool, entropy};
use journal::{Checkpoint, CheckpointId, Error, Fault, FaultKind, Fence, Head, Journal};
use lifecycle::checkpoints::StateSummary;
use node::{Event, checkpoint_header};
use parking_lot::Mutex;
use pipeline::OrderWork;
use tokio::runtime::Handle as Runtime;
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::{info, warn};

use super::detached_journal::{DetachedJournal, OpenJournal};
use super::pace::Pace;
use super::space::FreeSpace;
use crate::latest::{JournalAccess, JournalHealth, LatestState};
use crate::monitoring::Metrics;
use crate::queues::WorkQueues;
use crate::shutdown::Shutdown;

/// Stores and fetches checkpoints.
pub(crate) struct CheckpointTransfers {
    pub(crate) open: OpenJournal,
    /// No checkpoint is stored until the journal's entries exceed this size.
    pub(crate) bytes_min: u64,
    pub(crate) election_timeout: Duration,
    pub(crate) health: Arc<JournalHealth>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) pace: Arc<Pace>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) spool: Arc<Spool>,
    pub(crate) runtime: Runtime,
    /// Set when a new checkpoint is due. The value is the fencing token with which to write it.
    pub(crate) to_store: LatestRequest<Fence>,
    /// Set when consensus needs a checkpoint to catch up.
    pub(crate) to_fetch: LatestRequest<Checkpoint>,
}

/// A single-slot mailbox: a new request replaces one that has not been taken yet.
pub(crate) struct LatestRequest<T> {
    request: Mutex<Option<T>>,
    arrived: Notify,
}

impl<T> LatestRequest<T> {
    pub(crate) fn empty() -> Self {
        Self { request: Mutex::new(None), arrived: Notify::new() }
    }

    pub(crate) fn set(&self, request: T) {
        *self.request.lock() = Some(request);
        self.arrived.notify_one();
    }

    pub(crate) async fn next(&self) -> T {
        loop {
            let request = self.request.lock().take();
            match request {
                Some(request) => return request,
                None => self.arrived.notified().await,
            }
        }
    }
}

/// Why a checkpoint cannot be copied from the journal to the local disk.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum CheckpointFetchError {
    #[error(transparent)]
    Journal(#[from] Fault),
    #[error("{}", .0.0)]
    Spool(#[from] transport::UnreadableSnapshot),
}

impl CheckpointTransfers {
    /// Requests a new checkpoint if the journal has grown enough. `head` is the metadata that this
    /// leader's latest append returned.
    pub(crate) fn note_append(&self, fence: Fence, head: &Head) {
        let is_due =
            || self.latest.peek(|state| StateSummary::of(state)).is_due(head, self.bytes_min);
        if head.bytes > self.bytes_min && is_due() {
            self.to_store.set(fence);
        }
    }

    /// Fetches the requested checkpoints until the member stops. When this returns, no download has
    /// a file open.
    pub(crate) async fn run_fetcher(self: Arc<Self>) {
        let mut last_error = None;
        while let Some(checkpoint) = self.shutdown.unless_stopped(self.to_fetch.next()).await {
            let Some(fetched) = self.run_blocking(move |this| this.fetch(checkpoint)).await else {
                break;
            };
            if let Err(error) = &fetched {
                if last_error.as_ref() != Some(error) {
                    warn!("error" = %error, "failed to fetch a checkpoint; retrying");
                }
                self.shutdown.unless_stopped(sleep(self.election_timeout)).await;
            }
            last_error = fetched.err();
            self.queues.orderer.post(OrderWork::Journal(JournalEvent::Fetched));
        }
    }

    /// Writes to the journal as the leader. Returns `None` if the member has stopped meanwhile.
    pub(crate) async fn write(
        self: &Arc<Self>,
        fence: Fence,
        operation: impl FnOnce(&mut dyn Journal) -> Result<Head, Error> + Send + 'static,
    ) -> Option<Result<Head, Error>> {
        let written = self.run_blocking(move |this| this.as_leader(fence, operation)).await?;
        Some(written.inspect(|head| self.health.note_head(*head)))
    }

    /// Stores the latest applied state in the journal, in chunks. Returns `None` if the member has
    /// stopped meanwhile.
    pub(crate) async fn store(self: &Arc<Self>, fence: Fence) -> Option<Result<Checkpoint, Error>> {
        self.run_blocking(move |this| this.as_leader(fence, |journal| this.store_chunks(journal)))
            .await
    }

    /// Counts and logs a checkpoint after the journal was trimmed up to it.
    pub(crate) fn record_stored(&self, checkpoint: &Checkpoint, took: Duration) {
        self.metrics.journal.checkpoints.add(1);
        log_checkpoint(checkpoint, took, "stored a checkpoint, and trimmed the journal");
    }

    /// Runs `work` on a blocking thread. Returns `None` if the member has stopped meanwhile.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let this = Arc::clone(self);
        let result = self.runtime.spawn_blocking(move || work(&this)).await;
        let result = result.map_err(|panic| self.shutdown.on_join_error(panic)).ok();
        result.filter(|_| !self.shutdown.has_stopped())
    }

    /// Runs `operation` on a new connection. Its journal calls fail early with `Error::Fenced` once
    /// this member is not the leader of the fence's term.
    fn as_leader<T>(
        &self,
        fence: Fence,
        operation: impl FnOnce(&mut dyn Journal) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let is_leader = || {
            let leadership = self.latest.leader_status().leadership;
            (leadership.term, leadership.leader) == (fence.term, Some(fence.leader))
        };
        let result = operation(&mut self.connect(&is_leader));
        result.map_err(|error| if is_leader() { error } else { Error::Fenced })
    }

    fn store_chunks(&self, journal: &mut dyn Journal) -> Result<Checkpoint, Error> {
        let state = self.latest.published();
        let records = self.pace.paced_records(Box::new(state::StateExport::new(&state)));
        // The marker is the snapshot metadata: the last applied entry and the membership.
        let id = CheckpointId(entropy());
        let marker = machine_etcd::marker(&state);
        checkpoint::store(journal, id, &marker, records).map_err(|error| match error {
            CheckpointStoreError::Journal(fault) => fault.into(),
            CheckpointStoreError::Engine(fault) => {
                self.shutdown.stop(fault.into());
                Error::Fenced
            }
        })
    }

    /// Downloads a checkpoint into the spool, and passes it to the node as if a peer had sent it as
    /// a snapshot.
    fn fetch(&self, checkpoint: Checkpoint) -> Result<(), CheckpointFetchError> {
        let started = Instant::now();
        let is_needed = || true;
        let mut journal = self.connect(&is_needed);
        let (marker, mut chunks) = match checkpoint::read(&mut journal, checkpoint) {
            Ok(read) => read,
            Err(fault) => return self.report_read_fault(&mut journal, checkpoint, &fault),
        };
        let spool = match self.spool.receive(&mut chunks, &|| self.free_space.bytes_for_records()) {
            Ok(spool) => spool,
            Err(error) => {
                let Some(fault) = chunks.fault().cloned() else { return Err(error.into()) };
                return self.report_read_fault(&mut journal, checkpoint, &fault);
            }
        };
        self.health.note_success(JournalAccess::Data);
        self.metrics.snapshot_saves.took(started.elapsed());
        log_checkpoint(&checkpoint, started.elapsed(), "fetched a checkpoint");
        let from = self.latest.identity.node;
        let header = checkpoint_header(from, &marker);
        self.queues.post(Event::SnapshotReceived { from, header, spool });
        Ok(())
    }

    /// Reports a failure to read a checkpoint. Missing chunks are not a failure if the leader has
    /// replaced the checkpoint with a newer one.
    fn report_read_fault(
        &self,
        journal: &mut dyn Journal,
        checkpoint: Checkpoint,
        fault: &Fault,
    ) -> Result<(), CheckpointFetchError> {
        let has_other_checkpoint =
            |head: Option<Head>| head.is_none_or(|head| head.checkpoint != Some(checkpoint));
        let is_replaced =
            fault.kind == FaultKind::Damaged && journal.head().is_ok_and(has_other_checkpoint);
        if is_replaced || self.shutdown.has_stopped() {
            return Ok(());
        }
        self.health.note_failure(fault, JournalAccess::Data);
        Err(fault.clone().into())
    }

    fn connect<'a>(&'a self, is_needed: &'a (dyn Fn() -> bool + Sync)) -> DetachedJournal<'a> {
        let open = Arc::clone(&self.open);
        DetachedJournal::new(open, &self.metrics, &self.shutdown, &self.runtime, is_needed)
    }
}

fn log_checkpoint(checkpoint: &Checkpoint, took: Duration, message: &str) {
    info!(
        "index" = checkpoint.position.index.0,
        "size" = format_size(checkpoint.bytes),
        "took" = format_duration(took),
        "{message}"
    );
}
