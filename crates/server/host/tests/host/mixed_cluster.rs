//! Tests mixed clusters. All members really run etcdd, and a mock transport reports some of them as
//! etcd.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::{MemBackend, MemDisk};
use bytes::Bytes;
use consensus::Body;
use host::{Config, Error, MemberHandle, OpenEngine, Scratch, StopReason};
use node::{Intake, frame};
use prost::Message;
use proto::etcdserverpb::AlarmType;
use proto::{ApplyRule, raftpb};
use state::mixed::{ClusterTransition, read_store, seed};
use state::{Command, Level, MemberChange, Refusal, Version, downgrade_to};
use transport::{ETCD_SNAPSHOT, Lane, Sink, Source, UnreadableSnapshot};
use units::{EntryKind, NodeId};

use crate::cluster::{
    TestCluster, member, read_local, retry_on_timeout, until, until_idle, until_status, within,
    write,
};

const VERSION: Version = Version { major: 3, minor: 5, patch: 0 };
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

fn with_scratch(config: &mut Config) {
    let open: OpenEngine = Arc::new(|_| Ok(Arc::new(MemBackend::open(&MemDisk::new())?)));
    config.scratch = Some(Scratch { directory: config.spool.with_file_name("copy"), open });
}

/// Retries a migration step while a slow member prevents it.
async fn migrate(member: &MemberHandle, transition: ClusterTransition) {
    within("the transition", async {
        while member.cluster().migrate(transition).await != Ok(Ok(())) {}
    })
    .await;
}

/// Bootstraps an etcdd-only cluster and turns it into a mixed cluster. Returns the cluster and its
/// leader.
async fn mixed_cluster(count: u64) -> (TestCluster, NodeId) {
    let cluster = TestCluster::with_config(count, with_scratch);
    let leader = cluster.leader().await;
    for (_, member) in cluster.running() {
        until_idle(member).await;
    }
    write(cluster.member(leader), "closed", "1").await;
    migrate(cluster.member(leader), ClusterTransition::Reopen(VERSION)).await;
    for (_, member) in cluster.running() {
        until(member, "the open state", |state| state.mixed_version() == Some(VERSION)).await;
    }
    (cluster, leader)
}

/// Adds member 2 as a learner that is reported as etcd. It gets a snapshot, because entries from
/// before the cluster became mixed (up to the floor) must not be sent to etcd.
async fn join_as_etcd(cluster: &mut TestCluster) {
    cluster.transports.etcd_releases.lock().insert(TWO, [3, 5, 33]);
    let added = MemberChange::Add(state::Member { is_learner: true, ..member(TWO) });
    within("the addition", cluster.member(ONE).cluster().change_members(added))
        .await
        .expect("it is a learner");
    cluster.add_empty_slot(TWO);
    let engine = MemBackend::open(&cluster.slots[&TWO].engine).expect("it has not started");
    seed(&engine, VERSION).expect("the disk is sound");
    drop(engine);
    cluster.start(TWO);
    within("it to be known", cluster.member(TWO).ready()).await.expect("it runs");
}

fn add_role() -> Command {
    let mut command = Command::default();
    command.auth_role_add.get_or_insert_default().name = "role".into();
    command
}

/// Returns a permission grant whose key range ends before it begins.
fn invalid_grant() -> Command {
    let mut command = Command::default();
    let grant = command.auth_role_grant_permission.get_or_insert_default();
    grant.name = "role".into();
    let permission = grant.perm.get_or_insert_default();
    permission.key = "b".into();
    permission.range_end = "a".into();
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_cluster_logs_only_commands_that_etcd_supports() {
    let (mut cluster, id) = mixed_cluster(1).await;
    let floor = cluster.member(id).cluster().published().floor().expect("it was reopened").index;
    let status = cluster.transports.statuses.lock()[&id];
    assert_eq!((status.mixed_version, status.level, status.floor), (Some([3, 5, 0]), 0, floor));
    let handle = cluster.member(id);
    handle.keyspace().propose(add_role()).await.expect("it needs no level");
    let role_added = handle.cluster().published().applied.index;
    assert!(matches!(handle.keyspace().propose(invalid_grant()).await, Err(Error::Refused(_))));
    assert_eq!(
        handle.keyspace().propose(downgrade_to(Some(VERSION))).await,
        Err(Error::NotCapable)
    );
    let moved = MemberChange::Update { id, peer_urls: vec!["quic://member.invalid:1".into()] };
    assert_eq!(handle.cluster().change_members(moved).await, Err(Error::NotCapable));
    assert_eq!(handle.cluster().published().applied.index, role_added, "nothing was proposed");
    cluster.stop(id).await;

    let opened = cluster.slots[&id].log.open().expect("the member is stopped");
    let entries = opened.log.reader().read(role_added, role_added, 1 << 20).expect("it is kept");
    let command = Command::decode(entries[0].data.clone()).expect("it is a command");
    assert!(command.auth_role_add.is_some());
    assert_eq!(command.encode_to_vec(), entries[0].data, "it has no mark");
    drop(opened);

    cluster.transports.lacks_etcd_protocol.store(true, Ordering::Relaxed);
    let reason = cluster.try_start(id).err();
    assert!(matches!(&reason, Some(StopReason::NoTransportForEtcd)));
    cluster.transports.lacks_etcd_protocol.store(false, Ordering::Relaxed);
    cluster.start(id);
    cluster.leader().await;
    migrate(cluster.member(id), ClusterTransition::Finish).await;
    assert!(cluster.member(id).cluster().published().level >= Level::MIGRATION);
    let status = cluster.transports.statuses.lock()[&id];
    assert!(status.mixed_version.is_none() && status.can_reopen && status.floor > floor);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_member_prevents_finishing_the_migration() {
    let (mut cluster, leader) = mixed_cluster(3).await;
    let down = cluster.other_than(leader);
    cluster.kill(down);
    let name = |id| if id == down { "unreachable" } else { "etcdd" }.to_owned();
    let expected: Vec<_> = (1..=3).map(NodeId).map(|id| (id, name(id))).collect();
    let handle = cluster.member(leader);
    within("the programs", async { while handle.cluster().server_names().await != expected {} })
        .await;
    let reasons = retry_on_timeout(|| handle.cluster().migrate(ClusterTransition::Finish))
        .await
        .unwrap()
        .unwrap_err();
    assert!(reasons.iter().any(|reason| reason.contains("not reachable")), "{reasons:?}");
    assert_eq!(handle.cluster().published().mixed_version(), Some(VERSION));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_sends_the_token_of_a_promotion_to_the_leader() {
    let (cluster, leader) = TestCluster::with_leader(2).await;
    let follower = cluster.member(cluster.other_than(leader));
    assert_eq!(follower.cluster().promote_as_leader(leader).await, Err(Error::NotLeader));
    let promoted =
        retry_on_timeout(|| follower.cluster().promote_with_token(leader, Some("token"))).await;
    assert_eq!(promoted, Err(Error::Refused(Refusal::MemberNotLearner)));
    assert_eq!(cluster.transports.last_token.lock().as_deref(), Some("token"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_for_etcd_is_a_database_file_that_a_member_can_install() {
    let (mut cluster, _) = mixed_cluster(1).await;
    write(cluster.member(ONE), "large", &"x".repeat(600_000)).await;
    // Restart, to check that the node takes the floor from the state that it starts with.
    cluster.stop(ONE).await;
    cluster.start(ONE);
    cluster.leader().await;
    until_settled(cluster.member(ONE)).await;
    join_as_etcd(&mut cluster).await;
    let (header, file) =
        cluster.transports.last_snapshot.lock().clone().expect("a snapshot was sent");
    let stored = tempfile::NamedTempFile::new().expect("there is room for a file");
    fs::write(stored.path(), file).expect("there is room for its content");
    let database = bolt::BoltReader::open(stored.path()).expect("it is a database");
    let auth_revision = database.get(b"auth", b"authRevision").expect("it is sound");
    assert_eq!(auth_revision.as_deref(), Some(&1_u64.to_be_bytes()[..]), "etcd would assume 0");
    let json = message_of(&header).snapshot.and_then(|snapshot| snapshot.data).expect("JSON");
    let store = read_store(&json).expect("it is a v2 store");
    assert_eq!((store.version, store.members.current.len()), (Some(VERSION), 2));
    let joined = cluster.member(TWO);
    assert_eq!(read_local(joined, "closed").as_deref(), Some("1"));
    assert_eq!(joined.cluster().published().mixed_version(), Some(VERSION));
    write(joined, "open", "1").await;
    cluster.assert_equal().await;
    assert_eq!(fs::read_dir(cluster.slots[&TWO].snapshots()).expect("it exists").count(), 0);
}

/// Waits until the leader has applied all committed entries, so that it accepts a membership
/// change.
async fn until_settled(leader: &MemberHandle) {
    until_status(leader, "all entries", |commit, applied| applied == commit).await;
}

fn message_of(header: &[u8]) -> raftpb::Message {
    let message = header.strip_prefix(ETCD_SNAPSHOT).expect("it has etcd's format");
    raftpb::Message::decode(message).expect("it is a message")
}

/// A snapshot source with a single chunk.
struct SingleChunk(Option<Bytes>);

impl Source for SingleChunk {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        Ok(self.0.take())
    }
}

/// Delivers a snapshot in etcd's format from member 1 to member 2.
async fn offer_snapshot(
    cluster: &TestCluster,
    message: &[u8],
    content: &[u8],
) -> Result<(), UnreadableSnapshot> {
    let inbox = Arc::clone(&cluster.transports.inboxes.lock()[&TWO]);
    let header = Bytes::from([ETCD_SNAPSHOT, message].concat());
    let mut source = SingleChunk(Some(Bytes::copy_from_slice(content)));
    let offered = tokio::task::spawn_blocking(move || inbox.snapshot(ONE, header, &mut source));
    within("the answer", offered).await.expect("it does not panic")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_snapshot_from_etcd_is_rejected() {
    let (mut cluster, _) = mixed_cluster(1).await;
    until_settled(cluster.member(ONE)).await;
    join_as_etcd(&mut cluster).await;
    write(cluster.member(TWO), "open", "1").await;
    let (header, file) =
        cluster.transports.last_snapshot.lock().clone().expect("a snapshot was sent");
    let changed = |change: fn(&mut raftpb::Snapshot)| {
        let mut message = message_of(&header);
        change(message.snapshot.as_mut().expect("it has a snapshot"));
        message.encode_to_vec()
    };
    let valid = changed(|_| {});
    let no_store = changed(|snapshot| snapshot.data = Some("{".into()));
    let earlier = changed(|snapshot| snapshot.metadata.as_mut().unwrap().index = Some(1));
    let other_voters = changed(|snapshot| {
        snapshot.metadata.as_mut().unwrap().conf_state.as_mut().unwrap().voters.push(9);
    });
    for (message, content, expected) in [
        (&valid[..valid.len() / 2], &file[..], "header is invalid"),
        (&no_store[..], &file[..], "v2 store"),
        (&earlier[..], &file[..], "the earlier 1"),
        (&other_voters[..], &file[..], "raft configuration"),
        (&valid[..], &file[..file.len() - 1], "cannot be read"),
        (&valid[..], &[7; 20_000][..], "cannot be read"),
    ] {
        let UnreadableSnapshot(error) =
            offer_snapshot(&cluster, message, content).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    // The member is ahead of the valid snapshot, so it has discarded the snapshot by the time it
    // responds.
    assert_eq!(offer_snapshot(&cluster, &valid, &file).await, Ok(()));
    assert_eq!(fs::read_dir(cluster.slots[&TWO].snapshots()).expect("it exists").count(), 0);
    assert_eq!(read_local(cluster.member(TWO), "open").as_deref(), Some("1"));

    migrate(cluster.member(TWO), ClusterTransition::Finish).await;
    let UnreadableSnapshot(error) = offer_snapshot(&cluster, &valid, &file).await.unwrap_err();
    assert!(error.contains("migrate reopen"), "{error}");
}

/// Forwards a command to the leader without the checks of a proposer, as etcd does, and waits until
/// the leader has applied it.
async fn forward(cluster: &TestCluster, leader: NodeId, mut command: Command) {
    command.header.get_or_insert_default().id = 1;
    let from = cluster.other_than(leader);
    let handle = cluster.member(leader);
    let before = handle.cluster().published().applied.index;
    let body = Body::Propose { entries: vec![(EntryKind::Normal, command.encode_to_vec().into())] };
    let message = consensus::Message { from, to: leader, term: None, body };
    let inbox = Arc::clone(&cluster.transports.inboxes.lock()[&leader]);
    inbox.frame(from, Lane::Bulk, frame::encode(&message, Intake::Open));
    until(handle, "the command", |state| state.applied.index > before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_that_an_older_etcd_lacks_raises_no_alarm_if_the_data_matches() {
    let (cluster, leader) = mixed_cluster(2).await;
    let handle = cluster.member(leader);
    let peer = cluster.other_than(leader);
    let alarms = || handle.keyspace().published().alarms.of(AlarmType::Corrupt);
    handle.keyspace().propose(add_role()).await.expect("the role is new");
    cluster.transports.etcd_releases.lock().insert(peer, [3, 5, 8]);
    assert_eq!(handle.cluster().find_etcd_without(ApplyRule::GrantedRanges), None);
    let named = (peer, "etcd 3.5.8".to_owned());
    within("its name", async { while !handle.cluster().server_names().await.contains(&named) {} })
        .await;
    forward(&cluster, leader, invalid_grant()).await;
    write(handle, "a", "1").await;
    assert!(alarms().is_empty());

    cluster.transports.etcd_releases.lock().insert(peer, [3, 5, 7]);
    assert_eq!(
        handle.cluster().find_etcd_without(ApplyRule::GrantedRanges),
        Some((peer, [3, 5, 7]))
    );
    forward(&cluster, leader, invalid_grant()).await;
    write(handle, "a", "2").await;
    assert!(alarms().is_empty() && !handle.is_out_of_service());
}
