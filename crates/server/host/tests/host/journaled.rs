//! Tests members that order their entries through an in-memory journal instead of Raft.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use backend::{MemBackend, MemDisk};
use consensus_journal::JournalConsensus;
use host::testing::config;
use host::{
    Error, Inbox, JournalingConfig, MemberComponents, MemberHandle, SpaceMonitor, StopReason,
    start_journaled,
};
use journal::{FaultKind, Head, Journal, Mishap, Shared};
use metrics::Page;
use raftlog::Identity;
use raftlog::memory::Disk;
use state::mixed::ClusterTransition;
use state::{Level, MemberChange, Published, ReplicatedState, Version};
use tempfile::TempDir;
use tokio::runtime::Handle as Runtime;
use transport::memory::Network;
use units::{Index, NodeId};

use crate::cluster::{
    CLUSTER, member, poll, put, read, read_local, until, urls, value_in, within, write,
};

/// Small, so that a few writes lead to a checkpoint.
const CHECKPOINT_BYTES_MIN: u64 = 8 << 10;

/// A journal, and the network of its members.
struct JournalCluster {
    journal: Shared,
    network: Network,
}

/// A member that has started with empty disks.
struct StartedMember {
    id: NodeId,
    handle: MemberHandle,
    engine: MemDisk,
    _directory: TempDir,
}

impl JournalCluster {
    fn new() -> Self {
        let mut journal = Shared::default();
        journal.create(CLUSTER, None).expect("the journal is new");
        Self { journal, network: Network::default() }
    }

    /// Starts a member with the peer URL of the member `address`.
    fn start_at(&self, id: u64, address: u64) -> StartedMember {
        let id = NodeId(id);
        let engine = MemDisk::new();
        let inbox = Arc::new(Inbox::default());
        let components = MemberComponents {
            log: Disk::new().create(Identity { node: id, cluster: CLUSTER }).expect("it is new"),
            backend: Arc::new(MemBackend::open(&engine).expect("it is new")),
            consensus: Box::new(|now, config, start| {
                Box::new(JournalConsensus::new(now, config, start, CLUSTER))
            }),
            transport: Arc::new(self.network.join(CLUSTER, id, inbox.clone())),
            inbox,
            space: SpaceMonitor::for_disks(Vec::new()),
            runtime: Runtime::current(),
            memory: budget::Memory::unlimited(),
            high_water_mark: None,
            removal_claims: None,
        };
        let directory = TempDir::new().expect("there is room for a folder");
        let mut config = config(id, directory.path().join("snapshots"));
        // With this interval, only stopping a member syncs its last writes.
        config.sync_every = Duration::from_secs(600);
        let journal = self.journal.clone();
        let open = move || -> Box<dyn Journal> { Box::new(journal.clone()) };
        let mut journaling = JournalingConfig::new(Arc::new(open), urls(NodeId(address)));
        journaling.checkpoint_bytes_min = CHECKPOINT_BYTES_MIN;
        let handle = start_journaled(components, config, journaling);
        StartedMember {
            id,
            handle: handle.expect("the member starts"),
            engine,
            _directory: directory,
        }
    }

    /// Starts a member, and waits until it is registered.
    async fn join(&self, id: u64) -> StartedMember {
        let started = self.start_at(id, id);
        within("a registration", started.handle.ready()).await.expect("the member runs");
        started
    }

    fn kill(&self, started: StartedMember) {
        drop(started.handle);
        self.network.leave(started.id);
    }

    fn head(&self) -> Head {
        self.journal.clone().head().expect("the journal works").expect("the cluster exists")
    }
}

impl StartedMember {
    async fn until_members(&self, ids: &[u64]) {
        until(&self.handle, "the members", |state| member_ids(state) == ids).await;
    }

    async fn until_leaderless(&self) {
        let mut status = self.handle.cluster().watch_leader_status();
        drop(within("no leader", status.wait_for(|state| state.leadership.leader.is_none())).await);
    }

    async fn stop(self) {
        assert_eq!(within("a stop", self.handle.stop()).await, StopReason::Requested);
    }

    async fn metrics(&self) -> String {
        let mut page = Page::default();
        self.handle.write_metrics(&mut page).await;
        page.finish()
    }
}

fn member_ids(state: &Published) -> Vec<u64> {
    state.members.current.keys().map(|id| id.0).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_after_all_members_have_stopped() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    until(&one.handle, "the level", |state| state.level == Level::NEWEST).await;
    let (two, three) = tokio::join!(cluster.join(2), cluster.join(3));
    write(&two.handle, "a", "1").await;
    assert_eq!(read(&three.handle, "a").await.as_deref(), Some("1"));
    one.stop().await;
    three.until_members(&[2, 3]).await;
    two.stop().await;
    three.until_members(&[3]).await;
    write(&three.handle, "b", "2").await;
    three.stop().await;

    let four = cluster.start_at(4, 3);
    four.until_members(&[4]).await;
    assert_eq!(read_local(&four.handle, "a").as_deref(), Some("1"));
    assert_eq!(read_local(&four.handle, "b").as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_member_starts_from_the_checkpoint_of_a_trimmed_journal() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    let value = "v".repeat(1_000);
    write(&one.handle, "first", "1").await;
    within("a trim", async {
        while cluster.head().trimmed == Index(0) {
            write(&one.handle, "many", &value).await;
        }
    })
    .await;
    write(&one.handle, "last", "2").await;
    cluster.kill(one);

    let two = cluster.join(2).await;
    assert_eq!(read_local(&two.handle, "first").as_deref(), Some("1"));
    assert_eq!(read_local(&two.handle, "last").as_deref(), Some("2"));
    let metrics = two.metrics().await;
    assert!(metrics.contains(r#"etcdd_journal_calls_total{call="piece",outcome="done"}"#));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_member_expires_and_leaves_no_metrics() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    let two = cluster.join(2).await;
    let three = cluster.join(3).await;
    one.until_members(&[1, 2, 3]).await;
    cluster.kill(two);
    three.until_members(&[1, 3]).await;
    let remote = format!("Remote=\"{}\"", NodeId(2));
    assert!(!three.metrics().await.contains(&remote));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_member_learns_that_it_has_expired() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    let two = cluster.join(2).await;
    one.until_members(&[1, 2]).await;
    cluster.network.cut(one.id, two.id);
    cluster.network.cut(two.id, one.id);
    // Either of them can be the leader.
    let expired = tokio::select! {
        () = one.until_members(&[1]) => one.handle.cluster().published().members.removed.clone(),
        () = two.until_members(&[2]) => two.handle.cluster().published().members.removed.clone(),
    };
    cluster.network.heal();
    let expired = if expired.contains(&one.id) { &one } else { &two };
    assert_eq!(within("its end", expired.handle.stopped()).await, StopReason::Removed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_the_peer_url_of_a_running_one_is_refused() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    write(&one.handle, "a", "1").await;
    let two = cluster.start_at(2, 1);
    let reason = within("its end", two.handle.stopped()).await;
    assert!(reason.to_string().contains("already advertises the peer URL"), "{reason}");
    assert_eq!(read(&one.handle, "a").await.as_deref(), Some("1"));
    assert_eq!(one.handle.cluster().published().members.current[&one.id].peer_urls, urls(one.id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_stops_when_the_journal_loses_writes_and_keeps_them() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    let saved = cluster.journal.save();
    write(&one.handle, "lost", "1").await;
    cluster.journal.restore(saved);
    let reason = within("its end", one.handle.stopped()).await;
    assert!(matches!(reason, StopReason::JournalLoss(_)), "{reason}");
    assert!(reason.to_string().contains("database has lost acknowledged entries"), "{reason}");
    assert_eq!(within("a stop", one.handle.stop()).await, reason);
    one.engine.crash(0);
    let engine = Arc::new(MemBackend::open(&one.engine).expect("the member has closed it"));
    let machine =
        ReplicatedState::open(engine, one.handle.config().state).expect("the engine is sound");
    assert_eq!(value_in(machine.published(), "lost").as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn there_is_no_leader_while_the_journal_is_unreachable() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    write(&one.handle, "a", "1").await;
    cluster.journal.set_mishap(Mishap::Unreachable);
    one.until_leaderless().await;
    let fault = poll("a fault", || one.handle.journal_fault()).await;
    assert_eq!((fault.kind, one.handle.journal_refusal()), (FaultKind::Unreachable, None));
    assert!(one.metrics().await.contains("\netcdd_journal_healthy 0\n"));
    assert_eq!(read_local(&one.handle, "a").as_deref(), Some("1"));
    cluster.journal.set_mishap(Mishap::None);
    write(&one.handle, "a", "2").await;
    assert!(one.metrics().await.contains("\netcdd_journal_healthy 1\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_or_read_only_journal_refuses_requests_until_it_works() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    let handle = &one.handle;
    for (failure, kind) in
        [(Mishap::Full, FaultKind::Full), (Mishap::ReadOnly, FaultKind::ReadOnly)]
    {
        write(handle, "a", "1").await;
        cluster.journal.set_mishap(failure);
        assert!(handle.keyspace().propose(put("b", "1")).await.is_err());
        assert_eq!(poll("a refusal", || handle.journal_refusal()).await, kind);
        assert_eq!(handle.keyspace().propose(put("refused", "1")).await, Err(Error::NoLeader));
        assert_eq!(handle.keyspace().linearize().await, Err(Error::NoLeader));
        cluster.journal.set_mishap(Mishap::None);
        poll("the fault's end", || handle.journal_fault().is_none().then_some(())).await;
    }
    write(handle, "a", "2").await;
    assert_eq!(read_local(handle, "refused"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_does_not_wait_for_a_blocked_call() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    let two = cluster.join(2).await;
    let journal = cluster.journal.clone();
    let (release, released) = mpsc::channel::<()>();
    let (blocks, blocked) = tokio::sync::oneshot::channel();
    let blocking = thread::spawn(move || {
        journal.with(|_| {
            blocks.send(()).expect("the test waits");
            released.recv().expect_err("nothing is sent");
        });
    });
    blocked.await.expect("the thread runs");
    // The leader steps down when its append has not returned for an election timeout.
    one.until_leaderless().await;
    tokio::join!(one.stop(), two.stop());
    drop(release);
    blocking.join().expect("the thread has not panicked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_not_added_or_promoted_and_etcd_cannot_join() {
    let cluster = JournalCluster::new();
    let one = cluster.join(1).await;
    let id = NodeId(2);
    for change in [MemberChange::Add(member(id)), MemberChange::Promote { id }] {
        assert_eq!(one.handle.cluster().change_members(change).await, Err(Error::NotCapable));
    }
    let reopen = ClusterTransition::Reopen(Version { major: 3, minor: 6, patch: 0 });
    assert_eq!(one.handle.cluster().migrate(reopen).await, Err(Error::NotCapable));
}
