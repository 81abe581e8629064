//! Clusters that are open for etcd. All members run etcdd, and the transport calls some etcd.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::{MemBackend, MemDisk};
use bytes::Bytes;
use consensus::Body;
use host::{Config, Ending, Error, Handle, OpenEngine, Scratch};
use node::{Intake, frame};
use prost::Message;
use proto::etcdserverpb::AlarmType;
use proto::{ApplyRule, raftpb};
use state::open::{ClusterTransition, read_store, seed};
use state::{Command, Level, MemberChange, Refusal, Version, downgrade_to};
use transport::{ETCD_SNAPSHOT, Lane, Sink, Source, UnreadableSnapshot};
use units::{EntryKind, NodeId};

use crate::world::{World, in_time, local, member, until, until_idle, until_status, within, write};

const VERSION: Version = Version { major: 3, minor: 5, patch: 0 };
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

fn with_scratch(config: &mut Config) {
    let open: OpenEngine = Arc::new(|_| Ok(Arc::new(MemBackend::open(&MemDisk::new())?)));
    config.scratch = Some(Scratch { directory: config.spool.with_file_name("copy"), open });
}

/// Repeats a transition while a slow member prevents it.
async fn migrate(member: &Handle, transition: ClusterTransition) {
    within("the transition", async { while member.migrate(transition).await != Ok(Ok(())) {} })
        .await;
}

/// A cluster that was founded closed and is open, and its leader.
async fn reopened(count: u64) -> (World, NodeId) {
    let world = World::with(count, with_scratch);
    let leader = world.leader().await;
    for (_, member) in world.running() {
        until_idle(member).await;
    }
    write(world.member(leader), "closed", "1").await;
    migrate(world.member(leader), ClusterTransition::Reopen(VERSION)).await;
    for (_, member) in world.running() {
        until(member, "the open state", |seen| seen.open_version() == Some(VERSION)).await;
    }
    (world, leader)
}

/// Adds member 2 to member 1 as a learner that counts as etcd. It gets a snapshot, because the
/// entries that it lacks are below the floor.
async fn join_as_etcd(world: &mut World) {
    world.programs.etcd.lock().insert(TWO, [3, 5, 33]);
    let added = MemberChange::Add(state::Member { is_learner: true, ..member(TWO) });
    within("the addition", world.member(ONE).change(added)).await.expect("it is a learner");
    world.seat_empty(TWO);
    let engine = MemBackend::open(&world.seats[&TWO].engine).expect("it has not started");
    seed(&engine, VERSION).expect("the disk is sound");
    drop(engine);
    world.start(TWO);
    within("it to be known", world.member(TWO).ready()).await.expect("it runs");
}

fn add_role() -> Command {
    let mut command = Command::default();
    command.auth_role_add.get_or_insert_default().name = "role".into();
    command
}

/// Grants a range that ends before it begins.
fn invalid_grant() -> Command {
    let mut command = Command::default();
    let grant = command.auth_role_grant_permission.get_or_insert_default();
    grant.name = "role".into();
    let permission = grant.perm.get_or_insert_default();
    (permission.key, permission.range_end) = ("b".into(), "a".into());
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_cluster_logs_only_what_etcd_knows_until_it_is_closed() {
    let (mut world, id) = reopened(1).await;
    let floor = world.member(id).published().floor().expect("it was reopened").index;
    let standing = world.programs.standings.lock()[&id];
    assert_eq!((standing.open_at, standing.level, standing.floor), (Some([3, 5, 0]), 0, floor));
    let handle = world.member(id);
    handle.execute(add_role()).await.expect("it needs no level");
    let role_added = handle.published().applied.index;
    assert!(matches!(handle.execute(invalid_grant()).await, Err(Error::Refused(_))));
    assert_eq!(handle.execute(downgrade_to(Some(VERSION))).await, Err(Error::NotCapable));
    let moved = MemberChange::Update { id, peer_urls: vec!["quic://member.invalid:1".into()] };
    assert_eq!(handle.change(moved).await, Err(Error::NotCapable));
    assert_eq!(handle.published().applied.index, role_added, "nothing was proposed");
    world.stop(id).await;

    let opened = world.seats[&id].log.open().expect("the member is stopped");
    let entries = opened.log.reader().read(role_added, role_added, 1 << 20).expect("it is kept");
    let command = Command::decode(entries[0].data.clone()).expect("it is a command");
    assert!(command.auth_role_add.is_some());
    assert_eq!(command.encode_to_vec(), entries[0].data, "it has no mark");
    drop(opened);

    world.programs.lacks_etcd_protocol.store(true, Ordering::Relaxed);
    let ending = world.try_start(id).err();
    assert!(matches!(&ending, Some(Ending::Unfit(why)) if why.contains("transport-etcd")));
    world.programs.lacks_etcd_protocol.store(false, Ordering::Relaxed);
    world.start(id);
    world.leader().await;
    migrate(world.member(id), ClusterTransition::Finish).await;
    assert!(world.member(id).published().level >= Level::MIGRATION);
    let standing = world.programs.standings.lock()[&id];
    assert!(standing.open_at.is_none() && standing.can_reopen && standing.floor > floor);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_down_is_unreachable_and_prevents_the_finish() {
    let (mut world, leader) = reopened(3).await;
    let away = world.other_than(leader);
    world.kill(away);
    let name = |id| if id == away { "unreachable" } else { "etcdd" }.to_owned();
    let expected: Vec<_> = (1..=3).map(NodeId).map(|id| (id, name(id))).collect();
    let handle = world.member(leader);
    within("the programs", async { while handle.programs().await != expected {} }).await;
    let reasons = in_time(|| handle.migrate(ClusterTransition::Finish)).await.unwrap().unwrap_err();
    assert!(reasons.iter().any(|reason| reason.contains("not reachable")), "{reasons:?}");
    assert_eq!(handle.published().open_version(), Some(VERSION));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_sends_the_token_of_a_promotion_to_the_leader() {
    let (world, leader) = World::with_leader(2).await;
    let follower = world.member(world.other_than(leader));
    assert_eq!(follower.promote_here(leader).await, Err(Error::NotLeader));
    let promoted = in_time(|| follower.promote_with_token(leader, Some("token"))).await;
    assert_eq!(promoted, Err(Error::Refused(Refusal::MemberNotLearner)));
    assert_eq!(world.programs.token.lock().as_deref(), Some("token"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_for_etcd_is_a_database_file_that_a_member_can_install() {
    let (mut world, _) = reopened(1).await;
    write(world.member(ONE), "large", &"x".repeat(600_000)).await;
    // The node learns the floor from the state that it starts with.
    world.stop(ONE).await;
    world.start(ONE);
    world.leader().await;
    until_settled(world.member(ONE)).await;
    join_as_etcd(&mut world).await;
    let (header, file) = world.programs.snapshot.lock().clone().expect("a snapshot was sent");
    let stored = tempfile::NamedTempFile::new().expect("there is room for a file");
    fs::write(stored.path(), file).expect("there is room for its content");
    let database = bolt::Reader::open(stored.path()).expect("it is a database");
    let auth_revision = database.get(b"auth", b"authRevision").expect("it is sound");
    assert_eq!(auth_revision.as_deref(), Some(&1_u64.to_be_bytes()[..]), "etcd would assume 0");
    let json = message_of(&header).snapshot.and_then(|snapshot| snapshot.data).expect("JSON");
    let store = read_store(&json).expect("it is a v2 store");
    assert_eq!((store.version, store.members.current.len()), (Some(VERSION), 2));
    let joined = world.member(TWO);
    assert_eq!(local(joined, "closed").as_deref(), Some("1"));
    assert_eq!(joined.published().open_version(), Some(VERSION));
    write(joined, "open", "1").await;
    world.assert_equal().await;
    assert_eq!(fs::read_dir(world.seats[&TWO].snapshots()).expect("it exists").count(), 0);
}

/// Waits until a leader accepts a change of members.
async fn until_settled(leader: &Handle) {
    until_status(leader, "all entries", |commit, applied| applied == commit).await;
}

fn message_of(header: &[u8]) -> raftpb::Message {
    let message = header.strip_prefix(ETCD_SNAPSHOT).expect("it has etcd's format");
    raftpb::Message::decode(message).expect("it is a message")
}

/// Content in one chunk.
struct Whole(Option<Bytes>);

impl Source for Whole {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        Ok(self.0.take())
    }
}

/// Gives member 2 a snapshot from member 1.
async fn offer(world: &World, message: &[u8], content: &[u8]) -> Result<(), UnreadableSnapshot> {
    let inbox = Arc::clone(&world.programs.inboxes.lock()[&TWO]);
    let header = Bytes::from([ETCD_SNAPSHOT, message].concat());
    let mut source = Whole(Some(Bytes::copy_from_slice(content)));
    let offered = tokio::task::spawn_blocking(move || inbox.snapshot(ONE, header, &mut source));
    within("the answer", offered).await.expect("it does not panic")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_etcd_that_does_not_fit_is_rejected() {
    let (mut world, _) = reopened(1).await;
    until_settled(world.member(ONE)).await;
    join_as_etcd(&mut world).await;
    write(world.member(TWO), "open", "1").await;
    let (header, file) = world.programs.snapshot.lock().clone().expect("a snapshot was sent");
    let changed = |change: fn(&mut raftpb::Snapshot)| {
        let mut message = message_of(&header);
        change(message.snapshot.as_mut().expect("it has a snapshot"));
        message.encode_to_vec()
    };
    let sound = changed(|_| {});
    let no_store = changed(|snapshot| snapshot.data = Some("{".into()));
    let earlier = changed(|snapshot| snapshot.metadata.as_mut().unwrap().index = Some(1));
    let other_voters = changed(|snapshot| {
        snapshot.metadata.as_mut().unwrap().conf_state.as_mut().unwrap().voters.push(9);
    });
    for (message, content, why) in [
        (&sound[..sound.len() / 2], &file[..], "header is invalid"),
        (&no_store[..], &file[..], "v2 store"),
        (&earlier[..], &file[..], "the earlier 1"),
        (&other_voters[..], &file[..], "raft configuration"),
        (&sound[..], &file[..file.len() - 1], "cannot be read"),
        (&sound[..], &[7; 20_000][..], "cannot be read"),
    ] {
        let UnreadableSnapshot(error) = offer(&world, message, content).await.unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    // The member is ahead of the sound snapshot, and has discarded it when it answers.
    assert_eq!(offer(&world, &sound, &file).await, Ok(()));
    assert_eq!(fs::read_dir(world.seats[&TWO].snapshots()).expect("it exists").count(), 0);
    assert_eq!(local(world.member(TWO), "open").as_deref(), Some("1"));

    migrate(world.member(TWO), ClusterTransition::Finish).await;
    let UnreadableSnapshot(error) = offer(&world, &sound, &file).await.unwrap_err();
    assert!(error.contains("migrate reopen"), "{error}");
}

/// Forwards a command to the leader without the checks of a proposer, as etcd does, and waits until
/// the leader has applied it.
async fn forward(world: &World, leader: NodeId, mut command: Command) {
    command.header.get_or_insert_default().id = 1;
    let (from, handle) = (world.other_than(leader), world.member(leader));
    let before = handle.published().applied.index;
    let body = Body::Propose { entries: vec![(EntryKind::Normal, command.encode_to_vec().into())] };
    let message = consensus::Message { from, to: leader, term: None, body };
    let inbox = Arc::clone(&world.programs.inboxes.lock()[&leader]);
    inbox.frame(from, Lane::Bulk, frame::encode(&message, Intake::Open));
    until(handle, "the command", |seen| seen.applied.index > before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_alone_raises_no_alarm_beside_an_etcd_that_lacks_its_rule() {
    let (world, leader) = reopened(2).await;
    let (handle, peer) = (world.member(leader), world.other_than(leader));
    let alarms = || handle.published().alarms.of(AlarmType::Corrupt);
    handle.execute(add_role()).await.expect("the role is new");
    world.programs.etcd.lock().insert(peer, [3, 5, 8]);
    assert_eq!(handle.etcd_without(ApplyRule::GrantedRanges), None);
    let named = (peer, "etcd 3.5.8".to_owned());
    within("its name", async { while !handle.programs().await.contains(&named) {} }).await;
    forward(&world, leader, invalid_grant()).await;
    write(handle, "a", "1").await;
    assert!(alarms().is_empty());

    world.programs.etcd.lock().insert(peer, [3, 5, 7]);
    assert_eq!(handle.etcd_without(ApplyRule::GrantedRanges), Some((peer, [3, 5, 7])));
    forward(&world, leader, invalid_grant()).await;
    write(handle, "a", "2").await;
    assert!(alarms().is_empty() && !handle.is_out_of_service());
}
