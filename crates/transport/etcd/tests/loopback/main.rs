//! Tests the etcd transport and the prober over loopback connections.

mod members;

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use std::vec;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::{get, post};
use bytes::Bytes;
use harness::{WAIT_MAX, free_address, until};
use prost::Message as _;
use proto::raftpb::{Entry, Message, MessageType};
use tempfile::TempDir;
use tls::Settings;
use tls::authority::{Authority, Subject};
use tokio::runtime::Runtime;
use transport::{
    CallError, CallTicket, ETCD_SNAPSHOT, Lane, MixedStatus, Peer, PeerProgram, Source, Transport,
    UnreadableSnapshot,
};
use transport_etcd::{ExpectedCluster, ProbeError, Prober};
use units::{ClusterId, NodeId};
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use self::members::{TestMember, mixed_status, serve_endpoints, version_endpoint};

fn runtime() -> Runtime {
    Runtime::new().expect("threads can be started")
}

fn tls_settings(temp_dir: &TempDir) -> Settings {
    Authority::new("an authority").settings(temp_dir.path(), Subject::here("member"))
}

/// Starts members 1 and 2 of a mixed cluster. They have each other as peers, but open no streams.
fn pair(runtime: &Runtime, security: &Settings) -> [TestMember; 2] {
    let members = [1, 2].map(|id| TestMember::start(runtime, id, security));
    for member in &members {
        member.etcd.set_mixed_status(mixed_status());
        member.etcd.set_peers(&[members[0].peer.clone(), members[1].peer.clone()]);
    }
    members
}

fn message(kind: MessageType, from: u64, to: u64) -> Vec<u8> {
    let entries = vec![Entry { data: Some(Bytes::from_static(b"12345678")), ..Entry::default() }];
    let from = Some(from);
    let to = Some(to);
    Message { r#type: Some(kind as i32), from, to, entries, ..Message::default() }.encode_to_vec()
}

fn frame(kind: MessageType, from: u64, to: u64) -> Bytes {
    [vec![1], message(kind, from, to)].concat().into()
}

/// Resends a frame until it arrives, because it can be lost while a stream reconnects.
fn send_until_delivered(from: &TestMember, to: &TestMember, lane: Lane, kind: MessageType) {
    let frame = frame(kind, from.peer.id.0, to.peer.id.0);
    until("the frame arrives", || {
        from.etcd.send(to.peer.id, lane, frame.clone());
        to.events.received().frames.contains(&(from.peer.id, lane, frame.clone()))
    });
}

/// Returns the headers that identify the member `from` of cluster `c1`.
fn peer_headers(from: u64) -> Vec<String> {
    let cluster = "x-etcd-cluster-id: c1".to_owned();
    vec![cluster, format!("x-server-from: {from:x}"), "x-server-version: 3.5.33".to_owned()]
}

struct ChunkSource(vec::IntoIter<Result<Bytes, UnreadableSnapshot>>);

impl Source for ChunkSource {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        self.0.next().transpose()
    }
}

fn snapshot_header() -> Bytes {
    [ETCD_SNAPSHOT.to_vec(), message(MessageType::MsgSnap, 1, 2)].concat().into()
}

#[test]
fn messages_rpcs_and_snapshots_arrive_with_and_without_tls() {
    let temp_dir = TempDir::new().unwrap();
    for security in [Settings::default(), tls_settings(&temp_dir)] {
        let runtime = runtime();
        let [one, two] = pair(&runtime, &security);
        send_until_delivered(&one, &two, Lane::Bulk, MessageType::MsgProp);
        assert_eq!(two.etcd.connected(NodeId(1)), None, "the frame was posted, not streamed");

        let encode = |response: PeerResponse| Ok(response.into_wire());
        for (ticket, rpc, result) in [
            (1, PeerRequest::KeepAlive(60), encode(PeerResponse::Renewed(60))),
            (2, PeerRequest::KeepAlive(0), encode(PeerResponse::Renewed(0))),
            (3, PeerRequest::Version(()), encode(PeerResponse::Version("3.5.33".to_owned()))),
            (4, PeerRequest::Level(()), Err(CallError::NoAnswer)),
        ] {
            one.etcd.call(NodeId(2), CallTicket(ticket), rpc.into_wire());
            let expected = (CallTicket(ticket), result);
            until("the call completes", || one.events.received().called.contains(&expected));
        }

        let chunks = vec![Ok(Bytes::from(vec![7; 3 << 20])), Ok(Bytes::from_static(b"\x07"))];
        one.etcd.send_snapshot(
            NodeId(2),
            snapshot_header(),
            Box::new(ChunkSource(chunks.into_iter())),
        );
        until("the snapshot arrives", || one.events.received().sent.contains(&(NodeId(2), true)));
        let snapshot = (NodeId(1), snapshot_header(), Ok(vec![7; (3 << 20) + 1].into()));
        assert!(two.events.received().snapshots.contains(&snapshot));
    }
}

#[test]
fn a_stream_ends_when_the_ca_file_no_longer_has_the_peers_ca() {
    let runtime = runtime();
    let temp_dir = TempDir::new().unwrap();
    let security = tls_settings(&temp_dir);
    let [one, two] = pair(&runtime, &security);
    one.etcd.set_peers(&[Peer { id: NodeId(2), urls: Vec::new() }]);
    two.etcd.set_etcd_peers(&[NodeId(1)]);
    until("the streams are open", || two.etcd.connected(NodeId(1)).is_some());
    let ca_file = security.trusted.expect("the settings have a CA");
    std::fs::write(ca_file, Authority::new("another authority").certificate()).unwrap();
    until("the streams have ended", || two.etcd.connected(NodeId(1)).is_none());
}

#[test]
fn streams_carry_messages_until_the_cluster_becomes_etcdd_only() {
    let runtime = runtime();
    let [one, two] = pair(&runtime, &Settings::default());
    // Without a URL, messages cannot fall back to `POST /raft`, so they must use the streams.
    one.etcd.set_peers(&[Peer { id: NodeId(2), urls: Vec::new() }]);
    two.etcd.set_etcd_peers(&[NodeId(1)]);
    until("the streams are open", || two.etcd.connected(NodeId(1)).is_some());
    send_until_delivered(&one, &two, Lane::Append, MessageType::MsgApp);
    send_until_delivered(&one, &two, Lane::Append, MessageType::MsgAppResp);
    send_until_delivered(&one, &two, Lane::Heartbeat, MessageType::MsgHeartbeat);
    assert!(two.etcd.traffic(NodeId(1)).unwrap().received_bytes > 0);
    one.etcd.set_mixed_status(MixedStatus::default());
    until("the streams have ended", || two.etcd.connected(NodeId(1)).is_none());
}

#[test]
fn an_unlisted_member_is_reached_at_the_urls_that_it_advertises() {
    let runtime = runtime();
    let [one, _two] = pair(&runtime, &Settings::default());
    let three = TestMember::start(&runtime, 3, &Settings::default());
    three.etcd.set_mixed_status(mixed_status());
    three.etcd.set_peers(&[one.peer.clone(), three.peer.clone()]);
    send_until_delivered(&three, &one, Lane::Heartbeat, MessageType::MsgHeartbeat);
    assert!(one.etcd.is_unlisted_peer(NodeId(3)) && !one.etcd.is_unlisted_peer(NodeId(2)));
    until("the streams are open", || one.etcd.connected(NodeId(3)).is_some());
    send_until_delivered(&one, &three, Lane::Heartbeat, MessageType::MsgHeartbeatResp);

    let forwarded = message(MessageType::MsgReadIndex, 3, 1);
    assert_eq!(one.status_of("POST /raft", &peer_headers(2), &forwarded), 204);
    let read = frame(MessageType::MsgReadIndex, 3, 1);
    assert!(one.events.received().frames.contains(&(NodeId(3), Lane::Heartbeat, read)));
}

#[test]
fn a_snapshot_whose_source_fails_does_not_arrive() {
    let runtime = runtime();
    let [one, two] = pair(&runtime, &Settings::default());
    let content = vec![7; 1 << 20];
    let chunks = vec![Ok(content.into()), Err(UnreadableSnapshot("damaged".to_owned()))];
    one.etcd.send_snapshot(NodeId(2), snapshot_header(), Box::new(ChunkSource(chunks.into_iter())));
    until("the snapshot fails", || one.events.received().sent.contains(&(NodeId(2), false)));
    assert!(two.events.received().snapshots.iter().all(|(.., content)| content.is_err()));
}

#[test]
fn a_snapshot_fails_if_the_peer_stops_reading() {
    let runtime = runtime();
    let one = TestMember::start(&runtime, 1, &Settings::default());
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    one.etcd.set_mixed_status(mixed_status());
    let urls = vec![format!("http://{}", silent.local_addr().unwrap())];
    one.etcd.set_peers(&[Peer { id: NodeId(2), urls }]);
    // This is more than the socket buffers hold.
    let chunks = vec![Ok(Bytes::from(vec![7; 1 << 20])); 64];
    one.etcd.send_snapshot(NodeId(2), snapshot_header(), Box::new(ChunkSource(chunks.into_iter())));
    one.events.wait_until("the snapshot fails", |heard| heard.sent == [(NodeId(2), false)]);
}

#[test]
fn a_snapshot_replaces_an_earlier_one_whose_connection_is_silent() {
    let runtime = runtime();
    let [one, two] = pair(&runtime, &Settings::default());
    let snap = message(MessageType::MsgSnap, 1, 2);
    let headers = peer_headers(1).join("\r\n");
    let head = format!(
        "POST /raft/snapshot HTTP/1.1\r\ncontent-length: {}\r\n{headers}\r\n\r\n",
        u32::MAX
    );
    let mut silent = TcpStream::connect(two.peer.urls[0].trim_start_matches("http://")).unwrap();
    // This is more than the socket buffers hold, so the receiver has begun the transfer afterwards.
    let file = vec![7; 64 << 20];
    for part in [head.as_bytes(), &(snap.len() as u64).to_be_bytes(), &snap, &file] {
        silent.write_all(part).unwrap();
    }
    let chunks = vec![Ok(Bytes::from_static(b"file"))];
    one.etcd.send_snapshot(NodeId(2), snapshot_header(), Box::new(ChunkSource(chunks.into_iter())));
    one.events.wait_until("the snapshot ends", |heard| !heard.sent.is_empty());
    assert_eq!(one.events.received().sent, [(NodeId(2), true)]);
}

#[test]
fn invalid_requests_get_the_same_http_statuses_as_from_etcd() {
    const STREAM: &str = "GET /raft/stream/message/2";
    let runtime = runtime();
    let [one, _two] = pair(&runtime, &Settings::default());
    let heartbeat = message(MessageType::MsgHeartbeat, 2, 1);
    assert_eq!(one.status_of(STREAM, &peer_headers(2), b""), 200);
    for bad_header in [
        "x-etcd-cluster-id: c2",
        "x-raft-to: 9",
        "x-server-version: 2.3.0",
        "x-min-cluster-version: 3.6.0",
    ] {
        let headers = [vec![bad_header.to_owned()], peer_headers(2)].concat();
        assert_eq!(one.status_of(STREAM, &headers, b""), 412, "{bad_header}");
        assert_eq!(one.status_of("POST /raft", &headers, &heartbeat), 412, "{bad_header}");
    }
    assert_eq!(one.status_of("GET /raft/stream/message/9", &peer_headers(9), b""), 404);
    assert_eq!(one.status_of("GET /raft/stream/other/2", &peer_headers(2), b""), 404);
    assert_eq!(one.status_of("GET /raft", &peer_headers(2), b""), 405);
    let misaddressed = message(MessageType::MsgHeartbeat, 2, 9);
    assert_eq!(one.status_of("POST /raft", &peer_headers(2), &misaddressed), 400);
    let snapshot_body =
        [&(heartbeat.len() as u64).to_be_bytes()[..], &heartbeat[..], &b"file"[..]].concat();
    for path in ["POST /raft", "POST /raft/snapshot", "POST /leases", "POST /leases/internal"] {
        for body in [&[0xff; 9][..], &snapshot_body[..]] {
            assert_eq!(one.status_of(path, &peer_headers(2), body), 400, "{path}");
        }
    }
    one.etcd.set_removed(&[NodeId(2)]);
    assert_eq!(one.status_of(STREAM, &peer_headers(2), b""), 410);
    assert_eq!(one.status_of("POST /raft", &peer_headers(2), &heartbeat), 403);
    one.etcd.set_mixed_status(MixedStatus::default());
    assert_eq!(one.status_of(STREAM, &peer_headers(2), b""), 410);
    assert_eq!(one.status_of("POST /raft", &peer_headers(2), &heartbeat), 403);
    for request in [STREAM, "POST /raft", "POST /leases", "GET /raft/probing"] {
        assert_eq!(one.status_of(request, &peer_headers(3), b""), 404, "{request}");
    }
}

#[test]
fn status_403_is_only_reported_as_a_removal_if_its_text_says_so() {
    let runtime = runtime();
    let [one, two] = pair(&runtime, &Settings::default());
    let mismatch =
        || async { (StatusCode::FORBIDDEN, "cannot process message to mismatch member") };
    let urls = serve_endpoints(&runtime, Router::new().route("/raft", post(mismatch)));
    one.etcd.set_peers(&[two.peer.clone(), Peer { id: NodeId(3), urls }]);
    two.etcd.set_removed(&[NodeId(1)]);
    for to in [2, 3] {
        one.etcd.send(NodeId(to), Lane::Heartbeat, frame(MessageType::MsgHeartbeat, 1, to));
        until("the send fails", || one.etcd.traffic(NodeId(to)).unwrap().send_failures > 0);
    }
    assert!(one.events.received().removed.contains(&NodeId(2)));
    assert!(!one.events.received().removed.contains(&NodeId(3)));
}

#[test]
fn a_probe_distinguishes_etcd_from_old_and_current_etcdd() {
    let runtime = runtime();
    let temp_dir = TempDir::new().unwrap();
    let prober = Prober::new(&Settings::default(), WAIT_MAX, None);
    let probe = |urls: &[String]| runtime.block_on(prober.probe(urls)).map(|result| result.server);

    let etcd =
        serve_endpoints(&runtime, version_endpoint().route("/raft/probing", get(|| async { "" })));
    let absent = vec![format!("http://{}", free_address())];
    assert!(matches!(probe(&absent), Err(ProbeError::Absent(_))));
    assert_eq!(probe(&[absent.clone(), etcd.clone()].concat()), Ok(PeerProgram::Etcd([3, 5, 33])));
    assert_eq!(runtime.block_on(prober.probe(&etcd)).unwrap().cluster_version, Some([3, 5, 0]));
    let old_etcdd = serve_endpoints(&runtime, version_endpoint());
    assert_eq!(probe(&old_etcdd), Ok(PeerProgram::EtcddWithoutMixedMode));

    let member = TestMember::start(&runtime, 1, &Settings::default());
    assert!(matches!(probe(&member.peer.urls), Err(ProbeError::Absent(_))));
    assert_eq!(member.status_of("POST /leases", &[], b""), 503, "404 would expire the lease");
    member.etcd.set_mixed_status(mixed_status());
    assert_eq!(probe(&member.peer.urls), Ok(PeerProgram::Etcdd(mixed_status())));

    let security = tls_settings(&temp_dir);
    let wrong_scheme = vec![etcd[0].replace("http", "https")];
    let prober = Prober::new(&security, WAIT_MAX, None);
    let failed = runtime.block_on(prober.probe(&[wrong_scheme, absent].concat()));
    assert!(matches!(failed, Err(ProbeError::Failed(_))), "{failed:?}");
}

#[test]
fn a_server_that_accepts_and_stays_silent_does_not_count_as_absent() {
    let runtime = runtime();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = [format!("http://{}", silent.local_addr().unwrap())];
    let prober = Prober::new(&Settings::default(), Duration::from_millis(50), None);
    // On a slow machine, the timeout can expire before the connection is established.
    until("the probe fails", || {
        matches!(runtime.block_on(prober.probe(&urls)), Err(ProbeError::Failed(_)))
    });
}

#[test]
fn a_server_of_another_cluster_counts_as_absent() {
    let runtime = runtime();
    let members = || async { ([("x-etcd-cluster-id", "c1")], r#"[{"id":2,"peerURLs":[]}]"#) };
    let endpoints = version_endpoint().route("/raft/probing", get(|| async { "" }));
    let urls = serve_endpoints(&runtime, endpoints.route("/members", get(members)));
    let probe = |expected: ExpectedCluster| {
        let prober = Prober::new(&Settings::default(), WAIT_MAX, None).expecting(expected);
        runtime.block_on(prober.probe(&urls)).map(|result| result.server)
    };
    let etcd = Ok(PeerProgram::Etcd([3, 5, 33]));
    assert_eq!(probe(ExpectedCluster::Id(ClusterId(0xc1))), etcd);
    assert_eq!(probe(ExpectedCluster::WithAnyMember(vec![NodeId(2), NodeId(3)])), etcd);
    let message = format!("{}: the server belongs to another cluster, c1", urls[0]);
    let foreign = Err(ProbeError::Absent(message));
    assert_eq!(probe(ExpectedCluster::Id(ClusterId(0xc2))), foreign);
    assert_eq!(probe(ExpectedCluster::WithAnyMember(vec![NodeId(3)])), foreign);
}
