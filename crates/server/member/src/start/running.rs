//! The last phase of startup: the node's threads are running, but the member does not serve clients
//! yet.

use std::sync::Arc;
use std::time::Duration;

use api::Api;
use datadir::DataDirLock;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use host::MemberHandle;
use lifecycle::bootstrap_check::BootstrapCheck;
use lifecycle::force::ForceTiming;
use lifecycle::timeline_monitor::{MonitorConfig, TimelineMonitor};
use lifecycle::{Event, MemberView};
use listen::{BoundSockets, ConnectionThreads};
use parking_lot::Mutex;
use tokio::runtime::Handle as Runtime;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::bootstrap_check;
use crate::autopilot_tasks::AutopilotTasks;
use crate::context::{MemberContext, OpenedStorage, PeerServices, run_blocking};
use crate::failure::MemberFailure;
use crate::peer_trust;
use crate::serving::{MemberServers, start_peer_thread};
use crate::timelines::{self, MonitorTask};

/// The delay before a joining member retries a linearizable read. On a member with a full disk, the
/// read fails immediately.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How often a member that has not joined yet updates its wait reason.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);

/// A member whose threads are running. Dropping it aborts its background tasks.
pub(crate) struct RunningMember {
    pub(crate) handle: MemberHandle,
    /// Set once the member serves its peers.
    pub(crate) api: Option<Api>,
    pub(crate) autopilot_tasks: AutopilotTasks,
    /// The runtime of the peer connections. The periodic linearizable reads run on it, so that
    /// their timers and responses wake no other thread.
    pub(crate) peer_runtime: Runtime,
    tasks: JoinSet<()>,
    /// State that only startup uses. The mutex is there only to make the member `Sync`.
    pending: Mutex<PendingStartup>,
    _data_dir_lock: Option<DataDirLock>,
}

/// The state that a running member needs until it has finished starting.
struct PendingStartup {
    /// Whether the node drops messages from established peers until
    /// [`lifecycle::bootstrap_check`] has verified that this member was not wiped.
    distrusts_peers: bool,
    /// The inputs of the peer server, until it is started.
    peer_port: Option<(BoundSockets, PeerServices, ConnectionThreads)>,
    /// The future that completes when the member has joined. It is kept across polls, because a
    /// read can take longer than [`OBSERVE_INTERVAL`].
    joining: Option<BoxFuture<'static, Result<(), host::Error>>>,
}

impl RunningMember {
    /// Starts the member's threads and its transport.
    pub(super) async fn start(
        ctx: &Arc<MemberContext>,
        storage: OpenedStorage,
        mut port: BoundSockets,
        distrusts_peers: bool,
    ) -> Result<Self, MemberFailure> {
        let (workers, peer_io) = start_peer_thread(&mut port)?;
        let peer_runtime = peer_io.runtime.clone();
        match run_blocking(ctx, move |ctx| ctx.start(storage, peer_io, distrusts_peers)).await {
            Ok((handle, peer_services)) => {
                let peer_port = Some((port, peer_services, workers));
                let pending =
                    Mutex::new(PendingStartup { distrusts_peers, peer_port, joining: None });
                let autopilot_tasks = AutopilotTasks::new(&handle, ctx);
                Ok(Self {
                    handle,
                    api: None,
                    autopilot_tasks,
                    peer_runtime,
                    tasks: JoinSet::new(),
                    pending,
                    _data_dir_lock: ctx.data.lock(),
                })
            }
            Err(failure) => {
                // Stop the peer thread, so that the transport's sockets on it are closed when this
                // returns.
                workers.shutdown().await;
                Err(failure)
            }
        }
    }

    pub(super) fn view(&self) -> Box<MemberView> {
        timelines::member_view(&self.handle)
    }

    pub(super) fn serve_peers(
        &mut self,
        ctx: &Arc<MemberContext>,
        servers: &mut MemberServers,
    ) -> Result<(), MemberFailure> {
        // From here on, peers can ask which restores and forced starts this member has recorded, so
        // load those records first.
        self.autopilot_tasks.pilot.set_forks(ctx.recovery_files().timeline()?.forks);
        let pending = self.pending.get_mut();
        let port = pending.peer_port.take().expect("the peers are served once");
        self.api = Some(servers.start_api_and_serve_peers(
            (&self.handle, &self.autopilot_tasks, &self.peer_runtime),
            port,
            ctx,
        )?);
        self.tasks.spawn(peer_trust::approve_closes(Arc::clone(ctx), self.handle.clone()));
        if let Some(check) = BootstrapCheck::new(ctx.start_flags(), pending.distrusts_peers) {
            self.tasks.spawn(bootstrap_check::run(check, Arc::clone(ctx), self.handle.clone()));
        }
        Ok(())
    }

    /// Spawns the timeline monitor, which detects when a restore or `--force-new-cluster` on
    /// another machine has replaced this member's cluster.
    pub(super) fn start_monitor(
        &mut self,
        ctx: &Arc<MemberContext>,
        force: ForceTiming,
    ) -> Result<(), MemberFailure> {
        let config = MonitorConfig {
            election_timeout: ctx.config.raft.election_timeout,
            has_autopilot: ctx.config.autopilot.is_on,
            restore_sites: timelines::restore_scope(&ctx.config),
            force,
        };
        let task = MonitorTask {
            ctx: Arc::clone(ctx),
            handle: self.handle.clone(),
            pilot: self.autopilot_tasks.pilot.clone(),
            removal_claims: ctx.removal_claims.clone().expect("the member has no journal"),
        };
        self.tasks.spawn(task.run(TimelineMonitor::new(config, ctx.recovery_files().timeline()?)));
        Ok(())
    }

    /// Waits briefly for the member to join its cluster, and reports its current state.
    pub(super) async fn await_joining(&mut self) -> Result<Event, MemberFailure> {
        let handle = &self.handle;
        let slot = &mut self.pending.get_mut().joining;
        let joining = slot.get_or_insert_with(|| wait_until_joined(handle.clone()).boxed());
        let has_joined = match timeout(OBSERVE_INTERVAL, joining).await {
            Ok(Ok(())) => slot.take().is_some(),
            Ok(Err(_)) => return Err(MemberFailure::Stopped(handle.stopped().await)),
            Err(_) => false,
        };
        let view = *self.view();
        // Use a timeout, so that the wait reason is still updated while the node is blocked on disk
        // I/O.
        let status =
            timeout(OBSERVE_INTERVAL, self.handle.status()).await.ok().and_then(Result::ok);
        let last = status.map_or(view.last, |status| status.consensus.last);
        Ok(Event::Observed(Box::new(MemberView { has_joined, last, ..view })))
    }

    /// Runs the initial corruption check of a mixed cluster, which has both etcd and etcdd members.
    pub(super) async fn compare_with_etcd(&self) -> Result<(), MemberFailure> {
        match self.handle.cluster().compare_with_etcd().await {
            Ok(()) => Ok(()),
            Err(_) => Err(MemberFailure::Stopped(self.handle.stopped().await)),
        }
    }
}

/// Waits until the member has published itself to the cluster, and has applied all committed
/// entries. Fails if the member stops first.
async fn wait_until_joined(handle: MemberHandle) -> Result<(), host::Error> {
    handle.ready().await?;
    loop {
        // A restarted member can be ready without a leader. A linearizable read confirms that there
        // is one, and that this member has caught up.
        match handle.keyspace().linearize().await {
            done @ (Ok(()) | Err(host::Error::Stopped)) => return done,
            Err(_) => sleep(JOIN_RETRY_DELAY).await,
        }
    }
}
