//! The *world*: one simulated cluster with its members, network and clients, and the queue of
//! future events that drives it.

mod checking;
mod checkpointing;
mod convergence;
mod database;
mod dispatch;
mod effects;
mod healing;
mod journaled;
mod migration;
mod offline;
mod peer_rpc;
mod pending;
mod reconciler;
mod registration;
mod run;
mod starts;
mod tasks;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::JournalEvent;
use journal::Checkpoint;
use node::{Event, Ticket};
use state::Published;
use units::{ConfState, Entry, EntryKind, Index, NodeId, Term, Time};
use upkeep::TaskId;
use watch::{ReadRequest, StreamId};

use crate::checks::journal_history::JournalHistories;
use crate::checks::leases::LeaseRenewals;
use crate::checks::upkeep::UpkeepChecks;
use crate::checks::{Checks, Violation};
use crate::fault_kinds::{FaultKind, FaultKinds};
use crate::member::running::Worker;
use crate::member::{Member, member_record};
use crate::nemesis::{MemberReplacement, RepairFaults};
use crate::network::Network;
use crate::parameters::Parameters;
use crate::random::Random;
use crate::store::Records;
use crate::tally::RunLog;
use crate::tally::TraceHasher;
use crate::workload::{Clients, Streams, WatchClient};

use database::{Database, JournalCall};
use pending::{CallOrigin, PeerCall, PendingTasks, TaskResult};
pub use run::{Failure, Options, Oracles, Report, run};

/// A scheduled event of the simulation.
pub(crate) enum WorldEvent {
    Frame {
        from: NodeId,
        to: NodeId,
        frame: Bytes,
    },
    Client {
        client: usize,
    },
    /// A member loses power.
    Crash {
        node: NodeId,
    },
    ClientTimeout {
        ticket: Ticket,
    },
    /// A peer RPC or a repair copy reaches a member.
    Call {
        from: CallOrigin,
        to: NodeId,
        call: PeerCall,
    },
    /// A member's call reaches the journal, the external database that stores the log in some runs.
    Journal {
        from: NodeId,
        call: Box<JournalCall>,
    },
    /// A request reaches a member that serves it from its local state.
    LocalRequest {
        node: NodeId,
        ticket: Ticket,
    },
    Member {
        node: NodeId,
        incarnation: u64,
        what: MemberEvent,
    },
    /// A member learns that a frame to a peer was lost.
    FrameLost {
        from: NodeId,
        to: NodeId,
    },
    /// A member's disk has free space again.
    FreeSpace {
        node: NodeId,
    },
    /// The operator checks alarms and versions.
    Inspection,
    /// The operator checks for lost members, and replaces them.
    Operator,
    /// All links from and to a member are restored.
    Reconnect {
        node: NodeId,
    },
    Restart {
        node: NodeId,
    },
    /// A snapshot arrives. `is_reported` is false if its sender considers it lost.
    SnapshotArrives {
        from: (NodeId, u64),
        to: NodeId,
        is_reported: bool,
        header: Bytes,
        records: Records,
    },
    SnapshotLost {
        from: (NodeId, u64),
        to: NodeId,
    },
    /// A member is shut down cleanly.
    Stop {
        node: NodeId,
        incarnation: u64,
    },
    ReadWatch {
        stream: StreamId,
    },
    Fault,
    WatchClient {
        client: usize,
    },
}

/// A scheduled event for one member. It is dropped if the member restarts first.
pub(crate) enum MemberEvent {
    /// A journal call that stores a checkpoint has returned.
    CheckpointCall(Box<lifecycle::checkpoints::Event>),
    /// A checkpointing effect that only takes time has completed.
    CheckpointWait(lifecycle::checkpoints::Effect),
    EngineSync,
    /// An upkeep task completes, unless it already has a result.
    TaskFinished(TaskId, Box<TaskResult>),
    /// The result of a journal call arrives, with the checkpoint that the call has read, if any.
    Journal(Box<(JournalEvent, Option<Checkpoint>)>),
    Node(Box<Event>),
    /// An effect of the member's bootstrap check has completed.
    BootstrapEffectDone(Box<lifecycle::bootstrap_check::Effect>),
    /// A member with a journal may write a key without a client.
    OwnWrite,
    ReadChanges(ReadRequest),
    ReadLog {
        first: Index,
        last: Index,
        bytes_max: usize,
    },
    /// An effect of the member's registration in the member list has completed.
    RegistrationDone(Box<lifecycle::registration::Effect>),
    /// One of the member's threads runs.
    Run(Worker),
    Stop,
    Synced,
    /// A proposal or a read by `upkeep` times out.
    Timeout(Ticket),
    Watch(watch::Event),
}

/// The state of a simulation.
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) root: Random,
    pub(crate) parameters: Parameters,
    /// The random stream that decides which faults happen.
    pub(crate) nemesis: Random,
    /// The random stream that decides which member exits are reported to peers, and when.
    pub(crate) reports: Random,
    /// Faults that are skipped when they are drawn.
    pub(crate) without: FaultKinds,
    pub(crate) now: Time,
    queue: BTreeMap<(Time, u64), WorldEvent>,
    next_sequence: u64,
    pub(crate) members: BTreeMap<NodeId, Member>,
    /// The configuration at the highest index that any member has applied.
    pub(crate) configuration: (Index, ConfState),
    /// The state at that index, if members run `upkeep` (the background maintenance).
    pub(crate) newest_state: Option<Arc<Published>>,
    /// The upkeep tasks and peer RPCs that each member has in flight.
    tasks: BTreeMap<NodeId, PendingTasks>,
    /// Each member that the autopilot has tried to promote or remove, with the voters at that time.
    decisions: BTreeSet<(NodeId, Vec<NodeId>)>,
    pub(crate) network: Network,
    /// The journal, if the members use one.
    pub(crate) database: Option<Database>,
    histories: JournalHistories,
    pub(crate) clients: Clients,
    /// How many clients send requests.
    active_clients: usize,
    pub(crate) watch_clients: Vec<WatchClient>,
    pub(crate) streams: Streams,
    pub(crate) checks: Checks,
    pub(crate) upkeep_checks: UpkeepChecks,
    pub(crate) renewals: LeaseRenewals,
    /// The reads with which leaders confirm their leadership before they acknowledge a keep-alive.
    /// The value is the keep-alive's ticket, and the leader's stall count.
    confirming: BTreeMap<Ticket, (Ticket, u64)>,
    pub(crate) repair_faults: RepairFaults,
    pub(crate) replacement: Option<MemberReplacement>,
    /// Whether faults are injected.
    pub(crate) injects_faults: bool,
    /// Whether clients have stopped sending new requests.
    pub(crate) clients_stopped: bool,
    /// Whether the simulated operator finishes upgrades automatically. Scenarios do that
    /// explicitly.
    pub(crate) finishes_upgrades: bool,
    pub(crate) log: RunLog,
    trace: TraceHasher,
    pub(crate) events: u64,
    pub(crate) faults: BTreeMap<FaultKind, u64>,
}

impl World {
    pub(crate) fn new(seed: u64, options: &Options) -> Self {
        let draw =
            if options.autopilot { Parameters::for_autopilot } else { Parameters::from_seed };
        Self::with_parameters(draw(seed, options.consensus), seed, options)
    }

    /// Creates a world with these parameters.
    pub(crate) fn with_parameters(parameters: Parameters, seed: u64, options: &Options) -> Self {
        let root = Random::new(seed);
        let initial: Vec<NodeId> = (1..=parameters.members as u64).map(NodeId).collect();
        let initial = ConfState { voters: initial, ..ConfState::default() };
        let watching = |nth| WatchClient::new(root.stream("watcher", nth));
        Self {
            seed,
            nemesis: root.stream("nemesis", 0),
            reports: root.stream("reports", 0),
            without: options.without,
            now: Time::ZERO,
            queue: BTreeMap::new(),
            next_sequence: 0,
            members: BTreeMap::new(),
            configuration: (Index(0), initial),
            newest_state: None,
            tasks: BTreeMap::new(),
            decisions: BTreeSet::new(),
            network: Network::new(parameters.network.clone(), root.stream("network", 0)),
            database: parameters.journal.clone().map(|it| Database::new(it, &root)),
            histories: JournalHistories::default(),
            clients: Clients::new(parameters.clients, parameters.keys, &root),
            active_clients: options.clients_max.min(parameters.clients),
            watch_clients: (0..parameters.watchers as u64).map(watching).collect(),
            streams: Streams::default(),
            checks: Checks::new(options.oracles),
            upkeep_checks: UpkeepChecks::new(crate::store::config(NodeId(0), &parameters)),
            renewals: LeaseRenewals::default(),
            confirming: BTreeMap::new(),
            repair_faults: RepairFaults::default(),
            replacement: None,
            injects_faults: true,
            clients_stopped: false,
            finishes_upgrades: true,
            log: RunLog::new(options.keeps_log),
            trace: TraceHasher::new(),
            events: 0,
            faults: BTreeMap::new(),
            root,
            parameters,
        }
    }

    pub(crate) fn start_cluster(&mut self) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{:?}", self.parameters));
        self.bootstrap_ids().into_iter().for_each(|id| self.create_member(id));
        // With a journal, members register themselves after their start.
        if self.database.is_none() {
            self.bootstrap_ids().into_iter().for_each(|id| self.draw_release(id));
            self.checks.record_bootstrap(&self.bootstrap_entries());
        }
        for node in self.bootstrap_ids() {
            match self.parameters.starts.delay_max {
                Duration::ZERO => self.start(node)?,
                delay_max => {
                    let delay = self.member(node).random.duration(&(Duration::ZERO..=delay_max));
                    self.schedule_after(delay, WorldEvent::Restart { node });
                }
            }
        }
        for client in 0..self.active_clients {
            self.schedule_after(
                Duration::from_millis(client as u64),
                WorldEvent::Client { client },
            );
        }
        for client in 0..self.watch_clients.len() {
            self.schedule_after(
                Duration::from_millis(client as u64),
                WorldEvent::WatchClient { client },
            );
        }
        if self.parameters.upkeep.is_some() {
            self.schedule_inspection();
        }
        self.schedule_fault();
        Ok(())
    }

    /// Returns the bootstrap members, which `--initial-cluster` would list.
    pub(crate) fn bootstrap_ids(&self) -> Vec<NodeId> {
        (1..=self.parameters.members as u64).map(NodeId).collect()
    }

    /// Returns the log with which all bootstrap members start. As in etcd, there is one entry that
    /// adds each member. Commands follow, as if the cluster had run before.
    fn bootstrap_entries(&self) -> Vec<Entry> {
        let members: Vec<state::Member> =
            self.bootstrap_ids().into_iter().map(member_record).collect();
        let mut entries = state::bootstrap(&members);
        let term = Term(1);
        for command in self.initial_commands() {
            let kind = EntryKind::Normal;
            let index = Index(entries.len() as u64).next();
            entries.push(Entry { kind, term, index, data: state::encode(&command) });
        }
        entries
    }

    /// Counts a fault.
    pub(crate) fn count_fault(&mut self, kind: FaultKind) {
        *self.faults.entry(kind).or_default() += 1;
    }

    /// Removes and returns all scheduled events that match.
    pub(crate) fn remove_events(
        &mut self,
        filter: impl Fn(&WorldEvent) -> bool,
    ) -> Vec<WorldEvent> {
        self.queue.extract_if(.., |_, event| filter(event)).map(|(_, event)| event).collect()
    }

    pub(crate) fn count(&mut self, what: &'static str) {
        self.checks.tally.count(what);
    }

    /// Creates a member with an ID that no member has had.
    pub(crate) fn create_member(&mut self, id: NodeId) {
        let disk = self.root.stream("disk", id.0);
        let disk = crate::disk::Disk::new(self.parameters.segment_bytes, disk);
        let member = Member::new(id, disk, self.root.stream("member", id.0));
        let previous = self.members.insert(id, member);
        assert!(previous.is_none(), "member {id} exists already");
    }

    pub(crate) fn member(&mut self, id: NodeId) -> &mut Member {
        self.members.get_mut(&id).expect("members are never deleted")
    }

    /// Returns whether clients use this member: it is running, and no fault may have changed its
    /// data.
    pub(crate) fn is_serving(&self, id: NodeId) -> bool {
        self.running(id).is_some() && !self.members[&id].is_suspect
    }

    /// An ID that no member has had.
    pub(crate) fn unused_id(&self) -> NodeId {
        NodeId(self.members.len() as u64 + 1)
    }

    /// Returns the configuration at the highest index that any member has applied.
    pub(crate) fn newest_conf(&self) -> ConfState {
        self.configuration.1.clone()
    }

    /// All members that may run now or later: those that are neither removed nor lost.
    pub(crate) fn live_ids(&self) -> Vec<NodeId> {
        let is_live = |member: &&Member| !member.removed && !member.lost;
        self.members.values().filter(is_live).map(|member| member.id).collect()
    }

    pub(crate) fn running(&self, id: NodeId) -> Option<NodeId> {
        let member = self.members.get(&id)?;
        member.running.is_some().then_some(id)
    }

    /// The index up to which a running member has applied.
    pub(crate) fn applied(&self, id: NodeId) -> Option<Index> {
        Some(self.members.get(&id)?.running.as_ref()?.store.index())
    }

    pub(crate) fn schedule_after(&mut self, delay: Duration, event: WorldEvent) {
        self.schedule_at(self.now + delay, event);
    }

    pub(crate) fn schedule_at(&mut self, at: Time, event: WorldEvent) {
        // Events that are scheduled for the same time run in the order in which they were added.
        self.next_sequence += 1;
        self.queue.insert((at, self.next_sequence), event);
    }

    pub(crate) fn schedule_for(
        &mut self,
        id: NodeId,
        range: RangeInclusive<Duration>,
        what: MemberEvent,
    ) {
        let member = self.members.get_mut(&id).expect("members are never deleted");
        let delay = member.random.duration(&range);
        let incarnation = member.incarnation;
        self.schedule_after(delay, WorldEvent::Member { node: id, incarnation, what });
    }
}
