//! Runs a register on one member in memory. `integration/custom` has a cluster of three.

use std::sync::Arc;

use backend::{Fault, MemBackend, MemDisk};
use harness::soon;
use machine::Register;
use raft::Raft;
use raftlog::Identity;
use raftlog::memory::Disk;
use replica::{Config, Replica, RequestError, StopReason};
use tempfile::TempDir;
use transport::Peer;
use transport::memory::Network;
use units::{ClusterId, NodeId};

const IDENTITY: Identity = Identity { node: NodeId(1), cluster: ClusterId(2) };

struct Disks {
    log: Disk,
    engine: MemDisk,
    spool: TempDir,
}

impl Disks {
    fn new() -> Self {
        let spool = TempDir::new().expect("there is room for a folder");
        Self { log: Disk::new(), engine: MemDisk::new(), spool }
    }

    fn start(&self, members: &[u64]) -> Result<Replica<Register>, StopReason> {
        let members = members.iter().map(|id| Peer { id: NodeId(*id), urls: Vec::new() });
        let mut config = Config::new(members.collect(), self.spool.path().into());
        (config.command_bytes_max, config.request_timeout) = (8, harness::PATIENCE);
        let register = Register::open(Arc::new(MemBackend::open(&self.engine)?))?;
        let log = self.log.create(IDENTITY).or_else(|_| self.log.open())?;
        Replica::start(config, register, log, Raft::new, |sink| {
            Arc::new(Network::default().join(IDENTITY.cluster, IDENTITY.node, sink))
        })
    }
}

#[tokio::test]
async fn answered_commands_survive_a_crash_and_refused_ones_change_nothing() {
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
async fn a_later_start_with_other_members_is_rejected_and_changes_nothing() {
    let is_rejected =
        |disks: &Disks, members: &[u64]| matches!(disks.start(members), Err(StopReason::Config(_)));
    let disks = Disks::new();
    let replica = disks.start(&[1]).expect("the member starts");
    soon(replica.propose(b"first")).await.expect("the command is applied");
    drop(replica);
    // After this crash, only the log knows the members.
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
