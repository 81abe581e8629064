//! Clients that violate the protocol, that are not members, or that have the wrong certificate.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use harness::{PATIENCE, soon};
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

use crate::member::{FRAME_BYTES_MAX, ReservedSocket, Security};
use crate::network::{Faults, Network};

const CLUSTER: ClusterId = ClusterId(0xc1);
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// How long to wait for something that must not happen.
const WATCHED: Duration = Duration::from_millis(300);

/// A client that knows the protocol of members.
struct Stranger(Endpoint);

impl Stranger {
    fn new() -> Self {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a loopback port is free");
        let config = EndpointConfig::default();
        let endpoint = Endpoint::new(config, None, socket, Arc::new(TokioRuntime));
        Self(endpoint.expect("within a runtime"))
    }

    fn connecting(
        &self,
        to: SocketAddr,
        settings: &tls::Settings,
        protocol: &[u8],
    ) -> quinn::Connecting {
        let secured = Connector::new(settings, &[protocol]).config().expect("files are there");
        let secured = QuicClientConfig::try_from(secured).expect("TLS 1.3 is enabled");
        let config = ClientConfig::new(Arc::new(secured));
        self.0.connect_with(config, to, "127.0.0.1").expect("the address and the name are valid")
    }

    async fn connect(&self, to: SocketAddr, settings: &tls::Settings) -> Connection {
        let connecting = self.connecting(to, settings, PROTOCOL);
        soon(connecting).await.expect("the handshake succeeds")
    }

    /// Connects as a member that is accepted.
    async fn join(&self, to: SocketAddr, settings: &tls::Settings) -> Connection {
        let connection = self.connect(to, settings).await;
        let (mut send, mut recv) = soon(connection.open_bi()).await.expect("it may open a stream");
        soon(send.write_all(&introduction())).await.expect("the introduction is read");
        let mut welcome = [0; 12];
        soon(recv.read_exact(&mut welcome)).await.expect("the introduction is accepted");
        connection
    }
}

/// The introduction of the second member to the first.
fn introduction() -> Bytes {
    let mut record = BytesMut::new();
    for number in [CLUSTER.0, TWO.0, ONE.0, 1] {
        record.put_u64(number);
    }
    record.put_slice(b"quic://127.0.0.1:1");
    let mut said = BytesMut::from(&[1][..]);
    said.put_u32(u32::try_from(record.len()).expect("it is short"));
    said.put_slice(&record);
    said.freeze()
}

struct World {
    place: ReservedSocket,
    security: Security,
    heard: Arc<Recorder>,
    one: Quic,
}

impl World {
    fn new(security: Security) -> Self {
        let (mut place, heard) = (ReservedSocket::new(), Recorder::new());
        let (one, _) = place.start(CLUSTER, ONE, &security.settings, heard.clone());
        one.set_peers(&[Peer { id: TWO, urls: vec!["quic://127.0.0.1:1".to_owned()] }]);
        Self { place, security, heard, one }
    }

    /// Runs a client against the member.
    fn suffers<T>(&self, deed: impl AsyncFnOnce(Stranger, SocketAddr, &tls::Settings) -> T) -> T {
        let to = self.place.address();
        self.place
            .runtime()
            .block_on(async { deed(Stranger::new(), to, &self.security.settings).await })
    }

    /// Checks that the member still receives frames of another member.
    fn still_hears(&self) {
        self.suffers(async |stranger, to, settings| {
            let connection = stranger.join(to, settings).await;
            let mut lane = soon(connection.open_uni()).await.expect("it may open lanes");
            let frame = [&[2][..], &5_u32.to_be_bytes(), b"hello"].concat();
            soon(lane.write_all(&frame)).await.expect("the lane is open");
            self.heard.wait_until("the frame arrives", |heard| {
                heard.frames.contains(&(TWO, Lane::Append, Bytes::from_static(b"hello")))
            });
        });
    }
}

async fn closed(connection: &Connection) -> String {
    match soon(connection.closed()).await {
        ConnectionError::ApplicationClosed(close) => {
            String::from_utf8_lossy(&close.reason).into_owned()
        }
        other => panic!("{other}"),
    }
}

#[test]
fn nonsense_ends_the_connection_and_nothing_else() {
    let world = World::new(Security::self_made());
    let bi = |said: &'static [u8], joins: bool| {
        world.suffers(async |stranger: Stranger, to, settings| {
            let connection = match joins {
                true => stranger.join(to, settings).await,
                false => stranger.connect(to, settings).await,
            };
            let (mut send, _recv) = soon(connection.open_bi()).await.expect("it may open a stream");
            soon(send.write_all(said)).await.expect("the stream is open");
            send.finish().expect("the stream is open");
            closed(&connection).await
        })
    };
    assert_eq!(bi(&[9], false), "a stream has an unknown kind");
    assert_eq!(bi(&[2], false), "a stream has an unknown kind");
    assert_eq!(bi(&[1, 255, 255, 255, 255], false), "a record is too long");
    assert_eq!(bi(&[1, 0, 0, 0, 3, 1, 2, 3], false), "a record is too short");
    assert_eq!(bi(&[1, 0, 0], false), "a stream ended too early");
    assert_eq!(bi(&[7], true), "a stream has an unknown kind");
    assert_eq!(bi(&[2, 255, 0, 0, 0], true), "a record is too long");
    let uni = |said: &'static [u8], count: usize| {
        world.suffers(async |stranger: Stranger, to, settings| {
            let connection = stranger.join(to, settings).await;
            let mut lanes = Vec::new();
            for _ in 0..count {
                let mut lane = soon(connection.open_uni()).await.expect("it may open lanes");
                // The member may have closed the connection because of the first lane.
                drop(soon(lane.write_all(said)).await);
                lanes.push(lane);
            }
            closed(&connection).await
        })
    };
    assert_eq!(uni(&[1], 2), "a lane was opened twice");
    assert_eq!(uni(&[4], 1), "unknown lane");
    assert_eq!(uni(&[2, 0, 128, 0, 1], 1), "a record is too long");
    world.still_hears();
}

#[test]
fn before_its_introduction_a_client_may_open_one_stream_and_send_little() {
    let world = World::new(Security::self_made());
    world.suffers(async |stranger: Stranger, to, settings| {
        let other = stranger.connecting(to, settings, b"etcdd-peer/2");
        let error = soon(other).await.expect_err("its protocol has another version");
        assert!(error.to_string().contains("known protocol"), "{error}");
        let connection = stranger.connect(to, settings).await;
        timeout(WATCHED, connection.open_uni()).await.expect_err("no lane without introduction");
        let (mut send, _recv) = soon(connection.open_bi()).await.expect("one stream");
        timeout(WATCHED, connection.open_bi()).await.expect_err("and no second one");
        // The first byte begins an introduction, and the next ones announce one that is too long.
        let endless = vec![1; 1 << 20];
        timeout(WATCHED, send.write_all(&endless)).await.ok();
        drop(closed(&connection).await);
    });
    world.still_hears();
}

#[test]
fn a_client_that_does_not_introduce_itself_is_disconnected() {
    let world = World::new(Security::self_made());
    world.suffers(async |stranger: Stranger, to, settings| {
        let connection = stranger.connect(to, settings).await;
        assert_eq!(closed(&connection).await, "the client did not introduce itself in time");
    });
}

/// The clients of these handshakes never receive an answer, as if their addresses were forged.
#[test]
fn handshakes_that_never_end_do_not_keep_others_out() {
    let world = World::new(Security::self_made());
    let faults = Faults { lost_back: 100, ..Faults::NONE };
    let network = Network::before(world.place.address(), faults);
    world.suffers(async |stranger: Stranger, _, settings| {
        let begun: Vec<_> =
            (0..400).map(|_| stranger.connecting(network.address(), settings, PROTOCOL)).collect();
        world.place.runtime().spawn(async move {
            for connecting in begun {
                drop(connecting.await);
            }
        });
        // A client that receives answers is accepted.
        let member = Stranger::new().join(world.place.address(), settings).await;
        assert!(member.close_reason().is_none());
        drop(stranger);
    });
}

#[test]
fn unfinished_frames_and_requests_occupy_bounded_memory() {
    let world = World::new(Security::self_made());
    world.suffers(async |stranger: Stranger, to, settings| {
        let connection = stranger.join(to, settings).await;
        let mut lane = soon(connection.open_uni()).await.expect("it may open lanes");
        // The member holds all bytes of a frame that does not end.
        let length = u32::try_from(FRAME_BYTES_MAX).expect("it fits 32 bits").to_be_bytes();
        soon(lane.write_all(&[&[2][..], &length].concat())).await.expect("the lane is open");
        let part = vec![0; FRAME_BYTES_MAX - 1];
        soon(lane.write_all(&part)).await.expect("the lane is open");
        // Requests that do not end share room for one frame, so all but the first one wait.
        let mut waiting = Vec::new();
        while let Ok(stream) = timeout(WATCHED, connection.open_bi()).await {
            let (mut send, recv) = stream.expect("the connection is open");
            soon(send.write_all(&[&[2][..], &length].concat())).await.expect("it is open");
            let mut taken = 0;
            // The first request gets the room. On a busy machine that may take long.
            let patience = if waiting.is_empty() { PATIENCE } else { WATCHED };
            while let Ok(Ok(count)) = timeout(patience, send.write(&part[taken..])).await {
                taken += count;
                if taken == part.len() {
                    break;
                }
            }
            waiting.push((send, recv, taken));
            if waiting.len() == 4 {
                break;
            }
        }
        let whole = waiting.iter().filter(|(_, _, taken)| *taken == part.len()).count();
        assert_eq!(whole, 1, "one request has all the room");
        assert!(waiting.iter().all(|(_, _, taken)| *taken == part.len() || *taken <= 5 << 20));
        // The other lanes still work.
        let mut beats = soon(connection.open_uni()).await.expect("it may open lanes");
        let beat = [&[1][..], &4_u32.to_be_bytes(), b"beat"].concat();
        soon(beats.write_all(&beat)).await.expect("the lane is open");
        world.heard.wait_until("the heartbeat arrives", |heard| {
            heard.frames == [(TWO, Lane::Heartbeat, Bytes::from_static(b"beat"))]
        });
    });
    // No member listens at the client's URL, so its own connection was the only link.
    harness::until("the link ends", || world.one.connected(TWO).is_none());
}

#[test]
fn certificates_are_checked_on_both_sides() {
    let (authority, other) = (Authority::new("ours"), Authority::new("another"));
    let world = World::new(Security::certified(&authority, Subject::here("member")));
    let elsewhere = Subject { hosts: &["192.0.2.7"], ..Subject::here("stolen") };
    let unsigned = Security::self_made();
    for (shown, why) in [
        (Security::certified(&other, Subject::here("member")).settings, "untrusted authority"),
        (unsigned.settings.clone(), "self-signed"),
        (Security::certified(&authority, elsewhere).settings, "for another address"),
    ] {
        let trusting = tls::Settings { trusts_any_server: true, trusted: None, ..shown };
        world.suffers(async |stranger: Stranger, to, _| {
            let connecting = stranger.connecting(to, &trusting, PROTOCOL);
            // With TLS 1.3 the handshake is complete for the client before the server has verified
            // the client's certificate.
            let Ok(connection) = soon(connecting).await else { return };
            let error = soon(connection.closed()).await;
            assert!(!matches!(error, ConnectionError::TimedOut), "{why}: {error}");
        });
    }
    // A member does not send anything to a peer whose certificate it rejects.
    let false_member = World::new(Security::certified(&other, Subject::here("member")));
    let place = false_member.place.address();
    world.one.set_peers(&[
        Peer { id: ONE, urls: vec![] },
        Peer { id: TWO, urls: vec![format!("quic://{place}")] },
    ]);
    world.one.send(TWO, Lane::Append, Bytes::from_static(b"secret"));
    world.heard.wait_until("the frame is dropped", |heard| heard.unreachable == [TWO]);
    false_member.heard.wait_until("no frame arrives", |heard| heard.frames.is_empty());
    world.still_hears();
}

/// Without this check, `quinn` panics in the first handshake.
#[test]
fn settings_without_tls_13_are_rejected() {
    let protocol = tls::Protocol::of("", "TLS1.2", &[]).expect("the version exists");
    let settings = tls::Settings { protocol, ..Security::self_made().settings };
    let words = "QUIC needs TLS 1.3, but the TLS settings exclude it";
    let mut place = ReservedSocket::new();
    let refused = place.try_start(CLUSTER, ONE, &settings, Recorder::new());
    assert_eq!(refused.err().expect("the transport does not start").to_string(), words);
    let port = place.address().port();
    let refused = place.runtime().block_on(soon(open_tunnel(None, &settings, "127.0.0.1", port)));
    assert_eq!(refused.err().expect("the client does not connect").to_string(), words);
}

#[test]
fn a_tunnel_is_a_stream_to_the_server_of_tunnels() {
    let security = Security::self_made();
    let mut place = ReservedSocket::new();
    let (_one, mut tunnels) = place.start(CLUSTER, ONE, &security.settings, Recorder::new());
    place.runtime().block_on(soon(async {
        let port = place.address().port();
        let client = open_tunnel(None, &security.settings, "127.0.0.1", port).await;
        let mut client = client.expect("the member accepts the connection");
        client.write_all(b"request").await.expect("the stream is open");
        let mut tunnel = tunnels.recv().await.expect("the tunnel arrives");
        let mut request = [0; 7];
        tunnel.read_exact(&mut request).await.expect("the request arrives");
        assert_eq!(&request, b"request");
        tunnel.write_all(b"answer").await.expect("the stream is open");
        tunnel.shutdown().await.expect("the stream is open");
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.expect("the answer arrives");
        assert_eq!(answer, b"answer");
    }));
}
