//! Runs the transport and the prober over loopback.

mod members;

use std::net::TcpListener;
use std::time::Duration;
use std::vec;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::{get, post};
use bytes::Bytes;
use harness::{PATIENCE, free_address, until};
use prost::Message as _;
use proto::raftpb::{Entry, Message, MessageType};
use tempfile::TempDir;
use tls::Settings;
use tls::authority::{Authority, Subject};
use tokio::runtime::Runtime;
use transport::{
    CallError, CallTicket, ETCD_SNAPSHOT, Lane, Peer, PeerProgram, Source, Standing, Transport,
    UnreadableSnapshot,
};
use transport_etcd::{ExpectedCluster, ProbeError, Prober};
use units::{ClusterId, NodeId};
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use self::members::{Member, open, serve_pages, version_page};

fn runtime() -> Runtime {
    Runtime::new().expect("threads can be started")
}

fn secured(folder: &TempDir) -> Settings {
    Authority::new("an authority").settings(folder.path(), Subject::here("member"))
}

/// The members 1 and 2 of an open cluster. They know each other, and open no streams.
fn pair(runtime: &Runtime, security: &Settings) -> [Member; 2] {
    let members = [1, 2].map(|id| Member::start(runtime, id, security));
    for member in &members {
        member.etcd.set_standing(open());
        member.etcd.set_peers(&[members[0].peer.clone(), members[1].peer.clone()]);
    }
    members
}

fn message(kind: MessageType, from: u64, to: u64) -> Vec<u8> {
    let entries = vec![Entry { data: Some(Bytes::from_static(b"12345678")), ..Entry::default() }];
    let (from, to) = (Some(from), Some(to));
    Message { r#type: Some(kind as i32), from, to, entries, ..Message::default() }.encode_to_vec()
}

fn frame(kind: MessageType, from: u64, to: u64) -> Bytes {
    [vec![1], message(kind, from, to)].concat().into()
}

/// Sends a frame until it arrives, because a stream that connects again may lose it.
fn carry(from: &Member, to: &Member, lane: Lane, kind: MessageType) {
    let frame = frame(kind, from.peer.id.0, to.peer.id.0);
    until("the frame arrives", || {
        from.etcd.send(to.peer.id, lane, frame.clone());
        to.events.received().frames.contains(&(from.peer.id, lane, frame.clone()))
    });
}

/// The headers with which a member of the cluster `c1` calls.
fn headers(from: u64) -> Vec<String> {
    let cluster = "x-etcd-cluster-id: c1".to_owned();
    vec![cluster, format!("x-server-from: {from:x}"), "x-server-version: 3.5.33".to_owned()]
}

struct Chunks(vec::IntoIter<Result<Bytes, UnreadableSnapshot>>);

impl Source for Chunks {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        self.0.next().transpose()
    }
}

fn snapshot_header() -> Bytes {
    [ETCD_SNAPSHOT.to_vec(), message(MessageType::MsgSnap, 1, 2)].concat().into()
}

#[test]
fn messages_questions_and_snapshots_arrive_with_and_without_tls() {
    let folder = TempDir::new().unwrap();
    for security in [Settings::default(), secured(&folder)] {
        let runtime = runtime();
        let [one, two] = pair(&runtime, &security);
        carry(&one, &two, Lane::Bulk, MessageType::MsgProp);
        assert_eq!(two.etcd.connected(NodeId(1)), None, "it has used the pipeline");

        let answer = |answer: PeerResponse| Ok(answer.into_wire());
        for (ticket, question, result) in [
            (1, PeerRequest::KeepAlive(60), answer(PeerResponse::Renewed(60))),
            (2, PeerRequest::KeepAlive(0), answer(PeerResponse::Renewed(0))),
            (3, PeerRequest::Version(()), answer(PeerResponse::Version("3.5.33".to_owned()))),
            (4, PeerRequest::Level(()), Err(CallError::NoAnswer)),
        ] {
            one.etcd.call(NodeId(2), CallTicket(ticket), question.into_wire());
            let called = (CallTicket(ticket), result);
            until("the call ends", || one.events.received().called.contains(&called));
        }

        let chunks = vec![Ok(Bytes::from(vec![7; 3 << 20])), Ok(Bytes::from_static(b"\x07"))];
        one.etcd.send_snapshot(NodeId(2), snapshot_header(), Box::new(Chunks(chunks.into_iter())));
        until("the snapshot ends", || one.events.received().sent.contains(&(NodeId(2), true)));
        let whole = (NodeId(1), snapshot_header(), Ok(vec![7; (3 << 20) + 1].into()));
        assert!(two.events.received().snapshots.contains(&whole));
    }
}

#[test]
fn streams_carry_messages_until_the_cluster_is_closed() {
    let runtime = runtime();
    let [one, two] = pair(&runtime, &Settings::default());
    // Without a URL, the pipeline cannot carry the messages.
    one.etcd.set_peers(&[Peer { id: NodeId(2), urls: Vec::new() }]);
    two.etcd.set_etcd_peers(&[NodeId(1)]);
    until("the streams are open", || two.etcd.connected(NodeId(1)).is_some());
    carry(&one, &two, Lane::Append, MessageType::MsgApp);
    carry(&one, &two, Lane::Append, MessageType::MsgAppResp);
    carry(&one, &two, Lane::Heartbeat, MessageType::MsgHeartbeat);
    assert!(two.etcd.traffic(NodeId(1)).unwrap().received_bytes > 0);
    one.etcd.set_standing(Standing::default());
    until("the streams have ended", || two.etcd.connected(NodeId(1)).is_none());
}

#[test]
fn a_stranger_is_answered_at_the_urls_that_it_sends() {
    let runtime = runtime();
    let [one, _two] = pair(&runtime, &Settings::default());
    let three = Member::start(&runtime, 3, &Settings::default());
    three.etcd.set_standing(open());
    three.etcd.set_peers(&[one.peer.clone(), three.peer.clone()]);
    carry(&three, &one, Lane::Heartbeat, MessageType::MsgHeartbeat);
    assert!(one.etcd.is_stranger(NodeId(3)) && !one.etcd.is_stranger(NodeId(2)));
    until("its streams are read", || one.etcd.connected(NodeId(3)).is_some());
    carry(&one, &three, Lane::Heartbeat, MessageType::MsgHeartbeatResp);

    let forwarded = message(MessageType::MsgReadIndex, 3, 1);
    assert_eq!(one.status_of("POST /raft", &headers(2), &forwarded), 204);
    let read = frame(MessageType::MsgReadIndex, 3, 1);
    assert!(one.events.received().frames.contains(&(NodeId(3), Lane::Heartbeat, read)));
}

#[test]
fn a_snapshot_whose_source_fails_does_not_arrive() {
    let runtime = runtime();
    let [one, two] = pair(&runtime, &Settings::default());
    let content = vec![7; 1 << 20];
    let chunks = vec![Ok(content.into()), Err(UnreadableSnapshot("damaged".to_owned()))];
    one.etcd.send_snapshot(NodeId(2), snapshot_header(), Box::new(Chunks(chunks.into_iter())));
    until("the snapshot ends", || one.events.received().sent.contains(&(NodeId(2), false)));
    assert!(two.events.received().snapshots.iter().all(|(.., content)| content.is_err()));
}

#[test]
fn callers_are_rejected_with_the_statuses_of_etcd() {
    const STREAM: &str = "GET /raft/stream/message/2";
    let runtime = runtime();
    let [one, _two] = pair(&runtime, &Settings::default());
    let beat = message(MessageType::MsgHeartbeat, 2, 1);
    assert_eq!(one.status_of(STREAM, &headers(2), b""), 200);
    for first in [
        "x-etcd-cluster-id: c2",
        "x-raft-to: 9",
        "x-server-version: 2.3.0",
        "x-min-cluster-version: 3.6.0",
    ] {
        let headers = [vec![first.to_owned()], headers(2)].concat();
        assert_eq!(one.status_of(STREAM, &headers, b""), 412, "{first}");
        assert_eq!(one.status_of("POST /raft", &headers, &beat), 412, "{first}");
    }
    assert_eq!(one.status_of("GET /raft/stream/message/9", &headers(9), b""), 404);
    assert_eq!(one.status_of("GET /raft/stream/other/2", &headers(2), b""), 404);
    assert_eq!(one.status_of("GET /raft", &headers(2), b""), 405);
    let for_another = message(MessageType::MsgHeartbeat, 2, 9);
    assert_eq!(one.status_of("POST /raft", &headers(2), &for_another), 400);
    let announced = [&(beat.len() as u64).to_be_bytes()[..], &beat[..], &b"file"[..]].concat();
    for path in ["POST /raft", "POST /raft/snapshot", "POST /leases", "POST /leases/internal"] {
        for body in [&[0xff; 9][..], &announced[..]] {
            assert_eq!(one.status_of(path, &headers(2), body), 400, "{path}");
        }
    }
    one.etcd.set_removed(&[NodeId(2)]);
    assert_eq!(one.status_of(STREAM, &headers(2), b""), 410);
    assert_eq!(one.status_of("POST /raft", &headers(2), &beat), 403);
    one.etcd.set_standing(Standing::default());
    for request in [STREAM, "POST /raft", "POST /leases", "GET /raft/probing"] {
        assert_eq!(one.status_of(request, &headers(2), b""), 404, "{request}");
    }
}

#[test]
fn only_a_removal_is_reported_as_one() {
    let runtime = runtime();
    let [one, two] = pair(&runtime, &Settings::default());
    let mismatch =
        || async { (StatusCode::FORBIDDEN, "cannot process message to mismatch member") };
    let urls = serve_pages(&runtime, Router::new().route("/raft", post(mismatch)));
    one.etcd.set_peers(&[two.peer.clone(), Peer { id: NodeId(3), urls }]);
    two.etcd.set_removed(&[NodeId(1)]);
    for to in [2, 3] {
        one.etcd.send(NodeId(to), Lane::Heartbeat, frame(MessageType::MsgHeartbeat, 1, to));
        until("it fails", || one.etcd.traffic(NodeId(to)).unwrap().send_failures > 0);
    }
    assert!(one.events.received().removed.contains(&NodeId(2)));
    assert!(!one.events.received().removed.contains(&NodeId(3)));
}

#[test]
fn a_probe_tells_the_programs_apart() {
    let (runtime, folder) = (runtime(), TempDir::new().unwrap());
    let prober = Prober::new(&Settings::default(), PATIENCE, None);
    let probe = |urls: &[String]| runtime.block_on(prober.probe(urls)).map(|found| found.program);

    let etcd = serve_pages(&runtime, version_page().route("/raft/probing", get(|| async { "" })));
    let absent = vec![format!("http://{}", free_address())];
    assert!(matches!(probe(&absent), Err(ProbeError::Absent(_))));
    assert_eq!(probe(&[absent.clone(), etcd.clone()].concat()), Ok(PeerProgram::Etcd([3, 5, 33])));
    assert_eq!(runtime.block_on(prober.probe(&etcd)).unwrap().cluster_version, Some([3, 5, 0]));
    let former = serve_pages(&runtime, version_page());
    assert_eq!(probe(&former), Ok(PeerProgram::EtcddWithoutOpenClusters));

    let member = Member::start(&runtime, 1, &Settings::default());
    assert!(matches!(probe(&member.peer.urls), Err(ProbeError::Absent(_))));
    assert_eq!(member.status_of("POST /leases", &[], b""), 503, "404 would end the lease");
    member.etcd.set_standing(open());
    assert_eq!(probe(&member.peer.urls), Ok(PeerProgram::Etcdd(open())));

    let security = secured(&folder);
    let wrong_scheme = vec![etcd[0].replace("http", "https")];
    let prober = Prober::new(&security, PATIENCE, None);
    let failed = runtime.block_on(prober.probe(&[wrong_scheme, absent].concat()));
    assert!(matches!(failed, Err(ProbeError::Failed(_))), "{failed:?}");
}

#[test]
fn a_server_that_accepts_and_stays_silent_does_not_count_as_absent() {
    let (runtime, silent) = (runtime(), TcpListener::bind("127.0.0.1:0").unwrap());
    let urls = [format!("http://{}", silent.local_addr().unwrap())];
    let prober = Prober::new(&Settings::default(), Duration::from_millis(50), None);
    // On a slow machine, the time can be over before the connection is made.
    until("the probe fails", || {
        matches!(runtime.block_on(prober.probe(&urls)), Err(ProbeError::Failed(_)))
    });
}

#[test]
fn a_server_of_another_cluster_counts_as_absent() {
    let runtime = runtime();
    let members = || async { ([("x-etcd-cluster-id", "c1")], r#"[{"id":2,"peerURLs":[]}]"#) };
    let pages = version_page().route("/raft/probing", get(|| async { "" }));
    let urls = serve_pages(&runtime, pages.route("/members", get(members)));
    let probe = |expected: ExpectedCluster| {
        let prober = Prober::new(&Settings::default(), PATIENCE, None).expecting(expected);
        runtime.block_on(prober.probe(&urls)).map(|found| found.program)
    };
    let etcd = Ok(PeerProgram::Etcd([3, 5, 33]));
    assert_eq!(probe(ExpectedCluster::Id(ClusterId(0xc1))), etcd);
    assert_eq!(probe(ExpectedCluster::WithOneOf(vec![NodeId(2), NodeId(3)])), etcd);
    let why = format!("{}: the server belongs to another cluster, c1", urls[0]);
    let foreign = Err(ProbeError::Absent(why));
    assert_eq!(probe(ExpectedCluster::Id(ClusterId(0xc2))), foreign);
    assert_eq!(probe(ExpectedCluster::WithOneOf(vec![NodeId(3)])), foreign);
}
