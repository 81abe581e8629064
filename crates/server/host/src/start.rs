//! Starts a member: checks that its Raft log, engine and configuration are consistent, and creates
//! its state machines.

mod recovery;
mod wiring;

use std::sync::Arc;
use std::time::Duration;

use backend::{Backend, Fault};
use consensus::{Consensus, StartMismatch};
use home::HighWaterMark;
use hosting::{Clock, RequestIdGenerator, Spool, entropy, unix_ms};
use machine_etcd::{EtcdMachine, marker};
use mvcc::Budget;
use node::{Event, Marker, Node, ReadTicket};
use pipeline::{Applier, LogWriter, Orderer};
use raftlog::Opened;
use state::{CommonVersion, Machine, Member, Published};
use tokio::runtime::Handle as Runtime;
use tracing::info;
use transport::{Peer, Transport};
use units::NodeId;
use units::{Index, Time};
use upkeep::Upkeep;
use watch::Hub;

use self::recovery::force_new_cluster;
use self::wiring::StartupContext;
use crate::config::{Config, JournalingConfig, MemberResources};
use crate::disks::space::SpaceMonitor;
use crate::disks::{MeteredEngine, MeteredLog, Pace, SharedStores, raise_high_water_mark};
use crate::error::{StopReason, io_failure};
use crate::handle::Handle;
use crate::inbox::Inbox;
use crate::latest::LatestState;
use crate::monitoring::{Metrics, disk_histogram};
use crate::queues::{HostedMachine, WorkQueues};

/// The limits of the smallest compaction step. Such a step takes about as long as a log sync, so
/// requests hardly notice it.
const COMPACTION_BUDGET: Budget = Budget { versions_max: 64, bytes_max: 128 << 10 };

/// The byte limit of a compaction step whose number of versions is configured. A step is one batch
/// in memory.
const CONFIGURED_STEP_BYTES_MAX: usize = 16 << 20;

/// The number of versions in a compaction step if only the pause between steps is configured. Same
/// as in etcd.
const ETCD_STEP_VERSIONS: usize = 1000;

/// A follower applies entries in larger batches once they have been arriving for this long. A
/// script that writes a few keys and then reads them finishes sooner.
const APPLY_BATCHING_AFTER: Duration = Duration::from_millis(500);

/// The pluggable components of a member, and the resources that it runs on.
pub struct MemberComponents {
    /// The Raft log, opened or newly created.
    pub log: Opened,
    /// The storage engine.
    pub backend: Arc<dyn Backend>,
    /// Creates the consensus state machine.
    pub consensus: MakeConsensus,
    /// The transport. It must deliver to `inbox`.
    pub transport: Arc<dyn Transport>,
    /// Receives what the transport delivers.
    pub inbox: Arc<Inbox>,
    /// Monitors the disks that hold the log, the engine and received snapshots.
    pub space: SpaceMonitor,
    /// The runtime for tasks and for blocking calls. Its timers must be enabled.
    pub runtime: Runtime,
}

/// Creates the consensus state machine from the state that the member starts with.
pub type MakeConsensus =
    Box<dyn FnOnce(Time, consensus::Config, consensus::Start) -> Box<dyn Consensus>>;

/// Starts a member. `peers` are the peers that it must know from the start. It learns of all others
/// from its own state.
///
/// # Errors
///
/// Returns an error if the log and the engine do not match or cannot be trusted, if the member was
/// removed from the cluster, or if this release or the chosen components cannot serve the cluster.
pub fn start(
    components: MemberComponents,
    config: Config,
    peers: Vec<Peer>,
) -> Result<Handle, StopReason> {
    start_with(components, config, peers, MemberResources::default())
}

/// Like [`start()`], but with a memory budget and a limit on how much background work may slow
/// requests.
///
/// # Errors
///
/// Fails in the same cases as [`start()`].
pub fn start_with(
    components: MemberComponents,
    config: Config,
    peers: Vec<Peer>,
    resources: MemberResources,
) -> Result<Handle, StopReason> {
    launch(components, config, peers, resources, None)
}

/// Starts a member whose consensus uses a journal, a log in an external database. Its local log
/// must have a member ID that was never used before. The member adds itself to the member list, and
/// is then [ready](Handle::ready).
///
/// Such a cluster has no quorum, so the quorum settings have no effect. The member is never
/// repaired, because it can restart with an empty engine instead.
///
/// # Errors
///
/// Fails in the same cases as [`start()`], and also if the state is that of a mixed cluster, or if
/// `force_new_cluster` is set.
pub fn start_journaled(
    components: MemberComponents,
    config: Config,
    resources: MemberResources,
    journaling: JournalingConfig,
) -> Result<Handle, StopReason> {
    if config.force_new_cluster {
        return Err(StopReason::Unfit(
            "cannot force a new cluster: a journal has no quorum".into(),
        ));
    }
    let config = Config {
        hasten_first_election: false,
        strict_changes: false,
        members_max: None,
        scratch: None,
        auto_repair: false,
        ..config
    };
    launch(components, config, Vec::new(), resources, Some(journaling))
}

fn launch(
    components: MemberComponents,
    mut config: Config,
    peers: Vec<Peer>,
    resources: MemberResources,
    journaling: Option<JournalingConfig>,
) -> Result<Handle, StopReason> {
    let MemberComponents { log: mut opened, backend, consensus, transport, .. } = components;
    let MemberComponents { inbox, mut space, runtime, .. } = components;
    let metrics = Arc::new(Metrics::default());
    let backend: Arc<dyn Backend> = Arc::new(MeteredEngine::new(backend, Arc::clone(&metrics)));
    let pace = Arc::new(Pace::new(resources.upkeep_slowdown));
    backend.set_pacer(pace.clone());
    let identity = opened.identity;
    (config.consensus.id, config.consensus.seed) = (identity.node, entropy());
    (config.state.node, config.watch.seed) = (identity.node, entropy());
    let (spool, installing) = Spool::open(config.spool.clone(), config.snapshot_bytes_max)
        .map_err(|error| io_failure("opening the folder for snapshots", &error))?;
    let (machine, consensus_start) =
        open_state(&mut opened, &backend, &*transport, &config, installing)?;
    let published = Arc::clone(machine.published());
    // Remove the file of an interrupted snapshot installation only after `reconcile`. If startup
    // fails before that, the next one needs the file to explain why the engine is ahead of the log.
    spool.finish_install().map_err(|error| io_failure("removing an installed snapshot", &error))?;
    if let Some(mark) = &resources.high_water_mark {
        check_high_water_mark(mark, &opened, &config)?;
    }
    // Every disk counts as having ample space until the first check, so check before any request is
    // served.
    space.check(backend.stats());

    let clock = Clock::start();
    let has_journal = journaling.is_some();
    let ids = request_ids(identity.node, journaling.as_ref());
    let start = node::StartPositions { applied: marker(&published), log: opened.marker.position };
    let consensus_machine = consensus(clock.now(), config.consensus.clone(), consensus_start);
    check_journal(journaling.as_ref(), &*consensus_machine, &published)?;
    let term = consensus_machine.status().term;
    // The node numbers its reads from this ticket upward. A ticket must never be reused across
    // restarts or members, so the first one is generated like a request ID.
    let first_read = ReadTicket(ids.next_id());
    let node = node::Config { id: identity.node, first_read, trim: config.trim };
    let node = Node::new(node, start, consensus_machine);
    let node = configure_node(node, clock, &resources, identity.node, &published);
    let hub = Hub::new(config.watch, published.snapshot.revision(), published.snapshot.compacted());
    let stores = SharedStores::new(backend, opened.log.reader(), Arc::clone(&pace));
    let orderer = Orderer::new(node).batch_applies_after(APPLY_BATCHING_AFTER);
    let metered_log =
        MeteredLog::new(opened.log, Arc::clone(&metrics), Arc::clone(&pace), space.free_space());
    let log_writer = LogWriter::new(Box::new(metered_log));
    let applier = new_applier(machine, hub, &config, pace, resources.memory.shares().heads);
    let upkeep = new_upkeep(clock, &config, &published, &*transport);
    let upkeep = if has_journal { upkeep.with_journal() } else { upkeep };
    let latest = LatestState::new(identity, term, published, has_journal.then(Arc::default));
    let context = StartupContext {
        queues: Arc::new(WorkQueues::new(orderer, log_writer, applier, upkeep, clock)),
        latest: Arc::new(latest),
        config: Arc::new(config),
        ids: Arc::new(ids),
        spool: Arc::new(spool.with_sync_histogram(disk_histogram())),
        stores: Arc::new(stores),
        free_space: space.free_space(),
        memory: resources.memory,
        high_water_mark: resources.high_water_mark,
        catch_up_bytes_max: resources.catch_up_bytes_max,
        removal_claims: resources.removal_claims,
        clock,
        metrics,
        runtime,
        journaling,
    };
    Ok(Handle(Arc::new(context.start(space, &inbox, transport, peers))))
}

/// With a journal, many members come and go, and some have the same low bits in their member IDs.
/// Their request IDs are therefore random.
fn request_ids(node: NodeId, journaling: Option<&JournalingConfig>) -> RequestIdGenerator {
    match journaling {
        Some(_) => RequestIdGenerator::random(node),
        None => RequestIdGenerator::new(node, unix_ms()),
    }
}

/// Gives a new node its limits, and the timeline and replication floor of the stored state.
fn configure_node(
    node: Node,
    clock: Clock,
    resources: &MemberResources,
    id: NodeId,
    published: &Published,
) -> Node {
    let node = node.with_log_bytes(resources.log_bytes);
    let mut node = if resources.distrusts_peers { node.distrusting() } else { node };
    if let Some(timeline) = published.enforced_timeline(id) {
        node.handle(clock.now(), Event::Timeline(Arc::clone(timeline)));
    }
    if let Some(position) = published.floor() {
        node.handle(clock.now(), Event::ReplicationFloor { position });
    }
    node
}

/// Opens the state machine, and determines the state from which consensus starts.
fn open_state(
    opened: &mut Opened,
    backend: &Arc<dyn Backend>,
    transport: &dyn Transport,
    config: &Config,
    installing: Option<Index>,
) -> Result<(Machine, consensus::Start), StopReason> {
    let mut machine = Machine::open(Arc::clone(backend), config.state)?;
    if machine.published().members.removed.contains(&opened.identity.node) {
        return Err(StopReason::Removed);
    }
    if machine.published().open_version().is_some() && !transport.speaks_etcd() {
        return Err(StopReason::NoTransportForEtcd);
    }
    if let Some(reason) = machine.published().out_of_service() {
        if config.force_new_cluster {
            return Err(StopReason::Unfit(format!(
                "this member is out of service {reason}; use --force-new-cluster on a member that \
                 has the data"
            )));
        }
        crate::log_lines::log_service_status(opened.identity.node, machine.published());
    }
    if config.force_new_cluster {
        reconcile(opened, &marker(machine.published()), installing)?;
        force_new_cluster(opened, &mut machine, config)?;
        // Sync, because the node assumes that its initial applied index is durable.
        backend.sync()?;
    }
    check_members(config.members_max, machine.published())?;
    let consensus_start = reconcile(opened, &marker(machine.published()), installing)?;
    Ok((machine, consensus_start))
}

/// Rejects a log that ends before the high-water mark, which means that it has lost entries that it
/// had synced. Otherwise writes the mark, so that it exists before the member acknowledges
/// anything.
fn check_high_water_mark(
    mark: &HighWaterMark,
    log: &Opened,
    config: &Config,
) -> Result<(), StopReason> {
    if config.force_new_cluster {
        mark.reset().map_err(Fault::from)?;
    }
    let (synced, last) = (Index(mark.read().map_err(Fault::from)?), log.last.index);
    if last < synced {
        return Err(StopReason::StaleLog { synced, last });
    }
    raise_high_water_mark(mark, log.hard_state.commit.min(last))
}

/// Rejects a consensus implementation that supports fewer members than the cluster has. It would
/// commit entries without the other members, and they would commit entries without this one.
fn check_members(max: Option<usize>, published: &Published) -> Result<(), StopReason> {
    let members = published.members.current.len();
    match max {
        Some(max) if members > max => Err(StopReason::Unfit(format!(
            "the cluster has {members} members, but the chosen consensus supports at most {max}"
        ))),
        _ => Ok(()),
    }
}

/// Rejects a consensus implementation that needs a journal and has none, or the reverse, and a
/// journal in a mixed cluster.
fn check_journal(
    journaling: Option<&JournalingConfig>,
    consensus: &dyn Consensus,
    published: &Published,
) -> Result<(), StopReason> {
    let reason = match (consensus.has_journal(), journaling) {
        (true, None) => "the chosen consensus needs a journal",
        (false, Some(_)) => "the chosen consensus uses no journal",
        (true, Some(_)) if published.open_version().is_some() => {
            "a cluster that is open for etcd cannot use a journal"
        }
        _ => return Ok(()),
    };
    Err(StopReason::Unfit(reason.into()))
}

/// Brings the log in line with the engine, or returns an error that explains why they do not belong
/// together.
fn reconcile(
    opened: &mut Opened,
    engine: &Marker,
    installing: Option<Index>,
) -> Result<consensus::Start, StopReason> {
    let applied = engine.position.index;
    pipeline::reconcile(opened, engine, installing)?.map_err(|mismatch| match mismatch {
        StartMismatch::LogAhead => {
            let begin = opened.marker.position.index;
            StopReason::LogAndEngineMismatch(format!(
                "the engine has applied entries up to {applied}, but the log begins after {begin}"
            ))
        }
        StartMismatch::EngineAhead => {
            let end = opened.last.index;
            StopReason::LogAndEngineMismatch(format!(
                "the engine has applied entries up to {applied}, but the log ends at {end}"
            ))
        }
    })
}

/// Writes the first entries of a new cluster into a new log. They add the bootstrap members and are
/// committed from the start, as in etcd. Every bootstrap member writes the same entries from the
/// same list. A member that joins a running cluster starts with an empty log instead.
///
/// # Errors
///
/// Returns an error if the log cannot be written.
///
/// # Panics
///
/// Panics if the log has committed entries.
pub fn bootstrap(opened: &mut Opened, members: &[Member]) -> Result<(), raftlog::Fault> {
    assert_eq!(opened.hard_state.commit.0, 0, "a cluster is founded in an unused log");
    pipeline::bootstrap(opened, &state::bootstrap(members))
}

fn new_applier(
    machine: Machine,
    hub: Hub,
    config: &Config,
    pace: Arc<Pace>,
    cache_bytes_max: usize,
) -> Applier<HostedMachine> {
    let configured = |versions_max| Budget { versions_max, bytes_max: CONFIGURED_STEP_BYTES_MAX };
    let etcd_default = config.compaction_rest.map(|_| ETCD_STEP_VERSIONS);
    let machine = match config.compaction_versions_max.or(etcd_default) {
        Some(versions_max) => EtcdMachine::new(machine, hub, configured(versions_max)),
        None => EtcdMachine::new(machine, hub, COMPACTION_BUDGET).with_growing_steps(),
    };
    let machine = machine.with_cache_bytes_max(cache_bytes_max);
    Applier::new(machine.with_pacer(pace).with_compaction_pause(config.compaction_rest))
}

fn new_upkeep(
    clock: Clock,
    config: &Config,
    published: &Published,
    transport: &dyn Transport,
) -> Upkeep {
    let node = config.state.node;
    if let Some(pause) = config.checks.keyspace {
        let interval = go::format_duration(pause);
        info!("local-member-id" = %node, "interval" = interval, "enabled corruption checking");
    }
    let config = upkeep::Config {
        node,
        seed: entropy(),
        name: config.name.clone(),
        client_urls: config.client_urls.clone(),
        supported: CommonVersion { version: config.version, level: config.state.level },
        request_timeout: config.request_timeout,
        election_timeout: config.consensus.election_timeout,
        checks: config.checks,
        auto_repair: config.auto_repair,
        supports_second_engine: config.scratch.is_some(),
        speaks_etcd: transport.speaks_etcd(),
    };
    Upkeep::new(clock.now(), config, published)
}
