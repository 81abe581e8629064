//! Stops a member at once, from any thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hosting::{Sleeper, panic_message};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::sleep;

use crate::error::{Error, StopReason};
use crate::peers::PeerNetwork;
use crate::queues::WorkQueues;

/// How long a removed member continues to run, so that its last messages are sent. etcd's value.
const REMOVED_GRACE: Duration = Duration::from_secs(1);

/// Whether and why the member has stopped, and everything that waits until then.
pub(crate) struct Shutdown {
    reason: watch::Sender<Option<StopReason>>,
    queues: Arc<WorkQueues>,
    peers: Arc<PeerNetwork>,
    runtime: Runtime,
    /// The wait between two syncs of the engine.
    pub(crate) sync_pause: Sleeper,
    /// The wait between two checks of the disks.
    pub(crate) space_pause: Sleeper,
    /// Whether the member removes itself from the cluster, because it was asked to stop.
    is_leaving: AtomicBool,
    /// Is notified when such a member learns that it was removed.
    pub(crate) removal_confirmed: Notify,
}

impl Shutdown {
    pub(crate) fn new(queues: Arc<WorkQueues>, peers: Arc<PeerNetwork>, runtime: Runtime) -> Self {
        let (reason, sync_pause, space_pause, is_leaving, removal_confirmed) = Default::default();
        Self {
            reason,
            queues,
            peers,
            runtime,
            sync_pause,
            space_pause,
            is_leaving,
            removal_confirmed,
        }
    }

    /// From now on, the removal of this member is no reason to stop at once.
    pub(crate) fn begin_leaving(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Stops the member, unless it has stopped before. Work that waits is dropped, and requests
    /// that wait are answered with an error.
    pub(crate) fn stop(&self, reason: StopReason) {
        // The reason is set first, because the thread that syncs the engine reads it when it ends.
        // It must not sync an engine that has failed.
        self.reason.send_if_modified(|current| {
            let is_first = current.is_none();
            current.get_or_insert(reason);
            is_first
        });
        self.queues.abort();
        self.sync_pause.close();
        self.space_pause.close();
        self.peers.disconnect();
    }

    /// Stops the member because of a fault. Returns the error for the request that has met it.
    pub(crate) fn fail(&self, fault: impl Into<StopReason>) -> Error {
        self.stop(fault.into());
        Error::Stopped
    }

    /// Stops the member if a call on a thread for blocking calls has panicked. Otherwise the
    /// runtime has ended, and the member ends with it.
    pub(crate) fn on_join_error(&self, error: JoinError) -> Error {
        error
            .try_into_panic()
            .map_or(Error::Stopped, |panic| self.fail(StopReason::Bug(panic_message(&*panic))))
    }

    /// Stops the member after a short while, because it was removed from the cluster.
    pub(crate) fn stop_removed(self: &Arc<Self>) {
        if self.is_leaving.load(Ordering::Relaxed) {
            return self.removal_confirmed.notify_one();
        }
        let shutdown = Arc::clone(self);
        self.spawn(async move {
            sleep(REMOVED_GRACE).await;
            shutdown.stop(StopReason::Removed);
        });
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.reason.borrow().is_some()
    }

    /// The reason, once the member has stopped. Unlike this struct, it keeps no job alive.
    pub(crate) fn watch_reason(&self) -> watch::Receiver<Option<StopReason>> {
        self.reason.subscribe()
    }

    /// Waits until the member has stopped.
    pub(crate) fn stopped(&self) -> impl Future<Output = StopReason> + use<> {
        let mut reason = self.reason.subscribe();
        async move {
            let current = reason.wait_for(Option::is_some).await;
            current.ok().and_then(|current| current.clone()).unwrap_or(StopReason::Requested)
        }
    }

    /// Runs the work; `None` if the member stops before its end.
    pub(crate) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            _ = self.stopped() => None,
        }
    }

    /// Starts a task that is dropped when the member stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let stopped = self.stopped();
        self.runtime.spawn(async move {
            tokio::select! {
                () = task => {}
                _ = stopped => {}
            }
        })
    }
}

/// Does some of the member's work. A panic becomes a reason to stop, so the state that the panic
/// leaves behind is not used again.
pub(crate) fn catch_panic<T>(
    work: impl FnOnce() -> Result<T, StopReason>,
) -> Result<T, StopReason> {
    hosting::catch_panic(work, StopReason::Bug)
}
