//! Tests with clients that violate the protocol, are not members, or have the wrong certificate.
//!
//! The tests write the wire format by hand (see `src/wire.rs`).

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use harness::{WAIT_MAX, eventually, soon};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, EndpointConfig, TokioRuntime};
use tls::Connector;
use tls::authority::{Authority, Subject};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use transport::suite::Recorder;
use transport::{Lane, Peer, Transport};
use transport_quic::{PROTOCOL, Quic, open_tunnel};
use units::{ClusterId, NodeId};

use crate::member::{FRAME_BYTES_MAX, ReservedSocket, TestTls};
use crate::network::{RelayFaults, UdpRelay};

const CLUSTER: ClusterId = ClusterId(0xc1);
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// How long to wait in order to check that something does not happen.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// A bare QUIC client, with which a test writes the peer protocol by hand.
struct RawClient(Endpoint);

impl RawClient {
    fn new() -> Self {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a loopback port is free");
        let config = EndpointConfig::default();
        let endpoint = Endpoint::new(config, None, socket, Arc::new(TokioRuntime));
        Self(endpoint.expect("within a runtime"))
    }

    fn start_connect(
        &self,
        to: SocketAddr,
        settings: &tls::Settings,
        protocol: &[u8],
    ) -> quinn::Connecting {
        let crypto = Connector::new(settings, &[protocol]).config().expect("the files exist");
        let crypto = QuicClientConfig::try_from(crypto).expect("TLS 1.3 is enabled");
        let config = ClientConfig::new(Arc::new(crypto));
        self.0.connect_with(config, to, "127.0.0.1").expect("the address and the name are valid")
    }

    async fn connect(&self, to: SocketAddr, settings: &tls::Settings) -> Connection {
        let connecting = self.start_connect(to, settings, PROTOCOL);
        soon(connecting).await.expect("the handshake succeeds")
    }

    /// Connects, and completes the hello exchange as a valid member.
    async fn connect_as_member(&self, to: SocketAddr, settings: &tls::Settings) -> Connection {
        let connection = self.connect(to, settings).await;
        let (mut send, mut recv) = soon(connection.open_bi()).await.expect("a stream opens");
        soon(send.write_all(&hello_bytes())).await.expect("the hello is sent");
        let mut hello_ack = [0; 12];
        soon(recv.read_exact(&mut hello_ack)).await.expect("the hello is accepted");
        connection
    }
}

/// Returns the encoded hello from the second member to the first.
fn hello_bytes() -> Bytes {
    let mut record = BytesMut::new();
    for number in [CLUSTER.0, TWO.0, ONE.0, 1] {
        record.put_u64(number);
    }
    record.put_slice(b"quic://127.0.0.1:1");
    let mut bytes = BytesMut::from(&[1][..]);
    bytes.put_u32(u32::try_from(record.len()).expect("the hello is short"));
    bytes.put_slice(&record);
    bytes.freeze()
}

struct Fixture {
    socket: ReservedSocket,
    test_tls: TestTls,
    events: Arc<Recorder>,
    transport: Quic,
}

impl Fixture {
    fn new(test_tls: TestTls) -> Self {
        let mut socket = ReservedSocket::new();
        let events = Recorder::new();
        let (transport, _) = socket.start(CLUSTER, ONE, &test_tls.settings, events.clone());
        transport.set_peers(&[Peer { id: TWO, urls: vec!["quic://127.0.0.1:1".to_owned()] }]);
        Self { socket, test_tls, events, transport }
    }

    /// Runs a client against the member.
    fn run_client<T>(
        &self,
        scenario: impl AsyncFnOnce(RawClient, SocketAddr, &tls::Settings) -> T,
    ) -> T {
        let to = self.socket.address();
        self.socket
            .runtime()
            .block_on(async { scenario(RawClient::new(), to, &self.test_tls.settings).await })
    }

    /// Checks that the member still receives frames from another member.
    fn assert_still_receives(&self) {
        self.run_client(async |client, to, settings| {
            let connection = client.connect_as_member(to, settings).await;
            let mut lane = soon(connection.open_uni()).await.expect("a lane opens");
            let frame = [&[2][..], &5_u32.to_be_bytes(), b"hello"].concat();
            soon(lane.write_all(&frame)).await.expect("the lane is open");
            self.events.wait_until("the frame arrives", |events| {
                events.frames.contains(&(TWO, Lane::Append, Bytes::from_static(b"hello")))
            });
        });
    }
}

async fn close_reason(connection: &Connection) -> String {
    match soon(connection.closed()).await {
        ConnectionError::ApplicationClosed(close) => {
            String::from_utf8_lossy(&close.reason).into_owned()
        }
        other => panic!("{other}"),
    }
}

#[test]
fn a_protocol_violation_closes_only_the_offending_connection() {
    let fixture = Fixture::new(TestTls::self_signed());
    let send_bidi = |bytes: &'static [u8], is_member: bool| {
        fixture.run_client(async |client: RawClient, to, settings| {
            let connection = match is_member {
                true => client.connect_as_member(to, settings).await,
                false => client.connect(to, settings).await,
            };
            let (mut send, _recv) = soon(connection.open_bi()).await.expect("a stream opens");
            soon(send.write_all(bytes)).await.expect("the stream is open");
            send.finish().expect("the stream is open");
            close_reason(&connection).await
        })
    };
    assert_eq!(send_bidi(&[9], false), "a stream has an unknown kind");
    assert_eq!(send_bidi(&[2], false), "a stream has an unknown kind");
    assert_eq!(send_bidi(&[1, 255, 255, 255, 255], false), "a record is too long");
    assert_eq!(send_bidi(&[1, 0, 0, 0, 3, 1, 2, 3], false), "a record is too short");
    assert_eq!(send_bidi(&[1, 0, 0], false), "a stream ended too early");
    assert_eq!(send_bidi(&[7], true), "a stream has an unknown kind");
    assert_eq!(send_bidi(&[2, 255, 0, 0, 0], true), "a record is too long");
    let send_uni = |bytes: &'static [u8], count: usize| {
        fixture.run_client(async |client: RawClient, to, settings| {
            let connection = client.connect_as_member(to, settings).await;
            let mut lanes = Vec::new();
            for _ in 0..count {
                let mut lane = soon(connection.open_uni()).await.expect("a lane opens");
                // The member may have closed the connection because of the first lane.
                drop(soon(lane.write_all(bytes)).await);
                lanes.push(lane);
            }
            close_reason(&connection).await
        })
    };
    assert_eq!(send_uni(&[1], 2), "a lane was opened twice");
    assert_eq!(send_uni(&[4], 1), "unknown lane");
    assert_eq!(send_uni(&[2, 0, 128, 0, 1], 1), "a record is too long");
    fixture.assert_still_receives();
}

#[test]
fn before_its_hello_a_client_gets_one_stream_and_a_small_window() {
    let fixture = Fixture::new(TestTls::self_signed());
    fixture.run_client(async |client: RawClient, to, settings| {
        let other = client.start_connect(to, settings, b"etcdd-peer/2");
        let error = soon(other).await.expect_err("the protocol version differs");
        assert!(error.to_string().contains("known protocol"), "{error}");
        let connection = client.connect(to, settings).await;
        timeout(QUIET_PERIOD, connection.open_uni())
            .await
            .expect_err("a lane cannot open before the hello");
        let (mut send, _recv) = soon(connection.open_bi()).await.expect("one stream opens");
        timeout(QUIET_PERIOD, connection.open_bi()).await.expect_err("a second stream is blocked");
        // The first byte starts a hello, and the next four announce a length that is too large.
        let oversized = vec![1; 1 << 20];
        timeout(QUIET_PERIOD, send.write_all(&oversized)).await.ok();
        drop(close_reason(&connection).await);
    });
    fixture.assert_still_receives();
}

#[test]
fn a_client_that_sends_no_hello_is_disconnected() {
    let fixture = Fixture::new(TestTls::self_signed());
    fixture.run_client(async |client: RawClient, to, settings| {
        let connection = client.connect(to, settings).await;
        assert_eq!(close_reason(&connection).await, "the client did not introduce itself in time");
    });
}

/// These clients never receive a response, as if their addresses were spoofed.
#[test]
fn stalled_handshakes_do_not_block_other_clients() {
    let fixture = Fixture::new(TestTls::self_signed());
    let faults = RelayFaults { loss_from_member: 100, ..RelayFaults::NONE };
    let relay = UdpRelay::in_front_of(fixture.socket.address(), faults);
    fixture.run_client(async |client: RawClient, _, settings| {
        let handshakes: Vec<_> =
            (0..400).map(|_| client.start_connect(relay.address(), settings, PROTOCOL)).collect();
        fixture.socket.runtime().spawn(async move {
            for connecting in handshakes {
                drop(connecting.await);
            }
        });
        // A client that does receive responses is still accepted.
        let member = RawClient::new().connect_as_member(fixture.socket.address(), settings).await;
        assert!(member.close_reason().is_none());
        drop(client);
    });
}

#[test]
fn unfinished_frames_and_requests_occupy_bounded_memory() {
    let fixture = Fixture::new(TestTls::self_signed());
    fixture.run_client(async |client: RawClient, to, settings| {
        let connection = client.connect_as_member(to, settings).await;
        let mut lane = soon(connection.open_uni()).await.expect("a lane opens");
        // The member buffers all bytes of an incomplete frame.
        let length = u32::try_from(FRAME_BYTES_MAX).expect("the limit fits a u32").to_be_bytes();
        soon(lane.write_all(&[&[2][..], &length].concat())).await.expect("the lane is open");
        let body = vec![0; FRAME_BYTES_MAX - 1];
        soon(lane.write_all(&body)).await.expect("the lane is open");
        // Incomplete requests share a read budget of one frame, so all but the first one wait.
        let mut requests = Vec::new();
        while let Ok(stream) = timeout(QUIET_PERIOD, connection.open_bi()).await {
            let (mut send, recv) = stream.expect("the connection is open");
            soon(send.write_all(&[&[2][..], &length].concat())).await.expect("write works");
            let mut sent = 0;
            // The first request gets the budget, which may take a long time on a busy machine.
            let wait = if requests.is_empty() { WAIT_MAX } else { QUIET_PERIOD };
            while let Ok(Ok(count)) = timeout(wait, send.write(&body[sent..])).await {
                sent += count;
                if sent == body.len() {
                    break;
                }
            }
            requests.push((send, recv, sent));
            if requests.len() == 4 {
                break;
            }
        }
        let complete = requests.iter().filter(|(_, _, sent)| *sent == body.len()).count();
        assert_eq!(complete, 1, "one request holds the whole read budget");
        assert!(requests.iter().all(|(_, _, sent)| *sent == body.len() || *sent <= 5 << 20));
        // The other lanes still work.
        let mut heartbeat_lane = soon(connection.open_uni()).await.expect("a lane opens");
        let heartbeat = [&[1][..], &4_u32.to_be_bytes(), b"beat"].concat();
        soon(heartbeat_lane.write_all(&heartbeat)).await.expect("the lane is open");
        fixture.events.wait_until("the heartbeat arrives", |events| {
            events.frames == [(TWO, Lane::Heartbeat, Bytes::from_static(b"beat"))]
        });
    });
    // Nothing listens at the client's peer URL, so the member could only reach it over the client's
    // own connection, which is now closed.
    harness::until("the peer is disconnected", || fixture.transport.connected(TWO).is_none());
}

#[test]
fn certificates_are_checked_on_both_sides() {
    let ca = Authority::new("ours");
    let other_ca = Authority::new("another");
    let fixture = Fixture::new(TestTls::signed_by(&ca, Subject::here("member")));
    let wrong_address = Subject { hosts: &["192.0.2.7"], ..Subject::here("stolen") };
    let self_signed = TestTls::self_signed();
    for (client_settings, case) in [
        (TestTls::signed_by(&other_ca, Subject::here("member")).settings, "untrusted CA"),
        (self_signed.settings.clone(), "self-signed"),
        (TestTls::signed_by(&ca, wrong_address).settings, "for another address"),
    ] {
        let unverified_settings =
            tls::Settings { trusts_any_server: true, trusted: None, ..client_settings };
        fixture.run_client(async |client: RawClient, to, _| {
            let connecting = client.start_connect(to, &unverified_settings, PROTOCOL);
            // In TLS 1.3, the client completes its handshake before the server has verified the
            // client certificate.
            let Ok(connection) = soon(connecting).await else { return };
            let error = soon(connection.closed()).await;
            assert!(!matches!(error, ConnectionError::TimedOut), "{case}: {error}");
        });
    }
    // A member does not send anything to a peer whose certificate it rejects.
    let impostor = Fixture::new(TestTls::signed_by(&other_ca, Subject::here("member")));
    let address = impostor.socket.address();
    fixture.transport.set_peers(&[
        Peer { id: ONE, urls: vec![] },
        Peer { id: TWO, urls: vec![format!("quic://{address}")] },
    ]);
    fixture.transport.send(TWO, Lane::Append, Bytes::from_static(b"secret"));
    fixture.events.wait_until("the frame is dropped", |events| events.unreachable == [TWO]);
    impostor.events.wait_until("no frame arrives", |events| events.frames.is_empty());
    fixture.assert_still_receives();
}

#[test]
fn connections_in_both_directions_are_closed_when_the_ca_file_drops_their_ca() {
    let ca = Authority::new("ours");
    let fixture = Fixture::new(TestTls::signed_by(&ca, Subject::here("member")));
    let drop_ca = |test_tls: &TestTls| {
        let bundle = test_tls.settings.trusted.as_ref().expect("there is a CA file");
        std::fs::write(bundle, Authority::new("another").certificate()).expect("it is writable");
    };
    let mut socket = ReservedSocket::new();
    let test_tls = TestTls::signed_by(&ca, Subject::here("dialer"));
    let (dialer, _) = socket.start(CLUSTER, TWO, &test_tls.settings, Recorder::new());
    let urls = vec![format!("quic://{}", fixture.socket.address())];
    dialer.set_peers(&[Peer { id: ONE, urls }]);
    eventually(WAIT_MAX, "a connection", || dialer.connected(ONE).ok_or("there is none"));
    drop_ca(&test_tls);
    eventually(WAIT_MAX, "its end", || dialer.connected(ONE).map_or(Ok(()), |_| Err("it is open")));

    fixture.run_client(async |client, to, settings| {
        let connection = client.connect_as_member(to, settings).await;
        drop_ca(&fixture.test_tls);
        assert!(close_reason(&connection).await.contains("no longer trusted"));
    });
}

/// Without the transport's check for TLS 1.3, `quinn` would panic in the first handshake.
#[test]
fn settings_without_tls_13_are_rejected() {
    let protocol = tls::Protocol::of("", "TLS1.2", &[]).expect("the version exists");
    let settings = tls::Settings { protocol, ..TestTls::self_signed().settings };
    let expected = "QUIC needs TLS 1.3, but the TLS settings exclude it";
    let mut socket = ReservedSocket::new();
    let result = socket.try_start(CLUSTER, ONE, &settings, Recorder::new());
    assert_eq!(result.err().expect("the transport does not start").to_string(), expected);
    let port = socket.address().port();
    let result = socket.runtime().block_on(soon(open_tunnel(None, &settings, "127.0.0.1", port)));
    assert_eq!(result.err().expect("the client does not connect").to_string(), expected);
}

#[test]
fn a_tunnel_carries_bytes_in_both_directions() {
    let test_tls = TestTls::self_signed();
    let mut socket = ReservedSocket::new();
    let (_transport, mut tunnels) = socket.start(CLUSTER, ONE, &test_tls.settings, Recorder::new());
    socket.runtime().block_on(soon(async {
        let port = socket.address().port();
        let tunnel_client = open_tunnel(None, &test_tls.settings, "127.0.0.1", port).await;
        let mut tunnel_client = tunnel_client.expect("the member accepts the connection");
        tunnel_client.write_all(b"request").await.expect("the stream is open");
        let mut tunnel = tunnels.recv().await.expect("the tunnel arrives");
        let mut request = [0; 7];
        tunnel.read_exact(&mut request).await.expect("the request arrives");
        assert_eq!(&request, b"request");
        tunnel.write_all(b"answer").await.expect("the stream is open");
        tunnel.shutdown().await.expect("the stream is open");
        let mut response = Vec::new();
        tunnel_client.read_to_end(&mut response).await.expect("the response arrives");
        assert_eq!(response, b"answer");
    }));
}
