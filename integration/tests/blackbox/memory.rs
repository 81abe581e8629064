//! Tests that a member stays within `--memory-limit` under greedy clients, and still serves a
//! well-behaved one.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::ops::Range;

use integration::{Client, Cluster, Consistency, Member, RequestError, WAIT_MAX, eventually};
use prost::Message;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};

use crate::debug::metric;
use crate::frames::{RawHttp2Client, endless_headers, length_prefixed};
use crate::gateway::{call, connect};
use crate::websockets::Socket;

const MIB: usize = 1 << 20;
const LIMIT_MIB: usize = 512;

/// The number of connections for each kind of greedy client. The per-connection limits allow each
/// of them 16 MiB or more, so together they could take twice the member's limit.
const CONNECTIONS: usize = 16;

#[test]
fn a_member_stays_within_its_limit_and_serves_a_quiet_client() {
    let limit = format!("--memory-limit={LIMIT_MIB}MiB");
    let mut cluster = Cluster::start_with(1, &[&limit, "--unsafe-no-fsync"]);
    let url = cluster.members[0].client_url.clone();
    let mut quiet = cluster.client();
    let large = "v".repeat(MIB);
    for number in 0..16 {
        eventually(WAIT_MAX, "a large put", || quiet.put(&format!("large/{number}"), &large));
    }

    let mut greedy = vec![unread_writes(&url)];
    for round in 0..CONNECTIONS {
        greedy.extend([
            unread_transactions(&url),
            unread_sorted_ranges(&url),
            unfinished_puts(&url),
        ]);
        quiet.put("quiet", &round.to_string()).expect("small requests have a reserve");
        let record = quiet.get("quiet", Consistency::Linearizable).expect("and so have answers");
        assert!(record.is_some());
    }
    cluster.members[0].wait_for_log(&["closed a stalled connection"]);
    // The greedy clients are still connected, unless the member has closed their connections.
    eventually(WAIT_MAX, "room for a large put", || quiet.put("large/0", &large));

    let peak_mib = peak_bytes(&mut cluster.members[0]) / MIB;
    println!("at most {peak_mib} MiB were resident");
    assert!(peak_mib < LIMIT_MIB, "{peak_mib} MiB were resident");
    drop(greedy);
    for purpose in ["request", "answer", "sorting", "transaction"] {
        let name = format!("etcdd_memory_granted_bytes{{purpose=\"{purpose}\"}}");
        eventually(WAIT_MAX, &name, || {
            let bytes = metric(&cluster, &name);
            if bytes < 1.0 { Ok(()) } else { Err(bytes) }
        });
    }
}

#[test]
fn connections_with_unfinished_headers_are_closed_when_memory_is_tight() {
    let text = format!("GET /health HTTP/1.1\r\na: {}", "b".repeat(380 << 10));
    let (prefix, more) = endless_headers();
    for headers in [text.into_bytes(), [prefix, more].concat()] {
        let mut cluster = Cluster::start_with(1, &["--memory-limit=256MiB"]);
        let url = cluster.members[0].client_url.clone();
        let mut greedy: Vec<TcpStream> = (0..100).map(|_| connect(&url)).collect();
        // The member may close a connection before all of its headers are written.
        greedy.retain_mut(|stream| stream.write_all(&headers).is_ok());
        cluster.members[0].wait_for_log(&["closed a stalled connection"]);
        let mut quiet = cluster.client();
        eventually(WAIT_MAX, "a put", || quiet.put("quiet", "value"));
    }
}

#[test]
fn websocket_messages_and_v2_watches_count_toward_the_memory_budget() {
    let cluster = Cluster::start_with(1, &["--enable-v2"]);
    let url = &cluster.members[0].client_url;
    let mut socket = Socket::open(url, "watch", "");
    // The header of a masked binary frame of 1 MiB, and half of its payload.
    let half = [&[0x82, 0xff][..], &MIB.to_be_bytes(), &[0; 4], &vec![0; MIB / 2]].concat();
    socket.0.get_mut().write_all(&half).expect("the member reads");
    let mut watch = connect(url);
    watch.write_all(b"GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: a\r\n\r\n").expect("it is sent");
    let await_grants = |expected: bool| {
        for purpose in ["gateway", "watcher"] {
            let name = format!("etcdd_memory_granted_bytes{{purpose=\"{purpose}\"}}");
            eventually(WAIT_MAX, &name, || {
                let bytes = metric(&cluster, &name);
                if (bytes > 0.0) == expected { Ok(()) } else { Err(bytes) }
            });
        }
    };
    await_grants(true);
    drop((socket, watch));
    await_grants(false);
}

#[test]
fn large_ranges_are_served_as_json_and_sorted_within_the_smallest_limit() {
    let mut cluster = Cluster::start_with(1, &["--memory-limit=256MiB", "--unsafe-no-fsync"]);
    let url = cluster.members[0].client_url.clone();
    let mut client = Client::with_timeout(cluster.endpoints(), WAIT_MAX);
    put_keys(&mut client, 0..20_000).expect("there is room");
    for order in ["", r#","sort_target":"MOD","sort_order":"DESCEND""#] {
        let range = format!(r#"{{"key":"aw==","range_end":"bA=="{order}}}"#);
        let over_websocket = Socket::open(&url, "kv/range", "").round_trip(range.as_str());
        for response in [call(&url, "kv/range", &range), over_websocket] {
            assert_eq!(
                response["kvs"].as_array().map(Vec::len),
                Some(20_000),
                "{}",
                response["code"]
            );
            assert_eq!(response["count"], "20000");
        }
    }
    assert!(peak_bytes(&mut cluster.members[0]) < 256 * MIB);
}

/// Writes a key with the prefix `k` and an 800-byte value for each of `numbers`.
pub(crate) fn put_keys(client: &mut Client, numbers: Range<usize>) -> Result<(), RequestError> {
    const BATCH: usize = 125;
    let put = |number| {
        let key = format!("k{number:06}").into();
        let value = vec![b'v'; 800].into();
        let put = PutRequest { key, value, ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    numbers.clone().step_by(BATCH).try_for_each(|first| {
        let success = (first..numbers.end).take(BATCH).map(put).collect();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        client.send("/etcdserverpb.KV/Txn", &txn.encode_to_vec()).map(drop)
    })
}

fn unread_transactions(url: &str) -> RawHttp2Client {
    let range = RangeRequest { key: "large/0".into(), ..RangeRequest::default() };
    let read = RequestOp { request: Some(Request::RequestRange(range)) };
    let txn = TxnRequest { success: vec![read], ..TxnRequest::default() };
    let mut client = RawHttp2Client::connect(url);
    client.call("/etcdserverpb.KV/Txn", &length_prefixed(&txn.encode_to_vec()), 64);
    client
}

/// Sends write transactions without reading the responses, which together exceed the memory limit.
fn unread_writes(url: &str) -> RawHttp2Client {
    let put = PutRequest { key: "written".into(), ..PutRequest::default() };
    let range = RangeRequest { key: "large/0".into(), ..RangeRequest::default() };
    let success = [Request::RequestPut(put), Request::RequestRange(range)];
    let success = success.map(|request| RequestOp { request: Some(request) }).to_vec();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let mut client = RawHttp2Client::connect(url);
    client.call("/etcdserverpb.KV/Txn", &length_prefixed(&txn.encode_to_vec()), 600);
    client
}

fn unread_sorted_ranges(url: &str) -> RawHttp2Client {
    let range = RangeRequest {
        key: "large/".into(),
        range_end: "large0".into(),
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Mod.into(),
        ..RangeRequest::default()
    };
    let mut client = RawHttp2Client::connect(url);
    client.call("/etcdserverpb.KV/Range", &length_prefixed(&range.encode_to_vec()), 4);
    client
}

/// Starts large puts, and sends only as much of each as the initial flow-control window allows.
fn unfinished_puts(url: &str) -> RawHttp2Client {
    const STREAMS: u32 = 64;
    let message = length_prefixed(&vec![0; MIB]);
    let mut client = RawHttp2Client::connect(url);
    let first = client.open("/etcdserverpb.KV/Put", STREAMS);
    for number in 0..STREAMS {
        client.send(first + 2 * number, &message);
    }
    client
}

/// Returns a member's peak resident memory.
pub(crate) fn peak_bytes(member: &mut Member) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", member.process().pid()));
    let status = status.expect("the member runs");
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<usize>().ok()).expect("the row has a number") << 10
}
