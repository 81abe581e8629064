//! A running member: its subsystems, and the order in which they shut down.

use std::sync::Arc;

use budget::Memory;
use hosting::RequestIdGenerator;
use tokio::runtime::Handle as Runtime;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use crate::config::Config;
use crate::disks::{BlockingReads, CompactionHashes, Defragmenter, SharedStores};
use crate::error::StopReason;
use crate::inbox::InboxRecipients;
use crate::latest::LatestState;
use crate::metrics_collector::MetricsCollector;
use crate::monitoring::Metrics;
use crate::peers::PeerNetwork;
use crate::queues::WorkQueues;
use crate::requests::{
    LeadershipHandover, LocalRequests, MembershipChanges, PeerRpcService, RegistrationDriver,
};
use crate::shutdown::Shutdown;
use crate::threads::{MemberThreads, SnapshotSender};
use crate::tokens::SimpleTokens;
use crate::upkeep_tasks::UpkeepTasks;

/// Owns the subsystems of a member. Dropping it without [`stop`](Self::stop) has the same effect on
/// the member as killing the process.
pub(crate) struct MemberSubsystems {
    pub(crate) config: Arc<Config>,
    pub(crate) ids: Arc<RequestIdGenerator>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) memory: Memory,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) reads: Arc<BlockingReads>,
    pub(crate) tokens: Arc<SimpleTokens>,
    pub(crate) requests: Arc<LocalRequests>,
    pub(crate) handover: Arc<LeadershipHandover>,
    pub(crate) members: Arc<MembershipChanges>,
    pub(crate) registration: Option<Arc<RegistrationDriver>>,
    pub(crate) peer_rpc: Arc<PeerRpcService>,
    pub(crate) upkeep: Arc<UpkeepTasks>,
    pub(crate) defragmenter: Defragmenter,
    pub(crate) collector: MetricsCollector,
    /// Keeps the inbox's recipients alive. The inbox has only a weak reference to them, so it
    /// delivers messages for as long as this field exists.
    pub(crate) _recipients: Arc<InboxRecipients>,
    /// Taken by the first call of `stop`.
    pub(crate) teardown: Mutex<Option<Teardown>>,
}

/// Everything that a member waits for or closes when it stops.
pub(crate) struct Teardown {
    pub(crate) latest: Arc<LatestState>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) reads: Arc<BlockingReads>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) runtime: Runtime,
    pub(crate) snapshot_sender: Arc<SnapshotSender>,
    pub(crate) threads: MemberThreads,
    pub(crate) upkeep_task: JoinHandle<()>,
    pub(crate) checkpoints_task: Option<JoinHandle<()>>,
}

impl MemberSubsystems {
    /// Stops the member gracefully, in this order:
    ///
    /// 1. A leader transfers leadership.
    /// 2. A member with a journal removes itself from the member list.
    /// 3. The node stops accepting work.
    /// 4. The log writes its queued entries, and the state machine applies its queued entries.
    /// 5. The storage engine is synced.
    /// 6. After the last read has finished, the engine and the log are closed.
    pub(crate) async fn stop(&self) {
        // If several callers stop the member, all of them return after it has stopped.
        let mut teardown = self.teardown.lock().await;
        if self.registration.is_some() {
            self.shutdown.begin_leaving();
        }
        self.handover.transfer_before_stop().await;
        if let Some(registration) = &self.registration {
            registration.leave().await;
        }
        let Some(teardown) = teardown.take() else { return };
        // Run in a separate task, so that the member stops completely even if the caller drops this
        // future.
        drop(teardown.runtime.clone().spawn(teardown.run()).await);
    }
}

impl Drop for MemberSubsystems {
    fn drop(&mut self) {
        self.shutdown.stop(StopReason::Requested);
    }
}

impl Teardown {
    async fn run(self) {
        let shutdown = Arc::clone(&self.shutdown);
        drop(self.runtime.spawn_blocking(move || self.threads.join(&self.queues, &shutdown)).await);
        // Call this only after the threads have exited, because it drops all queued work.
        self.shutdown.stop(StopReason::Requested);
        // Closing the engine waits for a running defragmentation, so tell the engine to cut it
        // short.
        self.stores.with(|open| open.backend.close_soon());
        drop(self.upkeep_task.await);
        if let Some(task) = self.checkpoints_task {
            drop(task.await);
        }
        self.snapshot_sender.close().await;
        self.peers.wait_for_transport_drop().await;
        self.reads.close().await;
        self.hashes.close().await;
        // Use a blocking thread, because closing may write files.
        let closed = self.runtime.spawn_blocking(move || {
            // A `MemberHandle` can outlive the member, and its published state would keep the
            // engine's files open. Replace that state with one that does not refer to the engine.
            self.latest.publish(Arc::new(self.latest.published().closed()));
            self.peers.abort_snapshots();
            self.stores.close();
        });
        drop(closed.await);
    }
}
