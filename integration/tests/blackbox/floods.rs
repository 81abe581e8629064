//! Tests clients that send too much, send too slowly, or never read. The member's memory must stay
//! below a bound that follows from its limits, and the member must keep serving other clients.

mod connections;
mod entries;

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use integration::{Cluster, Member, Server, WAIT_MAX};
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest};

use crate::debug::metric;
use crate::frames::{RawHttp2Client, endless_headers, length_prefixed};
use crate::gateway;
use crate::websockets::{Socket, handshake};

const MIB: usize = 1 << 20;

/// The extra memory that a member may use for its normal work.
const SLACK: usize = 48 * MIB;

/// A single member, and its resident memory before the flood.
struct FloodedMember {
    cluster: Cluster,
    before: usize,
}

impl FloodedMember {
    fn new(flags: &[&str]) -> Self {
        Self::from_cluster(Cluster::start_with(1, flags))
    }

    /// Starts a member that accepts TLS and plaintext connections on the same port.
    fn with_both_schemes() -> Self {
        let mut cluster = Cluster::prepare(Server::under_test(), 1, &["--auto-tls"]);
        let member = &mut cluster.members[0];
        let secured = member.client_url.replacen("http", "https", 1);
        member.add_flag(format!("--listen-client-urls={},{secured}", member.client_url));
        cluster.start_all();
        Self::from_cluster(cluster)
    }

    fn from_cluster(mut cluster: Cluster) -> Self {
        // Warm up, because the first requests allocate memory that later ones reuse.
        let mut client = cluster.client();
        for number in 0..100 {
            client.put(&format!("key-{number}"), "value").expect("the member serves");
        }
        let before = memory_bytes(&mut cluster.members[0], "VmRSS:");
        Self { cluster, before }
    }

    fn url(&self) -> &str {
        &self.cluster.members[0].client_url
    }

    /// Checks that the member serves another client, and that its peak memory has grown by at most
    /// `bytes_max` plus [`SLACK`].
    fn check(&mut self, what: &str, bytes_max: usize) {
        self.cluster.client().put("after", what).expect("the member serves others");
        check_peak(&mut self.cluster.members[0], what, self.before, bytes_max);
    }
}

/// Checks that a member's peak memory exceeds `before` by at most `bytes_max` plus [`SLACK`].
fn check_peak(member: &mut Member, what: &str, before: usize, bytes_max: usize) {
    let grown = memory_bytes(member, "VmHWM:").saturating_sub(before);
    let cap = bytes_max + SLACK;
    println!("{what}: {} + {} MiB, at most + {} MiB", before / MIB, grown / MIB, cap / MIB);
    assert!(grown <= cap, "{what}: the memory has grown by {} MiB", grown / MIB);
}

/// Resets a member's peak memory (`VmHWM`), and returns its current resident memory.
fn reset_peak(member: &mut Member) -> usize {
    let path = format!("/proc/{}/clear_refs", member.process().pid());
    fs::write(path, "5").expect("the member is a child");
    memory_bytes(member, "VmRSS:")
}

/// Reads a field of the member's `/proc/PID/status`: its current (`VmRSS`) or peak (`VmHWM`)
/// resident memory.
fn memory_bytes(member: &mut Member, field: &str) -> usize {
    let status = format!("/proc/{}/status", member.process().pid());
    let status = fs::read_to_string(status).expect("the member runs");
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<usize>().ok()).expect("the row has a number") << 10
}

#[test]
fn endlessly_opened_streams_use_bounded_memory() {
    const STREAMS: u32 = 60_000;
    const STREAMS_MAX: usize = 1_000;
    /// An upper bound on the memory of one stream whose call is waiting for its request.
    const STREAM_BYTES: usize = 16 << 10;
    let mut flooded = FloodedMember::new(&[&format!("--max-concurrent-streams={STREAMS_MAX}")]);
    let mut client = RawHttp2Client::connect(flooded.url());
    client.open("/etcdserverpb.KV/Put", STREAMS);
    client.ping();
    flooded.check("streams without messages", STREAMS_MAX * STREAM_BYTES);
}

#[test]
fn incomplete_grpc_messages_use_bounded_memory() {
    let mut message = length_prefixed(&vec![0; 3 * MIB / 2]);
    message.pop();
    leave_unfinished("/etcdserverpb.KV/Put", &message);
}

#[test]
fn incomplete_json_requests_use_bounded_memory() {
    let text = ["{\"value\":\"", &"A".repeat(3 * MIB)].concat();
    leave_unfinished("/v3/kv/put", text.as_bytes());
}

/// Sends the same unfinished request on many streams.
fn leave_unfinished(path: &str, request: &[u8]) {
    const STREAMS: u32 = 300;
    /// The limit on a connection's incomplete messages, doubled because a growing buffer briefly
    /// needs its memory twice.
    const UNFINISHED_BYTES_MAX: usize = 2 * 32 * MIB;
    const STREAM_WINDOW_BYTES: usize = 256 << 10;
    let mut flooded = FloodedMember::new(&[]);
    let mut client = RawHttp2Client::connect(flooded.url());
    let first = client.open(path, STREAMS);
    let mut left: Vec<(u32, &[u8])> =
        (0..STREAMS).map(|number| (first + 2 * number, request)).collect();
    // Send until the member applies backpressure: it accepts no more data after two pings.
    let mut idle = 0;
    while idle < 2 {
        let mut sent = 0;
        for (stream, rest) in &mut left {
            let bytes = client.send(*stream, rest);
            *rest = &rest[bytes..];
            sent += bytes;
        }
        idle = if sent == 0 { idle + 1 } else { 0 };
        client.ping();
    }
    let windows = STREAMS as usize * STREAM_WINDOW_BYTES;
    flooded.check("unfinished messages", UNFINISHED_BYTES_MAX + windows);
}

#[test]
fn unread_grpc_responses_use_bounded_memory() {
    let range = RangeRequest { key: "large".into(), ..RangeRequest::default() };
    let read = RequestOp { request: Some(Request::RequestRange(range)) };
    let txn = TxnRequest { success: vec![read], ..TxnRequest::default() };
    // The bound covers a connection's unsent responses, and the responses that are being built
    // concurrently, each of which is copied once.
    never_read("/etcdserverpb.KV/Txn", &length_prefixed(&txn.encode_to_vec()), (32 + 2 * 32) * MIB);
}

#[test]
fn unread_json_responses_use_bounded_memory() {
    let txn = br#"{"success":[{"request_range":{"key":"bGFyZ2U="}}]}"#;
    // The JSON is a third longer than the protobuf message, and is built from another copy.
    never_read("/v3/kv/txn", txn, (43 + (3 + 1) * 32) * MIB);
}

#[test]
fn large_ranges_are_streamed_from_disk_in_bounded_memory() {
    const KEYS: usize = 400;
    /// The engine's cache, the start of the response, and three chunks.
    const RANGE_BYTES_MAX: usize = (64 + 32 + 3 * 5) * MIB;
    let mut cluster = Cluster::start_with(1, &["--unsafe-no-fsync"]);
    let value = |number: usize| format!("{number:04}").repeat(MIB / 4);
    let mut writer = cluster.client();
    for number in 0..KEYS {
        let put = || writer.put(&format!("long/{number:03}"), &value(number));
        integration::eventually(WAIT_MAX, "a put", put);
    }
    cluster.terminate(0);
    cluster.start_all();
    let mut flooded = FloodedMember::from_cluster(cluster);
    // Reset the peak, which includes reading the Raft log at startup.
    reset_peak(&mut flooded.cluster.members[0]);

    let get = ["get", "--prefix", "long/", "--print-value-only", "--command-timeout=5m"];
    let response = flooded.cluster.etcdctl("3.5.1").run(&get);
    assert!(response.lines().eq((0..KEYS).map(value)), "{} lines", response.lines().count());
    // On a busy machine, the allocator returns freed memory late.
    flooded.check("a long range", 2 * RANGE_BYTES_MAX);

    let key = "long/".into();
    let range_end = "long0".into();
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let mut unread = RawHttp2Client::connect(flooded.url());
    unread.call("/etcdserverpb.KV/Range", &length_prefixed(&range.encode_to_vec()), 1);
    unread.wait_for_response();
    let limited = flooded.cluster.etcdctl("3.5.1").run(&[&get[..], &["--limit=40"]].concat());
    assert!(limited.lines().eq((0..40).map(value)));
    drop(unread);
    let line = flooded.cluster.members[0].wait_for_log(&["failed to send range"]);
    assert!(line.contains("context canceled"), "{line}");
    let canceled = "grpc_server_handled_total{grpc_code=\"Canceled\",grpc_method=\"Range\",\
                    grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
    integration::eventually(WAIT_MAX, "the count of the canceled range", || {
        let count = metric(&flooded.cluster, canceled);
        if count == 1.0 { Ok(()) } else { Err(count) }
    });

    // The JSON gateway joins the chunks into one response.
    let json = r#"{"key":"bG9uZy8=","range_end":"bG9uZzA=","limit":40}"#;
    let response = gateway::call(flooded.url(), "kv/range", json);
    assert_eq!(response["kvs"].as_array().map(Vec::len), Some(40));
    assert!(response["more"] == true && response["count"] == "400");
    assert_eq!(metric(&flooded.cluster, canceled), 1.0);

    // An unread range holds a view of the store, which must not block shutdown.
    let mut unread = RawHttp2Client::connect(flooded.url());
    unread.call("/etcdserverpb.KV/Range", &length_prefixed(&range.encode_to_vec()), 1);
    unread.wait_for_response();
    assert!(flooded.cluster.terminate(0).success());
}

/// Requests the key `large` in many calls, and never reads the responses.
fn never_read(path: &str, request: &[u8], unsent_bytes_max: usize) {
    const CALLS: u32 = 400;
    let mut flooded = FloodedMember::new(&[]);
    let value = "x".repeat(MIB);
    flooded.cluster.client().put("large", &value).expect("the member serves");
    let mut client = RawHttp2Client::connect(flooded.url());
    client.call(path, request, CALLS);
    client.ping();
    // By the time these puts complete, the member has also had time to process the unread calls.
    let mut other = flooded.cluster.client();
    for _ in 0..CALLS {
        other.put("other", "value").expect("the member serves others");
    }
    flooded.check("unread answers", unsent_bytes_max);
}

#[test]
fn unread_watch_events_use_bounded_memory() {
    const STREAMS: u32 = 10;
    const WRITES: usize = 200;
    /// Each stream's queue and the event that it is sending, plus the ring buffer of recent events.
    /// The bound is doubled, because on a busy machine the allocator returns freed memory late. All
    /// events together are 2,000 MiB.
    const EVENT_BYTES_MAX: usize = 2 * (STREAMS as usize * (4 + 1) + 16) * MIB;
    let mut flooded = FloodedMember::new(&["--unsafe-no-fsync"]);
    let value = "x".repeat(MIB);
    let mut writer = flooded.cluster.client();
    let mut write = || {
        for _ in 0..WRITES {
            // On a busy machine, a put can time out while the engine writes its files.
            integration::eventually(WAIT_MAX, "a put", || writer.put("watched", &value));
        }
    };
    // The writes alone also use memory, which levels off after a few hundred writes.
    write();
    write();
    flooded.before = memory_bytes(&mut flooded.cluster.members[0], "VmHWM:");
    let create = WatchCreateRequest { key: "watched".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let create = length_prefixed(&create.encode_to_vec());
    let mut client = RawHttp2Client::connect(flooded.url());
    // Two of the streams are websockets.
    let mut sockets = [(); 2].map(|()| Socket::open(flooded.url(), "watch", ""));
    for socket in &mut sockets {
        socket.round_trip(r#"{"create_request":{"key":"d2F0Y2hlZA=="}}"#);
    }
    let first = client.open("/etcdserverpb.Watch/Watch", STREAMS - 2);
    for number in 0..STREAMS - 2 {
        client.send(first + 2 * number, &create);
    }
    client.ping();
    write();
    flooded.check("unread changes", EVENT_BYTES_MAX);
}

#[test]
fn unread_snapshot_downloads_use_bounded_memory() {
    const SENDING: &str = "sending database snapshot to client";
    let mut flooded = FloodedMember::new(&[]);
    let mut writer = flooded.cluster.client();
    for _ in 0..8 {
        writer.put("large", &"x".repeat(MIB)).expect("the member serves");
    }
    flooded.before = memory_bytes(&mut flooded.cluster.members[0], "VmHWM:");
    let stall = |flooded: &mut FloodedMember, downloads: usize| {
        let mut client = RawHttp2Client::connect(flooded.url());
        client.call("/etcdserverpb.Maintenance/Snapshot", &length_prefixed(&[]), 100);
        integration::eventually(WAIT_MAX, "downloads", || {
            let lines = flooded.cluster.members[0].process().lines();
            let started = lines.iter().filter(|line| line.contains(SENDING)).count();
            if started >= downloads { Ok(()) } else { Err(started) }
        });
        client
    };
    let client = stall(&mut flooded, 4);
    // Four downloads run at a time, each with its queues and a few values.
    flooded.check("unread snapshots", 4 * 10 * MIB);
    // Interrupted downloads free their slots for new ones, and stalled downloads do not block
    // shutdown.
    drop(client);
    let _client = stall(&mut flooded, 8);
    assert!(flooded.cluster.terminate(0).success());
}

#[test]
fn websockets_that_never_read_use_bounded_memory() {
    let mut flooded = FloodedMember::new(&[]);
    // Each pair is the opcode byte of the first frame and of the following frames: pings, lease
    // renewals, and fragments of a message that never ends.
    let _sockets = [(0x89, 0x89), (0x81, 0x81), (0x01, 0x00)].map(|(first, following)| {
        let text = format!("{:125}", r#"{"ID":1}"#);
        let frame = |kind: u8| [&[kind, 0x80 | 125, 0, 0, 0, 0], text.as_bytes()].concat();
        let mut socket = Socket::open(flooded.url(), "lease/keepalive", "");
        let stream = socket.0.get_mut();
        stream.write_all(&frame(first)).expect("it is sent");
        stream.set_write_timeout(Some(Duration::from_millis(200))).expect("it is not zero");
        // Writes until the member stops reading or closes the connection.
        let frames = frame(following).repeat(1_000);
        let written = (0..1_000).take_while(|_| stream.write_all(&frames).is_ok()).count();
        println!("{} MiB written", written * frames.len() / MIB);
        socket
    });
    flooded.check("flooded websockets", 3 * 8 * MIB);
}

/// The number of connections that [`write_endlessly`] opens.
const CONNECTIONS: usize = 50;

/// The most bytes of request headers or of a TLS handshake that a member reads.
const HEADER_BYTES_MAX: usize = MIB;

/// Opens many connections. On each, writes `prefix` and then repeats `more` until the member closes
/// it.
fn write_endlessly(url: &str, prefix: &[u8], more: &[u8]) -> Vec<TcpStream> {
    /// More than the kernel's buffers hold for a connection.
    const BYTES_MAX: usize = 32 * MIB;
    let (_, address) = url.split_once("://").expect("the URL has a scheme");
    let connect = || TcpStream::connect(address).expect("the member listens");
    let mut streams: Vec<TcpStream> = (0..CONNECTIONS).map(|_| connect()).collect();
    for stream in &mut streams {
        stream.set_write_timeout(Some(WAIT_MAX)).expect("the timeout is not zero");
        stream.write_all(prefix).expect("the member accepts the connection");
        let mut written = 0;
        while stream.write_all(more).is_ok() {
            written += more.len();
            assert!(written < BYTES_MAX, "the member reads without end");
        }
    }
    streams
}

#[test]
fn endless_headers_and_tls_handshakes_use_bounded_memory() {
    let mut flooded = FloodedMember::with_both_schemes();
    let url = flooded.url().to_owned();
    let header = format!("a: {}\r\n", "b".repeat(1_000)).into_bytes();
    let prefix = b"GET /health HTTP/1.1\r\nHost: x\r\n";
    let in_text = write_endlessly(&url, prefix, &header);
    let (prefix, more) = endless_headers();
    let in_frames = write_endlessly(&url, &prefix, &more);
    // A TLS record with the first handshake message, which claims a length of 16 MiB.
    let record = [&[22, 3, 1, 0x40, 0][..], &[0; 0x4000]].concat();
    let mut prefix = record.clone();
    prefix[5..9].copy_from_slice(&[1, 0xff, 0xff, 0xff]);
    let in_handshakes = write_endlessly(&url, &prefix, &record);
    // These clients send one byte and then nothing more.
    let (_, address) = url.split_once("://").expect("the URL has a scheme");
    let silent = [b"G", b"P", &[22]].map(|byte| {
        let mut stream = TcpStream::connect(address).expect("the member listens");
        stream.write_all(byte).expect("the member accepts the connection");
        stream
    });
    flooded.check("endless heads", 3 * CONNECTIONS * HEADER_BYTES_MAX);
    drop((in_text, in_frames, in_handshakes, silent));
}

#[test]
fn a_connection_flood_does_not_exhaust_file_descriptors() {
    connect_endlessly("");
}

#[test]
fn a_websocket_flood_does_not_exhaust_file_descriptors() {
    connect_endlessly(&handshake("watch", ""));
}

fn connect_endlessly(request: &str) {
    const DESCRIPTORS: usize = 700;
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    cluster.members[0].set_launcher(&["prlimit", &format!("--nofile={DESCRIPTORS}")]);
    cluster.start_all();
    let mut flooded = FloodedMember::from_cluster(cluster);
    let mut earlier = flooded.cluster.client();
    earlier.put("before", "flood").expect("the member serves");
    let (_, address) = flooded.url().split_once("://").expect("the URL has a scheme");
    let address = address.parse().expect("the host is a number");
    // Beyond the member's limit, connections wait in the listen backlog, until that is full too.
    let connect = |_| {
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(3)).ok()?;
        stream.write_all(request.as_bytes()).expect("the kernel takes it");
        Some(stream)
    };
    let connections: Vec<_> = (0..DESCRIPTORS).map_while(connect).collect();
    // The engine needs new files for these values.
    for _ in 0..20 {
        earlier.put("during", &"x".repeat(MIB)).expect("the member has descriptors left");
    }
    let pid = flooded.cluster.members[0].process().pid();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).expect("the member runs").count();
    assert!(open < DESCRIPTORS - 100, "{open} descriptors for {} connections", connections.len());
    drop(connections);
    // The values are in the engine, the Raft log's cache, and the ring buffer of recent events.
    flooded.check("idle connections", 4 * 20 * MIB);
}
