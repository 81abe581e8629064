//! A test cluster whose members run in one process, with disks that lose unsynced data in a crash,
//! and a network that can be partitioned.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use backend::{MemBackend, MemDisk};
use bytes::Bytes;
use host::testing::{HEARTBEAT, MockTransportState, config};
use host::{Config, Error, Inbox, MemberComponents, MemberHandle, SpaceMonitor, bootstrap, start};
use raftlog::Identity;
use raftlog::memory::Disk;
use state::{Command, Level, Member, Outcome, Published};
use tempfile::TempDir;
use tokio::runtime::Handle as Runtime;
use tokio::time::timeout;
use transport::Peer;
use transport::memory::Network;
use units::{ClusterId, Index, LeaseId, NodeId, Position, Revision};

use crate::elections::CurrentLeaders;
use crate::small_disk::SmallDisk;
use crate::stall::{Stall, StallingBackend, StallingLog};

pub(crate) use harness::within;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);

/// A cluster with its network and disks.
pub(crate) struct TestCluster {
    pub(crate) network: Network,
    pub(crate) slots: BTreeMap<NodeId, MemberSlot>,
    pub(crate) transports: Arc<MockTransportState>,
    leaders: CurrentLeaders,
    /// Modifies the default test configuration of each member that starts.
    adjust: fn(&mut Config),
}

/// The disks of a member, which outlive it, and its handle while it runs.
pub(crate) struct MemberSlot {
    pub(crate) log: Disk,
    pub(crate) engine: MemDisk,
    pub(crate) disk: SmallDisk,
    /// Blocks the engine's writes.
    pub(crate) stall: Stall,
    /// Blocks the log's syncs.
    pub(crate) log_stall: Stall,
    directory: TempDir,
    pub(crate) running: Option<MemberHandle>,
}

impl TestCluster {
    /// Starts a new cluster with `count` members.
    pub(crate) fn new(count: u64) -> Self {
        Self::with_config(count, |_| {})
    }

    /// Like [`Self::new`], but also waits for the first leader.
    pub(crate) async fn with_leader(count: u64) -> (Self, NodeId) {
        let cluster = Self::new(count);
        let leader = cluster.leader().await;
        (cluster, leader)
    }

    /// Starts a new cluster whose members use a configuration modified by `adjust`.
    pub(crate) fn with_config(count: u64, adjust: fn(&mut Config)) -> Self {
        let (network, transports, leaders) = Default::default();
        let mut cluster = Self { network, transports, leaders, slots: BTreeMap::new(), adjust };
        let members: Vec<_> = (1..=count).map(|id| member(NodeId(id))).collect();
        for member in &members {
            let id = NodeId(member.id);
            let log = Disk::new();
            let mut opened =
                log.create(Identity { node: id, cluster: CLUSTER }).expect("it is new");
            bootstrap(&mut opened, &members).expect("the disk is sound");
            drop(opened);
            cluster.add_slot(id, log);
        }
        (1..=count).for_each(|id| cluster.start(NodeId(id)));
        cluster
    }

    /// Changes the configuration of members that start later.
    pub(crate) fn adjust(&mut self, adjust: fn(&mut Config)) {
        self.adjust = adjust;
    }

    fn add_slot(&mut self, id: NodeId, log: Disk) {
        let directory = TempDir::new().expect("there is room for a folder");
        let disk = SmallDisk::new(directory.path());
        let engine = MemDisk::new();
        let stall = Stall::default();
        let log_stall = Stall::default();
        let slot = MemberSlot { log, engine, disk, stall, log_stall, directory, running: None };
        self.slots.insert(id, slot);
    }

    /// Starts a new member that knows its peers, with an empty log.
    pub(crate) fn join(&mut self, id: NodeId) {
        self.add_empty_slot(id);
        self.start(id);
    }

    /// Creates the disks of a new member, with an empty log.
    pub(crate) fn add_empty_slot(&mut self, id: NodeId) {
        let log = Disk::new();
        drop(log.create(Identity { node: id, cluster: CLUSTER }).expect("it is new"));
        self.add_slot(id, log);
    }

    /// Starts a member from its disks.
    pub(crate) fn start(&mut self, id: NodeId) {
        let handle = self.try_start(id).unwrap_or_else(|reason| panic!("start failed: {reason}"));
        self.slots.get_mut(&id).expect("it has a seat").running = Some(handle);
    }

    pub(crate) fn try_start(&self, id: NodeId) -> Result<MemberHandle, host::StopReason> {
        let slot = &self.slots[&id];
        let backend = MemBackend::open(&slot.engine).expect("no other member uses the disk");
        let backend = StallingBackend { backend, stall: slot.stall.clone() };
        let inbox = Arc::new(Inbox::default());
        let memory = self.network.join(CLUSTER, id, inbox.clone());
        let transport = self.transports.transport(id, memory, &inbox);
        let mut log = slot.log.open().expect("no other member uses the disk");
        log.log = Box::new(StallingLog { log: log.log, stall: slot.log_stall.clone() });
        let components = MemberComponents {
            log,
            backend: Arc::new(backend),
            consensus: self.leaders.consensus(&transport),
            transport,
            inbox,
            space: SpaceMonitor::for_disks(vec![slot.disk.disk()]),
            runtime: Runtime::current(),
            memory: budget::Memory::unlimited(),
            high_water_mark: None,
            removal_claims: None,
        };
        let peers = self.slots.keys().filter(|peer| **peer != id);
        let peers = peers.map(|peer| Peer { id: *peer, urls: urls(*peer) }).collect();
        let mut config = config(id, slot.snapshots());
        (self.adjust)(&mut config);
        start(components, config, peers)
    }

    /// Kills a member as if its machine had lost power: all unsynced data is lost.
    pub(crate) fn kill(&mut self, id: NodeId) {
        let slot = self.slots.get_mut(&id).expect("it has a seat");
        drop(slot.running.take());
        self.network.leave(id);
        slot.log.crash(0);
        slot.engine.crash(0);
    }

    pub(crate) fn crash_and_restart(&mut self, id: NodeId) {
        self.kill(id);
        self.start(id);
    }

    /// Writes the key `many` until these members have trimmed the first hundred entries from their
    /// logs. The members are restarted to inspect their logs. Returns the number of writes.
    pub(crate) async fn write_until_trimmed(&mut self, members: &[NodeId]) -> i64 {
        let mut count = 0;
        within("a trim", async {
            while members.iter().any(|id| self.restart_and_read_marker(*id).index <= Index(100)) {
                let leader = self.leader_of(members).await;
                for number in 0..200 {
                    write(self.member(leader), "many", &number.to_string()).await;
                    count += 1;
                }
            }
        })
        .await;
        count
    }

    fn restart_and_read_marker(&mut self, id: NodeId) -> Position {
        self.kill(id);
        let marker = self.marker(id);
        self.start(id);
        marker
    }

    /// Returns the position after which the log of a stopped member begins.
    pub(crate) fn marker(&self, id: NodeId) -> Position {
        let opened = self.slots[&id].log.open().expect("no other member uses the disk");
        opened.marker.position
    }

    /// Stops a member gracefully.
    pub(crate) async fn stop(&mut self, id: NodeId) {
        let slot = self.slots.get_mut(&id).expect("it has a seat");
        let handle = slot.running.take().expect("it is running");
        within("a stop", handle.stop()).await;
        drop(handle);
        // Everything is durable, so a crash loses nothing.
        slot.log.crash(0);
        slot.engine.crash(0);
    }

    pub(crate) fn member(&self, id: NodeId) -> &MemberHandle {
        self.slots[&id].running.as_ref().expect("it is running")
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (NodeId, &MemberHandle)> {
        self.slots.iter().filter_map(|(id, slot)| Some((*id, slot.running.as_ref()?)))
    }

    /// Waits until all running members follow the same leader, and that leader is ready.
    pub(crate) async fn leader(&self) -> NodeId {
        let (_, any) = self.running().next().expect("a member runs");
        let mut status = any.cluster().watch_leader_status();
        within("a leader", async {
            loop {
                let known_leader = status.borrow_and_update().leadership.leader;
                if let Some(leader) = known_leader
                    && let Some((_, handle)) = self.running().find(|(id, _)| *id == leader)
                    && self.all_follow(leader)
                    && handle.cluster().leader_status().ready
                {
                    return leader;
                }
                // Other members may learn of the leader earlier or later.
                drop(timeout(HEARTBEAT, status.changed()).await);
            }
        })
        .await
    }

    /// Waits until one of `members` is the leader, even if other members know a different leader.
    async fn leader_of(&self, members: &[NodeId]) -> NodeId {
        let is_leader = |id: &NodeId| {
            let status = self.member(*id).cluster().leader_status();
            status.ready && status.leadership.leader == Some(*id)
        };
        poll("a leader of some", || members.iter().copied().find(is_leader)).await
    }

    fn all_follow(&self, leader: NodeId) -> bool {
        self.running()
            .all(|(_, handle)| handle.cluster().leader_status().leadership.leader == Some(leader))
    }

    /// Returns a running member other than `id`.
    pub(crate) fn other_than(&self, id: NodeId) -> NodeId {
        self.running().map(|(other, _)| other).find(|other| *other != id).expect("there are others")
    }

    /// Waits until all running members have applied the newest entry, and checks that their
    /// keyspaces are equal.
    pub(crate) async fn assert_equal(&self) {
        let newest =
            self.running().map(|(_, handle)| handle.cluster().published().applied.index).max();
        let newest = newest.expect("a member runs");
        let mut hashes = Vec::new();
        for (id, handle) in self.running() {
            until(handle, "all to be applied", |state| state.applied.index >= newest).await;
            hashes.push(handle.keyspace().hash(id, Revision(0)).await.expect("it can be hashed"));
        }
        assert!(hashes.windows(2).all(|pair| pair[0].hash == pair[1].hash), "{hashes:?}");
    }
}

/// Prints the state of the members if the test has failed.
impl Drop for TestCluster {
    fn drop(&mut self) {
        for (id, handle) in self.running().filter(|_| std::thread::panicking()) {
            eprintln!(
                "{id}: {:?}, applied {:?}",
                handle.cluster().leader_status(),
                handle.cluster().published().applied
            );
        }
    }
}

impl MemberSlot {
    /// Returns the directory for received snapshots.
    pub(crate) fn snapshots(&self) -> PathBuf {
        self.directory.path().join("snapshots")
    }
}

/// Returns peer URLs that etcd could parse. The in-memory network does not connect to them.
pub(crate) fn urls(id: NodeId) -> Vec<String> {
    vec![format!("http://member-{id}.invalid:2380")]
}

pub(crate) fn member(id: NodeId) -> Member {
    Member {
        id: id.0,
        peer_urls: urls(id),
        is_learner: false,
        name: String::new(),
        client_urls: Vec::new(),
    }
}

/// Waits until the state that a member has applied satisfies `condition`.
pub(crate) async fn until(
    handle: &MemberHandle,
    what: &str,
    condition: impl Fn(&Published) -> bool,
) {
    let mut published = handle.keyspace().watch_published();
    drop(within(what, published.wait_for(|published| condition(published))).await);
}

/// Calls `find` until it returns a value. This is for conditions that have no notification.
pub(crate) async fn poll<T>(what: &str, find: impl Fn() -> Option<T>) -> T {
    within(what, async {
        loop {
            if let Some(found) = find() {
                return found;
            }
            tokio::task::yield_now().await;
        }
    })
    .await
}

/// Waits until the member has made its startup proposals, and consensus knows that all entries are
/// applied. Consensus learns that only after their requests have completed.
pub(crate) async fn until_idle(member: &MemberHandle) {
    within("its name", member.ready()).await.expect("the member runs");
    until(member, "the level", |state| state.level == Level::NEWEST).await;
    until_status(member, "all entries to be applied", |commit, applied| applied == commit).await;
}

/// Waits until the commit index and the applied index satisfy `condition`.
pub(crate) async fn until_status(
    member: &MemberHandle,
    what: &str,
    condition: impl Fn(u64, u64) -> bool,
) {
    within(what, async {
        loop {
            let status = member.status().await.expect("the member runs").consensus;
            if condition(status.commit.0, status.applied.0) {
                return;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Returns the command that puts a value.
pub(crate) fn put(key: &str, value: &str) -> Command {
    put_with(key, value, LeaseId::NONE)
}

pub(crate) fn put_with(key: &str, value: &str, lease: LeaseId) -> Command {
    let mut command = Command::default();
    let put = command.put.get_or_insert_default();
    put.key = Bytes::copy_from_slice(key.as_bytes());
    put.value = Bytes::copy_from_slice(value.as_bytes());
    put.lease = lease.0;
    command
}

/// Retries a request while it times out. A member waits only a second for a peer's response, and
/// only a second for its own state machine before it serves a lease request.
pub(crate) async fn retry_on_timeout<T, F>(request: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    within("an answer", async {
        loop {
            match request().await {
                Err(Error::TimedOut(_)) => {}
                result => return result,
            }
        }
    })
    .await
}

/// Puts a value, and retries while there is no leader.
pub(crate) async fn write(handle: &MemberHandle, key: &str, value: &str) {
    within("a write", async {
        loop {
            match handle.keyspace().propose(put(key, value)).await {
                Ok(Outcome::Put(_)) => return,
                Err(Error::NoLeader | Error::TimedOut(_)) => {}
                other => panic!("a put failed: {other:?}"),
            }
        }
    })
    .await;
}

/// Returns the value of a key in the state that a member has applied, without a linearizable read.
pub(crate) fn read_local(handle: &MemberHandle, key: &str) -> Option<String> {
    value_in(&handle.keyspace().published(), key)
}

pub(crate) fn value_in(published: &Published, key: &str) -> Option<String> {
    let reader = published.snapshot.reader();
    let record = reader.get(key.as_bytes(), reader.newest()).expect("the engine is sound");
    record.map(|record| String::from_utf8_lossy(&record.value()).into_owned())
}

/// Returns the value of a key, with a linearizable read on a member.
pub(crate) async fn read(handle: &MemberHandle, key: &str) -> Option<String> {
    within("a read", async {
        loop {
            match handle.keyspace().linearize().await {
                Ok(()) => return read_local(handle, key),
                Err(Error::TimedOut(_)) => {}
                Err(error) => panic!("a read failed: {error}"),
            }
        }
    })
    .await
}
