//! A running simulated member: the production `pipeline`, with a simulated environment in place of
//! threads, clocks and sockets. The simulation runs one of the member's threads at a time, and
//! collects the effects.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{JournalEffect, JournalEvent, Limits, Role};
use lifecycle::StopReason;
use machine_etcd::{
    Effect as MachineEffect, EtcdMachine, MachineContext, MachineRequest, run_upkeep, upkeep_event,
};
use mvcc::Budget;
use node::{Event, Node, SpoolTicket, Ticket, TrimPolicy};
use pipeline::{
    Applier, Effect, Environment, Inline, LogWork, LogWriter, NodeResponse, OrderWork, Orderer,
    Owner, OwnerQueue, StateWork, report_written, run_applier, run_orderer, submit,
};
use raftlog::{LogReader, Marker, Opened, ReadError};
use state::{CommonVersion, Completion, RenewalOutcome};
use units::{Entry, Index, LeaseId, NodeId, Revision, Term, Time};
use upkeep::TaskError;
use watch::Hub;

use super::actions::{Action, ActionLog, Applied, MemberTime};
use super::distortion::Distorter;
use super::pacer::SimulatedPacer;
use super::queue::ThreadQueue;
use super::recording::{RecordingConsensus, RecordingLog};
use super::upkeep::RunningUpkeep;
use super::{MemberEffect, MemberOutput};
use crate::checks::Violation;
use crate::parameters::Parameters;
use crate::random::Random;
use crate::stop::{MemberStop, or_stop};
use crate::store::{MemberStore, Records, RecordsReader, all_events, collect_records};

/// Small steps, so that crashes can interrupt a compaction.
const COMPACTION_BUDGET: Budget = Budget { versions_max: 3, bytes_max: 1 << 10 };

/// How long the state machine's thread pauses background work after each run.
const BACKGROUND_PAUSE: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_millis(30);

/// A number of requests in flight at which no member works inline.
const MANY_REQUESTS: usize = 1_000;

type SimulatedMachine = EtcdMachine<MemberStop>;

/// The state of a member's process, which is lost when the member stops.
pub(crate) struct RunningMember {
    pub(crate) store: MemberStore,
    /// How many bytes of log a leader retains for a lagging peer.
    catch_up_bytes: u64,
    orderer: ThreadQueue<Orderer<SimulatedMachine>>,
    log_writer: ThreadQueue<LogWriter>,
    applier: ThreadQueue<Applier<SimulatedMachine>>,
    pub(crate) upkeep: Option<RunningUpkeep>,
    pub(crate) distorter: Distorter,
    pub(crate) stalls: lifecycle::StallDetector,
    pub(crate) pacer: Arc<SimulatedPacer>,
    /// The log writer while a sync is in progress, and the events to report after the sync.
    syncing: Option<(LogWriter, Vec<Event>)>,
    reader: Arc<dyn LogReader>,
    inline: Inline,
    busy_permille: u64,
    pub(super) actions: ActionLog,
    env: RefCell<SimulatedEnv>,
}

/// The simulated environment of the member.
struct SimulatedEnv {
    /// The time of the member's own clock.
    now: Time,
    random: Random,
    effects: Vec<MemberEffect>,
    /// Threads that were woken and have not run yet.
    woken: BTreeSet<Worker>,
    /// Until this time, the state machine's thread does no background work.
    paused_until: Time,
    leader_term: Option<Term>,
    knows_leader: bool,
    /// The lease IDs of the keep-alives in flight.
    renewing: BTreeMap<Ticket, i64>,
    /// The snapshot that the engine is installing, or that the log has not installed yet.
    installing: Option<Marker>,
    /// Snapshots that were received and not installed yet.
    spooled: BTreeMap<SpoolTicket, Records>,
    /// Received snapshots that are damaged.
    corrupt: BTreeSet<SpoolTicket>,
    next_spool: u64,
}

impl SimulatedEnv {
    fn new(now: Time, random: Random) -> Self {
        Self {
            now,
            random,
            effects: Vec::new(),
            woken: BTreeSet::new(),
            paused_until: now,
            leader_term: None,
            knows_leader: false,
            renewing: BTreeMap::new(),
            installing: None,
            spooled: BTreeMap::new(),
            corrupt: BTreeSet::new(),
            next_spool: 0,
        }
    }
}

/// One of a member's simulated threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Worker {
    Applier,
    /// The state machine's thread when it installs a snapshot, which takes longer.
    Installer,
    LogWriter,
    Orderer,
    Upkeep,
}

/// The options of a running member.
pub(super) struct RunOptions<'a> {
    /// The member's ID and incarnation.
    pub(super) name: (NodeId, u64),
    pub(super) seed: u64,
    pub(super) release: CommonVersion,
    pub(super) binds_proposals: bool,
    pub(super) distrusts_peers: bool,
    pub(super) parameters: &'a Parameters,
}

impl RunningMember {
    pub(super) fn new(
        now: Time,
        (opened, (store, state)): (Opened, (MemberStore, state::ReplicatedState)),
        (start, node_start): (consensus::Start, node::StartPositions),
        options: &RunOptions<'_>,
    ) -> Self {
        let (id, incarnation) = options.name;
        let parameters = options.parameters;
        let mut random = Random::new(options.seed).stream("node", id.0 << 16 | incarnation);
        let seed = random.next();
        let actions = ActionLog::default();
        let consensus = RecordingConsensus {
            machine: parameters.consensus.create(
                now,
                consensus_config(id, seed, parameters),
                start,
            ),
            actions: actions.clone(),
            last: opened.last.index,
            leads: false,
            last_led_term: Term(0),
            committed: Index(0),
            applied: node_start.applied.position.index,
            applied_when_idle: node_start.applied.position.index,
        };
        let config = node::Config {
            id,
            // No member may use the ticket of another member, or one from before its own restart.
            first_read: node::ReadTicket(id.0 << 48 | incarnation << 32),
            trim: trim_policy(parameters),
        };
        let watching = watch::Config {
            ring_bytes_max: parameters.ring_bytes,
            progress_every: Duration::from_secs(1),
            seed,
        };
        let hub = Hub::new(watching, store.revision(), Revision(store.revisions().compacted));
        let reader = opened.log.reader();
        let log = opened.log;
        let log = RecordingLog { log, actions: actions.clone() };
        let node = Node::new(config, node_start, Box::new(consensus));
        let node = if options.distrusts_peers { node.distrusting() } else { node };
        let mut node = if options.binds_proposals { node } else { node.without_binding() };
        if let Some(position) = state.published().floor() {
            node.handle(now, Event::ReplicationFloor { position });
        }
        let upkeep = parameters.upkeep.as_ref().map(|upkeep| {
            RunningUpkeep::new(now, (id, options.release, seed), upkeep, state.published())
        });
        let pacer = Arc::new(SimulatedPacer::new(now));
        let etcd_machine =
            EtcdMachine::new(state, hub, COMPACTION_BUDGET).with_pacer(pacer.clone());
        Self {
            store,
            upkeep,
            pacer,
            distorter: Distorter::default(),
            stalls: lifecycle::StallDetector::new(consensus_config(id, seed, parameters).heartbeat),
            // In these runs, a follower catches up from the log after a short absence, and needs a
            // snapshot after a long one.
            catch_up_bytes: if parameters.kept_entries == 5 { 16 << 10 } else { 0 },
            orderer: ThreadQueue::new(Orderer::new(node).batch_applies_after(Duration::ZERO)),
            log_writer: ThreadQueue::new(LogWriter::new(Box::new(log))),
            applier: ThreadQueue::new(Applier::new(etcd_machine)),
            syncing: None,
            reader,
            inline: parameters.inline,
            busy_permille: parameters.busy_permille,
            actions,
            env: RefCell::new(SimulatedEnv::new(now, random)),
        }
    }

    /// When the member must run next, by its own clock.
    pub(super) fn deadline(&self) -> Option<Time> {
        let deadlines = [self.orderer.deadline(), self.applier_deadline(), self.upkeep_deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn upkeep_deadline(&self) -> Option<Time> {
        self.upkeep.as_ref()?.queue.deadline()
    }

    /// When the state machine's thread must run next, for timers and background work.
    fn applier_deadline(&self) -> Option<Time> {
        let paused_until = self.env().paused_until;
        let deadline = self.applier.deadline().filter(|_| !self.has_snapshot())?;
        Some(deadline.max(paused_until))
    }

    /// Sets the member's clock and runs `act`. Returns the member's actions and effects.
    pub(super) fn step_at(
        &mut self,
        now: Time,
        act: impl FnOnce(&mut Self) -> Result<(), MemberStop>,
    ) -> MemberOutput {
        self.env().now = now;
        self.pacer.0.lock().now = now;
        let done = act(self);
        if done.is_ok() {
            self.wake_threads();
        }
        let effects = std::mem::take(&mut self.env().effects);
        MemberOutput { actions: self.actions.take(), effects: done.map(|()| effects) }
    }

    /// Wakes the threads that have work, and compares the node's configuration with the published
    /// one.
    fn wake_threads(&self) {
        let applier = if self.has_snapshot() { Worker::Installer } else { Worker::Applier };
        let waiting = [
            (applier, self.applier.is_runnable()),
            (Worker::LogWriter, self.log_writer.is_runnable()),
            (Worker::Orderer, self.orderer.is_runnable()),
            (Worker::Upkeep, self.upkeep.as_ref().is_some_and(|it| it.queue.is_runnable())),
        ];
        let mut env = self.env();
        for (worker, _) in waiting.into_iter().filter(|(_, is_waiting)| *is_waiting) {
            if env.woken.insert(worker) {
                env.effects.push(MemberEffect::Run(worker));
            }
        }
        // In the other cases, the node may not have received the newest configuration yet.
        if env.installing.is_none() && !self.orderer.has_work() {
            self.check_conf_state();
        }
    }

    /// Whether a received snapshot waits for the state machine's thread.
    fn has_snapshot(&self) -> bool {
        let queue = self.applier.0.borrow();
        queue.work().any(|work| matches!(work, StateWork::Install { .. }))
    }

    fn check_conf_state(&self) {
        let queue = self.orderer.0.borrow();
        // A member that is stopping does not report changes to its node any more.
        let Some(orderer) = queue.owner().filter(|_| !queue.is_closed()) else { return };
        let known = orderer.node().conf_state();
        let published = self.store.published();
        if *known != *published.conf_state {
            let index = published.applied.index;
            let real = &published.conf_state;
            let message = format!("the node has {known:?}, not {real:?}, after {index}");
            self.actions.record(Action::Violates(Violation(message)));
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.env().leader_term.is_some()
    }

    /// The term in which this member leads.
    pub(crate) fn leader_term(&self) -> Option<Term> {
        self.env().leader_term
    }

    /// Returns the consensus status, or `None` while a thread is running the node.
    pub(crate) fn status(&self) -> Option<consensus::Status> {
        self.orderer.0.borrow().owner().map(|orderer| orderer.node().status().consensus)
    }

    /// Runs the threads whose timers are due.
    pub(crate) fn wake(&mut self) -> Result<(), MemberStop> {
        let now = self.now();
        if self.orderer.deadline().is_some_and(|at| at <= now) {
            self.run(Worker::Orderer)?;
        }
        if self.applier_deadline().is_some_and(|at| at <= now) {
            self.run(Worker::Applier)?;
        }
        if self.upkeep_deadline().is_some_and(|at| at <= now) {
            self.run(Worker::Upkeep)?;
        }
        Ok(())
    }

    /// Runs one of the member's threads.
    pub(crate) fn run(&mut self, worker: Worker) -> Result<(), MemberStop> {
        self.env().woken.remove(&worker);
        let now = self.now();
        match worker {
            // Installing a snapshot takes longer than this wake-up has waited. A separate wake-up
            // for `Installer` follows.
            Worker::Applier if self.has_snapshot() => {}
            Worker::Applier | Worker::Installer => {
                let Some((mut applier, mut work)) = self.applier.take_work(now) else {
                    return Ok(());
                };
                for one in &mut work {
                    if let StateWork::Entries(entries) = one {
                        self.distorter.distort(entries);
                    }
                }
                run_applier(self, &mut applier, work)?;
                self.applier.put_back(applier);
                let mut env = self.env();
                env.paused_until = now + env.random.duration(&BACKGROUND_PAUSE);
            }
            Worker::LogWriter => {
                let Some((mut writer, work)) = self.log_writer.take_work(now) else {
                    return Ok(());
                };
                let events = writer.write(work)?;
                if writer.needs_sync() {
                    self.syncing = Some((writer, events));
                    self.pacer.0.lock().start_sync();
                    // A sync takes simulated time, so that the member can crash before it
                    // completes.
                    self.push_effect(MemberEffect::Sync);
                } else {
                    report_written(self, events)?;
                    self.log_writer.put_back(writer);
                }
            }
            Worker::Orderer => {
                let Some((mut orderer, work)) = self.orderer.take_work(now) else { return Ok(()) };
                run_orderer(self, &mut orderer, work)?;
                self.orderer.put_back(orderer);
            }
            Worker::Upkeep => {
                let Some(RunningUpkeep { queue, .. }) = &self.upkeep else { return Ok(()) };
                let Some((mut upkeep, events)) = queue.take_work(now) else { return Ok(()) };
                run_upkeep(self, &mut upkeep, events);
                queue.put_back(upkeep);
            }
        }
        Ok(())
    }

    /// Finishes the sync of the log.
    pub(crate) fn finish_sync(&mut self) -> Result<(), MemberStop> {
        let (mut writer, mut events) = self.syncing.take().expect("a sync has begun");
        self.pacer.0.lock().end_sync();
        events.extend(or_stop(writer.sync())?);
        report_written(self, events)?;
        self.log_writer.put_back(writer);
        Ok(())
    }

    /// Passes an event to the node.
    pub(crate) fn handle(&mut self, event: Event) -> Result<(), MemberStop> {
        self.submit_to_node(OrderWork::Event(event))
    }

    /// Passes the result of a call to the journal to the node.
    pub(crate) fn handle_journal(&mut self, event: JournalEvent) -> Result<(), MemberStop> {
        self.submit_to_node(OrderWork::Journal(event))
    }

    fn submit_to_node(&self, work: OrderWork) -> Result<(), MemberStop> {
        if let Some(work) = submit(self, work)? {
            self.orderer.push(work);
        }
        Ok(())
    }

    /// Reads entries from the log for the node.
    pub(crate) fn read_log(
        &mut self,
        (first, last, bytes_max): (Index, Index, usize),
    ) -> Result<(), MemberStop> {
        let entries = match self.reader.read(first, last, bytes_max) {
            Ok(entries) => entries,
            // The log was trimmed or truncated in the meantime.
            Err(ReadError::Trimmed { .. } | ReadError::Missing { .. }) => Vec::new(),
            Err(ReadError::Fault(error)) => return or_stop(Err(error)),
        };
        self.handle(Event::EntriesRead { first, entries })
    }

    /// Syncs the engine and reports the durable index.
    pub(crate) fn sync_engine(&mut self) -> Result<(), MemberStop> {
        let Some(index) = self.store.sync()? else { return Ok(()) };
        self.actions.record(Action::EngineSynced(index));
        if self.catch_up_bytes > 0 {
            self.handle(Event::CatchUpLimit { bytes: self.catch_up_bytes })?;
        }
        self.handle(Event::Durable { index })
    }

    /// Stores a received snapshot and reports it to the node.
    pub(crate) fn receive_snapshot(
        &mut self,
        (from, header, records): (NodeId, Bytes, Records),
    ) -> Result<(), MemberStop> {
        let spool = {
            let mut env = self.env();
            let spool = SpoolTicket(env.next_spool);
            env.next_spool += 1;
            env.spooled.insert(spool, records);
            spool
        };
        self.handle(Event::SnapshotReceived { from, header, spool })
    }

    pub(crate) fn knows_leader(&self) -> bool {
        self.env().knows_leader
    }

    /// Renews a lease for a client.
    pub(crate) fn keep_alive(&mut self, ticket: Ticket, lease: i64) {
        self.env().renewing.insert(ticket, lease);
        self.applier
            .push(StateWork::Request(MachineRequest::KeepAlive { ticket, id: LeaseId(lease) }));
    }

    /// Passes an event to the watch hub. As in `host`, an idle hub learns of a dequeued response
    /// without a run of the applier.
    pub(crate) fn watch(&mut self, event: watch::Event) {
        if let watch::Event::Dequeued { stream, cost } = event
            && let Some(mut applier) = self.applier.take_idle()
        {
            let is_recorded = applier.machine_mut().try_record_dequeued(stream, &[cost]);
            self.applier.put_back(applier);
            if is_recorded {
                return;
            }
        }
        self.send_to_machine(MachineRequest::Watch(event));
    }

    /// Queues a request for the state machine.
    pub(crate) fn send_to_machine(&mut self, request: MachineRequest) {
        self.applier.push(StateWork::Request(request));
    }

    /// Whether watchers may still receive responses.
    pub(crate) fn has_watch_responses(&self) -> bool {
        let queue = self.applier.0.borrow();
        queue.has_work() || queue.owner().is_some_and(|it| it.machine().has_lagging_watchers())
    }

    /// Shuts the member down cleanly: finishes the pending work, and syncs the log and the engine.
    pub(crate) fn stop(&mut self) -> Result<(), MemberStop> {
        self.run(Worker::Orderer)?;
        self.orderer.0.borrow_mut().close();
        if let Some((mut writer, _)) = self.syncing.take() {
            or_stop(writer.sync())?;
            self.log_writer.put_back(writer);
        }
        self.log_writer.push(LogWork::Finish);
        if let Some((mut writer, work)) = self.log_writer.take_work(self.now()) {
            or_stop(writer.write(work))?;
            or_stop(writer.sync())?;
        }
        if let Some((mut applier, work)) = self.applier.take_work(self.now()) {
            run_applier(self, &mut applier, work)?;
        }
        if let Some(index) = self.store.sync()? {
            self.actions.record(Action::EngineSynced(index));
        }
        Ok(())
    }

    /// Returns whether the data can still diverge, because a distortion or a snapshot is pending.
    pub(crate) fn may_diverge(&self) -> bool {
        self.distorter.is_pending(self.store.index()) || !self.env().spooled.is_empty()
    }

    /// Replays the log on the repair copy, up to this position.
    pub(crate) fn replay(&self, to: &Marker) -> Result<(), TaskError> {
        self.upkeep.as_ref().expect("only upkeep repairs").replay(self.now(), &*self.reader, to)
    }

    /// Damages all received snapshots. Returns whether there are any.
    pub(crate) fn corrupt_snapshots(&mut self) -> bool {
        let mut env = self.env();
        let spooled: Vec<SpoolTicket> = env.spooled.keys().copied().collect();
        env.corrupt.extend(&spooled);
        !spooled.is_empty()
    }

    fn env(&self) -> RefMut<'_, SimulatedEnv> {
        self.env.borrow_mut()
    }

    fn member_time(&self) -> MemberTime {
        MemberTime { now: self.now(), applied: self.store.published().applied }
    }

    fn push_effect(&self, effect: MemberEffect) {
        self.env().effects.push(effect);
    }

    fn record_applied(
        &self,
        entries: &[Entry],
        applied: &state::AppliedBatch,
    ) -> Result<(), MemberStop> {
        let events = all_events(applied)?;
        let completions = applied.completions.clone();
        let entries = self.distorter.originals(entries);
        let before = self.store.revision();
        let now = self.now();
        let published = Arc::clone(&applied.published);
        let applied = Applied { now, entries, events, before, completions, published };
        self.actions.record(Action::Applied(applied));
        Ok(())
    }

    fn hash_compaction(
        &self,
        state: &state::Published,
        previous: Revision,
    ) -> Result<(), MemberStop> {
        let Some(upkeep) = &self.upkeep else { return Ok(()) };
        self.actions.record(Action::HashedCompaction);
        upkeep.hash_compaction(state, previous)
    }

    fn on_completed(&self, completions: Vec<Completion>) {
        let readable = self.store.index();
        if let Some(one) = completions.iter().find(|one| one.index > readable) {
            let message = format!("{} is answered when {readable} can be read", one.index);
            self.actions.record(Action::Violates(Violation(message)));
        }
        self.push_effect(MemberEffect::Completed(completions));
    }

    fn on_renewed(&self, ticket: Ticket, renewal: RenewalOutcome) {
        let Some(lease) = self.env().renewing.remove(&ticket) else { return };
        if let RenewalOutcome::Renewed { ttl_s } = renewal {
            self.actions.record(Action::Count("lease renewed"));
            self.actions.record(Action::LeaseRenewed { at: self.member_time(), lease, ttl_s });
            let now = self.now();
            let leads = self.leader_term();
            if let Some(stalls) = self.stalls.unconfirmed_stalls(now) {
                return self
                    .push_effect(MemberEffect::ConfirmLeadership { renewal: ticket, stalls });
            }
            leads.into_iter().for_each(|term| self.actions.record(Action::AcksRenewal(term)));
        }
        self.push_effect(MemberEffect::Renewed(ticket));
    }
}

impl Environment for RunningMember {
    type StopReason = MemberStop;
    type Machine = SimulatedMachine;
    type Queue<O: Owner> = ThreadQueue<O>;

    fn orderer(&self) -> &ThreadQueue<Orderer<SimulatedMachine>> {
        &self.orderer
    }

    fn log_writer(&self) -> &ThreadQueue<LogWriter> {
        &self.log_writer
    }

    fn applier(&self) -> &ThreadQueue<Applier<SimulatedMachine>> {
        &self.applier
    }

    fn machine_context(&self) -> &(dyn MachineContext<MemberStop> + 'static) {
        self
    }

    fn machine_failed(reason: MemberStop) -> MemberStop {
        reason
    }

    fn now(&self) -> Time {
        self.env().now
    }

    fn inline(&self) -> Inline {
        // Entries are distorted when the state machine's thread takes them from its queue.
        Inline { apply: self.inline.apply && !self.distorter.is_armed(), ..self.inline }
    }

    fn requests_in_flight(&self) -> usize {
        if self.env().random.permille(self.busy_permille) { MANY_REQUESTS } else { 0 }
    }

    fn perform(&self, effect: Effect<'_>) -> Result<(), MemberStop> {
        if let Some(event) = upkeep_event(&effect) {
            self.notify_upkeep(event);
        }
        match effect {
            Effect::Respond { ticket, response } => match response {
                NodeResponse::Readable => {
                    self.push_effect(MemberEffect::ReadDone(ticket, self.store.read_point()))
                }
                NodeResponse::Rejected(why) => {
                    self.push_effect(MemberEffect::Rejected(ticket, why))
                }
                response => unreachable!("no request leads to {response:?}"),
            },
            Effect::DiscardSnapshot { spool } => drop(self.env().spooled.remove(&spool)),
            Effect::HandingOver { .. } => {
                self.actions.record(Action::Count("stalled leader hands over"))
            }
            Effect::Journal(JournalEffect::Stop(loss)) => {
                return Err(MemberStop::JournalLoss(loss));
            }
            Effect::Journal(effect) => self.push_effect(MemberEffect::Journal(effect)),
            Effect::Leadership(leadership) => {
                let leads = leadership.role == Role::Leader;
                self.env().knows_leader = leadership.leader.is_some();
                self.env().leader_term = leads.then_some(leadership.term);
                if !leads {
                    self.actions.record(Action::Follows);
                }
            }
            Effect::LeaderReady { term } => {
                self.actions.record(Action::LeaderReady(self.member_time(), term))
            }
            Effect::ForeignHistory { leader, committed, seen } => {
                let reason = StopReason::ForeignHistory { leader, committed, seen };
                return Err(Violation(reason.to_string()).into());
            }
            Effect::RivalLeader { leader } => {
                return Err(Violation(StopReason::RivalLeader { leader }.to_string()).into());
            }
            Effect::Outdated { leader, index } => {
                return Err(MemberStop::Outdated(StopReason::LostAcknowledgedEntries {
                    leader,
                    index,
                }));
            }
            Effect::ReadLog { first, last, bytes_max } => {
                self.push_effect(MemberEffect::ReadLog { first, last, bytes_max });
            }
            Effect::Removed => self.push_effect(MemberEffect::Stop),
            Effect::Send { to, lane, frame } => {
                self.push_effect(MemberEffect::Send { to, lane, frame })
            }
            Effect::SendSnapshot { to, header, mut records } => {
                let records = collect_records(&mut *records)?;
                self.push_effect(MemberEffect::SendSnapshot { to, header, records });
            }
            Effect::SnapshotInstalled { .. } => {
                self.env().installing = None;
                self.actions.record(Action::InstallDone);
            }
            // The status was passed to `upkeep` above.
            Effect::StatusReported { .. } => {}
            Effect::TimersHandled(now) => _ = self.stalls.record_tick(now),
        }
        Ok(())
    }

    fn open_snapshot(
        &self,
        spool: SpoolTicket,
        marker: &Marker,
    ) -> Result<Box<dyn backend::Records + Send>, MemberStop> {
        let index = marker.position.index;
        let (records, is_corrupt) = {
            let mut env = self.env();
            env.installing = Some(marker.clone());
            (env.spooled.remove(&spool), env.corrupt.remove(&spool))
        };
        if is_corrupt {
            self.actions.record(Action::Count("rot of a snapshot found"));
            return Err(MemberStop::Fault(
                "the checksum of a received snapshot does not match".into(),
            ));
        }
        self.actions.record(Action::InstallStarted(index));
        Ok(Box::new(RecordsReader::new(&records.expect("an installed snapshot was received"))))
    }
}

impl MachineContext<MemberStop> for RunningMember {
    fn time(&self) -> Time {
        self.now()
    }

    fn execute(&self, effect: MachineEffect<'_>) -> Result<(), MemberStop> {
        let now = self.now();
        match effect {
            MachineEffect::Respond { ticket, response: reply } => match reply {
                machine_etcd::MachineResponse::Renewal(renewal) => self.on_renewed(ticket, renewal),
                reply => unreachable!("no request leads to {reply:?}"),
            },
            MachineEffect::Applied { entries, applied, .. } => {
                self.record_applied(entries, applied)?
            }
            MachineEffect::CompactionScheduled { published, previous } => {
                self.hash_compaction(published, previous)?
            }
            MachineEffect::Completed(completions) => self.on_completed(completions),
            MachineEffect::Deliver { stream, item } => {
                let watch::StreamItem::Response(response) = item else {
                    unreachable!("simulated clients request no receipts or resume points")
                };
                self.push_effect(MemberEffect::WatchResponse { stream, response })
            }
            MachineEffect::Propose { command, leader_term: by_leader_of } => {
                if let Some(revoke) = &command.lease_revoke {
                    self.actions
                        .record(Action::LeaseExpired { at: self.member_time(), lease: revoke.id });
                }
                if let Some(compaction) = &command.compaction {
                    self.actions
                        .record(Action::Compacts { now, to: Revision(compaction.revision) });
                }
                self.push_effect(MemberEffect::Propose { command, by_leader_of });
            }
            MachineEffect::Publish(published) => {
                self.store.publish(published);
                self.actions.record(Action::Published(Arc::clone(published)));
            }
            MachineEffect::ReadChanges(request) => {
                self.push_effect(MemberEffect::ReadChanges(request))
            }
            // An in-memory engine has no files to merge. Clients name their user and need no token.
            MachineEffect::Compacted { .. }
            | MachineEffect::MergeFilesSoon
            | MachineEffect::UpdateTokens(_) => {}
        }
        Ok(())
    }

    fn notify_upkeep(&self, event: upkeep::Event) {
        if let upkeep::Event::TaskFinished {
            result: Ok(upkeep::TaskOutput::ConsensusStatus(status)),
            ..
        } = &event
        {
            self.actions.record(Action::StatusRead(status.applied));
        }
        if let Some(upkeep) = &self.upkeep {
            upkeep.queue.push(event);
        }
    }

    fn perform_upkeep(&self, effect: upkeep::Effect) {
        self.push_effect(MemberEffect::Upkeep(effect));
    }

    fn install_repaired_copy(
        &self,
        current: &Marker,
    ) -> Result<Result<state::ReplicatedState, TaskError>, MemberStop> {
        if let Err(error) = self.replay(current) {
            return Ok(Err(error));
        }
        let replaced = self.upkeep.as_ref().expect("only upkeep repairs").replace(&self.store)?;
        Ok(replaced.inspect(|machine| {
            self.actions.record(Action::Repaired(Arc::clone(machine.published())));
            self.push_effect(MemberEffect::EndStreams);
        }))
    }

    fn install(
        &self,
        records: &mut dyn backend::Records,
    ) -> Result<state::ReplicatedState, MemberStop> {
        let marker = self.env().installing.clone().expect("the snapshot was opened");
        let machine = self.store.replace(&collect_records(records)?)?;
        if machine_etcd::marker(machine.published()) != marker {
            let message = format!("a snapshot contains another state than {marker:?}");
            self.actions.record(Action::Violates(Violation(message)));
        }
        Ok(machine)
    }
}

fn consensus_config(id: NodeId, seed: u64, parameters: &Parameters) -> consensus::Config {
    consensus::Config {
        id,
        heartbeat: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
        pre_vote: true,
        check_quorum: true,
        reads: parameters.reads,
        limits: Limits {
            message_bytes_max: parameters.message_bytes,
            inflight_messages_max: parameters.inflight_messages,
            inflight_bytes_max: 16 << 20,
            uncommitted_bytes_max: 64 << 20,
            cached_bytes_max: parameters.cached_bytes,
            apply_bytes_max: 1 << 10,
        },
        seed,
    }
}

fn trim_policy(parameters: &Parameters) -> TrimPolicy {
    TrimPolicy {
        kept_entries_max: parameters.kept_entries,
        kept_bytes_max: 1 << 20,
        step_entries: 8,
        step_bytes: 1 << 16,
    }
}
