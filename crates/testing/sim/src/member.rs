//! A simulated cluster member: the real node, Raft log and state machine on simulated disks. This
//! file covers its startup, its crashes, and the state that outlives its process.

pub(crate) mod actions;
pub(crate) mod distortion;
mod journaled;
pub(crate) mod pacer;
mod queue;
mod recording;
pub(crate) mod running;
pub(crate) mod upkeep;

use ::upkeep::OfflineRepair;
use bytes::Bytes;
use consensus::{JournalEffect, StartMismatch};
use lifecycle::Lifecycle;
use lifecycle::bootstrap_check::BootstrapCheck;
use lifecycle::checkpoints::CheckpointScheduler;
use lifecycle::registration::MemberRegistration;
use node::Lane;
use raftlog::{Identity, LogReader, Marker, Opened};
use state::{Command, CommonVersion, Completion, Level, Version};
use units::{Entry, HardState, Index, NodeId, Position, Term, Time};
use watch::{PendingResponse, ReadRequest, StreamId};

use crate::checks::durable::DurableData;
use crate::checks::leases::LeaseDeadlines;
use crate::checks::real_time::ReadPoint;
use crate::checks::retention::RevisionTimes;
use crate::checks::{Checks, Violation};
use crate::clock::Clock;
use crate::consensus_kind::CLUSTER;
use crate::disk::{DataDirCopy, Disk, LogDisk};
use crate::parameters::Parameters;
use crate::random::Random;
use crate::stop::{MemberStop, or_stop};
use crate::store::{MemberStore, Records};

use self::upkeep::OfflineMember;
use actions::Action;
use running::{RunningMember, Worker};

/// The etcd version and the command level of the newest release.
pub(crate) const NEWEST: CommonVersion =
    CommonVersion { version: Version { major: 3, minor: 7, patch: 0 }, level: Level::NEWEST };

/// A member, running or not. Its disks keep their content while it is down.
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) disk: Disk,
    pub(crate) clock: Clock,
    pub(crate) random: Random,
    /// The version and the highest command level that its binary supports.
    pub(crate) release: CommonVersion,
    /// Whether it stands in for an etcd member, and serves only the peer RPCs that etcd has.
    pub(crate) acts_as_etcd: bool,
    /// Whether its binary has failover handling, which binds proposals to a term so that they can
    /// be retried. Without it, the member acts like an earlier release. A change takes effect at
    /// the next start.
    pub(crate) binds_proposals: bool,
    /// The number of times that it has started. Events from an earlier incarnation are dropped.
    pub(crate) incarnation: u64,
    pub(crate) running: Option<RunningMember>,
    /// Set instead of `running` while the member fetches a repair copy before it starts.
    pub(crate) offline: Option<OfflineMember>,
    /// The `lifecycle` state machines that its last startup created.
    pub(crate) lifecycle: Option<Lifecycle>,
    pub(crate) bootstrap_check: Option<BootstrapCheck>,
    pub(crate) registration: Option<MemberRegistration>,
    pub(crate) checkpointing: Option<CheckpointScheduler>,
    /// The first member that used its disks. That is another member only with a journal, where each
    /// restart gets a new ID.
    pub(crate) disk_owner: NodeId,
    /// Whether its data directory was wiped without a repair marker, and has not been repaired
    /// since.
    pub(crate) is_wiped: bool,
    /// Its last pause, if that was long enough for an election.
    pub(crate) long_pause: Option<std::ops::Range<Time>>,
    /// Whether a fault may have made its data wrong.
    pub(crate) is_suspect: bool,
    /// A copy of its data directory.
    pub(crate) backup: Option<DataDirCopy>,
    /// The durable data that it lost each time its directory was wiped or replaced. A leader may
    /// still rely on its acknowledgements of that data.
    pub(crate) lost_data: Vec<DurableData>,
    /// Set after a restart on an old copy of its directory, until the member has detected that or
    /// has caught up.
    pub(crate) quarantine: Option<Quarantine>,
    /// When the current pause ends.
    pub(crate) paused: Option<Time>,
    /// Whether it has stopped because it was removed from the cluster.
    pub(crate) removed: bool,
    /// Whether it never restarts, because its disks are lost or damaged, or because the liveness
    /// check requires the cluster to work without it. With a journal, a member with a new ID may
    /// take over its disks.
    pub(crate) lost: bool,
    /// The next start loses power after this many calls to the log's disk.
    pub(crate) power_off_in_start: Option<u64>,
    /// The number of upcoming log syncs that will stall.
    pub(crate) syncs_to_stall: u64,
    /// No log sync completes before this time.
    pub(crate) stalled_until: Time,
    /// Log syncs that start before this time are slow.
    pub(crate) slow_until: Time,
    /// The data that its disks must still contain.
    pub(crate) durable: DurableData,
    /// The snapshot that is being installed. This is persisted before the installation begins.
    pub(crate) installing: Option<Index>,
    /// The earliest expiry of each lease, while the member leads.
    pub(crate) lease_deadlines: LeaseDeadlines,
    /// When it reached each revision since it started.
    pub(crate) revision_times: RevisionTimes,
}

/// Isolates a member that has restarted on an old copy of its data directory. Only the leader that
/// received the member's acknowledgements can detect the old copy, and Raft is not safe until it
/// does. So the network connects the member only to that leader.
#[derive(Clone, Copy)]
pub(crate) struct Quarantine {
    pub(crate) leader: NodeId,
    /// The leader's last entry. A member that has applied it has recovered everything that it lost.
    pub(crate) last: Position,
}

/// An opened log and state machine that are consistent with each other.
pub(crate) struct LoadedStorage {
    pub(crate) log: Opened,
    machine: (MemberStore, state::ReplicatedState),
    start: consensus::Start,
}

/// The result of one step of a member: its actions, and either its requests or the reason why it
/// stopped.
pub(crate) struct MemberOutput {
    pub(crate) actions: Vec<Action>,
    pub(crate) effects: Result<Vec<MemberEffect>, MemberStop>,
}

impl MemberOutput {
    /// Creates an output without any actions to check.
    pub(crate) fn with_effects(effects: Result<Vec<MemberEffect>, MemberStop>) -> Self {
        Self { actions: Vec::new(), effects }
    }
}

/// A request of a member to the simulation.
pub(crate) enum MemberEffect {
    /// Commands were applied, and their results can be read.
    Completed(Vec<Completion>),
    /// Complete a linearizable read, and then respond to this keep-alive.
    ConfirmLeadership { renewal: node::Ticket, stalls: u64 },
    /// Close the watch streams, because a repair has canceled their watchers.
    EndStreams,
    /// Call the journal, the external database that stores the log in some runs.
    Journal(JournalEffect),
    /// Propose a command. If a term is given, only as its leader.
    Propose { command: Box<Command>, by_leader_of: Option<Term> },
    /// Serve a linearizable read. The member's state was at this position when the read was
    /// released.
    ReadDone(node::Ticket, ReadPoint),
    /// Read old changes for watchers.
    ReadChanges(ReadRequest),
    /// Read old entries from the log.
    ReadLog { first: Index, last: Index, bytes_max: usize },
    /// The request was rejected.
    Rejected(node::Ticket, node::NodeRejection),
    /// The keep-alive is complete.
    Renewed(node::Ticket),
    /// Run one of the member's threads, after the time that it takes to wake it.
    Run(Worker),
    /// Send a frame.
    Send { to: NodeId, lane: Lane, frame: Bytes },
    /// Send a snapshot.
    SendSnapshot { to: NodeId, header: Bytes, records: Records },
    /// Stop the member, because it was removed from the cluster.
    Stop,
    /// Finish the sync of the log, after the time that it takes.
    Sync,
    /// Deliver a response to a client's watch stream.
    WatchResponse { stream: StreamId, response: PendingResponse },
    /// Execute an effect of `upkeep`, the background maintenance.
    Upkeep(::upkeep::Effect),
}

impl Member {
    /// Creates a member with empty disks.
    pub(crate) fn new(id: NodeId, disk: Disk, mut random: Random) -> Self {
        let uptime = std::time::Duration::from_micros(random.in_range(0..=1_000_000_000));
        Self {
            id,
            disk,
            clock: Clock::new(uptime),
            random,
            release: NEWEST,
            acts_as_etcd: false,
            binds_proposals: true,
            incarnation: 0,
            running: None,
            offline: None,
            lifecycle: None,
            bootstrap_check: None,
            registration: None,
            checkpointing: None,
            disk_owner: id,
            is_wiped: false,
            long_pause: None,
            is_suspect: false,
            backup: None,
            lost_data: Vec::new(),
            quarantine: None,
            paused: None,
            removed: false,
            lost: false,
            power_off_in_start: None,
            syncs_to_stall: 0,
            stalled_until: Time::ZERO,
            slow_until: Time::ZERO,
            durable: DurableData::default(),
            installing: None,
            lease_deadlines: LeaseDeadlines::default(),
            revision_times: RevisionTimes::default(),
        }
    }

    /// Writes the bootstrap entries to the log, or completes an interrupted bootstrap.
    pub(crate) fn bootstrap(&mut self, entries: &[Entry]) -> Result<(), MemberStop> {
        let mut opened = self.disk.open_log(self.identity())?;
        let state = HardState { term: Term(1), vote: None, commit: Index(entries.len() as u64) };
        if self.durable.term() > state.term {
            return Err(
                Violation(format!("{} forgets its term to found a cluster", self.id)).into()
            );
        }
        self.durable.buffer(entries, Some(state));
        pipeline::bootstrap(&mut opened, entries)?;
        self.durable.record_sync();
        Ok(())
    }

    pub(crate) fn open_engine(
        &self,
        parameters: &Parameters,
    ) -> Result<(MemberStore, state::ReplicatedState), MemberStop> {
        MemberStore::open((self.id, self.release.level), &self.disk, parameters)
    }

    /// Opens the engine and the log, and checks that no durable data is missing from them.
    pub(crate) fn load(
        &mut self,
        parameters: &Parameters,
        checks: &mut Checks,
    ) -> Result<LoadedStorage, MemberStop> {
        // This copy is made before the log is opened, because opening a damaged log can truncate
        // it.
        let undamaged = self.disk.undamaged_log();
        let machine = self.open_engine(parameters)?;
        let applied = machine.0.applied();
        let opened = self.disk.open_log(self.identity());
        let read = opened.map_err(StartError::Stop).and_then(|opened| {
            let entries = read_entries(&*opened.log.reader())?;
            entries.iter().try_for_each(|entry| checks.check_stored_entry(entry))?;
            Ok((self.check_recovered(&opened, &entries, &applied)?, opened))
        });
        let ((durable, start), mut opened) = match read {
            Ok(read) => read,
            Err(error) => {
                return Err(self.explain_unreadable_log(error, undamaged, &applied, checks));
            }
        };
        self.durable = durable;
        if opened.repaired.is_some() {
            checks.tally.count("torn log repaired");
        }
        let start = match start {
            Some(start) => start,
            None => {
                checks.tally.count("installation finished by a start");
                let start = pipeline::reconcile(&mut opened, &applied, self.installing)?;
                self.durable.record_snapshot(applied.position.index);
                start.map_err(|misfit| cannot_start(self.id, &misfit))?
            }
        };
        self.installing = None;
        Ok(LoadedStorage { log: opened, machine, start })
    }

    /// Runs the member on its loaded log and state machine.
    pub(crate) fn run(
        &mut self,
        now: Time,
        LoadedStorage { log: opened, machine, start }: LoadedStorage,
        (seed, parameters): (u64, &Parameters),
        distrusts_peers: bool,
    ) {
        assert!(self.running.is_none(), "the member is running already");
        self.incarnation += 1;
        self.lease_deadlines.clear();
        let node_start =
            node::StartPositions { applied: machine.0.applied(), log: opened.marker.position };
        let local = self.clock.read(now);
        self.revision_times.reset(local, machine.0.revision());
        let name = (self.id, self.incarnation);
        let release = self.release;
        let binds_proposals = self.binds_proposals;
        let options = running::RunOptions {
            name,
            seed,
            release,
            binds_proposals,
            distrusts_peers,
            parameters,
        };
        self.running =
            Some(RunningMember::new(local, (opened, machine), (start, node_start), &options));
    }

    /// Starts an offline repair, which fetches a copy of the data from a peer. The member needs one
    /// if it has no engine or an outdated log.
    pub(crate) fn start_offline(&mut self, now: Time) -> Result<(), MemberStop> {
        self.incarnation += 1;
        let log = self.disk.open_log(self.identity())?;
        let repair = OfflineRepair::new(self.clock.read(now), self.id, self.random.next());
        self.offline = Some(OfflineMember { repair, log });
        Ok(())
    }

    /// Replaces the engine with a verified copy, in the same steps as `server`: no engine exists
    /// while the log is changed. The member can start afterwards.
    pub(crate) fn install_copy(
        &mut self,
        records: &Records,
        copy: &Marker,
    ) -> Result<(), MemberStop> {
        let log = &mut self.offline.as_mut().expect("the member has fetched a copy").log;
        if let Some(evidence) = pipeline::find_history_conflict(log, copy) {
            return Err(Violation(format!("{} refuses a repair: {evidence}", self.id)).into());
        }
        pipeline::reset_log_to_copy(log, copy)?;
        self.close();
        self.disk.replace_engine(records);
        self.durable.record_snapshot(copy.position.index);
        self.installing = None;
        self.lost_data = Vec::new();
        Ok(())
    }

    /// Records that the member has lost its durable data. It must not be running.
    pub(crate) fn record_data_loss(&mut self) {
        self.lost_data.push(std::mem::take(&mut self.durable));
        self.installing = None;
    }

    /// Stops delaying syncs that start from now on.
    pub(crate) fn end_sync_delays(&mut self) {
        self.syncs_to_stall = 0;
        self.stalled_until = Time::ZERO;
        self.slow_until = Time::ZERO;
    }

    /// Returns whether the member is running, or is in an offline repair.
    pub(crate) fn is_up(&self) -> bool {
        self.running.is_some() || self.offline.is_some()
    }

    /// Returns whether the member's data may be wrong or lost, so that a repair cannot rely on it.
    pub(crate) fn is_impaired(&self) -> bool {
        self.is_suspect || self.is_wiped || self.disk.needs_repair() || self.quarantine.is_some()
    }

    /// Compares the content of the log and the engine with the data that was durable. Returns the
    /// data that must be durable from now on, and the state from which consensus starts. This state
    /// is `None` if a crash interrupted the installation of a snapshot after the engine's step and
    /// before the log's.
    fn check_recovered(
        &self,
        opened: &Opened,
        entries: &[Entry],
        applied: &Marker,
    ) -> Result<(DurableData, Option<consensus::Start>), StartError> {
        let terms = entries.iter().map(|entry| (entry.index, entry.term)).collect();
        let head = opened.marker.position.index;
        let mut durable = self.durable.clone();
        if self.installing == Some(head) {
            // The log has installed the snapshot, but the crash came before the member reported
            // that.
            durable.record_snapshot(head);
        }
        durable
            .check_recovered(self.id, (terms, head), opened.hard_state)
            .map_err(StartError::DataLost)?;
        let index = applied.position.index;
        match consensus::Start::of(opened, applied) {
            Ok(start) => Ok((durable, Some(start))),
            Err(StartMismatch::EngineAhead) if self.installing == Some(index) => {
                Ok((durable, None))
            }
            Err(misfit) => Err(StartError::DataLost(cannot_start(self.id, &misfit))),
        }
    }

    /// Handles a log that cannot be read, or that has lost entries. On a damaged disk, the log may
    /// look as if a crash had truncated it, and the log alone does not reveal the difference. So an
    /// operator must detect such a disk by other means. But the same log without the damage must be
    /// complete.
    fn explain_unreadable_log(
        &mut self,
        error: StartError,
        undamaged: Option<LogDisk>,
        applied: &Marker,
        checks: &mut Checks,
    ) -> MemberStop {
        let (reason, stop) = match error {
            StartError::Stop(MemberStop::Fault(reason)) => {
                (reason.clone(), MemberStop::Fault(reason))
            }
            StartError::Stop(violation) => return violation,
            StartError::DataLost(what) => (what.to_string(), what.into()),
        };
        let Some(undamaged) = undamaged else { return stop };
        self.disk.mark_log_damaged();
        let intact = undamaged.open(self.identity()).map_err(StartError::Stop).and_then(|opened| {
            let entries = read_entries(&*opened.log.reader())?;
            self.check_recovered(&opened, &entries, applied)
        });
        if let Err(also) = intact {
            return Violation(format!("{reason}; without the damage: {also:?}")).into();
        }
        if let MemberStop::Violation(_) = stop {
            checks.tally.count("misdirected write taken for a crash");
        }
        MemberStop::Fault(reason)
    }

    /// Simulates a power failure. A random selection of the unsynced data survives.
    pub(crate) fn crash(&mut self) {
        self.halt();
        self.disk.crash();
    }

    /// Simulates the death of the process. The data that it wrote stays in the page cache.
    pub(crate) fn kill(&mut self) {
        self.halt();
        self.disk.kill();
    }

    /// Simulates a clean exit. Unsynced data stays in the page cache here too.
    pub(crate) fn close(&mut self) {
        self.running = None;
        self.offline = None;
        self.paused = None;
        self.disk.kill();
    }

    /// Stops the member in the middle of its work, so that it cannot write anything more.
    fn halt(&mut self) {
        self.disk.cut_power();
        self.running = None;
        self.offline = None;
        self.paused = None;
    }

    /// Whether the entry would survive a power failure of this member, or would have before its
    /// directory was lost.
    pub(crate) fn holds_durably(&self, position: Position) -> bool {
        self.durable.contains(position) || self.lost_data.iter().any(|it| it.contains(position))
    }

    /// When the member must run next, in simulation time.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let offline = || self.offline.as_ref()?.repair.deadline();
        let at = self
            .clock
            .reaches_at(self.running.as_ref().map_or_else(offline, RunningMember::deadline)?)?;
        Some(self.paused.map_or(at, |paused| paused.max(at)))
    }

    /// Runs `act` on the running member.
    pub(crate) fn with_running(
        &mut self,
        now: Time,
        act: impl FnOnce(&mut RunningMember) -> Result<(), MemberStop>,
    ) -> MemberOutput {
        let running = self.running.as_mut().expect("the caller has checked that the member runs");
        running.step_at(self.clock.read(now), act)
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity { node: self.id, cluster: CLUSTER }
    }
}

/// Why a member cannot start from its log.
#[derive(Debug)]
enum StartError {
    /// The log cannot be read, or contains an entry that no leader created.
    Stop(MemberStop),
    /// Data that was durable is missing.
    DataLost(Violation),
}

impl From<MemberStop> for StartError {
    fn from(stop: MemberStop) -> Self {
        Self::Stop(stop)
    }
}

impl From<Violation> for StartError {
    fn from(violation: Violation) -> Self {
        Self::Stop(violation.into())
    }
}

fn cannot_start(id: NodeId, misfit: &StartMismatch) -> Violation {
    Violation(format!("{id} cannot start: {misfit:?}"))
}

/// All entries of a log.
fn read_entries(reader: &dyn LogReader) -> Result<Vec<Entry>, MemberStop> {
    let (first, last) = reader.bounds();
    if first > last { Ok(Vec::new()) } else { or_stop(reader.read(first, last, usize::MAX)) }
}

/// Returns the entry for this ID in the cluster's member list.
pub(crate) fn member_record(id: NodeId) -> state::Member {
    state::Member {
        id: id.0,
        peer_urls: vec![format!("http://{id}")],
        is_learner: false,
        name: String::new(),
        client_urls: Vec::new(),
    }
}
