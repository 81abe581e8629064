//! The upkeep of the cluster: repairs, corruption checks, promotion of learners, and versions.

mod answers;
mod checks;
mod corruption;
mod promotion;
mod repair;
mod samples;
mod versions;

use std::sync::{Arc, Weak};

use state::Published;
use tokio::runtime::Handle as Runtime;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

pub(crate) use self::repair::{Loans, Repairs};
pub use self::repair::{Rescue, fit_log};
pub(crate) use self::samples::Sampling;
pub(crate) use self::versions::is_published;
use crate::config::Config;
use crate::disks::space::FreeSpace;
use crate::disks::{CompactionHashes, Reads, Replacement};
use crate::ids::Ids;
use crate::latest::Latest;
use crate::monitoring::Metrics;
use crate::peers::Peers;
use crate::queues::Queues;
use crate::requests::{Handover, Leases, MemberChanges, Requests};
use crate::shutdown::Shutdown;
use crate::threads::Marks;

/// The state of the upkeep, and the jobs that it uses.
pub(crate) struct Upkeep {
    pub(crate) config: Arc<Config>,
    pub(crate) ids: Arc<Ids>,
    pub(crate) latest: Arc<Latest>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) replacement: Arc<Replacement>,
    pub(crate) marks: Arc<Marks>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) handover: Arc<Handover>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) members: Arc<MemberChanges>,
    pub(crate) runtime: Runtime,
    pub(crate) repairs: Repairs,
    pub(crate) loans: Loans,
    pub(crate) sampling: Sampling,
    pub(crate) itself: Weak<Self>,
}

impl Upkeep {
    /// Starts the tasks. The returned one holds views of the engine until the member has stopped.
    pub(crate) fn start(
        self: &Arc<Self>,
        mut marks: mpsc::UnboundedReceiver<(u64, Published)>,
    ) -> JoinHandle<()> {
        self.shutdown.spawn(versions::publish(Arc::clone(self)));
        self.shutdown.spawn(checks::run(Arc::clone(self)));
        let upkeep = Arc::clone(self);
        self.shutdown.spawn(async move { versions::keep_version(&upkeep).await });
        let upkeep = Arc::clone(self);
        self.shutdown.spawn(async move {
            while let Some((repair, state)) = marks.recv().await {
                upkeep.lend(repair, &state);
            }
        })
    }
}
