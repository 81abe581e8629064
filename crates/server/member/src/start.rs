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

use std::sync::Arc;

use config::{ClusterState, Config, Error};
use host::{Handle, Incident};
use lifecycle::fencing::TimelineRecord;
use lifecycle::{
    Effect, Ending, Event, ExitAction, FailureCause, Lifecycle, RepairNote, StartRefusal,
    StopReason,
};
use listen::BoundSockets;
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::warn;

use self::early_peer_port::EarlyPeerPort;
use self::etcd_conversion::InPlaceConversion;
use self::files::StartupStorage;
pub(crate) use self::running::RunningMember;
use crate::failure::{MemberExit, MemberFailure};
use crate::peer_client::{self, ProbeScope};
use crate::plan::{MemberPlan, run_blocking};
use crate::serving::{MemberServers, log_lines};

/// The error for a member with `--machine-dir` that finds an etcd data directory. etcd does not
/// maintain the registry (the autopilot's replicated state, including certificate revocations), so
/// a conversion would lose it.
const REGISTRY_LOST_ERROR: &str = "the data directory was written by etcd or its etcdutl, so \
     revoked certificates would be valid again; restore the snapshot with etcdd's etcdutl";

/// Executes startup effects, and holds the resources that they have opened so far.
struct StartupDriver<'a> {
    plan: &'a Arc<MemberPlan>,
    servers: &'a mut MemberServers,
    peer_port: EarlyPeerPort,
    conversion: Option<InPlaceConversion>,
    /// The configuration, with `initial_cluster` set to the members that discovery has found.
    discovered: Config,
    files: Arc<Mutex<StartupStorage>>,
    is_repaired: bool,
    running: Option<RunningMember>,
}

/// Starts a member, and returns once it may serve clients. Also returns the state machine, which
/// later handles the member's failure.
pub(crate) async fn run(
    plan: &Arc<MemberPlan>,
    peer_listeners: BoundSockets,
    servers: &mut MemberServers,
) -> Result<(RunningMember, Lifecycle), MemberExit> {
    let mut driver = StartupDriver {
        plan,
        servers,
        peer_port: EarlyPeerPort::new(peer_listeners, &plan.config),
        conversion: None,
        discovered: plan.config.clone(),
        files: Arc::default(),
        is_repaired: false,
        running: None,
    };
    let facts = run_blocking(plan, recovery_effects::load_facts).await?;
    let (mut lifecycle, mut event) =
        (Lifecycle::new(plan.flags()).with_recovery(facts), Event::Done);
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
                break MemberExit { error: errors::from_refusal(refusal, plan), next };
            }
            _ => driver.servers.set_wait_reason(lifecycle.wait_reason()),
        }
        event = match driver.execute(effect).await {
            Ok(event) => event,
            Err(failure) => {
                let handle = driver.running.as_ref().map(|running| &running.handle);
                break handle_failure(&mut lifecycle, plan, handle, failure);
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
    plan: &MemberPlan,
    handle: Option<&Handle>,
    failure: MemberFailure,
) -> MemberExit {
    let mut event = Event::Failed(failure.cause());
    loop {
        let written = match lifecycle.next(event) {
            Effect::Exit { refusal: Some(StartRefusal::Fenced(fence)), next } => {
                let error = Error::Ended(Ending::Unfit(errors::fenced_message(&fence, plan)));
                return MemberExit { error, next };
            }
            Effect::Exit { next, .. } => {
                return MemberExit { error: errors::from_failure(failure, plan), next };
            }
            Effect::MeasureData(index) => {
                let extent = handle.and_then(|handle| handle.data_extent(index));
                event = Event::DataMeasured(extent.and_then(files::extent_or_warn));
                continue;
            }
            Effect::WriteNote(note) => write_repair_note(plan, note, &failure),
            effect => recovery_effects::save_record(plan, effect),
        };
        event = match written {
            Ok(()) => Event::Done,
            Err(error) => {
                warn!("error" = %error, "failed to prepare the next start");
                Event::Failed(FailureCause::Other)
            }
        };
    }
}

/// Writes a repair note: a file from which the next start reads why the member has failed.
fn write_repair_note(
    plan: &MemberPlan,
    note: RepairNote,
    failure: &MemberFailure,
) -> Result<(), datadir::Error> {
    // A wiped member may have bootstrapped a new timeline (cluster history). That timeline has no
    // data worth keeping. Clear its record, so that a repair can copy the data from peers on the
    // real timeline.
    if matches!(
        failure,
        MemberFailure::Stopped(StopReason::Emptied { .. } | StopReason::NotRestored(_))
    ) {
        plan.recovery_files().set_timeline(&TimelineRecord::default())?;
    }
    plan.data.write_repair_note(note, &failure.message())
}

impl StartupDriver<'_> {
    async fn execute(&mut self, effect: Effect) -> Result<Event, MemberFailure> {
        let plan = self.plan;
        match effect {
            Effect::Pause(delay) => sleep(delay).await,
            Effect::Probe(members, cluster) => {
                let expected = cluster.map_or_else(|| ProbeScope::one_of(&members), ProbeScope::Id);
                return Ok(Event::Probed(
                    peer_client::probe_members(members, &expected, &plan.dialer()).await,
                ));
            }
            Effect::ProbeToJoin(members, cluster) => {
                let found =
                    peer_client::probe_members_to_join(members, cluster, plan.dialer()).await;
                return Ok(Event::Probed(found));
            }
            Effect::FindTimelines(urls) => {
                return Ok(recovery_effects::find_timelines(plan, urls).await?);
            }
            Effect::CheckQuorumLost => return Ok(recovery_effects::check_quorum_lost(plan).await),
            Effect::LogForce(former_commit) => {
                log_lines::forced(&self.running().handle, former_commit)
            }
            Effect::StartMonitor(force) => self.running().start_monitor(plan, force)?,
            Effect::BeginConversion => return self.begin_conversion().await,
            Effect::AnnounceStatus(status) => {
                self.peer_port.announce_conversion(status, plan.security.peers.as_ref())?;
            }
            Effect::Convert(others) => {
                self.conversion.take().expect("it is in progress").complete(others).await?;
            }
            Effect::Repair => {
                repair::run(plan, self.peer_port.take().await?).await?;
                self.is_repaired = true;
            }
            Effect::RunDiscoveryRound(_)
            | Effect::RequestJoin(_)
            | Effect::ListBackups
            | Effect::GenerateIds(_)
            | Effect::Restore(_) => {
                return Ok(autopilot_effects::execute(plan, &mut self.peer_port, effect).await?);
            }
            Effect::ResolveInitialCluster => return self.discover().await,
            Effect::FetchMembers => return Ok(self.fetch_members().await),
            Effect::MatchMembers(known) => {
                return Ok(bootstrap::match_members(&self.discovered, known).await);
            }
            Effect::ReadHead => return Ok(journal::read_head(plan).await?),
            Effect::CreateCluster => return Ok(journal::create_cluster(plan).await?),
            Effect::Run { peers, is_restarted, ignores_peers, forces_cluster: forces } => {
                let take = move |files: &mut StartupStorage, plan: &MemberPlan| {
                    files.take_for_run(plan, &peers, is_restarted, forces)
                };
                let (storage, port) = (self.with_files(take).await?, self.peer_port.take().await?);
                return Ok(self
                    .set_running(RunningMember::start(plan, storage, port, ignores_peers).await?));
            }
            Effect::StopAsRemoved => return Err(MemberFailure::Stopped(StopReason::Removed)),
            Effect::WritePlaceholder => etcd_conversion::write_placeholder(plan).await,
            Effect::CheckData => corruption::check(&self.running().handle).await?,
            Effect::ServePeers => self.serve_peers()?,
            Effect::AwaitJoining => return self.running().await_joining().await,
            Effect::CompareWithEtcd => self.running().compare_with_etcd().await?,
            effect => {
                return Ok(self.with_files(|files, plan| files.execute(plan, effect)).await?);
            }
        }
        Ok(Event::Done)
    }

    async fn begin_conversion(&mut self) -> Result<Event, MemberFailure> {
        if self.plan.config.cluster.autopilot.machine_dir.is_some() {
            return Err(Error::Bootstrap(REGISTRY_LOST_ERROR.into()).into());
        }
        let (event, conversion) = InPlaceConversion::start(self.plan)?.wait_for_members().await?;
        self.conversion = conversion;
        Ok(event)
    }

    async fn discover(&mut self) -> Result<Event, MemberFailure> {
        self.discovered = discovery::discover(self.plan).await?;
        Ok(Event::InitialClusterResolved(bootstrap::initial_cluster(&self.discovered).await?))
    }

    /// Fetches the member list from a peer. A bootstrap member does not wait for slow peers,
    /// because it can start without the list.
    async fn fetch_members(&mut self) -> Event {
        let (urls, reach) = (bootstrap::other_peer_urls(&self.discovered), self.plan.dialer());
        Event::MembersListed(match self.plan.config.initial_cluster_state {
            ClusterState::Existing => peer_client::fetch_membership_to_join(&urls, reach).await,
            ClusterState::New => peer_client::fetch_membership(&urls, &reach).await,
        })
    }

    fn serve_peers(&mut self) -> Result<(), MemberFailure> {
        let running = self.running.as_mut().expect("the member runs");
        running.serve_peers(self.plan, self.servers)?;
        log_lines::serving_peers(&self.plan.config, running.handle.identity().node);
        Ok(())
    }

    async fn with_files<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut StartupStorage, &MemberPlan) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let files = Arc::clone(&self.files);
        run_blocking(self.plan, move |plan| work(&mut files.lock(), plan)).await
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
