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
mod refusals;
mod repair;
mod running;

use std::sync::Arc;

use config::{Config, Error};
use host::Incident;
use lifecycle::{Cause, Effect, Event, Lifecycle, Next, RepairNote, StopReason};
use listen::Bound;
use parking_lot::Mutex;
use recovery::fencing::TimelineRecord;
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
    let (mut machine, mut event) = (Lifecycle::new(plan.flags()), Event::Done);
    let end = loop {
        let effect = machine.next(event);
        match effect {
            Effect::Serve => return Ok((start.running.expect("the member runs"), machine)),
            Effect::End { refusal, next } => {
                let refusal = refusal.expect("`conclude` takes the end after a failure");
                break End { error: refusals::error(refusal, plan), next };
            }
            _ => start.servers.show(machine.wait()),
        }
        event = match start.carry_out(effect).await {
            Ok(event) => event,
            Err(failure) => break conclude(&mut machine, plan, failure),
        };
    };
    start.peer_port.close().await;
    if let Some(conversion) = start.conversion.take() {
        conversion.cancel().await;
    }
    if let Some(running) = &start.running
        && matches!(end.next, Next::Rejoin | Next::SyncAndFail)
    {
        // The stop syncs the engine, which is all that a journal's member stores.
        running.handle.stop().await;
    }
    Err(end)
}

/// Tells the machine of a failure, and leaves the note that it asks for.
pub(crate) fn conclude(machine: &mut Lifecycle, plan: &Plan, failure: Failure) -> End {
    let mut event = Event::Failed(failure.cause());
    loop {
        event = match machine.next(event) {
            Effect::End { next, .. } => {
                return End { error: refusals::of_failure(failure, plan), next };
            }
            Effect::Note(note) => match leave_note(plan, note, &failure) {
                Ok(()) => Event::Done,
                Err(error) => {
                    warn!("error" = %error, "failed to prepare a repair");
                    Event::Failed(Cause::Other)
                }
            },
            effect => unreachable!("{effect:?} cannot follow a failure"),
        };
    }
}

fn leave_note(plan: &Plan, note: RepairNote, failure: &Failure) -> Result<(), datadir::Error> {
    // An emptied member may have bootstrapped a timeline. That has no data, so a repair may end it.
    if matches!(failure, Failure::Stopped(StopReason::Emptied { .. })) {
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
            Effect::BeginConversion if plan.config.cluster.autopilot.machine_dir.is_some() => {
                return Err(Error::Bootstrap(LOSES_REGISTRY.into()).into());
            }
            Effect::BeginConversion => {
                let (event, conversion) = Conversion::begin(plan)?.question().await?;
                self.conversion = conversion;
                return Ok(event);
            }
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
            Effect::Discover => {
                self.discovered = discovery::discover(plan).await?;
                return Ok(Event::Discovered(bootstrap::origin(&self.discovered).await?));
            }
            Effect::AskMembers => {
                let urls = bootstrap::other_urls(&self.discovered);
                return Ok(Event::Listed(peer_client::membership(&urls, &plan.reach()).await));
            }
            Effect::Match(known) => return Ok(bootstrap::compare(&self.discovered, known).await),
            Effect::ReadHead => return Ok(journal::read_head(plan).await?),
            Effect::CreateCluster => return Ok(journal::create_cluster(plan).await?),
            Effect::Run { peers, is_restarted, distrusts } => {
                let take =
                    move |files: &mut Files, plan: &Plan| files.begin(plan, &peers, is_restarted);
                let (storage, port) = (self.with_files(take).await?, self.peer_port.take().await?);
                let running = Running::start(plan, storage, port, distrusts).await?;
                return Ok(self.adopt(running));
            }
            Effect::Leave => return Err(Failure::Stopped(StopReason::Removed)),
            Effect::KeepEtcdOut => adoption::write_placeholder(plan).await,
            Effect::CheckData => corruption::check(&self.running().handle).await?,
            Effect::ServePeers => {
                let running = self.running.as_mut().expect("the member runs");
                running.serve_peers(plan, self.servers)?;
                log_lines::serving_peers(&plan.config, running.handle.identity().node);
            }
            Effect::AwaitJoining => return self.running().await_joining().await,
            Effect::CompareBesideEtcd => self.running().compare_beside_etcd().await?,
            effect => {
                return Ok(self.with_files(|files, plan| files.carry_out(plan, effect)).await?);
            }
        }
        Ok(Event::Done)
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
            running.handle.note(&repaired, "its data was lost, outdated or damaged at its start");
        }
        Event::Running(self.running.insert(running).view())
    }

    fn running(&mut self) -> &mut Running {
        self.running.as_mut().expect("the member runs")
    }
}
