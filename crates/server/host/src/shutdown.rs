//! Stops a member immediately, from any thread.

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

/// How long a removed member keeps running, so that its last messages are sent. Same as in etcd.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Records whether and why the member has stopped, and cancels its work when it does.
pub(crate) struct Shutdown {
    reason: watch::Sender<Option<StopReason>>,
    queues: Arc<WorkQueues>,
    peers: Arc<PeerNetwork>,
    runtime: Runtime,
    /// The interruptible sleep of the thread that syncs the engine.
    pub(crate) sync_sleeper: Sleeper,
    /// The interruptible sleep of the thread that checks disk space.
    pub(crate) space_sleeper: Sleeper,
    /// Whether the member is removing itself from the cluster. A member with a journal does that
    /// during a graceful stop.
    is_leaving: AtomicBool,
    /// Notified when a leaving member learns that its removal is complete.
    pub(crate) removal_confirmed: Notify,
}

impl Shutdown {
    pub(crate) fn new(queues: Arc<WorkQueues>, peers: Arc<PeerNetwork>, runtime: Runtime) -> Self {
        let (reason, sync_sleeper, space_sleeper, is_leaving, removal_confirmed) =
            Default::default();
        Self {
            reason,
            queues,
            peers,
            runtime,
            sync_sleeper,
            space_sleeper,
            is_leaving,
            removal_confirmed,
        }
    }

    /// Marks the member as leaving, so that its own removal does not abort the graceful stop.
    pub(crate) fn begin_leaving(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Stops the member, unless it has already stopped. Queued work is dropped, and pending
    /// requests fail.
    pub(crate) fn stop(&self, reason: StopReason) {
        // Set the reason first, because the engine sync thread reads it as it exits. It must not
        // sync an engine that has failed.
        self.reason.send_if_modified(|current| {
            let is_first = current.is_none();
            current.get_or_insert(reason);
            is_first
        });
        self.queues.abort();
        self.sync_sleeper.close();
        self.space_sleeper.close();
        self.peers.disconnect();
    }

    /// Stops the member because of a fatal error, such as a disk failure. Returns the error for the
    /// request that encountered it.
    pub(crate) fn fail(&self, fault: impl Into<StopReason>) -> Error {
        self.stop(fault.into());
        Error::Stopped
    }

    /// Handles a task that did not complete, and returns the error for its request. If the task
    /// panicked, this stops the member. Otherwise the task was cancelled because the runtime is
    /// shutting down, which stops the member anyway.
    pub(crate) fn on_join_error(&self, error: JoinError) -> Error {
        error
            .try_into_panic()
            .map_or(Error::Stopped, |panic| self.fail(StopReason::Bug(panic_message(&*panic))))
    }

    /// Stops the member after a grace period, because it was removed from the cluster.
    pub(crate) fn stop_removed(self: &Arc<Self>) {
        if self.is_leaving.load(Ordering::Relaxed) {
            return self.removal_confirmed.notify_one();
        }
        let shutdown = Arc::clone(self);
        self.spawn(async move {
            sleep(REMOVAL_GRACE_PERIOD).await;
            shutdown.stop(StopReason::Removed);
        });
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.reason.borrow().is_some()
    }

    /// Subscribes to the stop reason. Unlike `Shutdown` itself, the receiver keeps no subsystem
    /// alive.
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

    /// Runs `work`. Returns `None` if the member stops first.
    pub(crate) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = work => Some(result),
            _ = self.stopped() => None,
        }
    }

    /// Spawns a task that is cancelled when the member stops.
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

/// Runs `work`, and turns a panic into a stop reason. The member then stops, so the state that the
/// panic leaves behind is never used.
pub(crate) fn catch_panic<T>(
    work: impl FnOnce() -> Result<T, StopReason>,
) -> Result<T, StopReason> {
    hosting::catch_panic(work, StopReason::Bug)
}
