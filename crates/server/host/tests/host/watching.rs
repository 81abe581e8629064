//! Tests watchers on leaders and followers.

use bytes::Bytes;
use host::{MemberHandle, WatchStream};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use state::Command;
use units::{NodeId, Revision};
use watch::{Body, Create, Filters, PendingResponse, StreamItem, WatchId};

use crate::cluster::{TestCluster, until, value_in, within, write};

fn watch_all_keys(start: i64) -> Create {
    Create {
        id: WatchId(0),
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start: Revision(start),
        filters: Filters::default(),
        previous: false,
        progress: false,
        fragment: false,
    }
}

async fn next_response(stream: &mut WatchStream) -> PendingResponse {
    match within("a response", stream.recv()).await.expect("it runs") {
        StreamItem::Response(response) => response,
        item => panic!("{item:?}"),
    }
}

/// Opens a stream that watches all keys from revision `start` on.
async fn watch(member: &MemberHandle, start: i64) -> WatchStream {
    let mut stream = member.keyspace().watch().expect("it runs");
    stream.create(watch_all_keys(start)).expect("there is room");
    let created = next_response(&mut stream).await.response;
    assert!(matches!(created.body, Body::Created), "{created:?}");
    stream
}

/// Collects the revisions that a stream delivers, up to `last`.
async fn revisions(stream: &mut WatchStream, last: i64) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.last().is_none_or(|delivered| *delivered < last) {
        let response = next_response(stream).await.response;
        match response.body {
            Body::Events(delivery) => {
                revisions.extend(delivery.revisions.iter().map(|events| events.changes.revision.0));
            }
            body => panic!("{body:?}"),
        }
    }
    revisions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_change_is_delivered_once_and_in_order() {
    let (cluster, leader) = TestCluster::with_leader(3).await;
    let follower = cluster.other_than(leader);
    write(cluster.member(leader), "before", "1").await;
    until(cluster.member(follower), "the write", |state| value_in(state, "before").is_some()).await;
    let mut live = watch(cluster.member(follower), 0).await;
    for number in 0..300 {
        write(cluster.member(leader), "a", &format!("{number}")).await;
    }
    assert_eq!(revisions(&mut live, 302).await, Vec::from_iter(3..=302));
    // The in-memory ring buffer of recent changes does not reach back this far, so these events
    // come from the engine.
    let mut late = watch(cluster.member(follower), 2).await;
    assert_eq!(revisions(&mut late, 302).await, Vec::from_iter(2..=302));
    let mut ahead = watch(cluster.member(follower), 304).await;
    write(cluster.member(leader), "a", "not delivered").await;
    write(cluster.member(leader), "a", "delivered").await;
    assert_eq!(revisions(&mut ahead, 304).await, [304]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reader_loses_nothing() {
    let (cluster, one) = TestCluster::with_leader(1).await;
    let mut stream = watch(cluster.member(one), 0).await;
    let value = "x".repeat(100_000);
    for _ in 0..100 {
        write(cluster.member(one), "a", &value).await;
    }
    assert_eq!(revisions(&mut stream, 101).await, Vec::from_iter(2..=101));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_events_of_a_large_revision_stay_in_the_engine_until_they_are_loaded() {
    let cluster = TestCluster::new(1);
    let member = cluster.member(cluster.leader().await);
    let mut txn = TxnRequest::default();
    for key in ["a", "b", "c", "d", "e"] {
        write(member, key, &"x".repeat(1 << 20)).await;
        let again = PutRequest { key: key.into(), ignore_value: true, ..PutRequest::default() };
        txn.success.push(RequestOp { request: Some(Request::RequestPut(again)) });
    }
    member
        .keyspace()
        .propose(Command { txn: Some(txn), ..Command::default() })
        .await
        .expect("it is applied");
    write(member, "a", "evicts the revision from the ring").await;
    let start = member.keyspace().published().snapshot.revision().0 - 1;
    let pending = next_response(&mut watch(member, start).await).await;
    assert_eq!(pending.response.events(), 0);
    let loaded = pending.load(&member.keyspace().published().snapshot).expect("the engine works");
    assert_eq!(loaded.expect("the revision is not compacted").events(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_survive_a_snapshot_install() {
    let (mut cluster, leader) = TestCluster::with_leader(3).await;
    let partitioned = cluster.other_than(leader);
    write(cluster.member(leader), "a", "1").await;
    until(cluster.member(partitioned), "the write", |state| value_in(state, "a").is_some()).await;
    let mut stream = watch(cluster.member(partitioned), 0).await;
    let others: Vec<_> =
        cluster.running().map(|(id, _)| id).filter(|id| *id != partitioned).collect();
    for id in &others {
        cluster.network.cut(*id, partitioned);
        cluster.network.cut(partitioned, *id);
    }
    let last = 2 + cluster.write_until_trimmed(&others).await;
    cluster.network.heal();
    assert_eq!(revisions(&mut stream, last).await, Vec::from_iter(3..=last));
    // The engine installs a snapshot before the log does. A new entry is applied after both.
    write(cluster.member(partitioned), "a", "after").await;
    // Check that the changes came from a snapshot: the member's log begins after them.
    cluster.kill(partitioned);
    assert!(cluster.marker(partitioned).index.0 > 100, "{:?}", cluster.marker(partitioned));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_is_sent_to_watchers_before_it_can_be_read() {
    let cluster = TestCluster::new(1);
    let member = cluster.member(NodeId(1)).clone();
    let mut stream = watch(&member, 0).await;
    for number in 2..100 {
        write(&member, "a", "value").await;
        assert!(member.keyspace().published().snapshot.revision() >= Revision(number));
        // The response was sent before the revision could be read.
        let delivered = revisions(&mut stream, number).await;
        assert_eq!(delivered, [number]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_stream_ends_when_its_member_stops() {
    let mut cluster = TestCluster::new(1);
    let mut stream = watch(cluster.member(NodeId(1)), 0).await;
    cluster.stop(NodeId(1)).await;
    assert!(within("the end", stream.recv()).await.is_none());
    assert!(stream.create(watch_all_keys(0)).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_catch_up_while_ranges_take_all_threads() {
    let cluster = TestCluster::new(1);
    let member = cluster.member(cluster.leader().await).clone();
    // This change does not fit into the ring buffer of recent changes, so it must be read from the
    // engine.
    write(&member, "a", &"x".repeat(2 * member.config().watch.ring_bytes_max)).await;
    let (began, mut running) = tokio::sync::mpsc::unbounded_channel();
    let mut releases = Vec::new();
    for _ in 0..member.config().reads_max {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let member = member.clone();
        let began = began.clone();
        let range = move |_: &_| Ok(began.send(()).is_ok() && released.recv().is_err());
        releases.push((release, tokio::spawn(async move { member.keyspace().read(range).await })));
        within("a range", running.recv()).await.expect("it begins");
    }
    let mut stream = watch(&member, 2).await;
    assert_eq!(revisions(&mut stream, 2).await, [2]);
    for (release, range) in releases {
        drop(release);
        assert_eq!(range.await.expect("it does not panic"), Ok(true));
    }
}
