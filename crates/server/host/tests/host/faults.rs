//! Tests disk faults, members that must stop, and a broken peer that must not stop the others.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use backend::{Fault, MemBackend, Table};
use bytes::Bytes;
use consensus::{Body, Message as RaftMessage};
use host::{Error, StopReason};
use node::Intake;
use prost::Message;
use state::Published;
use tokio::sync::mpsc::unbounded_channel;
use transport::{Lane, Peer, Transport};
use units::{EntryKind, NodeId};
use upkeep::peer_rpc::PeerRequest;

use crate::cluster::{CLUSTER, TestCluster, poll, put, read, read_local, urls, within, write};
use crate::non_members::RecordingSink;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_fault_stops_the_member_without_acknowledging_the_write() {
    let (mut cluster, one) = TestCluster::with_leader(1).await;
    write(cluster.member(one), "a", "1").await;
    let fault = raftlog::Fault::Io { doing: "syncing".into(), error: "no such luck".into() };
    cluster.slots[&one].log.fail(fault.clone());
    let member = cluster.member(one);
    assert_eq!(
        within("an answer", member.keyspace().propose(put("a", "2"))).await,
        Err(Error::Stopped)
    );
    assert_eq!(within("its end", member.stopped()).await, StopReason::Log(fault));
    cluster.crash_and_restart(one);
    assert_eq!(read(cluster.member(one), "a").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_panics_stops_the_member_with_the_reason() {
    let (mut cluster, one) = TestCluster::with_leader(1).await;
    let member = cluster.member(one);
    let read = member.keyspace().read(|_| -> Result<(), Fault> { unreachable!("it was reached") });
    assert_eq!(within("an answer", read).await, Err(Error::Stopped));
    match within("its end", member.stopped()).await {
        StopReason::Bug(what) => assert!(what.contains("it was reached"), "{what}"),
        reason => unreachable!("{reason:?}"),
    }
    cluster.crash_and_restart(one);
    write(cluster.member(one), "a", "1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_fault_stops_one_member_and_the_others_continue() {
    let (mut cluster, failed) = TestCluster::with_leader(3).await;
    let fault = Fault::Io { doing: "writing".into(), error: "no such luck".into() };
    cluster.slots[&failed].engine.fail(fault.clone());
    let member = cluster.member(failed);
    assert!(within("an answer", member.keyspace().propose(put("a", "1"))).await.is_err());
    assert_eq!(within("its end", member.stopped()).await, StopReason::Engine(fault));
    cluster.kill(failed);
    let survivor = cluster.other_than(failed);
    write(cluster.member(survivor), "a", "2").await;
    cluster.start(failed);
    assert_eq!(read(cluster.member(failed), "a").await.as_deref(), Some("2"));
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_engine_is_behind_its_trimmed_log_does_not_start() {
    let mut cluster = TestCluster::new(1);
    let one = NodeId(1);
    cluster.write_until_trimmed(&[one]).await;
    cluster.stop(one).await;
    cluster.slots.get_mut(&one).expect("it has a seat").engine = backend::MemDisk::new();
    let refused = cluster.try_start(one).err();
    assert!(matches!(refused, Some(StopReason::LogAndEngineMismatch(_))), "{refused:?}");
}

/// The engine and the log can be reopened immediately, even if the member has failed, and even
/// while a handle to it still exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_member_releases_its_engine_and_log() {
    let (mut cluster, one) = TestCluster::with_leader(1).await;
    let fault = Fault::Io { doing: "writing".into(), error: "no such luck".into() };
    for round in 0..20 {
        let old_handle = cluster.member(one).clone();
        assert_eq!(old_handle.keyspace().read_inline(read_engine), Ok(()));
        let mut possible = vec![format!("{round}")];
        write(&old_handle, "a", &possible[0]).await;
        let mut expected = StopReason::Requested;
        if round % 2 == 1 {
            expected = StopReason::Engine(fault.clone());
            cluster.slots[&one].engine.fail(fault.clone());
            assert!(
                within("an answer", old_handle.keyspace().propose(put("a", "no"))).await.is_err()
            );
            // The log may contain this put, because only the engine fails. It may also lack it,
            // because the member may have failed earlier, on a command that it proposed itself.
            possible.push("no".into());
        }
        assert_eq!(within("a stop", old_handle.stop()).await, expected);
        let slot = &cluster.slots[&one];
        drop(slot.log.open().expect("the member has closed the disk"));
        drop(MemBackend::open(&slot.engine).expect("the member has closed the disk"));
        assert_eq!(
            old_handle.keyspace().read_inline(read_engine),
            Err(Error::Stopped),
            "the engine is closed"
        );
        assert_eq!(
            old_handle.keyspace().read(read_engine).await,
            Err(Error::Stopped),
            "the engine is closed"
        );
        assert_eq!(old_handle.engine_stats(), backend::Stats::default());
        // Simulate a restart that clears the fault and loses no data.
        slot.engine.crash(usize::MAX);
        cluster.network.leave(one);
        cluster.start(one);
        let restarted = cluster.member(one);
        let found = read(restarted, "a").await.expect("nothing is lost");
        assert!(possible.contains(&found), "{found:?} is none of {possible:?}");
    }
}

fn read_engine(published: &Published) -> Result<(), Fault> {
    const ANY: Table = Table { id: 1, name: "any" };
    published.snapshot.view().get(ANY, b"a").map(drop)
}

/// A frame with an undecodable command is rejected as a whole, including its valid commands. Valid
/// commands in a separate frame are accepted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_proposal_of_a_peer_stops_no_member() {
    let (mut cluster, leader) = TestCluster::with_leader(3).await;
    let broken = cluster.other_than(leader);
    cluster.kill(broken);
    let network =
        cluster.network.join(CLUSTER, broken, Arc::new(RecordingSink(unbounded_channel().0)));
    network.set_peers(&[Peer { id: leader, urls: urls(leader) }]);
    let propose = |entries: &[&[u8]]| {
        let entries = entries.iter().map(|data| (EntryKind::Normal, Bytes::copy_from_slice(data)));
        let body = Body::Propose { entries: entries.collect() };
        let message = RaftMessage { from: broken, to: leader, term: None, body };
        network.send(leader, Lane::Bulk, node::frame::encode(&message, Intake::Open));
    };
    let command = |key: &str| put(key, "1").encode_to_vec();
    let embed = |tag: u32, message: &Vec<u8>| {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(tag, message, &mut bytes);
        bytes
    };
    let nested = |levels: usize| {
        let put = put("deep", "1").put.expect("it is one").encode_to_vec();
        let txn = (0..levels).fold(embed(2, &embed(2, &put)), |txn, _| embed(2, &embed(4, &txn)));
        embed(6, &txn)
    };
    propose(&[&command("a"), b"\xff\xff"]);
    propose(&[&command("a"), &nested(10_000)]);
    propose(&[&command("b"), &nested(128), &command("c")]);
    let member = cluster.member(leader);
    poll("what can be read", || read_local(member, "c")).await;
    assert_eq!((read_local(member, "a"), read_local(member, "b").as_deref()), (None, Some("1")));
    assert_eq!(read_local(member, "deep").as_deref(), Some("1"));
    assert_eq!(member.status().await.map(|status| status.frames_refused), Ok(2));
    drop(network);
    cluster.network.leave(broken);
    cluster.start(broken);
    write(cluster.member(broken), "d", "1").await;
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pending_peer_rpc_does_not_keep_a_stopped_members_transport_alive() {
    let mut cluster = TestCluster::new(2);
    let one = NodeId(1);
    let member = cluster.member(one).clone();
    let mut context = Context::from_waker(Waker::noop());
    let mut request = pin!(member.cluster().query_member(NodeId(2), PeerRequest::Probe(())));
    while request.as_mut().poll(&mut context).is_ready() {
        request.set(member.cluster().query_member(NodeId(2), PeerRequest::Probe(())));
    }
    cluster.stop(one).await;
    // The network rejects a member whose previous transport still exists, so this start is the
    // check.
    cluster.start(one);
}
