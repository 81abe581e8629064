//! Drives a member's startup: executes the effects of the [`Lifecycle`] state machine until the
//! member can serve clients.
//!
//! The state machine makes all decisions, and [`lifecycle::start`] lists its steps. This module
//! only performs the I/O: [`StartupDriver::execute`] maps each effect to the function that does it.

mod autopilot_effects;
mod bootstrap_check;
mod corruption;
mod discovery;
mod early_peer_port;
mod errors;
mod etcd_conversion;
mod files;
mod initial_cluster;
mod journal;
mod older_peers;
mod recovery_effects;
mod repair;
mod running;

use std::sync::Arc;

use config::{Config, Error};
use futures_util::FutureExt;
use host::{Incident, MemberHandle};
use lifecycle::{Effect, Event, FailureCause, Lifecycle, RunOptions, StartRefusal, StopReason};
use listen::BoundSockets;
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::warn;
use units::Index;

use self::early_peer_port::EarlyPeerPort;
use self::etcd_conversion::InPlaceConversion;
use self::files::StartupStorage;
pub(crate) use self::running::RunningMember;
use crate::context::{MemberContext, run_blocking};
use crate::failure::{MemberExit, MemberFailure};
use crate::peer_client;
use crate::serving::{MemberServers, log_lines};

/// File I/O for one effect, which runs on a blocking thread.
type DiskWork = Box<dyn FnOnce(&mut StartupStorage, &MemberContext) -> Result<Event, Error> + Send>;

/// Executes startup effects, and holds the resources that they have opened so far.
struct StartupDriver<'a> {
    ctx: &'a Arc<MemberContext>,
    servers: &'a mut MemberServers,
    peer_port: EarlyPeerPort,
    conversion: Option<InPlaceConversion>,
    /// The configuration, with `initial_cluster` set to the members that discovery has found.
    discovered_config: Config,
    storage: Arc<Mutex<StartupStorage>>,
    running: Option<RunningMember>,
}

/// Starts a member, and returns once it may serve clients. Also returns the state machine, which
/// later handles the member's failure.
pub(crate) async fn run(
    ctx: &Arc<MemberContext>,
    peer_listeners: BoundSockets,
    servers: &mut MemberServers,
) -> Result<(RunningMember, Lifecycle), MemberExit> {
    let mut driver = StartupDriver {
        ctx,
        servers,
        peer_port: EarlyPeerPort::new(peer_listeners, &ctx.config),
        conversion: None,
        discovered_config: ctx.config.clone(),
        storage: Arc::default(),
        running: None,
    };
    let mut lifecycle = Lifecycle::new(ctx.start_flags());
    let mut event = Event::Done;
    let exit = loop {
        let result = match lifecycle.next(event) {
            Effect::Serve => return Ok((driver.running.expect("the member runs"), lifecycle)),
            Effect::Exit { refusal, next } => {
                let refusal = refusal.expect("`handle_failure` handles exits after a failure");
                break MemberExit { error: errors::from_refusal(refusal, ctx), next };
            }
            effect => {
                driver.servers.set_wait_reason(lifecycle.wait_reason());
                driver.execute(effect).await
            }
        };
        event = match result {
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
    if let Some(running) = driver.running.filter(|_| exit.next.needs_graceful_stop()) {
        running.handle.stop().await;
    }
    Err(exit)
}

/// Reports a failure to the state machine, and writes the files that the state machine requests for
/// the next start. Blocks on disk I/O.
pub(crate) fn handle_failure(
    lifecycle: &mut Lifecycle,
    ctx: &MemberContext,
    handle: Option<&MemberHandle>,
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
            Effect::WriteRepairMarker(marker) => {
                ctx.data.write_repair_marker(marker, &failure.message())
            }
            Effect::Save(record) => files::save_record(ctx, record),
            effect => unreachable!("{effect:?} does not follow a failure"),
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

impl StartupDriver<'_> {
    async fn execute(&mut self, effect: Effect) -> Result<Event, MemberFailure> {
        let ctx = self.ctx;
        let port = &mut self.peer_port;
        Ok(match effect {
            Effect::Pause(delay) => sleep(delay).map(done).await,

            // 1. Take over the directory.
            Effect::CheckLock => self.on_disk(|_, ctx| Ok(files::check_lock(ctx))).await?,
            Effect::LoadRecords => self.on_disk(|_, ctx| files::load_records(ctx)).await?,

            // 2. Ask the peers whether the member may start.
            Effect::QueryPeers(urls) => recovery_effects::query_peers(ctx, urls).await?,
            Effect::CheckQuorumLost => recovery_effects::check_quorum_lost(ctx).await,
            Effect::MeasureData(index) => {
                self.on_disk(move |_, ctx| Ok(files::measure_data(ctx, index))).await?
            }
            Effect::Save(record) => {
                self.write(|_, ctx| Ok(files::save_record(ctx, record)?)).await?
            }

            // 3. Open the data.
            Effect::Inspect => self.on_disk(|_, ctx| files::inspect(ctx)).await?,
            Effect::Repair => repair::run(ctx, port.take_sockets().await?).await.map(done)?,
            Effect::Open => self.on_disk(StartupStorage::open).await?,
            Effect::FindOlderPeer(cluster) => {
                let storage = Arc::clone(&self.storage);
                let read = move |ctx: &MemberContext| storage.lock().possibly_older_members(ctx);
                let members = run_blocking(ctx, read).await?;
                let older = older_peers::find(ctx, &members, Some(cluster)).await;
                older.map_or(Event::Done, Event::OlderPeerFound)
            }
            Effect::OpenEngine => self.on_disk(StartupStorage::open_engine).await?,
            Effect::AskSourceCluster(urls) => recovery_effects::ask_source_cluster(ctx, urls).await,
            Effect::BeginConversion => self.begin_conversion().await?,
            Effect::AnnounceStatus(status) => {
                port.announce_conversion(status, ctx.security.peers.as_ref()).map(done)?
            }
            Effect::Convert(peers) => self
                .conversion
                .take()
                .expect("it is in progress")
                .complete(peers)
                .await
                .map(done)?,
            Effect::OpenLocalCopy => self.on_disk(StartupStorage::open_local_copy).await?,
            Effect::ReadHead => journal::read_head(ctx).await?,
            Effect::CreateCluster => journal::create_cluster(ctx).await?,
            Effect::ResumeLocalCopy(id) => self.write(move |it, _| it.resume_copy(id)).await?,

            // 4. Without data: find the cluster.
            Effect::ResolveInitialCluster => self.resolve_initial_cluster().await?,
            Effect::FetchMembers(patience) => {
                let urls = initial_cluster::other_peer_urls(&self.discovered_config);
                Event::MembersListed(peer_client::list_members(&urls, patience, ctx.dialer()).await)
            }
            Effect::MatchMembers(membership) => {
                initial_cluster::match_members(&self.discovered_config, membership).await
            }
            Effect::Probe(members, cluster, patience) => {
                Event::Probed(peer_client::probe(members, cluster, patience, ctx.dialer()).await)
            }
            Effect::ProbeReleases(members, cluster, patience) => {
                let probe = peer_client::probe(members.clone(), cluster, patience, ctx.dialer());
                let (older, peers) = tokio::join!(older_peers::find(ctx, &members, cluster), probe);
                older.map_or(Event::Probed(peers), Event::OlderPeerFound)
            }
            Effect::ReadIdentity => {
                self.on_disk(|_, ctx| Ok(Event::IdentityRead(ctx.open_log()?.identity))).await?
            }
            Effect::RunDiscoveryRound(data) => autopilot_effects::discover(ctx, port, data).await?,
            Effect::RequestJoin(address) => autopilot_effects::request_join(ctx, &address).await,
            Effect::ListBackups => autopilot_effects::list_backups(&ctx.config).await,
            Effect::CheckChartMark => autopilot_effects::check_chart_mark(&ctx.config).await,
            Effect::GenerateIds(members) => autopilot_effects::generate_ids(ctx, port, members)?,
            Effect::Restore(members) => {
                autopilot_effects::restore(ctx, port, &members).await.map(done)?
            }
            Effect::SetAside(why) => self.write(move |it, ctx| it.set_aside(ctx, why)).await?,

            // 5. Without data: create it.
            Effect::MakeDirectory => {
                self.write(|_, ctx| Ok(ctx.data.create(&ctx.chosen.stores)?)).await?
            }
            Effect::CreateEngine => self.write(|it, ctx| it.engine(ctx).map(drop)).await?,
            Effect::EnableMixedMode(version) => {
                self.write(move |it, ctx| it.enable_mixed_mode(ctx, version)).await?
            }
            Effect::CreateLog(ids) => self.write(move |it, ctx| it.create_log(ctx, ids)).await?,
            Effect::Bootstrap(members) => self.write(move |it, _| it.bootstrap(&members)).await?,

            // 6. Run.
            Effect::Run(options) => self.run_member(options).await?,
            Effect::LogForce(commit) => self.log_force(commit),
            Effect::LogRepair => self.log_repair(),
            Effect::CheckData => corruption::check(self.handle()).await.map(done)?,
            Effect::ServePeers => self.serve_peers().map(done)?,
            Effect::StartMonitor(force) => self.running().start_monitor(ctx, force).map(done)?,
            Effect::AwaitJoining => self.running().await_joining().await?,
            Effect::StopAsRemoved => return Err(MemberFailure::Stopped(StopReason::Removed)),

            // 7. Serve.
            Effect::CompareWithEtcd => self.running().compare_with_etcd().await.map(done)?,
            Effect::CommitRepair => self.handle().record_repair().map(done).await,
            Effect::WritePlaceholder => etcd_conversion::write_placeholder(ctx).map(done).await,
            Effect::Serve | Effect::WriteRepairMarker(_) | Effect::Exit { .. } => {
                unreachable!("`run` and `handle_failure` execute {effect:?}")
            }
        })
    }

    async fn begin_conversion(&mut self) -> Result<Event, MemberFailure> {
        let (event, conversion) = InPlaceConversion::start(self.ctx)?.wait_for_members().await?;
        self.conversion = conversion;
        Ok(event)
    }

    async fn resolve_initial_cluster(&mut self) -> Result<Event, MemberFailure> {
        self.discovered_config = discovery::discover(self.ctx).await?;
        let initial = initial_cluster::initial_cluster(&self.discovered_config).await?;
        Ok(Event::InitialClusterResolved(initial))
    }

    async fn run_member(&mut self, options: RunOptions) -> Result<Event, MemberFailure> {
        let distrusts_peers = options.distrusts_peers;
        let storage = Arc::clone(&self.storage);
        let take = move |ctx: &MemberContext| storage.lock().take_for_run(ctx, &options);
        let storage = run_blocking(self.ctx, take).await?;
        let port = self.peer_port.take_sockets().await?;
        let running = RunningMember::start(self.ctx, storage, port, distrusts_peers).await?;
        Ok(Event::Running(self.running.insert(running).view()))
    }

    fn log_force(&mut self, previous_commit: Index) -> Event {
        log_lines::forced_new_cluster(self.handle(), previous_commit);
        Event::Done
    }

    fn log_repair(&mut self) -> Event {
        let handle = self.handle();
        let repaired = Incident::Repaired(handle.identity().node);
        handle
            .cluster()
            .record_incident(&repaired, "its data was lost, outdated or damaged at its start");
        Event::Done
    }

    fn serve_peers(&mut self) -> Result<(), MemberFailure> {
        let running = self.running.as_mut().expect("the member runs");
        running.serve_peers(self.ctx, self.servers)?;
        log_lines::serving_peers(&self.ctx.config, running.handle.identity().node);
        Ok(())
    }

    /// Runs file I/O that has a result.
    fn on_disk<F>(&mut self, work: F) -> impl Future<Output = Result<Event, Error>>
    where
        F: FnOnce(&mut StartupStorage, &MemberContext) -> Result<Event, Error> + Send + 'static,
    {
        run_on_disk(self.ctx, Arc::clone(&self.storage), Box::new(work))
    }

    /// Runs file I/O that reports [`Event::Done`].
    fn write<F>(&mut self, work: F) -> impl Future<Output = Result<Event, Error>>
    where
        F: FnOnce(&mut StartupStorage, &MemberContext) -> Result<(), Error> + Send + 'static,
    {
        self.on_disk(|storage, ctx| work(storage, ctx).map(|()| Event::Done))
    }

    fn running(&mut self) -> &mut RunningMember {
        self.running.as_mut().expect("the member runs")
    }

    fn handle(&mut self) -> &MemberHandle {
        &self.running().handle
    }
}

async fn run_on_disk(
    ctx: &Arc<MemberContext>,
    storage: Arc<Mutex<StartupStorage>>,
    work: DiskWork,
) -> Result<Event, Error> {
    run_blocking(ctx, move |ctx| work(&mut storage.lock(), ctx)).await
}

fn done((): ()) -> Event {
    Event::Done
}
