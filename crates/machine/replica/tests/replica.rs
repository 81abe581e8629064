//! Tests `Replica` with a `Register` on a single in-memory member. `integration/custom` tests a
//! cluster of three.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use backend::{Fault, MemBackend, MemDisk, Records, Table};
use harness::{soon, until};
use machine::{BasicContext, Marker, Register, Snapshot, StateMachine, Verdicts};
use raft::Raft;
use raftlog::Identity;
use raftlog::memory::Disk;
use replica::{BasicMachine, Config, Replica, RequestError, StopReason};
use tempfile::TempDir;
use transport::Peer;
use transport::memory::Network;
use units::{ClusterId, Entry, Index, NodeId, Term};

const IDENTITY: Identity = Identity { node: NodeId(1), cluster: ClusterId(2) };

/// The storage of one member, which outlives its restarts.
struct Disks {
    log: Disk,
    engine: MemDisk,
    spool: TempDir,
}

impl Disks {
    fn new() -> Self {
        let spool = TempDir::new().expect("a temporary directory is created");
        Self { log: Disk::new(), engine: MemDisk::new(), spool }
    }

    fn start(&self, members: &[u64]) -> Result<Replica<Register>, StopReason> {
        self.start_with(members, |register| register)
    }

    fn start_with<M: BasicMachine>(
        &self,
        members: &[u64],
        wrap: impl FnOnce(Register) -> M,
    ) -> Result<Replica<M>, StopReason> {
        let members = members.iter().map(|id| Peer { id: NodeId(*id), urls: Vec::new() });
        let mut config = Config::new(members.collect(), self.spool.path().into());
        config.command_bytes_max = 8;
        config.request_timeout = harness::WAIT_MAX;
        let register = Register::open(Arc::new(MemBackend::open(&self.engine)?))?;
        let log = self.log.create(IDENTITY).or_else(|_| self.log.open())?;
        Replica::start(config, wrap(register), log, Raft::new, |sink| {
            Arc::new(Network::default().join(IDENTITY.cluster, IDENTITY.node, sink))
        })
    }
}

/// A register that proposes a short and an oversized command when its member becomes the leader.
struct Proposer {
    register: Register,
    has_proposed: Arc<AtomicBool>,
}

impl StateMachine for Proposer {
    type Context = dyn BasicContext;
    type Error = Fault;
    type Group = <Register as StateMachine>::Group;
    type Request = Infallible;

    const TABLES: &'static [Table] = Register::TABLES;

    fn applied(&self) -> Index {
        self.register.applied()
    }

    fn marker(&self) -> Marker {
        self.register.marker()
    }

    fn apply(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
    ) -> Result<Self::Group, Fault> {
        self.register.apply(context, entries, verdicts)
    }

    fn publish(&mut self, context: &Self::Context, group: Self::Group) -> Result<(), Fault> {
        self.register.publish(context, group)
    }

    fn snapshot(&self) -> Snapshot {
        self.register.snapshot()
    }

    fn install(
        &mut self,
        context: &Self::Context,
        records: &mut dyn Records,
    ) -> Result<Self::Group, Fault> {
        self.register.install(context, records)
    }

    fn handle(&mut self, _: &Self::Context, request: Infallible) -> Result<(), Fault> {
        match request {}
    }

    fn set_leading(&mut self, context: &Self::Context, term: Option<Term>) -> Result<(), Fault> {
        if let Some(term) = term {
            context.propose(term, b"own");
            context.propose(term, b"far too long");
            self.has_proposed.store(true, Ordering::Release);
        }
        Ok(())
    }
}

#[tokio::test]
async fn the_leaders_state_machine_can_propose_commands_within_the_size_limit() {
    let disks = Disks::new();
    let has_proposed = Arc::new(AtomicBool::new(false));
    let wrap = |register| Proposer { register, has_proposed: Arc::clone(&has_proposed) };
    let replica = disks.start_with(&[1], wrap).expect("the member starts");
    until("the machine's proposals", || has_proposed.load(Ordering::Acquire));
    assert_eq!(soon(replica.propose(b"next")).await, Ok("own".into()));
}

#[tokio::test]
async fn acknowledged_commands_survive_a_crash_and_rejected_ones_change_nothing() {
    let disks = Disks::new();
    let replica = disks.start(&[1]).expect("the member starts");
    assert_eq!(soon(replica.propose(b"first")).await, Ok("".into()));
    assert_eq!(soon(replica.propose(b"far too long")).await, Err(RequestError::TooLarge));
    drop(replica);
    disks.log.crash(0);
    disks.engine.crash(0);
    let replica = disks.start(&[1]).expect("the member starts again");
    assert_eq!(soon(replica.propose(b"second")).await, Ok("first".into()));
}

#[tokio::test]
async fn a_fault_of_the_state_machine_stops_the_member() {
    let disks = Disks::new();
    let replica = disks.start(&[1]).expect("the member starts");
    soon(replica.propose(b"first")).await.expect("the command is applied");
    let fault = Fault::Io { doing: "writing".into(), error: "the disk is broken".into() };
    disks.engine.fail(fault.clone());
    assert_eq!(soon(replica.propose(b"second")).await, Err(RequestError::Stopped));
    assert_eq!(soon(replica.stopped()).await, StopReason::Machine(fault));
}

#[test]
fn an_invalid_list_of_members_is_rejected() {
    let lists: [&[u64]; 4] = [&[], &[2, 3], &[1, 1], &[0, 1]];
    for members in lists {
        assert!(matches!(Disks::new().start(members), Err(StopReason::Config(_))), "{members:?}");
    }
}

#[tokio::test]
async fn a_restart_with_a_different_member_list_is_rejected_and_changes_nothing() {
    let is_rejected =
        |disks: &Disks, members: &[u64]| matches!(disks.start(members), Err(StopReason::Config(_)));
    let disks = Disks::new();
    let replica = disks.start(&[1]).expect("the member starts");
    soon(replica.propose(b"first")).await.expect("the command is applied");
    drop(replica);
    // After this crash, the membership is recorded only in the log.
    disks.engine.crash(0);
    assert!(is_rejected(&disks, &[1, 2]));
    let replica = disks.start(&[1]).expect("the member starts again");
    assert_eq!(soon(replica.propose(b"second")).await, Ok("first".into()));
    drop(replica);
    assert!(is_rejected(&disks, &[1, 2]));

    let disks = Disks::new();
    drop(disks.start(&[2, 1]).expect("the member starts"));
    disks.engine.crash(0);
    assert!(is_rejected(&disks, &[1]) && is_rejected(&disks, &[1, 3]));
    assert!(disks.start(&[1, 2]).is_ok());
}
