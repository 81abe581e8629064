//! Long reads, which run on threads for blocking calls.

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

/// Long reads of clients that may run or wait for a thread. This many take some seconds.
const WAITING_MAX: usize = 4_096;

/// Runs long reads, and limits their number.
pub(crate) struct BlockingReads {
    latest: Arc<LatestState>,
    shutdown: Arc<Shutdown>,
    runtime: Runtime,
    /// Permits for reads that run.
    running_permits: Arc<Semaphore>,
    /// The permit for the read of old changes for watchers. It is separate, so that watchers and
    /// ranges do not wait for each other.
    watch_permit: Arc<Semaphore>,
    /// Permits for reads of clients that run or wait.
    client_permits: Semaphore,
    /// Shared by the tasks that keep a view between their reads.
    views: RwLock<()>,
    running_max: usize,
}

impl BlockingReads {
    /// Allows this many reads to run at once.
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
            running_permits: Arc::new(Semaphore::new(running_max.max(1))),
            watch_permit: Arc::new(Semaphore::new(1)),
            client_permits: Semaphore::new(WAITING_MAX),
            views: RwLock::default(),
        }
    }

    /// How many reads run.
    pub(crate) fn running_permits(&self) -> usize {
        self.running_max.saturating_sub(self.running_permits.available_permits())
    }

    /// Like [`read`](Self::read), for a client. It is refused if too many reads wait already.
    /// `pace` learns how long it has waited for a processor, which does not depend on its size.
    pub(crate) async fn read_for_client<T: Send + 'static>(
        &self,
        pace: &Arc<Pace>,
        read: impl FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        let _permit = self.client_permits.try_acquire().map_err(|_| Error::TooManyRequests)?;
        self.read_with(&self.running_permits, Some(Arc::clone(pace)), read).await
    }

    /// Runs work that keeps a view between its reads; `None` if the member stops before its end.
    pub(crate) async fn with_view<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let _guard = self.views.read().await;
        self.shutdown.unless_stopped(work).await
    }

    /// Waits for a permit, then runs a read of the published state on a thread for blocking calls.
    pub(crate) async fn read<T, F>(&self, read: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    {
        self.read_with(&self.running_permits, None, read).await
    }

    /// Like [`read`](Self::read), for the changes that watchers need.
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
        // The member may have ended while this read waited. To run it would only delay the stop.
        if self.shutdown.has_stopped() {
            return Err(Error::Stopped);
        }
        // The state is taken after the wait, because its view may keep old files of the engine
        // open.
        let published = self.latest.published();
        let timed = pace.map(|pace| (pace, Instant::now()));
        let read = self.runtime.spawn_blocking(move || {
            if let Some((pace, began)) = timed {
                pace.report_latency(LatencySignal::Range, began, began.elapsed());
            }
            let read = read(&published);
            // A member that stops waits for all permits, and closes the engine then. The state
            // keeps the engine open, so it is dropped before the permit.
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

    /// Waits for the reads that run. The member must have ended before, so that no other read
    /// begins.
    pub(crate) async fn close(&self) {
        debug_assert!(self.shutdown.has_stopped(), "reads are closed while the member runs");
        let all = u32::try_from(self.running_max).unwrap_or(u32::MAX);
        // This fails if the member was stopped before, because the semaphore is closed then.
        drop(self.running_permits.acquire_many(all).await);
        self.running_permits.close();
        drop(self.watch_permit.acquire().await);
        self.watch_permit.close();
        drop(self.views.write().await);
    }
}

/// Runs `one` on a new thread while `other` runs, or afterwards if no thread can be started.
pub fn join_parallel(one: &mut (dyn FnMut() + Send), other: &mut dyn FnMut()) {
    let has_run = thread::scope(|scope| {
        let started = thread::Builder::new().name("range".into()).spawn_scoped(scope, &mut *one);
        other();
        started.is_ok()
    });
    if !has_run {
        one();
    }
}
