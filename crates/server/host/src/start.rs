//! Starts a member from its log and its engine, once they match.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use std::time::Duration;

use backend::{Backend, Fault};
use consensus::Misfit;
use mvcc::Budget;
use node::{Event, Leadership, Marker, Node, ReadTicket, Role};
use pipeline::{Applier, LogWriter, Orderer, marker};
use raftlog::Opened;
use state::{Machine, Member, Published, bootstrap};
use transport::Peer;
use units::{HardState, Index, Term};
use watch::Hub;

use crate::Ending;
use crate::clock::{Clock, unix_ms};
use crate::config::{Config, Parts};
use crate::figures::Figures;
use crate::handle::Handle;
use crate::ids::Ids;
use crate::leading::Leading;
use crate::metered::Metered;
use crate::recovery::force_new_cluster;
use crate::running::Running;
use crate::shared::{Made, Shared};
use crate::sizes::Measured;
use crate::space::Level;
use crate::spool::Spool;
use crate::stores::Open;

/// The limits of one step of a compaction on a calm member. A step takes about as long as a sync of
/// the log, so requests hardly notice it.
const COMPACTION_BUDGET: Budget = Budget { versions_max: 64, bytes_max: 128 << 10 };

/// The most bytes of a step whose number of versions is configured. A step is one batch in memory.
const CONFIGURED_STEP_BYTES_MAX: usize = 16 << 20;

/// The versions of a step if only the rest after it is configured, as in etcd.
const RESTED_STEP_VERSIONS: usize = 1000;

/// A follower applies in larger groups once entries have flowed for this time. A script that writes
/// some keys and then reads them is done before.
const GATHERING_AFTER: Duration = Duration::from_millis(500);

/// Starts a member. `peers` are those that it must know at the start. The member learns of all
/// others from its own state.
///
/// # Errors
///
/// When the log and the engine do not match or cannot be trusted, when the member was removed from
/// the cluster, or when the program or its parts cannot serve the cluster.
pub fn start(parts: Parts, mut config: Config, peers: Vec<Peer>) -> Result<Handle, Ending> {
    let Parts { log: mut opened, backend, consensus, transport, inbox, mut space, runtime } = parts;
    let figures = Arc::new(Figures::default());
    let backend: Arc<dyn Backend> = Arc::new(Measured::new(backend, Arc::clone(&figures)));
    let identity = opened.identity;
    (config.consensus.id, config.consensus.seed) = (identity.node, entropy());
    (config.state.node, config.watch.seed) = (identity.node, entropy());
    let (spool, installing) = Spool::open(config.spool.clone(), config.snapshot_bytes_max)
        .map_err(|error| io("opening the folder for snapshots", &error))?;
    let (machine, begin) = open_state(&mut opened, &backend, &config, installing)?;
    let published = Arc::clone(machine.published());
    // The file is removed only after `reconcile`. If the start fails before, the next one needs the
    // file to explain why the engine is ahead of the log.
    spool.installed().map_err(|error| io("removing an installed snapshot", &error))?;
    // Until the first check, every disk counts as ample, so this comes before all requests.
    space.look(Level::Ample);

    let clock = Clock::start();
    let ids = Ids::new(identity.node, unix_ms());
    let log = opened.marker.position;
    let applied = marker(&published);
    let machine_of_consensus = consensus(clock.now(), config.consensus.clone(), begin);
    let term = machine_of_consensus.status().term;
    // The node counts the tickets of its reads up from this one. No member may use a ticket of
    // another start or another member again, so it is drawn like the ids of requests.
    let first_read = ReadTicket(ids.draw());
    let node = node::Config { id: identity.node, first_read, trim: config.trim };
    let node = Node::new(node, node::Start { applied, log }, machine_of_consensus);
    let snapshot = &published.snapshot;
    let hub = Hub::new(config.watch, snapshot.revision(), snapshot.compacted());
    let leadership = Leadership { term, leader: None, role: Role::Follower };
    let shared = Shared::new(Made {
        identity,
        clock,
        ids,
        orderer: Orderer::new(node).gathering_after(GATHERING_AFTER),
        stores: Open { backend, reader: opened.log.reader() },
        log_writer: LogWriter::new(Box::new(Metered::new(opened.log, Arc::clone(&figures)))),
        figures,
        applier: applier(machine, hub, &config),
        leading: Leading::new(leadership),
        published: Arc::clone(&published),
        space: space.seen(),
        spool,
        runtime,
        config,
    });
    // The thread that checks the disks reports only changes, so the node learns the first result
    // here.
    shared.post(Event::Intake(shared.space.intake()));
    inbox.open(shared.weak());
    shared.peers.connect(transport, peers);
    // The state is published already, but the transport does not know its members. This comes after
    // `connect`, because `connect` replaces all peers.
    shared.publish(&published);
    Ok(Handle(Arc::new(Running::start(&shared, space))))
}

/// Opens the state machine, and finds the state from which consensus starts.
fn open_state(
    opened: &mut Opened,
    backend: &Arc<dyn Backend>,
    config: &Config,
    installing: Option<Index>,
) -> Result<(Machine, consensus::Start), Ending> {
    let mut machine = Machine::open(Arc::clone(backend), config.state)?;
    if machine.published().members.removed.contains(&opened.identity.node) {
        return Err(Ending::Removed);
    }
    if config.force_new_cluster {
        reconcile(opened, &marker(machine.published()), installing)?;
        force_new_cluster(opened, &mut machine, config)?;
        // The node takes the applied index with which it starts as durable.
        backend.sync()?;
    }
    check_members(config.members_max, machine.published())?;
    let begin = reconcile(opened, &marker(machine.published()), installing)?;
    Ok((machine, begin))
}

/// Rejects a consensus part that supports fewer members than the cluster has. It would commit
/// entries without the other members, and they would commit entries without this one.
fn check_members(max: Option<usize>, published: &Published) -> Result<(), Ending> {
    let members = published.members.current.len();
    match max {
        Some(max) if members > max => Err(Ending::Unfit(format!(
            "the cluster has {members} members, but the chosen consensus supports at most {max}"
        ))),
        _ => Ok(()),
    }
}

/// Makes the log match the engine, or explains why they do not belong together.
fn reconcile(
    opened: &mut Opened,
    engine: &Marker,
    installing: Option<Index>,
) -> Result<consensus::Start, Ending> {
    let applied = engine.position.index;
    pipeline::reconcile(opened, engine, installing)?.map_err(|misfit| match misfit {
        Misfit::LogAhead => {
            let begin = opened.marker.position.index;
            Ending::Apart(format!(
                "the engine has applied entries up to {applied}, but the log begins after {begin}"
            ))
        }
        Misfit::EngineAhead => {
            let end = opened.last.index;
            Ending::Apart(format!(
                "the engine has applied entries up to {applied}, but the log ends at {end}"
            ))
        }
    })
}

/// An unpredictable number, from the random keys of the standard library's hash maps.
pub(crate) fn entropy() -> u64 {
    RandomState::new().build_hasher().finish()
}

fn io(doing: &str, error: &std::io::Error) -> Ending {
    Ending::Engine(Fault::Io { doing: doing.into(), error: error.to_string() })
}

/// Writes the first entries of a new cluster into a new log. They add the founding members and are
/// committed from the start, as in etcd. Every founding member writes the same entries from the
/// same list. A member that joins a running cluster starts with an empty log instead.
///
/// # Errors
///
/// A fault of the log.
///
/// # Panics
///
/// If the log is not new.
pub fn found(opened: &mut Opened, members: &[Member]) -> Result<(), raftlog::Fault> {
    assert_eq!(opened.last.index.0, 0, "a cluster is founded in an empty log");
    let entries = bootstrap(members);
    let Some(last) = entries.last() else { return Ok(()) };
    let hard_state = HardState { term: Term(1), vote: None, commit: last.index };
    opened.log.append(&entries, Some(hard_state))?;
    opened.log.sync()?;
    // The member starts from these fields and does not read the log again, so they must include the
    // new entries.
    opened.hard_state = hard_state;
    opened.last = units::Position { term: last.term, index: last.index };
    opened.runs = vec![raftlog::TermRun { first: entries[0].index, term: Term(1) }];
    Ok(())
}

fn applier(machine: Machine, hub: Hub, config: &Config) -> Applier {
    let configured = |versions_max| Budget { versions_max, bytes_max: CONFIGURED_STEP_BYTES_MAX };
    let rested = config.compaction_rest.map(|_| RESTED_STEP_VERSIONS);
    let applier = match config.compaction_versions_max.or(rested) {
        Some(versions_max) => Applier::new(machine, hub, configured(versions_max)),
        None => Applier::new(machine, hub, COMPACTION_BUDGET).with_growing_steps(),
    };
    applier.with_compaction_rest(config.compaction_rest)
}
