//! Tests of connections: kinds of endpoints, failures while connecting, and traffic that must not
//! close a connection.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use client::{Client, Options, Put};
use futures_util::stream;
use prost::Message;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use services::Caller;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};
use tokio::task::JoinSet;

use crate::member::{MockMember, RENEW_INTERVAL, TTL, advance_clock, options, soon};

#[tokio::test]
async fn a_member_is_reached_at_a_unix_socket() {
    let member = MockMember::start();
    let directory = tempfile::tempdir().expect("there is room for a folder");
    let path = directory.path().join("localhost:2379");
    let listener = UnixListener::bind(&path).expect("the path is free");
    let address = member.address;
    let relay = tokio::spawn(async move {
        let (mut client_side, _) = listener.accept().await.expect("the client connects");
        let mut member_side = TcpStream::connect(address).await.expect("the member listens");
        // The outcome does not matter: either side may close the connection first.
        drop(copy_bidirectional(&mut client_side, &mut member_side).await);
    });
    let client = Client::new(options([format!("unix://{}", path.display())]));
    let client = client.expect("it is an endpoint");
    client.put(Put::new("a", "1")).await.expect("the member answers");
    assert_eq!(member.methods(), ["put"]);
    drop(client);
    soon(relay).await.expect("it does not panic");
}

#[tokio::test]
async fn a_connect_timeout_of_zero_means_no_limit() {
    let member = MockMember::start();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port is free");
    let endpoints = [listener.local_addr().expect("it is bound").to_string()];
    let client = Client::new(Options { connect_timeout: Duration::ZERO, ..options(endpoints) });
    let client = client.expect("it is an endpoint");
    let slow_relay = async {
        let (mut client_side, _) = listener.accept().await.expect("the client connects");
        client_side.readable().await.expect("the client sends its preface");
        advance_clock(Duration::from_secs(3)).await;
        let mut member_side = TcpStream::connect(member.address).await.expect("it listens");
        copy_bidirectional(&mut client_side, &mut member_side).await
    };
    tokio::select! {
        response = client.put(Put::new("a", "1")) => drop(response.expect("the member answers")),
        end = slow_relay => panic!("the client has closed its connection: {end:?}"),
    }
}

/// The first endpoint is a listener with a full accept backlog, so the kernel drops connection
/// attempts.
#[tokio::test]
async fn a_write_fails_over_if_connecting_to_the_first_member_hangs() {
    let socket = TcpSocket::new_v4().expect("a socket can be made");
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a port is free");
    let listener = socket.listen(0).expect("a bound socket can listen");
    let blackhole = listener.local_addr().expect("it is bound");
    let _backlog_filler = TcpStream::connect(blackhole).await.expect("the queue has one place");
    let member = MockMember::start();
    for scheme in ["http", "https"] {
        let endpoints = [format!("{scheme}://{blackhole}"), member.address.to_string()];
        let connect_timeout = Duration::from_secs(1);
        let client = Client::new(Options { connect_timeout, ..options(endpoints) });
        let client = client.expect("these are endpoints");
        client.put(Put::new("a", "1")).await.expect("the member answers");
    }
    assert_eq!(member.methods(), ["put", "put"]);
}

/// The kernel accepts connections on behalf of a frozen process, but no server preface follows.
#[tokio::test]
async fn calls_fail_over_from_a_frozen_member_before_the_connect_timeout() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port is free");
    let frozen = listener.local_addr().expect("it is bound");
    let mut member = MockMember::start();
    let client = || {
        let endpoints = [frozen, member.address].map(|address| address.to_string());
        let connect_timeout = Duration::from_secs(86_400);
        Client::new(Options { connect_timeout, ..options(endpoints) }).expect("these are endpoints")
    };
    let writer = client();
    let remote = client().remote();
    put(writer).await;
    assert_eq!(member.methods(), ["put"]);

    let request = LeaseKeepAliveRequest { id: 7 };
    let caller = Caller::default();
    let requests = Box::pin(stream::iter([Ok(request)]));
    let _responses = remote.lease.lease_keep_alive(&caller, requests).await.expect("it is opened");
    assert_eq!(member.keep_alive_stream().await.request().await.id, 7);
}

/// The first two connections are closed without a server preface, as happens when a server rejects
/// the client certificate.
#[tokio::test]
async fn a_write_is_sent_only_after_the_server_acknowledges_the_preface() {
    let (client, listener) = client_and_listener().await;
    let call = tokio::spawn(put(client));
    for reply in [&b""[..], b"HTTP/1.1 400 Bad Request\r\n\r\n"] {
        let (mut stream, _) = soon(listener.accept()).await.expect("the client connects");
        stream.read_exact(&mut [0; 24]).await.expect("the client sends the preface");
        stream.write_all(reply).await.expect("the client waits");
    }
    let mut server = RawHttp2Server::accept(&listener).await;
    server.respond_to_next().await;
    call.await.expect("the third connection is used");
}

/// The number of calls that are canceled at once. `h2` remembers 50 reset streams for a second.
const CANCELED_PER_ROUND: usize = 100;

/// Enough rounds for `h2` to forget more than 1,024 reset streams.
const ROUNDS: usize = 22;

#[tokio::test]
async fn responses_to_canceled_calls_do_not_close_the_connection() {
    let (client, listener) = client_and_listener().await;
    let mut calls = JoinSet::new();
    calls.spawn(put(client.clone()));
    let mut server = RawHttp2Server::accept(&listener).await;
    for _ in 0..ROUNDS {
        // Once this call completes, the client has received the previous round's responses.
        server.respond_to_next().await;
        calls.join_next().await.expect("there is a call").expect("it does not panic");
        let mut open = BTreeSet::new();
        (0..CANCELED_PER_ROUND).for_each(|_| drop(calls.spawn(put(client.clone()))));
        while open.len() < CANCELED_PER_ROUND {
            open.insert(server.next_frame(HEADERS).await);
        }
        let streams = open.clone();
        calls.shutdown().await;
        while !open.is_empty() {
            open.remove(&server.next_frame(RST_STREAM).await);
        }
        for stream in streams {
            server.respond(stream).await;
        }
        calls.spawn(put(client.clone()));
    }
    server.respond_to_next().await;
    calls.join_next().await.expect("there is a call").expect("it does not panic");
}

/// A keeper reads one response per third of the lease TTL, so most responses stay unread.
#[tokio::test]
async fn many_small_unread_responses_do_not_close_the_connection() {
    let (client, listener) = client_and_listener().await;
    let renewal = LeaseKeepAliveResponse { id: 7, ttl: TTL, ..LeaseKeepAliveResponse::default() };
    let renewal = renewal.encode_to_vec();
    let keeper_task = tokio::spawn({
        let client = client.clone();
        async move { client.keep_alive(7).await }
    });
    let mut server = RawHttp2Server::accept(&listener).await;
    let stream = server.next_frame(HEADERS).await;
    server
        .write(
            [headers_frame(stream), data_frame(stream, &renewal), trailers_frame(stream)].concat(),
        )
        .await;
    let _keeper = soon(keeper_task).await.expect("it does not panic").expect("it is renewed");
    advance_clock(RENEW_INTERVAL).await;
    let stream = server.next_frame(HEADERS).await;
    server
        .write([headers_frame(stream), data_frame(stream, &renewal).repeat(20_000)].concat())
        .await;
    let call = tokio::spawn(put(client));
    server.respond_to_next().await;
    call.await.expect("it is answered over the same connection");
}

/// Returns a client, and the listener that it connects to.
async fn client_and_listener() -> (Client, TcpListener) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    (Client::new(options([address.to_string()])).expect("it is an endpoint"), listener)
}

async fn put(client: Client) {
    client.put(Put::new("a", "1")).await.expect("it is answered");
}

/// HTTP/2 frame types, followed by frame flags.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The server side of one HTTP/2 connection, driven frame by frame. It responds to canceled calls,
/// like a distant server that has not received the cancellation yet. It sends each message in its
/// own frame, as Go servers do.
struct RawHttp2Server(TcpStream);

impl RawHttp2Server {
    async fn accept(listener: &TcpListener) -> Self {
        let (mut stream, _) = soon(listener.accept()).await.expect("the client connects");
        let mut preface = [0; 24];
        stream.read_exact(&mut preface).await.expect("the client sends the preface");
        let mut server = Self(stream);
        server.write(frame(SETTINGS, 0, 0, b"")).await;
        server
    }

    /// Reads frames until one of this type arrives, and returns its stream ID. Acknowledges any
    /// SETTINGS frames.
    async fn next_frame(&mut self, frame_type: u8) -> u32 {
        loop {
            let mut header = [0; 9];
            soon(self.0.read_exact(&mut header)).await.expect("the connection lasts");
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
            let mut payload = vec![0; length as usize];
            self.0.read_exact(&mut payload).await.expect("the connection lasts");
            if (header[3], header[4]) == (SETTINGS, 0) {
                self.write(frame(SETTINGS, ACK, 0, b"")).await;
            }
            if header[3] == frame_type {
                return u32::from_be_bytes([header[5], header[6], header[7], header[8]]);
            }
        }
    }

    async fn respond(&mut self, stream: u32) {
        self.write(
            [headers_frame(stream), data_frame(stream, b""), trailers_frame(stream)].concat(),
        )
        .await;
    }

    async fn respond_to_next(&mut self) {
        let stream = self.next_frame(HEADERS).await;
        self.respond(stream).await;
    }

    async fn write(&mut self, frames: Vec<u8>) {
        self.0.write_all(&frames).await.expect("the connection lasts");
    }
}

/// Builds the response headers. `:status: 200` and the name `content-type` are encoded as indexes
/// into HPACK's static table.
fn headers_frame(stream: u32) -> Vec<u8> {
    let headers = [&[0x88, 0x0f, 0x10, 16][..], b"application/grpc"].concat();
    frame(HEADERS, END_HEADERS, stream, &headers)
}

fn data_frame(stream: u32, message: &[u8]) -> Vec<u8> {
    let length = u8::try_from(message.len()).expect("it is short");
    frame(DATA, 0, stream, &[&[0, 0, 0, 0, length][..], message].concat())
}

/// Builds the trailers of a successful response.
fn trailers_frame(stream: u32) -> Vec<u8> {
    let trailers = [&[0, 11][..], b"grpc-status", &[1], b"0"].concat();
    frame(HEADERS, END_HEADERS | END_STREAM, stream, &trailers)
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [_, length @ ..] = u32::try_from(payload.len()).expect("it is short").to_be_bytes();
    [&length[..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
