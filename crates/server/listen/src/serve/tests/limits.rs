//! Tests of connection limits. With the defaults of `hyper` and `h2`, these clients would be
//! disconnected.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Request};
use axum::routing::{get, post};
use budget::{Memory, Purpose};
use futures_util::TryStreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time;
use tonic::transport::Endpoint;
use tower_service::Service;

use super::{ConnectionThreads, Options, WAIT_MAX, for_all_clients, listen_on_free_port};
use crate::requests::GUARANTEED_REQUESTS;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const ACK: u8 = 0x01;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;

/// `:method: POST`, `:scheme: http`, `:path: /`, all from HPACK's static table.
const REQUEST: &[u8] = &[0x83, 0x86, 0x84];

/// The same with `:method: GET`.
const GET_REQUEST: &[u8] = &[0x82, 0x86, 0x84];

/// The status code 503, Huffman-coded.
const UNAVAILABLE: &[u8] = &[0x6c, 0x0c, 0xff];

/// The error code CANCEL.
const CANCEL: &[u8] = &[0, 0, 0, 8];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("the payload is short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

async fn serve(router: Router) -> SocketAddr {
    serve_with(router, Options::PEERS).await
}

async fn serve_with_budget(router: Router, memory: &Memory) -> (SocketAddr, watch::Sender<bool>) {
    let service = for_all_clients(router);
    let listeners = listen_on_free_port().await.with_memory_budget(memory.clone());
    let address = listeners.address().expect("the socket is bound");
    let (stop, stopped) = watch::channel(false);
    tokio::spawn(listeners.serve_routers(
        service,
        ConnectionThreads::on_current_runtime(),
        Options::PEERS,
        stopped,
        WAIT_MAX,
    ));
    (address, stop)
}

async fn serve_with(router: Router, options: Options) -> SocketAddr {
    let listeners = listen_on_free_port().await;
    let address = listeners.address().expect("the socket is bound");
    // The server stops when the test's runtime does. The sender must live that long.
    let stop = watch::Sender::new(false);
    let stopped = stop.subscribe();
    tokio::spawn(async move {
        listeners
            .serve_routers(
                for_all_clients(router),
                ConnectionThreads::on_current_runtime(),
                options,
                stopped,
                WAIT_MAX,
            )
            .await;
        drop(stop);
    });
    address
}

/// An HTTP/2 client that reads and writes raw frames.
struct RawH2Client(TcpStream);

impl RawH2Client {
    async fn connect(address: SocketAddr) -> Self {
        let mut client = Self(TcpStream::connect(address).await.expect("the server accepts"));
        client.write(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await;
        // The server's SETTINGS frame precedes its first WINDOW_UPDATE. The settings take effect
        // once the client acknowledges them.
        client.read(WINDOW_UPDATE).await;
        client.write(&frame(SETTINGS, ACK, 0, &[])).await;
        client
    }

    async fn write(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.expect("the connection is open");
    }

    /// Returns the payload of the next frame of type `wanted`.
    async fn read(&mut self, wanted: u8) -> Vec<u8> {
        loop {
            let mut head = [0; FRAME_HEADER_BYTES];
            self.0.read_exact(&mut head).await.expect("the connection is open");
            let [a, b, c, kind, ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            self.0.read_exact(&mut payload).await.expect("the connection is open");
            assert_ne!(kind, GOAWAY, "{}", String::from_utf8_lossy(&payload));
            if kind == wanted {
                return payload;
            }
        }
    }

    /// Waits until the server has read everything that was written.
    async fn ping(&mut self) {
        self.write(&frame(PING, 0, 0, &[1; 8])).await;
        // The server sends pings of its own, too.
        while self.read(PING).await != [1; 8] {}
    }
}

#[tokio::test]
async fn thousands_of_early_cancellations_do_not_close_the_connection() {
    let address = serve(Router::new().route("/", post(async || "done"))).await;
    let mut client = RawH2Client::connect(address).await;
    let mut frames = Vec::new();
    for stream in (1..40_000).step_by(2) {
        frames.extend(frame(HEADERS, END_HEADERS, stream, REQUEST));
        frames.extend(frame(RST_STREAM, 0, stream, CANCEL));
    }
    client.write(&frames).await;
    client.ping().await;
    client.write(&frame(HEADERS, END_HEADERS | END_STREAM, 40_001, REQUEST)).await;
    assert_eq!(client.read(DATA).await, b"done");
}

#[tokio::test]
async fn thousands_of_unread_small_messages_do_not_close_the_connection() {
    const MESSAGES: usize = 40_000;
    /// The same size as a lease keep-alive request.
    const MESSAGE: [u8; 15] = [b'x'; 15];
    let (release, released) = watch::channel(false);
    let count = move |request: Request<Body>| {
        let mut released = released.clone();
        async move {
            released.wait_for(|released| *released).await.expect("the test is still running");
            to_bytes(request.into_body(), usize::MAX)
                .await
                .expect("the body arrives")
                .len()
                .to_string()
        }
    };
    let address = serve(Router::new().route("/", post(count))).await;
    let mut client = RawH2Client::connect(address).await;
    client.write(&frame(HEADERS, END_HEADERS, 1, REQUEST)).await;
    client.write(&frame(DATA, 0, 1, &MESSAGE).repeat(MESSAGES)).await;
    client.ping().await;
    release.send_replace(true);
    client.write(&frame(DATA, END_STREAM, 1, &[])).await;
    let expected = (MESSAGES * MESSAGE.len()).to_string();
    assert_eq!(client.read(DATA).await, expected.as_bytes());
}

#[tokio::test]
async fn unread_request_bytes_count_toward_the_budget() {
    const BYTES: usize = 128 << 10;
    let stalled_handler = async |request: Request<Body>| {
        std::future::pending::<()>().await;
        drop(request);
    };
    let memory = Memory::new(512 << 20);
    let (address, _stop) =
        serve_with_budget(Router::new().route("/", post(stalled_handler)), &memory).await;
    let mut client = RawH2Client::connect(address).await;
    client.write(&frame(HEADERS, END_HEADERS, 1, REQUEST)).await;
    client.write(&frame(DATA, 0, 1, &[0; 1 << 10]).repeat(BYTES >> 10)).await;
    client.ping().await;
    assert!(memory.used(Purpose::Connection) > BYTES);
    client.write(&frame(RST_STREAM, 0, 1, CANCEL)).await;
    client.ping().await;
    assert!(memory.used(Purpose::Connection) < BYTES);
}

#[tokio::test]
async fn reset_streams_count_toward_the_budget_up_to_a_limit() {
    const CALLS: u32 = 10_000;
    let memory = Memory::new(512 << 20);
    let (address, _stop) = serve_with_budget(Router::new(), &memory).await;
    let mut client = RawH2Client::connect(address).await;
    let mut streams = (1..).step_by(2);
    for (flags, expected_mib) in [(END_HEADERS | END_STREAM, 0), (END_HEADERS, 4)] {
        for _ in 0..CALLS / 100 {
            let calls =
                streams.by_ref().take(100).flat_map(|id| frame(HEADERS, flags, id, REQUEST));
            client.write(&Vec::from_iter(calls)).await;
            client.ping().await;
        }
        assert_eq!(memory.used(Purpose::Connection) >> 20, expected_mib);
    }
}

#[tokio::test]
async fn a_long_body_does_not_enlarge_the_buffer_of_an_http1_connection() {
    let measure = async |body: Body| {
        let chunks = body.into_data_stream().map_ok(|chunk| chunk.len());
        let chunks: Vec<usize> = chunks.try_collect().await.expect("the body arrives");
        let long = chunks.iter().filter(|bytes| **bytes > 16 << 10).count();
        format!("{} bytes, {long} long pieces, done", chunks.iter().sum::<usize>())
    };
    let router = Router::new().route("/", post(measure));
    let (address, _stop) = serve_with_budget(router, &Memory::new(512 << 20)).await;
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    let head = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n";
    client
        .write_all(&[head.to_vec(), vec![0; 1_000_000]].concat())
        .await
        .expect("the write succeeds");
    let response = read_response(&mut client).await;
    assert!(response.ends_with("1000000 bytes, 0 long pieces, done"), "{response}");
}

#[tokio::test]
async fn pings_are_not_rate_limited() {
    let mut client = RawH2Client::connect(serve(Router::new()).await).await;
    for _ in 0..1_000 {
        client.ping().await;
    }
}

#[tokio::test]
async fn large_headers_are_accepted() {
    let length = async |headers: HeaderMap| headers["token"].len().to_string();
    let address = serve(Router::new().route("/", get(length))).await;
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("the URL is valid");
    let mut channel = endpoint.connect().await.expect("the server accepts");
    for bytes in [20 << 10, 500 << 10] {
        poll_fn(|context| channel.poll_ready(context)).await.expect("the channel is ready");
        let request = Request::get("/").header("token", "x".repeat(bytes));
        let request = request.body(tonic::body::Body::empty()).expect("the request is valid");
        let response = channel.call(request).await.expect("a response arrives");
        let body =
            to_bytes(Body::new(response.into_body()), usize::MAX).await.expect("the body arrives");
        assert_eq!(body, bytes.to_string());
    }
}

async fn send_get(client: &mut TcpStream) {
    client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("the write succeeds");
}

async fn read_response(client: &mut TcpStream) -> String {
    let mut response = Vec::new();
    while !response.ends_with(b"done") {
        assert_ne!(
            client.read_buf(&mut response).await.expect("the connection is open"),
            0,
            "the connection was closed"
        );
    }
    String::from_utf8(response).expect("the response is UTF-8")
}

#[tokio::test]
async fn a_client_may_half_close_after_its_request() {
    let (release, released) = watch::channel(false);
    let slow = move || {
        let mut released = released.clone();
        async move { released.wait_for(|released| *released).await.map_or("lost", |_| "done") }
    };
    let router = Router::new().route("/", get(slow)).route("/other", get(async || "done"));
    let address = serve(router).await;
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    send_get(&mut client).await;
    client.shutdown().await.expect("the connection is open");
    // All connections share one thread. By the time the second client gets its response, the server
    // has seen the first client's half-close.
    let mut other = TcpStream::connect(address).await.expect("the server accepts");
    other.write_all(b"GET /other HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("the write succeeds");
    read_response(&mut other).await;
    release.send_replace(true);
    assert!(read_response(&mut client).await.starts_with("HTTP/1.1 200"));
}

/// Watches, and calls that wait for a lock, are examples of requests that never complete.
#[tokio::test(start_paused = true)]
async fn an_endless_request_is_dropped_when_its_client_disconnects() {
    let (started, mut requests) = mpsc::unbounded_channel();
    let endless = move || {
        // The request owns the sender, so the channel closes when the request is dropped.
        let (request, dropped) = oneshot::channel::<()>();
        started.send(dropped).expect("the test is still running");
        async move {
            std::future::pending::<()>().await;
            drop(request);
        }
    };
    let address = serve(Router::new().route("/", get(endless))).await;
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    send_get(&mut client).await;
    let dropped = requests.recv().await.expect("the request arrives");
    drop(client);
    dropped.await.expect_err("the request is dropped");
}

/// The clock is paused, and auto-advances to the next timer whenever all tasks are idle.
#[tokio::test(start_paused = true)]
async fn an_idle_connection_stays_open_between_requests() {
    let address = serve(Router::new().route("/", get(async || "done"))).await;
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    for _ in 0..3 {
        send_get(&mut client).await;
        read_response(&mut client).await;
        time::advance(Duration::from_secs(3_600)).await;
    }
}

/// Returns whether the server has closed the connection. Also gives the server time to read earlier
/// writes.
async fn is_closed(client: &mut TcpStream) -> bool {
    time::timeout(Duration::from_millis(1), client.read(&mut [0])).await.is_ok()
}

/// Writes one byte per minute until the server closes the connection. Returns the elapsed minutes.
async fn trickle(client: &mut TcpStream) -> usize {
    let mut minutes = 0;
    loop {
        client.write_all(b"x").await.expect("the connection is open");
        assert!(!is_closed(client).await, "the connection was closed too early");
        time::advance(Duration::from_secs(60)).await;
        minutes += 1;
        if is_closed(client).await {
            return minutes;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_request_head_times_out_after_five_minutes() {
    let address = serve(Router::new().route("/", get(async || "done"))).await;
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    assert_eq!(trickle(&mut client).await, 5);
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    send_get(&mut client).await;
    read_response(&mut client).await;
    time::advance(Duration::from_secs(3_600)).await;
    assert_eq!(trickle(&mut client).await, 5);
}

#[tokio::test]
async fn a_stream_flood_does_not_lock_out_other_clients() {
    // Every POST request waits for a body that never arrives. GET requests complete immediately.
    let wait = async |request: Request<Body>| {
        to_bytes(request.into_body(), usize::MAX).await.map_or(0, |body| body.len()).to_string()
    };
    let router = Router::new().route("/", post(wait).get(async || "done"));
    let address =
        serve_with(router, Options { requests_max: GUARANTEED_REQUESTS, ..Options::PEERS }).await;
    let mut flood = RawH2Client::connect(address).await;
    let last = 2 * u32::try_from(GUARANTEED_REQUESTS).expect("the limit fits in a u32") + 1;
    let mut frames = Vec::new();
    for stream in (1..=last).step_by(2) {
        frames.extend(frame(HEADERS, END_HEADERS, stream, REQUEST));
    }
    flood.write(&frames).await;
    let rejection = flood.read(HEADERS).await;
    assert!(rejection.ends_with(UNAVAILABLE), "{rejection:?}");

    let mut other = TcpStream::connect(address).await.expect("the server accepts");
    send_get(&mut other).await;
    read_response(&mut other).await;
    let mut other = RawH2Client::connect(address).await;
    other.write(&frame(HEADERS, END_HEADERS | END_STREAM, 1, GET_REQUEST)).await;
    assert_eq!(other.read(DATA).await, b"done");
    // Canceling requests frees capacity for a new one.
    for stream in [1, 3] {
        flood.write(&frame(RST_STREAM, 0, stream, CANCEL)).await;
    }
    flood.ping().await;
    flood.write(&frame(HEADERS, END_HEADERS | END_STREAM, last + 2, GET_REQUEST)).await;
    assert_eq!(flood.read(DATA).await, b"done");
}
