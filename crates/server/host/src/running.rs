//! A running member: its jobs, and the order in which it stops.

use std::sync::Arc;

use budget::Memory;
use hosting::Ids;
use tokio::runtime::Handle as Runtime;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use crate::config::Config;
use crate::disks::{CompactionHashes, Defragmenter, Reads, Stores};
use crate::error::StopReason;
use crate::inbox::Recipients;
use crate::latest::Latest;
use crate::metrics_page::MetricsPage;
use crate::monitoring::Metrics;
use crate::peers::Peers;
use crate::queues::Queues;
use crate::requests::{Answers, Handover, Leases, MemberChanges, Registration, Requests};
use crate::shutdown::Shutdown;
use crate::threads::{SnapshotSender, Threads};
use crate::tokens::Tokens;
use crate::upkeep_tasks::UpkeepTasks;

/// Owns the jobs of a member. Dropping it without [`stop`](Self::stop) has the effect of killing
/// the process.
pub(crate) struct Running {
    pub(crate) config: Arc<Config>,
    pub(crate) ids: Arc<Ids>,
    pub(crate) latest: Arc<Latest>,
    pub(crate) memory: Memory,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) stores: Arc<Stores>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) handover: Arc<Handover>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) members: Arc<MemberChanges>,
    pub(crate) registration: Option<Arc<Registration>>,
    pub(crate) answers: Arc<Answers>,
    pub(crate) upkeep: Arc<UpkeepTasks>,
    pub(crate) defragmenter: Defragmenter,
    pub(crate) page: MetricsPage,
    /// The inbox delivers to them as long as they exist.
    pub(crate) _recipients: Arc<Recipients>,
    /// Is taken by the first call of `stop`.
    pub(crate) teardown: Mutex<Option<Teardown>>,
}

/// Everything that a member waits for or closes when it stops.
pub(crate) struct Teardown {
    pub(crate) latest: Arc<Latest>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) stores: Arc<Stores>,
    pub(crate) runtime: Runtime,
    pub(crate) snapshot_sender: Arc<SnapshotSender>,
    pub(crate) threads: Threads,
    pub(crate) upkeep_task: JoinHandle<()>,
    pub(crate) checkpoints_task: Option<JoinHandle<()>>,
}

impl Running {
    /// Stops the member, in this order: a leader transfers leadership; a member with a journal
    /// unregisters; the node accepts no more work; the log writes the entries that it was given;
    /// the state machine applies the entries that it was given; the engine is synced. After the
    /// last read has ended, the engine and the log are closed.
    pub(crate) async fn stop(&self) {
        // If several callers stop the member, all of them return after it has stopped.
        let mut teardown = self.teardown.lock().await;
        if self.registration.is_some() {
            self.shutdown.begin_leaving();
        }
        self.handover.before_stop().await;
        if let Some(registration) = &self.registration {
            registration.leave().await;
        }
        let Some(teardown) = teardown.take() else { return };
        // This is a task of its own, so that the member stops completely even if the caller drops
        // this future.
        drop(teardown.runtime.clone().spawn(teardown.run()).await);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shutdown.stop(StopReason::Requested);
    }
}

impl Teardown {
    async fn run(self) {
        let shutdown = Arc::clone(&self.shutdown);
        drop(self.runtime.spawn_blocking(move || self.threads.join(&self.queues, &shutdown)).await);
        // An earlier call would drop the work that the threads still had to do.
        self.shutdown.stop(StopReason::Requested);
        // Closing the engine waits for a running defragmentation, so this call ends it early.
        self.stores.with(|open| open.backend.close_soon());
        drop(self.upkeep_task.await);
        if let Some(task) = self.checkpoints_task {
            drop(task.await);
        }
        self.snapshot_sender.close().await;
        self.peers.released().await;
        self.reads.close().await;
        self.hashes.close().await;
        // On a thread for blocking calls, because closing may write files.
        let closed = self.runtime.spawn_blocking(move || {
            // Handles can outlive the member. The view in their published state would keep the
            // engine's files open.
            self.latest.publish(Arc::new(self.latest.published().closed()));
            self.peers.abort_snapshots();
            self.stores.close();
        });
        drop(closed.await);
    }
}
