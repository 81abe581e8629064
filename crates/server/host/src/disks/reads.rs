//! Runs long reads, such as ranges and hashes, on Tokio's blocking threads, and limits their
//! concurrency.

use std::sync::Arc;
use std::thread;
use std::time::Instant;

use scheduler::LatencySignal;
use state::{Fault, Published};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{RwLock, Semaphore};

use super::pace::Pace;
use crate::error::Error;
use crate::latest::LatestState;
use crate::shutdown::Shutdown;

/// The maximum number of client reads that are running or queued. A full queue takes a few seconds
/// to drain.
const CLIENT_READS_MAX: usize = 4_096;

/// Runs long reads on blocking threads, and limits their number.
pub(crate) struct BlockingReads {
    latest: Arc<LatestState>,
    shutdown: Arc<Shutdown>,
    runtime: Runtime,
    /// Permits for running reads.
    running_reads: Arc<Semaphore>,
    /// The permit for reading history for lagging watchers. It is separate, so that watchers and
    /// ranges do not wait for each other.
    watch_permit: Arc<Semaphore>,
    /// Permits for client reads that are running or queued.
    client_permits: Semaphore,
    /// Read-locked by each long-running task that keeps an engine view open between its reads, so
    /// that `close` can wait for those tasks.
    views: RwLock<()>,
    running_max: usize,
}

impl BlockingReads {
    /// Creates a pool in which at most `running_max` reads run concurrently.
    pub(crate) fn new(
        running_max: usize,
        latest: Arc<LatestState>,
        shutdown: Arc<Shutdown>,
        runtime: Runtime,
    ) -> Self {
        Self {
            latest,
            shutdown,
            runtime,
            running_max: running_max.max(1),
            running_reads: Arc::new(Semaphore::new(running_max.max(1))),
            watch_permit: Arc::new(Semaphore::new(1)),
            client_permits: Semaphore::new(CLIENT_READS_MAX),
            views: RwLock::default(),
        }
    }

    /// Returns the number of running reads.
    pub(crate) fn running_reads(&self) -> usize {
        self.running_max.saturating_sub(self.running_reads.available_permits())
    }

    /// Like [`read`](Self::read), but fails with `TooManyRequests` if too many client reads are
    /// queued. Reports to `pace`, the scheduler of background work, how long the read waited for a
    /// thread. That wait measures load better than the read's duration, which depends on the size
    /// of the range.
    pub(crate) async fn read_for_client<T: Send + 'static>(
        &self,
        pace: &Arc<Pace>,
        read: impl FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        let _permit = self.client_permits.try_acquire().map_err(|_| Error::TooManyRequests)?;
        self.read_with(&self.running_reads, Some(Arc::clone(pace)), read).await
    }

    /// Runs `work`, which holds an engine view between reads. Returns `None` if the member stops
    /// first.
    pub(crate) async fn with_view<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let _guard = self.views.read().await;
        self.shutdown.unless_stopped(work).await
    }

    /// Waits for a permit, then runs `read` on the latest applied state, on a blocking thread.
    pub(crate) async fn read<T, F>(&self, read: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    {
        self.read_with(&self.running_reads, None, read).await
    }

    /// Like [`read`](Self::read), but uses the permit that is reserved for watchers.
    pub(crate) async fn read_for_watchers<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        self.read_with(&self.watch_permit, None, read).await
    }

    async fn read_with<T: Send + 'static>(
        &self,
        permits: &Arc<Semaphore>,
        pace: Option<Arc<Pace>>,
        read: impl FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = Arc::clone(permits).acquire_owned().await.map_err(|_| Error::Stopped)?;
        // The member may have stopped while this read was queued. Running it would only delay
        // shutdown.
        if self.shutdown.has_stopped() {
            return Err(Error::Stopped);
        }
        // Take the state only after the wait, because its view may keep obsolete engine files open.
        let published = self.latest.published();
        let latency_timer = pace.map(|pace| (pace, Instant::now()));
        let read = self.runtime.spawn_blocking(move || {
            if let Some((pace, started)) = latency_timer {
                pace.report_latency(LatencySignal::Range, started, started.elapsed());
            }
            let read = read(&published);
            // Shutdown waits for all permits and then closes the engine. The state keeps the engine
            // open, so drop it before the permit.
            drop(published);
            drop(permit);
            read
        });
        match read.await {
            Ok(Ok(read)) => Ok(read),
            Ok(Err(fault)) => Err(self.shutdown.fail(fault)),
            Err(error) => Err(self.shutdown.on_join_error(error)),
        }
    }

    /// Waits for the running reads. The member must have stopped, so that no new read starts.
    pub(crate) async fn close(&self) {
        debug_assert!(self.shutdown.has_stopped(), "the member must stop before reads are closed");
        let permits = u32::try_from(self.running_max).unwrap_or(u32::MAX);
        // An error means that an earlier call has already closed the semaphore.
        drop(self.running_reads.acquire_many(permits).await);
        self.running_reads.close();
        drop(self.watch_permit.acquire().await);
        self.watch_permit.close();
        drop(self.views.write().await);
    }
}

/// Runs `first` on a new thread in parallel with `second`, and waits for both. If no thread can be
/// spawned, `first` runs after `second`.
pub fn join_parallel(first: &mut (dyn FnMut() + Send), second: &mut dyn FnMut()) {
    let was_spawned = thread::scope(|scope| {
        let spawned = thread::Builder::new().name("range".into()).spawn_scoped(scope, &mut *first);
        second();
        spawned.is_ok()
    });
    if !was_spawned {
        first();
    }
}
