//! Runs the `StateMachine` contract's test suite on etcd's state machine, plus etcd-specific tests
//! of snapshots and keep-alives.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;

use backend::{Backend, MemBackend, MemDisk, Records};
use bytes::Bytes;
use machine::suite::{self, Subject};
use machine::{Marker, Snapshot, StateMachine};
use machine_etcd::{Effect, EtcdMachine, MachineContext, MachineRequest, MachineResponse};
use mvcc::Budget;
use node::{SpoolTicket, Ticket};
use pipeline::{
    Applier, Environment, Inline, LogWriter, Orderer, Owner, OwnerQueue, StateWork, run_applier,
};
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use state::{
    Command, CommonVersion, Halt, LeaseConfig, Level, Member, Published, RenewalOutcome,
    ReplicatedState, Version,
};
use units::{Entry, EntryKind, Index, LeaseId, NodeId, Term, Time};
use upkeep::{Digest, TaskError};
use watch::Hub;

const CONFIG: state::Config = state::Config {
    node: NodeId(1),
    lease: LeaseConfig {
        ttl_min_s: 2,
        election_timeout: Duration::from_secs(1),
        retry: Duration::from_secs(7),
        checkpoint_every: None,
    },
    quota_bytes: None,
    learners_max: 1,
    store_checkpoints: false,
    retention: None,
    level: Level::NEWEST,
};

/// Small steps, so that snapshots and crashes interrupt a compaction.
const COMPACTION_BUDGET: Budget = Budget { versions_max: 2, bytes_max: 1 << 10 };

/// The engine is synced whenever the published index is a multiple of this number.
const SYNC_EVERY: u64 = 6;

/// A [`MachineContext`] with an in-memory engine. It records the effects that the tests check.
#[derive(Default)]
struct InMemoryMember {
    disk: MemDisk,
    engine: Option<Arc<dyn Backend>>,
    published: RefCell<Option<Arc<Published>>>,
    responses: RefCell<Vec<(u64, Bytes)>>,
    durable: Cell<Index>,
    snapshots: RefCell<Vec<(NodeId, Weak<Published>)>>,
    now: Cell<Time>,
    proposed: RefCell<Vec<Command>>,
    renewals: RefCell<Vec<RenewalOutcome>>,
    /// The published index at the time of the last renewal.
    index_at_renewal: Cell<Index>,
}

impl InMemoryMember {
    fn engine(&self) -> Arc<dyn Backend> {
        self.engine.clone().expect("the engine is open")
    }
}

impl MachineContext<Halt> for InMemoryMember {
    fn time(&self) -> Time {
        self.now.get()
    }

    fn execute(&self, effect: Effect<'_>) -> Result<(), Halt> {
        if let Effect::Completed(completions) = &effect {
            for completion in completions {
                let outcome = Bytes::from(format!("{:?}", completion.result));
                self.responses.borrow_mut().push((completion.request, outcome));
            }
        }
        if let Effect::Propose { command, .. } = &effect {
            self.proposed.borrow_mut().push(Command::clone(command));
        }
        if let Effect::Respond { response: MachineResponse::Renewal(renewal), .. } = &effect {
            self.renewals.borrow_mut().push(*renewal);
            let published = self.published.borrow();
            self.index_at_renewal
                .set(published.as_ref().expect("the engine is open").applied.index);
        }
        if let Effect::Publish(published) = effect {
            self.published.replace(Some(Arc::clone(published)));
            if published.applied.index.0.is_multiple_of(SYNC_EVERY) {
                self.engine().sync()?;
                self.durable.set(published.applied.index);
            }
        }
        Ok(())
    }

    fn install(&self, records: &mut dyn Records) -> Result<ReplicatedState, Halt> {
        self.engine().replace(records)?;
        ReplicatedState::open(self.engine(), CONFIG)
    }

    fn notify_upkeep(&self, _: upkeep::Event) {}

    fn perform_upkeep(&self, effect: upkeep::Effect) {
        unreachable!("upkeep does not run in this test, but requested {effect:?}");
    }

    fn install_repaired_copy(
        &self,
        _: &Marker,
    ) -> Result<Result<ReplicatedState, TaskError>, Halt> {
        unreachable!("upkeep does not run in this test, so there is no repair");
    }

    fn snapshot_taken(&self, to: NodeId, published: &Arc<Published>) {
        self.snapshots.borrow_mut().push((to, Arc::downgrade(published)));
    }
}

impl Subject for InMemoryMember {
    type Machine = EtcdMachine<Halt>;
    type State = Digest;

    fn create() -> Self {
        Self::default()
    }

    fn log() -> Vec<Entry> {
        let members = [1, 2, 3].map(|id| Member {
            id,
            peer_urls: vec![format!("http://{id}")],
            is_learner: false,
            name: String::new(),
            client_urls: Vec::new(),
        });
        let mut log = state::bootstrap(&members);
        for command in commands() {
            let index = Index(log.len() as u64).next();
            let data = state::encode(&Command { id: index.0, ..command });
            log.push(Entry { kind: EntryKind::Normal, term: Term(2), index, data });
        }
        log
    }

    fn open(&mut self) -> Self::Machine {
        self.engine = Some(Arc::new(MemBackend::open(&self.disk).expect("the disk is not in use")));
        let machine = ReplicatedState::open(self.engine(), CONFIG).expect("no faults");
        let published = Arc::clone(machine.published());
        let progress_every = Duration::from_secs(600);
        let watch_config = watch::Config { ring_bytes_max: 1 << 10, progress_every, seed: 0 };
        let hub =
            Hub::new(watch_config, published.snapshot.revision(), published.snapshot.compacted());
        self.published.replace(Some(published));
        EtcdMachine::new(machine, hub, COMPACTION_BUDGET)
    }

    fn context(&self) -> &(dyn MachineContext<Halt> + 'static) {
        self
    }

    fn state(&self) -> Digest {
        let published = self.published.borrow().clone().expect("the engine is open");
        Digest::of(&published).expect("no faults")
    }

    fn take_answers(&self) -> Vec<(u64, Bytes)> {
        self.responses.take()
    }

    fn durable(&self) -> Index {
        self.durable.get()
    }

    fn unsynced(&self) -> usize {
        self.disk.unsynced()
    }

    fn crash(&mut self, machine: Self::Machine, surviving_batches: usize) {
        self.disk.crash(surviving_batches);
        drop((machine, self.published.take(), self.engine.take()));
    }
}

/// Returns the commands of the test log, which cover puts, a delete, leases and a compaction.
fn commands() -> Vec<Command> {
    let empty_command = Command::default;
    let put = |key: &'static str, lease| {
        let value = Bytes::from_static(b"value");
        let put = PutRequest { key: key.into(), value, lease, ..PutRequest::default() };
        Command { put: Some(put), ..empty_command() }
    };
    let delete = DeleteRangeRequest { key: "b".into(), ..DeleteRangeRequest::default() };
    let compaction = CompactionRequest { revision: 7, ..CompactionRequest::default() };
    vec![
        put("a", 0),
        put("b", 0),
        Command { lease_grant: Some(LeaseGrantRequest { id: 7, ttl: 60 }), ..empty_command() },
        put("c", 7),
        put("a", 0),
        // This put is refused, because its lease does not exist.
        put("d", 8),
        Command { delete_range: Some(delete), ..empty_command() },
        put("a", 7),
        put("e", 0),
        Command { compaction: Some(compaction), ..empty_command() },
        put("b", 0),
        Command { lease_revoke: Some(LeaseRevokeRequest { id: 7 }), ..empty_command() },
        put("a", 0),
        put("e", 0),
    ]
}

#[test]
fn the_etcd_state_machine_passes_the_contract_suite() {
    suite::run::<InMemoryMember>();
}

#[test]
fn a_snapshot_keeps_its_published_state_alive() {
    let mut member = InMemoryMember::create();
    let machine = member.open();
    let version = Version { major: 3, minor: 6, patch: 0 };
    state::mixed::seed(&*member.engine(), version).unwrap();
    member.crash(machine, 0);
    let machine = member.open();
    let records = machine.snapshot_for(member.context(), NodeId(2));
    drop((machine, member.published.take()));
    let (to, state) = member.snapshots.take().remove(0);
    assert_eq!((to, state.upgrade().unwrap().mixed_version()), (NodeId(2), Some(version)));
    drop(records);
    assert!(state.upgrade().is_none());
}

fn apply(member: &InMemoryMember, machine: &mut EtcdMachine<Halt>, command: &Command) {
    let index = machine.applied().next();
    let data = state::encode(command);
    let entry = Entry { kind: EntryKind::Normal, term: Term(2), index, data };
    let group = machine.apply(member.context(), &[entry], &mut Vec::new()).expect("no faults");
    machine.publish(member.context(), group).expect("no faults");
}

/// Creates a new leader that has proposed a lease checkpoint, and has then received a keep-alive
/// for that lease. The keep-alive is blocked until the checkpoint is cleared.
fn leader_with_blocked_keep_alive() -> (InMemoryMember, EtcdMachine<Halt>) {
    let mut member = InMemoryMember::create();
    let mut machine = member.open();
    let version = Version { major: 3, minor: 7, patch: 0 };
    apply(&member, &mut machine, &CommonVersion { version, level: Level::NEWEST }.command());
    let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 });
    apply(&member, &mut machine, &Command { lease_grant, ..Command::default() });
    machine.set_leading(member.context(), Some(Term(2))).expect("no faults");
    member.now.set(Time(Duration::from_secs(1)));
    machine.handle_timeout(member.context()).expect("no faults");
    let request = MachineRequest::KeepAlive { ticket: Ticket(1), id: LeaseId(7) };
    machine.handle(member.context(), request).expect("no faults");
    machine.handle_timeout(member.context()).expect("no faults");
    (member, machine)
}

#[test]
fn a_keep_alive_completes_once_the_earlier_checkpoint_is_removed() {
    let (member, mut machine) = leader_with_blocked_keep_alive();
    let proposed = member.proposed.take();
    assert_eq!(proposed[1..], [ReplicatedState::clear_checkpoint(LeaseId(7))]);
    for command in &proposed {
        assert!(member.renewals.borrow().is_empty());
        apply(&member, &mut machine, command);
    }
    assert_eq!(member.renewals.take(), [RenewalOutcome::Renewed { ttl_s: 60 }]);
}

#[test]
fn a_blocked_keep_alive_is_refused_when_the_leader_steps_down() {
    let (member, mut machine) = leader_with_blocked_keep_alive();
    machine.set_leading(member.context(), None).unwrap();
    assert_eq!(member.renewals.take(), [RenewalOutcome::NotPrimary]);
}

type Work = StateWork<MachineRequest>;

/// A work queue without a thread. Its work becomes visible only after `empty_polls` polls.
struct DelayedQueue<O: Owner> {
    work: RefCell<VecDeque<O::Work>>,
    empty_polls: Cell<usize>,
}

impl<O: Owner> DelayedQueue<O> {
    fn new(work: Vec<O::Work>, empty_polls: usize) -> Self {
        Self { work: RefCell::new(work.into()), empty_polls: Cell::new(empty_polls) }
    }
}

impl<O: Owner> OwnerQueue<O> for DelayedQueue<O> {
    fn push_all(&self, work: &mut Vec<O::Work>) {
        self.work.borrow_mut().extend(work.drain(..));
    }

    fn has_work(&self) -> bool {
        !self.work.borrow().is_empty()
    }

    fn take_selected(&self, select: &mut dyn FnMut(&O::Work) -> bool) -> Vec<O::Work> {
        if self.empty_polls.replace(self.empty_polls.get().saturating_sub(1)) > 0 {
            return Vec::new();
        }
        let (selected, others): (Vec<_>, _) = self.work.take().into_iter().partition(select);
        self.work.replace(others.into());
        selected
    }

    fn take_idle(&self) -> Option<O> {
        None
    }

    fn put_back(&self, _: O) {
        unreachable!("no owner was taken");
    }
}

/// A pipeline environment in which only the applier runs.
struct ApplierOnlyEnvironment {
    member: InMemoryMember,
    applier: DelayedQueue<Applier<EtcdMachine<Halt>>>,
    orderer: DelayedQueue<Orderer<EtcdMachine<Halt>>>,
}

impl Environment for ApplierOnlyEnvironment {
    type StopReason = Box<dyn std::error::Error>;
    type Machine = EtcdMachine<Halt>;
    type Queue<O: Owner> = DelayedQueue<O>;

    fn orderer(&self) -> &DelayedQueue<Orderer<Self::Machine>> {
        &self.orderer
    }

    fn log_writer(&self) -> &DelayedQueue<LogWriter> {
        unreachable!("the applier writes no log")
    }

    fn applier(&self) -> &DelayedQueue<Applier<Self::Machine>> {
        &self.applier
    }

    fn machine_context(&self) -> &(dyn MachineContext<Halt> + 'static) {
        &self.member
    }

    fn machine_failed(halt: Halt) -> Self::StopReason {
        format!("{halt:?}").into()
    }

    fn now(&self) -> Time {
        self.member.time()
    }

    fn inline(&self) -> Inline {
        Inline::NOTHING
    }

    fn requests_in_flight(&self) -> usize {
        0
    }

    fn perform(&self, _: pipeline::Effect<'_>) -> Result<(), Self::StopReason> {
        unreachable!("the Raft node does not run in this test")
    }

    fn open_snapshot(&self, _: SpoolTicket, _: &Marker) -> Result<Snapshot, Self::StopReason> {
        unreachable!("this test receives no snapshot")
    }
}

/// Runs `batch` on a leader that has granted lease 7 at index 1. The work in `queued` arrives after
/// the applier has polled its queue `empty_polls` times. Together they must contain exactly one
/// keep-alive. Returns the result of that keep-alive, and the published index at which it
/// completed.
fn run_with_keep_alive(
    batch: Vec<Work>,
    queued: Vec<Work>,
    empty_polls: usize,
) -> (RenewalOutcome, u64) {
    let mut member = InMemoryMember::create();
    let mut machine = member.open();
    let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 });
    apply(&member, &mut machine, &Command { lease_grant, ..Command::default() });
    machine.set_leading(member.context(), Some(Term(2))).expect("no faults");
    let applier = DelayedQueue::new(queued, empty_polls);
    let orderer = DelayedQueue::new(Vec::new(), 0);
    let environment = ApplierOnlyEnvironment { member, applier, orderer };
    let mut applier = Applier::new(machine);
    run_applier(&environment, &mut applier, batch).expect("no faults");
    run_applier(&environment, &mut applier, environment.applier.work.take()).expect("no faults");
    let renewals = environment.member.renewals.take();
    assert_eq!(renewals.len(), 1);
    (renewals[0], environment.member.index_at_renewal.get().0)
}

fn entries(indexes: RangeInclusive<u64>, command: &Command) -> Work {
    let kind = EntryKind::Normal;
    let data = state::encode(command);
    let entry = |index| Entry { kind, term: Term(2), index: Index(index), data: data.clone() };
    Work::Entries(indexes.map(entry).collect())
}

/// Returns puts that are sized so that 32 of them fill one apply group.
fn puts(indexes: RangeInclusive<u64>) -> Work {
    let value = vec![0; 16 << 10].into();
    let put = Some(PutRequest { key: "a".into(), value, ..PutRequest::default() });
    entries(indexes, &Command { put, ..Command::default() })
}

fn keep_alive() -> Work {
    Work::Request(MachineRequest::KeepAlive { ticket: Ticket(1), id: LeaseId(7) })
}

#[test]
fn a_keep_alive_overtakes_puts_and_other_requests() {
    let list_leases = Work::Request(MachineRequest::ListLeases { ticket: Ticket(2) });
    let batch = vec![puts(2..=3), list_leases, puts(4..=5), keep_alive()];
    assert_eq!(
        run_with_keep_alive(batch, Vec::new(), 0),
        (RenewalOutcome::Renewed { ttl_s: 60 }, 1)
    );
}

#[test]
fn a_keep_alive_that_arrives_during_a_batch_waits_for_one_group() {
    let actual = run_with_keep_alive(vec![puts(2..=100)], vec![puts(101..=102), keep_alive()], 1);
    assert_eq!(actual, (RenewalOutcome::Renewed { ttl_s: 60 }, 33));
}

#[test]
fn a_keep_alive_completes_during_a_large_delete_unless_its_lease_is_revoked_next() {
    // The keys are long enough that deleting them takes several write batches.
    let put = |index: u64| {
        let key = format!("a{index:020000}").into();
        let put = Some(PutRequest { key, ..PutRequest::default() });
        entries(index..=index, &Command { put, ..Command::default() })
    };
    let mut deletion = Command::default();
    let range = deletion.delete_range.get_or_insert_default();
    range.key = "a".into();
    range.range_end = "b".into();
    for (id, expected) in
        [(8, (RenewalOutcome::Renewed { ttl_s: 60 }, 200)), (7, (RenewalOutcome::Unknown, 202))]
    {
        let revoke =
            Command { lease_revoke: Some(LeaseRevokeRequest { id }), ..Command::default() };
        let mut batch = Vec::from_iter((2..=200).map(put));
        batch.push(Work::Request(MachineRequest::ListLeases { ticket: Ticket(2) }));
        batch.push(entries(201..=201, &deletion));
        let queued = vec![entries(202..=202, &revoke), keep_alive()];
        assert_eq!(run_with_keep_alive(batch, queued, 0), expected);
    }
}

#[test]
fn a_keep_alive_does_not_overtake_a_revocation_or_a_leader_change() {
    let revoke = Command { lease_revoke: Some(LeaseRevokeRequest { id: 7 }), ..Command::default() };
    let cases = [
        (
            vec![puts(2..=50), entries(51..=51, &revoke)],
            vec![keep_alive()],
            RenewalOutcome::Unknown,
        ),
        (
            vec![puts(2..=50)],
            vec![entries(51..=51, &revoke), keep_alive()],
            RenewalOutcome::Unknown,
        ),
        (vec![puts(2..=51), Work::StopLeading], vec![keep_alive()], RenewalOutcome::NotPrimary),
        (vec![puts(2..=51)], vec![Work::StopLeading, keep_alive()], RenewalOutcome::NotPrimary),
    ];
    for (batch, queued, renewal) in cases {
        assert_eq!(run_with_keep_alive(batch, queued, 0), (renewal, 51));
    }
}

#[test]
fn only_key_writes_can_be_overtaken() {
    let mut txn = Command::default();
    txn.txn.get_or_insert_default();
    for mut command in commands().into_iter().chain([txn]) {
        command.header.get_or_insert_default().id = 1;
        let data = state::encode(&command);
        let entry = Entry { kind: EntryKind::Normal, term: Term(2), index: Index(1), data };
        let is_key_write =
            command.put.is_some() || command.delete_range.is_some() || command.txn.is_some();
        assert_eq!(EtcdMachine::<Halt>::can_be_overtaken(&entry), is_key_write, "{command:?}");
    }
}
