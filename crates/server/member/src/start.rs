//! Carries out the effects of a [`Lifecycle`], up to the moment at which the member serves clients.
//! That machine makes all decisions; its module `start` has a table of them.

mod adoption;
mod autopilot_effects;
mod bootstrap;
mod bootstrap_check;
mod corruption;
mod discovery;
mod early_peer_port;
mod files;
mod journal;
mod recovery_effects;
mod refusals;
mod repair;
mod running;

use std::sync::Arc;

use config::{ClusterState, Config, Error};
use host::{Handle, Incident};
use lifecycle::fencing::TimelineRecord;
use lifecycle::{
    Cause, Effect, Ending, Event, Lifecycle, Next, RepairNote, StartRefusal, StopReason,
};
use listen::Bound;
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::warn;

use self::adoption::Conversion;
use self::early_peer_port::PeerPort;
use self::files::Files;
pub(crate) use self::running::Running;
use crate::failure::{End, Failure};
use crate::peer_client::{self, Expected};
use crate::plan::{Plan, blocking};
use crate::serving::{Servers, log_lines};

/// A conversion drops the registry, because etcd has not kept it current.
const LOSES_REGISTRY: &str = "the data directory was written by etcd or its etcdutl, so revoked \
     certificates would be valid again; restore the snapshot with etcdd's etcdutl";

/// What a start has opened so far.
struct Start<'a> {
    plan: &'a Arc<Plan>,
    servers: &'a mut Servers,
    peer_port: PeerPort,
    conversion: Option<Conversion>,
    /// The configuration with the members that discovery has found.
    discovered: Config,
    files: Arc<Mutex<Files>>,
    is_repaired: bool,
    running: Option<Running>,
}

/// Starts a member, and returns when it may serve clients. The machine waits for its end then.
pub(crate) async fn run(
    plan: &Arc<Plan>,
    peers: Bound,
    servers: &mut Servers,
) -> Result<(Running, Lifecycle), End> {
    let mut start = Start {
        plan,
        servers,
        peer_port: PeerPort::new(peers, &plan.config),
        conversion: None,
        discovered: plan.config.clone(),
        files: Arc::default(),
        is_repaired: false,
        running: None,
    };
    let facts = blocking(plan, recovery_effects::facts).await?;
    let (mut machine, mut event) = (Lifecycle::new(plan.flags()).with_recovery(facts), Event::Done);
    let end = loop {
        let effect = machine.next(event);
        match effect {
            Effect::Serve => {
                let running = start.running.expect("the member runs");
                if start.is_repaired {
                    Box::pin(running.handle.record_repair()).await;
                }
                return Ok((running, machine));
            }
            Effect::End { refusal, next } => {
                let refusal = refusal.expect("`conclude` takes the end after a failure");
                break End { error: refusals::error(refusal, plan), next };
            }
            _ => start.servers.show(machine.wait()),
        }
        event = match start.carry_out(effect).await {
            Ok(event) => event,
            Err(failure) => {
                let handle = start.running.as_ref().map(|running| &running.handle);
                break conclude(&mut machine, plan, handle, failure);
            }
        };
    };
    start.peer_port.close().await;
    if let Some(conversion) = start.conversion.take() {
        conversion.cancel().await;
    }
    if let Some(running) = &start.running
        && matches!(end.next, Next::Rejoin | Next::SyncAndFail | Next::Force)
    {
        // The stop frees the locks for the next start. It also syncs the engine, which is all that
        // a journal's member stores.
        running.handle.stop().await;
    }
    Err(end)
}

/// Tells the machine of a failure, and writes what it asks for. This blocks on the disk.
pub(crate) fn conclude(
    machine: &mut Lifecycle,
    plan: &Plan,
    handle: Option<&Handle>,
    failure: Failure,
) -> End {
    let mut event = Event::Failed(failure.cause());
    loop {
        let written = match machine.next(event) {
            Effect::End { refusal: Some(StartRefusal::Fenced(fence)), next } => {
                let error = Error::Ended(Ending::Unfit(refusals::fenced(&fence, plan)));
                return End { error, next };
            }
            Effect::End { next, .. } => {
                return End { error: refusals::of_failure(failure, plan), next };
            }
            Effect::MeasureData(index) => {
                let extent = handle.and_then(|handle| handle.data_extent(index));
                event = Event::Measured(extent.and_then(files::measured));
                continue;
            }
            Effect::Note(note) => leave_note(plan, note, &failure),
            effect => recovery_effects::save(plan, effect),
        };
        event = match written {
            Ok(()) => Event::Done,
            Err(error) => {
                warn!("error" = %error, "failed to prepare the next start");
                Event::Failed(Cause::Other)
            }
        };
    }
}

fn leave_note(plan: &Plan, note: RepairNote, failure: &Failure) -> Result<(), datadir::Error> {
    // An emptied member may have bootstrapped a timeline. That has no data, so a repair may end it.
    if matches!(failure, Failure::Stopped(StopReason::Emptied { .. } | StopReason::NotRestored(_)))
    {
        plan.recovery_files().set_timeline(&TimelineRecord::default())?;
    }
    plan.data.leave_note(note, &failure.text())
}

impl Start<'_> {
    async fn carry_out(&mut self, effect: Effect) -> Result<Event, Failure> {
        let plan = self.plan;
        match effect {
            Effect::Pause(span) => sleep(span).await,
            Effect::Probe(members, cluster) => {
                let expected = cluster.map_or_else(|| Expected::one_of(&members), Expected::Id);
                return Ok(Event::Probed(
                    peer_client::programs(members, &expected, &plan.reach()).await,
                ));
            }
            Effect::ProbeToJoin(members, cluster) => {
                let found = peer_client::programs_to_join(members, cluster, plan.reach()).await;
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
            Effect::Announce(status) => {
                self.peer_port.announce(status, plan.security.peers.as_ref())?;
            }
            Effect::Convert(others) => {
                self.conversion.take().expect("it has begun").complete(others).await?;
            }
            Effect::Repair => {
                repair::run(plan, self.peer_port.take().await?).await?;
                self.is_repaired = true;
            }
            Effect::FindCluster(_)
            | Effect::Enlist(_)
            | Effect::ListBackups
            | Effect::Draw(_)
            | Effect::Restore(_) => {
                return Ok(autopilot_effects::carry_out(plan, &mut self.peer_port, effect).await?);
            }
            Effect::Discover => return self.discover().await,
            Effect::AskMembers => return Ok(self.ask_members().await),
            Effect::Match(known) => return Ok(bootstrap::compare(&self.discovered, known).await),
            Effect::ReadHead => return Ok(journal::read_head(plan).await?),
            Effect::CreateCluster => return Ok(journal::create_cluster(plan).await?),
            Effect::Run { peers, is_restarted, distrusts, forces } => {
                let take = move |files: &mut Files, plan: &Plan| {
                    files.begin(plan, &peers, is_restarted, forces)
                };
                let (storage, port) = (self.with_files(take).await?, self.peer_port.take().await?);
                return Ok(self.adopt(Running::start(plan, storage, port, distrusts).await?));
            }
            Effect::Leave => return Err(Failure::Stopped(StopReason::Removed)),
            Effect::KeepEtcdOut => adoption::write_placeholder(plan).await,
            Effect::CheckData => corruption::check(&self.running().handle).await?,
            Effect::ServePeers => self.serve_peers()?,
            Effect::AwaitJoining => return self.running().await_joining().await,
            Effect::CompareBesideEtcd => self.running().compare_beside_etcd().await?,
            effect => {
                return Ok(self.with_files(|files, plan| files.carry_out(plan, effect)).await?);
            }
        }
        Ok(Event::Done)
    }

    async fn begin_conversion(&mut self) -> Result<Event, Failure> {
        if self.plan.config.cluster.autopilot.machine_dir.is_some() {
            return Err(Error::Bootstrap(LOSES_REGISTRY.into()).into());
        }
        let (event, conversion) = Conversion::begin(self.plan)?.question().await?;
        self.conversion = conversion;
        Ok(event)
    }

    async fn discover(&mut self) -> Result<Event, Failure> {
        self.discovered = discovery::discover(self.plan).await?;
        Ok(Event::Discovered(bootstrap::origin(&self.discovered).await?))
    }

    /// A founder does not wait for slow peers, because it can start without a list.
    async fn ask_members(&mut self) -> Event {
        let (urls, reach) = (bootstrap::other_urls(&self.discovered), self.plan.reach());
        Event::Listed(match self.plan.config.initial_cluster_state {
            ClusterState::Existing => peer_client::membership_to_join(&urls, reach).await,
            ClusterState::New => peer_client::membership(&urls, &reach).await,
        })
    }

    fn serve_peers(&mut self) -> Result<(), Failure> {
        let running = self.running.as_mut().expect("the member runs");
        running.serve_peers(self.plan, self.servers)?;
        log_lines::serving_peers(&self.plan.config, running.handle.identity().node);
        Ok(())
    }

    async fn with_files<T: Send + 'static>(
        &mut self,
        act: impl FnOnce(&mut Files, &Plan) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let files = Arc::clone(&self.files);
        blocking(self.plan, move |plan| act(&mut files.lock(), plan)).await
    }

    fn adopt(&mut self, running: Running) -> Event {
        if self.is_repaired {
            let repaired = Incident::Repaired(running.handle.identity().node);
            running
                .handle
                .record_incident(&repaired, "its data was lost, outdated or damaged at its start");
        }
        Event::Running(self.running.insert(running).view())
    }

    fn running(&mut self) -> &mut Running {
        self.running.as_mut().expect("the member runs")
    }
}
