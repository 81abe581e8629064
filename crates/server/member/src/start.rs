//! Drives a member's startup: executes the effects of the [`Lifecycle`] state machine until the
//! member can serve clients.
//!
//! The state machine makes all decisions, which [`lifecycle::start`] lists in a table. This module
//! and its submodules only perform the I/O.

mod autopilot_effects;
mod bootstrap;
mod bootstrap_check;
mod corruption;
mod discovery;
mod early_peer_port;
mod errors;
mod etcd_conversion;
mod files;
mod journal;
mod recovery_effects;
mod repair;
mod running;
mod takeover;

use std::sync::Arc;

use config::{ClusterState, Config, Error};
use host::{Handle, Incident};
use lifecycle::fencing::TimelineRecord;
use lifecycle::{
    Effect, Event, ExitAction, FailureCause, Lifecycle, RepairMarker, StartRefusal, StopReason,
};
use listen::BoundSockets;
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::warn;

use self::early_peer_port::EarlyPeerPort;
use self::etcd_conversion::InPlaceConversion;
pub(crate) use self::etcd_conversion::write_placeholder;
use self::files::StartupStorage;
use self::recovery_effects::{ask_source_cluster, check_quorum_lost, find_timelines};
pub(crate) use self::running::RunningMember;
use crate::context::{MemberContext, run_blocking};
use crate::failure::{MemberExit, MemberFailure};
use crate::peer_client::{self, ProbedCluster};
use crate::serving::{MemberServers, log_lines};

/// The error for a member with `--machine-dir` that finds an etcd data directory. etcd does not
/// maintain the registry (the autopilot's replicated state, including certificate revocations), so
/// a conversion would lose it.
const REGISTRY_LOST_ERROR: &str = "the data directory was written by etcd or its etcdutl, so \
     revoked certificates would be valid again; restore the snapshot with etcdd's etcdutl";

/// Executes startup effects, and holds the resources that they have opened so far.
struct StartupDriver<'a> {
    ctx: &'a Arc<MemberContext>,
    servers: &'a mut MemberServers,
    peer_port: EarlyPeerPort,
    conversion: Option<InPlaceConversion>,
    /// The configuration, with `initial_cluster` set to the members that discovery has found.
    discovered_config: Config,
    storage: Arc<Mutex<StartupStorage>>,
    is_repaired: bool,
    running: Option<RunningMember>,
}

/// Starts a member, and returns once it may serve clients. Also returns the state machine, which
/// later handles the member's failure.
pub(crate) async fn run(
    ctx: &Arc<MemberContext>,
    peer_listeners: BoundSockets,
    servers: &mut MemberServers,
) -> Result<(RunningMember, Lifecycle), MemberExit> {
    takeover::run(ctx).await?;
    let mut driver = StartupDriver {
        ctx,
        servers,
        peer_port: EarlyPeerPort::new(peer_listeners, &ctx.config),
        conversion: None,
        discovered_config: ctx.config.clone(),
        storage: Arc::default(),
        is_repaired: false,
        running: None,
    };
    let recovery_inputs = run_blocking(ctx, recovery_effects::load_recovery_inputs).await?;
    let (mut lifecycle, mut event) =
        (Lifecycle::new(ctx.start_flags()).with_recovery(recovery_inputs), Event::Done);
    let exit = loop {
        let effect = lifecycle.next(event);
        match effect {
            Effect::Serve => {
                let running = driver.running.expect("the member runs");
                if driver.is_repaired {
                    Box::pin(running.handle.record_repair()).await;
                }
                return Ok((running, lifecycle));
            }
            Effect::Exit { refusal, next } => {
                let refusal = refusal.expect("`handle_failure` handles exits after a failure");
                break MemberExit { error: errors::from_refusal(refusal, ctx), next };
            }
            _ => driver.servers.set_wait_reason(lifecycle.wait_reason()),
        }
        event = match driver.execute(effect).await {
            Ok(event) => event,
            Err(failure) => {
                let handle = driver.running.as_ref().map(|running| &running.handle);
                break handle_failure(&mut lifecycle, ctx, handle, failure);
            }
        };
    };
    driver.peer_port.close().await;
    if let Some(conversion) = driver.conversion.take() {
        conversion.cancel().await;
    }
    if let Some(running) = &driver.running
        && matches!(exit.next, ExitAction::Rejoin | ExitAction::SyncAndFail | ExitAction::Force)
    {
        // Stopping releases the locks for the next start. It also syncs the engine, which is the
        // only durable state of a member with `--consensus=journal`.
        running.handle.stop().await;
    }
    Err(exit)
}

/// Reports a failure to the state machine, and writes the files that the state machine requests for
/// the next start. Blocks on disk I/O.
pub(crate) fn handle_failure(
    lifecycle: &mut Lifecycle,
    ctx: &MemberContext,
    handle: Option<&Handle>,
    failure: MemberFailure,
) -> MemberExit {
    let mut event = Event::Failed(failure.cause());
    loop {
        let write_result = match lifecycle.next(event) {
            Effect::Exit { refusal: Some(StartRefusal::Fenced(fence)), next } => {
                let error = Error::Ended(StopReason::Unfit(errors::fenced_message(&fence, ctx)));
                return MemberExit { error, next };
            }
            Effect::Exit { next, .. } => {
                return MemberExit { error: errors::from_failure(failure, ctx), next };
            }
            Effect::MeasureData(index) => {
                let extent = handle.and_then(|handle| handle.data_extent(index));
                event = Event::DataMeasured(extent.and_then(files::extent_or_warn));
                continue;
            }
            Effect::WriteNote(note) => write_repair_note(ctx, note, &failure),
            effect => recovery_effects::save_record(ctx, effect),
        };
        event = match write_result {
            Ok(()) => Event::Done,
            Err(error) => {
                warn!("error" = %error, "failed to prepare the next start");
                Event::Failed(FailureCause::Other)
            }
        };
    }
}

/// Writes a repair marker: a file from which the next start reads why the member has failed.
fn write_repair_note(
    ctx: &MemberContext,
    note: RepairMarker,
    failure: &MemberFailure,
) -> Result<(), datadir::Error> {
    // A wiped member may have bootstrapped a new timeline (cluster history). That timeline has no
    // data worth keeping. Clear its record, so that a repair can copy the data from peers on the
    // real timeline.
    if matches!(
        failure,
        MemberFailure::Stopped(StopReason::Emptied { .. } | StopReason::NotRestored(_))
    ) {
        ctx.recovery_files().set_timeline(&TimelineRecord::default())?;
    }
    ctx.data.write_repair_marker(note, &failure.message())
}

impl StartupDriver<'_> {
    async fn execute(&mut self, effect: Effect) -> Result<Event, MemberFailure> {
        let ctx = self.ctx;
        match effect {
            Effect::Pause(delay) => sleep(delay).await,
            Effect::Probe(members, cluster) => {
                let expected = cluster
                    .map_or_else(|| ProbedCluster::with_any_member(&members), ProbedCluster::Id);
                return Ok(Event::Probed(
                    peer_client::probe_members(members, &expected, &ctx.dialer()).await,
                ));
            }
            Effect::ProbeToJoin(members, cluster) => {
                let probed =
                    peer_client::probe_members_to_join(members, cluster, ctx.dialer()).await;
                return Ok(Event::Probed(probed));
            }
            Effect::FindTimelines(urls) => return Ok(find_timelines(ctx, urls).await?),
            Effect::AskSourceCluster(urls) => return Ok(ask_source_cluster(ctx, urls).await),
            Effect::CheckQuorumLost => return Ok(check_quorum_lost(ctx).await),
            Effect::LogForce(old_commit) => {
                log_lines::forced_new_cluster(&self.running().handle, old_commit)
            }
            Effect::StartMonitor(force) => self.running().start_monitor(ctx, force)?,
            Effect::BeginConversion => return self.begin_conversion().await,
            Effect::AnnounceStatus(status) => {
                self.peer_port.announce_conversion(status, ctx.security.peers.as_ref())?;
            }
            Effect::Convert(decision) => {
                self.conversion.take().expect("it is in progress").complete(decision).await?;
            }
            Effect::Repair => {
                repair::run(ctx, self.peer_port.take_sockets().await?).await?;
                self.is_repaired = true;
            }
            Effect::RunDiscoveryRound(_)
            | Effect::RequestJoin(_)
            | Effect::ListBackups
            | Effect::GenerateIds(_)
            | Effect::Restore(_) => {
                return Ok(autopilot_effects::execute(ctx, &mut self.peer_port, effect).await?);
            }
            Effect::ResolveInitialCluster => return self.discover().await,
            Effect::FetchMembers => return Ok(self.fetch_members().await),
            Effect::MatchMembers(membership) => {
                return Ok(bootstrap::match_members(&self.discovered_config, membership).await);
            }
            Effect::ReadHead => return Ok(journal::read_head(ctx).await?),
            Effect::CreateCluster => return Ok(journal::create_cluster(ctx).await?),
            Effect::Run { peers, is_restarted, ignores_peers, forces_cluster: force } => {
                let take = move |storage: &mut StartupStorage, ctx: &MemberContext| {
                    storage.take_for_run(ctx, &peers, is_restarted, force)
                };
                let (storage, port) =
                    (self.with_storage(take).await?, self.peer_port.take_sockets().await?);
                return Ok(self
                    .set_running(RunningMember::start(ctx, storage, port, ignores_peers).await?));
            }
            Effect::StopAsRemoved => return Err(MemberFailure::Stopped(StopReason::Removed)),
            Effect::WritePlaceholder => write_placeholder(ctx).await,
            Effect::CheckData => corruption::check(&self.running().handle).await?,
            Effect::ServePeers => self.serve_peers()?,
            Effect::AwaitJoining => return self.running().await_joining().await,
            Effect::CompareWithEtcd => self.running().compare_with_etcd().await?,
            effect => {
                return Ok(self.with_storage(|storage, ctx| storage.execute(ctx, effect)).await?);
            }
        }
        Ok(Event::Done)
    }

    async fn begin_conversion(&mut self) -> Result<Event, MemberFailure> {
        if self.ctx.config.cluster.autopilot.machine_dir.is_some() {
            return Err(Error::Bootstrap(REGISTRY_LOST_ERROR.into()).into());
        }
        let (event, conversion) = InPlaceConversion::start(self.ctx)?.wait_for_members().await?;
        self.conversion = conversion;
        Ok(event)
    }

    async fn discover(&mut self) -> Result<Event, MemberFailure> {
        self.discovered_config = discovery::discover(self.ctx).await?;
        Ok(Event::InitialClusterResolved(
            bootstrap::initial_cluster(&self.discovered_config).await?,
        ))
    }

    /// Fetches the member list from a peer. A bootstrap member does not wait for slow peers,
    /// because it can start without the list.
    async fn fetch_members(&mut self) -> Event {
        let (urls, dialer) =
            (bootstrap::other_peer_urls(&self.discovered_config), self.ctx.dialer());
        Event::MembersListed(match self.ctx.config.initial_cluster_state {
            ClusterState::Existing => peer_client::fetch_membership_to_join(&urls, dialer).await,
            ClusterState::New => peer_client::fetch_membership(&urls, &dialer).await,
        })
    }

    fn serve_peers(&mut self) -> Result<(), MemberFailure> {
        let running = self.running.as_mut().expect("the member runs");
        running.serve_peers(self.ctx, self.servers)?;
        log_lines::serving_peers(&self.ctx.config, running.handle.identity().node);
        Ok(())
    }

    async fn with_storage<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut StartupStorage, &MemberContext) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let storage = Arc::clone(&self.storage);
        run_blocking(self.ctx, move |ctx| work(&mut storage.lock(), ctx)).await
    }

    fn set_running(&mut self, running: RunningMember) -> Event {
        if self.is_repaired {
            let repaired = Incident::Repaired(running.handle.identity().node);
            running
                .handle
                .record_incident(&repaired, "its data was lost, outdated or damaged at its start");
        }
        Event::Running(self.running.insert(running).view())
    }

    fn running(&mut self) -> &mut RunningMember {
        self.running.as_mut().expect("the member runs")
    }
}
