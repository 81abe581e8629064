//! Starts a member: checks that its Raft log, storage engine and configuration are consistent, and
//! creates its state machines.

mod recovery;
mod wiring;

use std::sync::Arc;
use std::time::Duration;

use backend::{Backend, Fault};
use budget::Memory;
use consensus::{Consensus, StartMismatch};
use home::HighWaterMark;
use hosting::{Clock, RequestIdGenerator, Spool, entropy, unix_ms};
use machine_etcd::{EtcdMachine, marker};
use mvcc::Budget;
use node::{Event, Marker, Node, ReadTicket};
use pipeline::{Applier, LogWriter, Orderer};
use raftlog::Opened;
use state::{CommonVersion, Member, Published, ReplicatedState};
use tokio::runtime::Handle as Runtime;
use tracing::info;
use transport::{Peer, Transport};
use units::NodeId;
use units::{Index, Time};
use upkeep::Upkeep;
use watch::Hub;

use self::recovery::{force_new_cluster, raise_revision};
use self::wiring::StartupContext;
use crate::config::{Config, JournalingConfig};
use crate::disks::space::SpaceMonitor;
use crate::disks::{MeteredEngine, MeteredLog, Pace, SharedStores, raise_high_water_mark};
use crate::error::{StopReason, io_failure};
use crate::handle::MemberHandle;
use crate::inbox::Inbox;
use crate::latest::LatestState;
use crate::monitoring::{Metrics, disk_histogram};
use crate::queues::{HostedMachine, WorkQueues};
use crate::removal_claims::RemovalClaims;

/// The limits of the smallest compaction step. Such a step takes about as long as a log sync, so
/// requests hardly notice it.
const SMALLEST_COMPACTION_STEP: Budget = Budget { versions_max: 64, bytes_max: 128 << 10 };

/// The byte limit of a compaction step, if the operator has configured the number of versions per
/// step. A limit is needed because a step is built as one batch in memory.
const CONFIGURED_STEP_BYTES_MAX: usize = 16 << 20;

/// The number of versions in a compaction step if only the pause between steps is configured. Same
/// as in etcd.
const ETCD_STEP_VERSIONS: usize = 1000;

/// A follower starts to apply entries in larger batches once they have been arriving for this long.
/// The delay is longer than a script that writes a few keys and then reads them, so batching does
/// not slow such a script.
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
    /// The memory budget for requests, responses and buffers.
    pub memory: Memory,
    /// The file that records a committed index up to which the Raft log is known to be synced.
    /// Startup compares the log with it, to detect a log that was rolled back. Only a durable log
    /// can have one.
    pub high_water_mark: Option<HighWaterMark>,
    /// Collects peers' claims that this member was removed from the cluster, so that they can be
    /// checked against its timeline. Without it, the member stops at the first claim.
    pub removal_claims: Option<Arc<RemovalClaims>>,
}

/// Creates the consensus state machine from the state that the member starts with.
pub type MakeConsensus =
    Box<dyn FnOnce(Time, consensus::Config, consensus::Start) -> Box<dyn Consensus>>;

/// Starts a member. `peers` are the peers that the member must know before it has applied its log.
/// It reads all others from its own state.
///
/// # Errors
///
/// Returns an error if the log and the engine do not match or cannot be trusted, if the member was
/// removed from the cluster, or if this release or the chosen components cannot serve the cluster.
pub fn start(
    components: MemberComponents,
    config: Config,
    peers: Vec<Peer>,
) -> Result<MemberHandle, StopReason> {
    launch(components, config, peers, None)
}

/// Starts a member whose consensus uses a journal. Its local log must have a member ID that was
/// never used before. The member adds itself to the member list, and is then
/// [ready](MemberHandle::ready).
///
/// Such a cluster has no quorum, so the quorum settings have no effect. Repairs are disabled too,
/// because a damaged member can restart with an empty engine instead.
///
/// # Errors
///
/// Fails in the same cases as [`start()`]. Also fails if the data belongs to a mixed cluster, or if
/// `force_new_cluster` is set.
pub fn start_journaled(
    components: MemberComponents,
    config: Config,
    journaling: JournalingConfig,
) -> Result<MemberHandle, StopReason> {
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
    launch(components, config, Vec::new(), Some(journaling))
}

fn launch(
    components: MemberComponents,
    mut config: Config,
    peers: Vec<Peer>,
    journaling: Option<JournalingConfig>,
) -> Result<MemberHandle, StopReason> {
    let MemberComponents { log: mut opened, backend, consensus, transport, .. } = components;
    let MemberComponents { inbox, mut space, runtime, .. } = components;
    let MemberComponents { memory, high_water_mark, removal_claims, .. } = components;
    let metrics = Arc::new(Metrics::default());
    let backend: Arc<dyn Backend> = Arc::new(MeteredEngine::new(backend, Arc::clone(&metrics)));
    let pace = Arc::new(Pace::new(config.upkeep_slowdown));
    backend.set_pacer(pace.clone());
    let identity = opened.identity;
    config.consensus.id = identity.node;
    config.consensus.seed = entropy();
    config.state.node = identity.node;
    config.watch.seed = entropy();
    let (spool, installing_index) = Spool::open(config.spool.clone(), config.snapshot_bytes_max)
        .map_err(|error| io_failure("opening the folder for snapshots", &error))?;
    let (machine, consensus_start) =
        open_state(&mut opened, &backend, &*transport, &config, installing_index)?;
    let published = Arc::clone(machine.published());
    // An interrupted snapshot installation leaves a file, which explains why the engine is ahead of
    // the log. Remove the file only now that `open_state` has reconciled the two, because the next
    // start would need it if this one had failed earlier.
    spool.finish_install().map_err(|error| io_failure("removing an installed snapshot", &error))?;
    if let Some(mark) = &high_water_mark {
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
    // The node numbers its reads consecutively, starting with this ID. A read ID must never be
    // reused across restarts or members, so the first one is generated like a request ID.
    let first_read = ReadTicket(ids.next_id());
    let node = node::Config { id: identity.node, first_read, trim: config.trim };
    let mut node = Node::new(node, start, consensus_machine);
    pipeline::load_retained_entries(&mut node, &opened, published.applied.index)?;
    let node = configure_node(node, clock, &config, identity.node, &published);
    let hub = Hub::new(config.watch, published.snapshot.revision(), published.snapshot.compacted());
    let stores = SharedStores::new(backend, opened.log.reader(), Arc::clone(&pace));
    let orderer = Orderer::new(node).batch_applies_after(APPLY_BATCHING_AFTER);
    let metered_log =
        MeteredLog::new(opened.log, Arc::clone(&metrics), Arc::clone(&pace), space.free_space());
    let log_writer = LogWriter::new(Box::new(metered_log));
    let applier = new_applier(machine, hub, &config, pace, memory.shares().heads);
    let upkeep = new_upkeep(clock, &config, &published, &*transport);
    let upkeep = if has_journal { upkeep.with_journal() } else { upkeep };
    let latest = LatestState::new(identity, term, published, has_journal.then(Arc::default));
    let context = StartupContext {
        queues: Arc::new(WorkQueues::new(orderer, log_writer, applier, upkeep, clock)),
        latest: Arc::new(latest),
        ids: Arc::new(ids),
        spool: Arc::new(spool.with_sync_histogram(disk_histogram())),
        stores: Arc::new(stores),
        free_space: space.free_space(),
        memory,
        high_water_mark,
        catch_up_bytes_max: config.catch_up_bytes_max,
        config: Arc::new(config),
        removal_claims,
        clock,
        metrics,
        runtime,
        journaling,
    };
    Ok(MemberHandle::new(context.start(space, &inbox, transport, peers)))
}

/// Creates the request ID generator. Request IDs normally contain the low bits of the member ID.
/// With a journal, many members come and go, and some of them share those bits, so their request
/// IDs are random instead.
fn request_ids(node: NodeId, journaling: Option<&JournalingConfig>) -> RequestIdGenerator {
    match journaling {
        Some(_) => RequestIdGenerator::random(node),
        None => RequestIdGenerator::new(node, unix_ms()),
    }
}

/// Passes a new node its limits, and the stored timeline and replication floor. The node ignores
/// peers on another timeline, and sends a snapshot to a peer that lacks the entry at the floor.
fn configure_node(
    node: Node,
    clock: Clock,
    config: &Config,
    id: NodeId,
    published: &Published,
) -> Node {
    let mut node = if config.distrusts_peers { node.distrusting() } else { node };
    if let Some(timeline) = published.enforced_timeline(id) {
        node.handle(clock.now(), Event::Timeline(Arc::clone(timeline)));
    }
    if let Some(position) = published.floor() {
        node.handle(clock.now(), Event::ReplicationFloor { position });
    }
    node
}

/// Opens the state machine, and determines the state from which consensus starts.
/// `installing_index` is the index of a snapshot whose installation was interrupted, if any.
fn open_state(
    opened: &mut Opened,
    backend: &Arc<dyn Backend>,
    transport: &dyn Transport,
    config: &Config,
    installing_index: Option<Index>,
) -> Result<(ReplicatedState, consensus::Start), StopReason> {
    let mut machine = ReplicatedState::open(Arc::clone(backend), config.state)?;
    if machine.published().members.removed.contains(&opened.identity.node) {
        return Err(StopReason::Removed);
    }
    if machine.published().mixed_version().is_some() && !transport.speaks_etcd() {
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
        reconcile(opened, &marker(machine.published()), installing_index)?;
        force_new_cluster(opened, &mut machine, config)?;
        // Sync, because the node assumes that its initial applied index is durable.
        backend.sync()?;
        if let Some(raise) = &config.revision_raise {
            raise_revision(opened, &**backend, machine.published(), raise)?;
            drop(machine);
            machine = ReplicatedState::open(Arc::clone(backend), config.state)?;
        }
    }
    check_members(config.members_max, machine.published())?;
    let consensus_start = reconcile(opened, &marker(machine.published()), installing_index)?;
    Ok((machine, consensus_start))
}

/// Checks the log against the high-water mark. A log that ends before the mark has lost entries,
/// and is rejected. Otherwise this writes the mark, so that it exists before the member
/// acknowledges anything.
fn check_high_water_mark(
    mark: &HighWaterMark,
    log: &Opened,
    config: &Config,
) -> Result<(), StopReason> {
    if config.force_new_cluster {
        mark.reset().map_err(Fault::from)?;
    }
    let synced = Index(mark.read().map_err(Fault::from)?);
    let last = log.last.index;
    if last < synced {
        return Err(StopReason::StaleLog { synced, last });
    }
    raise_high_water_mark(mark, log.hard_state.commit.min(last))
}

/// Rejects a consensus implementation that supports fewer members than the cluster has. This member
/// would commit entries without the others, and they would commit entries without it.
fn check_members(max: Option<usize>, published: &Published) -> Result<(), StopReason> {
    let members = published.members.current.len();
    match max {
        Some(max) if members > max => Err(StopReason::Unfit(format!(
            "the cluster has {members} members, but the chosen consensus supports at most {max}"
        ))),
        _ => Ok(()),
    }
}

/// Checks that a journal is configured if and only if the consensus implementation needs one, and
/// that a mixed cluster uses none.
fn check_journal(
    journaling: Option<&JournalingConfig>,
    consensus: &dyn Consensus,
    published: &Published,
) -> Result<(), StopReason> {
    let reason = match (consensus.has_journal(), journaling) {
        (true, None) => "the chosen consensus needs a journal",
        (false, Some(_)) => "the chosen consensus uses no journal",
        (true, Some(_)) if published.mixed_version().is_some() => {
            "a mixed cluster cannot use a journal"
        }
        _ => return Ok(()),
    };
    Err(StopReason::Unfit(reason.into()))
}

/// Makes the log consistent with the engine's applied position, or returns an error that explains
/// why the two do not match.
fn reconcile(
    opened: &mut Opened,
    engine_metadata: &Marker,
    installing_index: Option<Index>,
) -> Result<consensus::Start, StopReason> {
    let applied = engine_metadata.position.index;
    pipeline::reconcile(opened, engine_metadata, installing_index)?.map_err(|mismatch| {
        match mismatch {
            StartMismatch::LogAhead => {
                let log_start = opened.marker.position.index;
                StopReason::LogAndEngineMismatch(format!(
                    "the engine has applied entries up to {applied}, but the log begins after \
                 {log_start}"
                ))
            }
            StartMismatch::EngineAhead => {
                let log_end = opened.last.index;
                StopReason::LogAndEngineMismatch(format!(
                    "the engine has applied entries up to {applied}, but the log ends at {log_end}"
                ))
            }
        }
    })
}

/// Writes the first entries of a new cluster into a new log. The entries add the bootstrap members,
/// and are committed from the start, as in etcd. Every bootstrap member writes the same entries
/// from the same list. A member that joins a running cluster starts with an empty log instead.
///
/// # Errors
///
/// Returns an error if the log cannot be written.
///
/// # Panics
///
/// Panics if the log has committed entries.
pub fn bootstrap(opened: &mut Opened, members: &[Member]) -> Result<(), raftlog::Fault> {
    assert_eq!(
        opened.hard_state.commit.0, 0,
        "a cluster must be bootstrapped in a log without committed entries"
    );
    pipeline::bootstrap(opened, &state::bootstrap(members))
}

fn new_applier(
    machine: ReplicatedState,
    hub: Hub,
    config: &Config,
    pace: Arc<Pace>,
    cache_bytes_max: usize,
) -> Applier<HostedMachine> {
    let budget_with_versions =
        |versions_max| Budget { versions_max, bytes_max: CONFIGURED_STEP_BYTES_MAX };
    let etcd_default = config.compaction_rest.map(|_| ETCD_STEP_VERSIONS);
    let machine = match config.compaction_versions_max.or(etcd_default) {
        Some(versions_max) => EtcdMachine::new(machine, hub, budget_with_versions(versions_max)),
        None => EtcdMachine::new(machine, hub, SMALLEST_COMPACTION_STEP)
            .with_adaptive_compaction_steps(),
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
    if let Some(check_interval) = config.checks.keyspace {
        let interval = go::format_duration(check_interval);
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
