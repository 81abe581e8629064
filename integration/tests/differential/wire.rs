//! Compares the responses of etcd and etcdd at the HTTP/2 level: headers, trailers, message
//! encoding and compression.

use std::io::{Read, Write};

use bytes::{Buf, Bytes};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use h2::client::SendRequest;
use integration::{Cluster, Relay, Server, WAIT_MAX};
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest, RangeRequest, WatchRequest};
use proto::v3electionpb::LeaderRequest;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tonic::codegen::http::{HeaderMap, Request};

type Headers = &'static [(&'static str, &'static str)];

const GZIP: (&str, &str) = ("grpc-encoding", "gzip");

/// Each call is sent once with each of these header sets.
const HEADER_VARIANTS: [Headers; 6] = [
    &[],
    &[GZIP],
    &[("grpc-accept-encoding", "gzip")],
    &[("grpc-encoding", "identity")],
    &[("grpc-encoding", "snappy")],
    &[("content-type", "application/grpc+proto")],
];

/// Returns the paths and request messages of succeeding and failing calls of each kind.
fn calls() -> Vec<(&'static str, Vec<u8>)> {
    let key = Bytes::from("key");
    let put =
        PutRequest { key: key.clone(), value: vec![b'v'; 400_000].into(), ..Default::default() };
    let range = RangeRequest { key, ..RangeRequest::default() };
    let future = RangeRequest { revision: 1_000, ..range.clone() };
    let watch =
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(Default::default())) };
    vec![
        ("etcdserverpb.KV/Put", put.encode_to_vec()),
        ("etcdserverpb.KV/Put", PutRequest { lease: 1, ..put }.encode_to_vec()),
        ("etcdserverpb.KV/Range", range.encode_to_vec()),
        ("etcdserverpb.KV/Range", Vec::new()),
        ("etcdserverpb.KV/RangeStream", range.encode_to_vec()),
        ("etcdserverpb.KV/RangeStream", future.encode_to_vec()),
        ("etcdserverpb.Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id: 1 }.encode_to_vec()),
        ("etcdserverpb.Watch/Watch", watch.encode_to_vec()),
        ("v3electionpb.Election/Leader", LeaderRequest { name: "none".into() }.encode_to_vec()),
        ("grpc.health.v1.Health/Check", Vec::new()),
        ("etcdserverpb.KV/Unknown", Vec::new()),
        ("un%known/Method", Vec::new()),
    ]
}

async fn connect(url: &str) -> SendRequest<Bytes> {
    let socket = TcpStream::connect(url.trim_start_matches("http://")).await.expect("it listens");
    let (sender, connection) = h2::client::handshake(socket).await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    sender
}

fn grpc_frame(message: &[u8], headers: Headers) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).expect("it is in memory");
    let is_compressed = headers.contains(&GZIP);
    let body =
        if is_compressed { encoder.finish().expect("it is in memory") } else { message.into() };
    let length = u32::try_from(body.len()).expect("it is short").to_be_bytes();
    [&[u8::from(is_compressed)][..], &length, &body].concat().into()
}

fn sorted(headers: &HeaderMap) -> Vec<String> {
    let mut lines =
        Vec::from_iter(headers.iter().map(|(name, value)| format!("{name}: {value:?}")));
    lines.sort();
    lines
}

/// Describes the messages of a body. Their exact sizes depend on IDs and on the compressor.
fn describe_messages(mut body: &[u8]) -> Vec<String> {
    let mut messages = Vec::new();
    while body.has_remaining() {
        let flag = body.get_u8();
        let length = body.get_u32() as usize;
        let sent = body.copy_to_bytes(length);
        let plain = match flag {
            1 => GzDecoder::new(&sent[..]).read_to_end(&mut Vec::new()).expect("it is gzip"),
            _ => length,
        };
        messages.push(format!("flag {flag}, {} kB sent for {} kB", length / 1000, plain / 1000));
    }
    messages
}

async fn describe_response(url: &str, path: &str, message: &[u8], headers: Headers) -> String {
    let mut request = Request::post(format!("{url}/{path}")).body(()).expect("it is valid");
    for (name, value) in
        [("content-type", "application/grpc"), ("te", "trailers")].iter().chain(headers)
    {
        request.headers_mut().insert(*name, value.parse().expect("it is ASCII"));
    }
    let mut sender = connect(url).await;
    let (response, mut stream) = sender.send_request(request, false).expect("it is connected");
    stream.send_data(grpc_frame(message, headers), true).expect("the stream is open");
    let (head, mut body) = response.await.expect("the server responds").into_parts();
    let mut bytes = Vec::new();
    let never_ends = path.ends_with("/Watch");
    let has_body = !head.headers.contains_key("grpc-status");
    while has_body
        && (bytes.is_empty() || !never_ends)
        && let Some(data) = body.data().await
    {
        let data = data.expect("the stream is not reset");
        body.flow_control().release_capacity(data.len()).expect("it was received");
        bytes.extend(data);
    }
    let trailers =
        if has_body && !never_ends { body.trailers().await.expect("they arrive") } else { None };
    let messages = describe_messages(&bytes);
    let trailers = trailers.as_ref().map(sorted);
    format!("{} {:?} {messages:?} {trailers:?}", head.status, sorted(&head.headers))
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime: Runtime = runtime.expect("it starts");
    runtime.block_on(async { timeout(WAIT_MAX, test).await.expect("the server responds") })
}

#[test]
fn headers_trailers_and_compression_are_equal() {
    let etcd = Cluster::start_genuine("3.7", 1, &[]);
    let member = Cluster::start(1);
    let proxy = Relay::proxy(Server::under_test(), &member.endpoints(), &[]);
    let mut differences = Vec::new();
    for (path, message) in calls() {
        for headers in HEADER_VARIANTS {
            let response = |url: &str| run(describe_response(url, path, &message, headers));
            let expected = response(&etcd.endpoints()[0]);
            for (name, url) in [("etcdd", &member.endpoints()[0]), ("proxy", &proxy.url)] {
                let found = response(url);
                if found != expected {
                    differences
                        .push(format!("{path} {headers:?}\n   etcd {expected}\n  {name} {found}"));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// curl reports an error if a stream is reset while it is still sending the request body.
#[test]
fn a_refused_http2_request_is_read_before_its_response() {
    let cluster = Cluster::start(1);
    let url = &cluster.endpoints()[0];
    run(async {
        let mut sender = connect(url).await;
        for (path, status) in
            [("unknown", 404), ("v3/unknown", 404), ("version", 405), ("a//b", 307)]
        {
            let request = Request::post(format!("{url}/{path}")).body(()).expect("it is valid");
            let (response, mut body) =
                sender.send_request(request, false).expect("it is connected");
            // After this round trip, the server has seen the first request's headers.
            let other = Request::get(format!("{url}/health")).body(()).expect("it is valid");
            sender
                .send_request(other, true)
                .expect("it is connected")
                .0
                .await
                .expect("it responds");
            body.send_data("{}".into(), true).expect(path);
            assert_eq!(response.await.expect(path).status(), status, "{path}");
        }
    });
}
