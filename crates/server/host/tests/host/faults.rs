//! Failing disks, members that must not continue, and a peer that must not stop the others.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use backend::{Fault, MemBackend, Table};
use bytes::Bytes;
use consensus::{Body, Message as RaftMessage};
use host::{Ending, Error, StopReason};
use node::Intake;
use prost::Message;
use state::Published;
use tokio::sync::mpsc::unbounded_channel;
use transport::{Lane, Peer, Transport};
use units::{EntryKind, NodeId};
use upkeep::question::Question;

use crate::strangers::Recorder;
use crate::world::{CLUSTER, World, local, poll, put, read, urls, within, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_fails_ends_the_member_and_acknowledges_nothing() {
    let (mut world, one) = World::with_leader(1).await;
    write(world.member(one), "a", "1").await;
    let fault = raftlog::Fault::Io { doing: "syncing".into(), error: "no such luck".into() };
    world.seats[&one].log.fail(fault.clone());
    let member = world.member(one);
    assert_eq!(within("an answer", member.execute(put("a", "2"))).await, Err(Error::Stopped));
    assert_eq!(within("its end", member.stopped()).await, StopReason::Log(fault));
    world.crash_and_restart(one);
    assert_eq!(read(world.member(one), "a").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_panics_stops_the_member_with_the_reason() {
    let (mut world, one) = World::with_leader(1).await;
    let member = world.member(one);
    let read = member.read(|_| -> Result<(), Fault> { unreachable!("it was reached") });
    assert_eq!(within("an answer", read).await, Err(Error::Stopped));
    match within("its end", member.stopped()).await {
        StopReason::Bug(what) => assert!(what.contains("it was reached"), "{what}"),
        ending => unreachable!("{ending:?}"),
    }
    world.crash_and_restart(one);
    write(world.member(one), "a", "1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_that_fails_ends_the_member_and_the_others_go_on() {
    let (mut world, former) = World::with_leader(3).await;
    let fault = Fault::Io { doing: "writing".into(), error: "no such luck".into() };
    world.seats[&former].engine.fail(fault.clone());
    let member = world.member(former);
    assert!(within("an answer", member.execute(put("a", "1"))).await.is_err());
    assert_eq!(within("its end", member.stopped()).await, StopReason::Engine(fault));
    world.kill(former);
    let stays = world.other_than(former);
    write(world.member(stays), "a", "2").await;
    world.start(former);
    assert_eq!(read(world.member(former), "a").await.as_deref(), Some("2"));
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_that_lost_more_than_it_may_is_not_started() {
    let mut world = World::new(1);
    let one = NodeId(1);
    world.write_until_trimmed(&[one]).await;
    world.stop(one).await;
    world.seats.get_mut(&one).expect("it has a seat").engine = backend::MemDisk::new();
    let refused = world.try_start(one).err();
    assert!(matches!(refused, Some(Ending::Apart(_))), "{refused:?}");
}

/// The engine and the log can be opened again at once, even if the member has failed, and while a
/// handle of it remains.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_stopped_lets_go_of_its_disks() {
    let (mut world, one) = World::with_leader(1).await;
    let fault = Fault::Io { doing: "writing".into(), error: "no such luck".into() };
    for round in 0..20 {
        let former = world.member(one).clone();
        assert_eq!(former.glance(look), Ok(()));
        let mut possible = vec![format!("{round}")];
        write(&former, "a", &possible[0]).await;
        let mut expected = Ending::Asked;
        if round % 2 == 1 {
            expected = Ending::Engine(fault.clone());
            world.seats[&one].engine.fail(fault.clone());
            assert!(within("an answer", former.execute(put("a", "no"))).await.is_err());
            // The log may contain this put, because only the engine fails. It may also lack the
            // put, because the member may have failed before, at a command of its own.
            possible.push("no".into());
        }
        assert_eq!(within("a stop", former.stop()).await, expected);
        let seat = &world.seats[&one];
        drop(seat.log.open().expect("the member has closed the disk"));
        drop(MemBackend::open(&seat.engine).expect("the member has closed the disk"));
        assert_eq!(former.glance(look), Err(Error::Stopped), "the engine is closed");
        assert_eq!(former.read(look).await, Err(Error::Stopped), "the engine is closed");
        assert_eq!(former.engine_stats(), backend::Stats::default());
        // The fault is repaired, and no data is lost.
        seat.engine.crash(usize::MAX);
        world.network.leave(one);
        world.start(one);
        let now = world.member(one);
        let found = read(now, "a").await.expect("nothing is lost");
        assert!(possible.contains(&found), "{found:?} is none of {possible:?}");
    }
}

/// Reads from the engine.
fn look(published: &Published) -> Result<(), Fault> {
    const ANY: Table = Table { id: 1, name: "any" };
    published.snapshot.view().get(ANY, b"a").map(drop)
}

/// Commands that cannot be decoded are kept out of the log, with all others in the same frame. The
/// others are accepted in a frame of their own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_proposal_of_a_peer_stops_no_member() {
    let (mut world, leader) = World::with_leader(3).await;
    let broken = world.other_than(leader);
    world.kill(broken);
    let network = world.network.join(CLUSTER, broken, Arc::new(Recorder(unbounded_channel().0)));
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
    let member = world.member(leader);
    poll("what can be read", || local(member, "c")).await;
    assert_eq!((local(member, "a"), local(member, "b").as_deref()), (None, Some("1")));
    assert_eq!(local(member, "deep").as_deref(), Some("1"));
    assert_eq!(member.status().await.map(|status| status.frames_refused), Ok(2));
    drop(network);
    world.network.leave(broken);
    world.start(broken);
    write(world.member(broken), "d", "1").await;
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_question_does_not_keep_the_transport_of_a_stopped_member() {
    let (mut world, one) = (World::new(2), NodeId(1));
    let (member, mut context) = (world.member(one).clone(), Context::from_waker(Waker::noop()));
    let mut asking = pin!(member.ask(NodeId(2), Question::Probe(())));
    while asking.as_mut().poll(&mut context).is_ready() {
        asking.set(member.ask(NodeId(2), Question::Probe(())));
    }
    world.stop(one).await;
    // The network refuses a member whose former transport exists.
    world.start(one);
}
