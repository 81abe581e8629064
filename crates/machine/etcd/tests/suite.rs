//! Runs the suite of the contract on etcd's state machine, and tests what the suite does not know.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Weak};
use std::time::Duration;

use backend::{Backend, MemBackend, MemDisk, Records};
use bytes::Bytes;
use machine::suite::{self, Subject};
use machine::{Marker, StateMachine};
use machine_etcd::{Answer, Context, Effect, EtcdMachine, Request};
use mvcc::Budget;
use node::Ticket;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use state::{
    Command, CommonVersion, Halt, LeaseConfig, Level, Machine, Member, Published, Renewal, Version,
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

/// The engine is synced when a multiple of this index is published.
const SYNC_EVERY: u64 = 6;

#[derive(Default)]
struct InMemory {
    disk: MemDisk,
    engine: Option<Arc<dyn Backend>>,
    published: RefCell<Option<Arc<Published>>>,
    answers: RefCell<Vec<(u64, Bytes)>>,
    durable: Cell<Index>,
    taken: RefCell<Vec<(NodeId, Weak<Published>)>>,
    now: Cell<Time>,
    proposed: RefCell<Vec<Command>>,
    renewals: RefCell<Vec<Renewal>>,
}

impl InMemory {
    fn engine(&self) -> Arc<dyn Backend> {
        self.engine.clone().expect("the engine is open")
    }
}

impl Context<Halt> for InMemory {
    fn time(&self) -> Time {
        self.now.get()
    }

    fn carry_out(&self, effect: Effect<'_>) -> Result<(), Halt> {
        if let Effect::Completed(completions) = &effect {
            for completion in completions {
                let outcome = Bytes::from(format!("{:?}", completion.result));
                self.answers.borrow_mut().push((completion.request, outcome));
            }
        }
        if let Effect::Propose { command, .. } = &effect {
            self.proposed.borrow_mut().push(Command::clone(command));
        }
        if let Effect::Answer { answer: Answer::Renewal(renewal), .. } = &effect {
            self.renewals.borrow_mut().push(*renewal);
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

    fn install(&self, records: &mut dyn Records) -> Result<Machine, Halt> {
        self.engine().replace(records)?;
        Machine::open(self.engine(), CONFIG)
    }

    fn notify_upkeep(&self, _: upkeep::Event) {}

    fn perform_upkeep(&self, effect: upkeep::Effect) {
        unreachable!("no upkeep runs that could request {effect:?}");
    }

    fn replace_with_copy(&self, _: &Marker) -> Result<Result<Machine, TaskError>, Halt> {
        unreachable!("no upkeep runs that could request a repair");
    }

    fn snapshot_taken(&self, to: NodeId, published: &Arc<Published>) {
        self.taken.borrow_mut().push((to, Arc::downgrade(published)));
    }
}

impl Subject for InMemory {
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
        self.engine = Some(Arc::new(MemBackend::open(&self.disk).expect("the disk is free")));
        let machine = Machine::open(self.engine(), CONFIG).expect("no faults");
        let published = Arc::clone(machine.published());
        let progress_every = Duration::from_secs(600);
        let watching = watch::Config { ring_bytes_max: 1 << 10, progress_every, seed: 0 };
        let hub = Hub::new(watching, published.snapshot.revision(), published.snapshot.compacted());
        self.published.replace(Some(published));
        EtcdMachine::new(machine, hub, COMPACTION_BUDGET)
    }

    fn context(&self) -> &(dyn Context<Halt> + 'static) {
        self
    }

    fn state(&self) -> Digest {
        let published = self.published.borrow().clone().expect("the engine is open");
        Digest::of(&published).expect("no faults")
    }

    fn take_answers(&self) -> Vec<(u64, Bytes)> {
        self.answers.take()
    }

    fn durable(&self) -> Index {
        self.durable.get()
    }

    fn unsynced(&self) -> usize {
        self.disk.unsynced()
    }

    fn crash(&mut self, machine: Self::Machine, survivors: usize) {
        self.disk.crash(survivors);
        drop((machine, self.published.take(), self.engine.take()));
    }
}

fn commands() -> Vec<Command> {
    let none = Command::default;
    let put = |key: &'static str, lease| {
        let value = Bytes::from_static(b"value");
        let put = PutRequest { key: key.into(), value, lease, ..PutRequest::default() };
        Command { put: Some(put), ..none() }
    };
    let delete = DeleteRangeRequest { key: "b".into(), ..DeleteRangeRequest::default() };
    let compaction = CompactionRequest { revision: 7, ..CompactionRequest::default() };
    vec![
        put("a", 0),
        put("b", 0),
        Command { lease_grant: Some(LeaseGrantRequest { id: 7, ttl: 60 }), ..none() },
        put("c", 7),
        put("a", 0),
        // This put is refused, because its lease does not exist.
        put("d", 8),
        Command { delete_range: Some(delete), ..none() },
        put("a", 7),
        put("e", 0),
        Command { compaction: Some(compaction), ..none() },
        put("b", 0),
        Command { lease_revoke: Some(LeaseRevokeRequest { id: 7 }), ..none() },
        put("a", 0),
        put("e", 0),
    ]
}

#[test]
fn etcds_machine_passes_the_suite() {
    suite::run::<InMemory>();
}

#[test]
fn only_the_snapshot_of_an_open_state_keeps_that_state_for_the_context() {
    let mut member = InMemory::create();
    let machine = member.open();
    drop(machine.snapshot_for(member.context(), NodeId(2)));
    assert!(member.taken.borrow().is_empty());

    let version = Version { major: 3, minor: 6, patch: 0 };
    state::open::seed(&*member.engine(), version).unwrap();
    member.crash(machine, 0);
    let machine = member.open();
    let records = machine.snapshot_for(member.context(), NodeId(2));
    drop((machine, member.published.take()));
    let (to, state) = member.taken.take().remove(0);
    assert_eq!((to, state.upgrade().unwrap().open_version()), (NodeId(2), Some(version)));
    drop(records);
    assert!(state.upgrade().is_none());
}

fn apply(member: &InMemory, machine: &mut EtcdMachine<Halt>, command: &Command) {
    let (index, data) = (machine.applied().next(), state::encode(command));
    let entry = Entry { kind: EntryKind::Normal, term: Term(2), index, data };
    let group = machine.apply(member.context(), &[entry], &mut Vec::new()).expect("no faults");
    machine.publish(member.context(), group).expect("no faults");
}

/// A new leader that has proposed a checkpoint, and has then received a keep-alive for that lease.
fn with_held_keep_alive() -> (InMemory, EtcdMachine<Halt>) {
    let mut member = InMemory::create();
    let mut machine = member.open();
    let version = Version { major: 3, minor: 7, patch: 0 };
    apply(&member, &mut machine, &CommonVersion { version, level: Level::NEWEST }.command());
    let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 });
    apply(&member, &mut machine, &Command { lease_grant, ..Command::default() });
    machine.set_leading(member.context(), Some(Term(2))).expect("no faults");
    member.now.set(Time(Duration::from_secs(1)));
    machine.handle_timeout(member.context()).expect("no faults");
    let request = Request::KeepAlive { ticket: Ticket(1), id: LeaseId(7) };
    machine.handle(member.context(), request).expect("no faults");
    machine.handle_timeout(member.context()).expect("no faults");
    (member, machine)
}

#[test]
fn a_keep_alive_is_answered_when_the_checkpoint_before_it_is_removed() {
    let (member, mut machine) = with_held_keep_alive();
    let proposed = member.proposed.take();
    assert_eq!(proposed[1..], [Machine::clear_checkpoint(LeaseId(7))]);
    for command in &proposed {
        assert!(member.renewals.borrow().is_empty());
        apply(&member, &mut machine, command);
    }
    assert_eq!(member.renewals.take(), [Renewal::Renewed { ttl_s: 60 }]);
}

#[test]
fn a_held_keep_alive_is_refused_when_the_leadership_ends() {
    let (member, mut machine) = with_held_keep_alive();
    machine.set_leading(member.context(), None).unwrap();
    assert_eq!(member.renewals.take(), [Renewal::NotPrimary]);
}
