//! Runs the transport conformance suite over loopback, with and without TLS and HTTP upgrades. Also
//! tests upgrades, and the detection of a peer that shuts down step by step.

use std::collections::BTreeMap;
use std::io::{Read, Write, read_to_string};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use bytes::Bytes;
use harness::{free_address, until};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use links::suite::{BlockingSink, Timeouts};
use tempfile::TempDir;
use tls::Acceptor;
use tls::authority::{Authority, Subject};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use transport::suite::{self, Recorder, World};
use transport::{Lane, Peer, Sink, Transport};
use transport_grpc::Grpc;
use units::{ClusterId, NodeId};

/// Members on loopback ports. Each has its own runtime, so that a blocked member does not block the
/// others.
#[derive(Default)]
struct Loopback {
    ports: BTreeMap<NodeId, ReservedPort>,
    security: Option<SharedCertificate>,
    timeouts: Timeouts,
    upgrades: UpgradeSupport,
}

/// Whether a member's HTTP server supports upgrades.
#[derive(Clone, Copy, Default)]
enum UpgradeSupport {
    #[default]
    Served,
    Ignored,
}

/// A certificate that all members present, and require from each other.
struct SharedCertificate {
    settings: tls::Settings,
    _directory: TempDir,
}

impl SharedCertificate {
    fn new() -> Self {
        let directory = TempDir::new().expect("a directory can be created");
        let mut settings =
            Authority::new("test CA").settings(directory.path(), Subject::here("member"));
        settings.checks_addresses = true;
        Self { settings, _directory: directory }
    }
}

struct ReservedPort {
    /// Stays open while the member is stopped, so that no other process gets the port.
    listener: TcpListener,
    runtime: Option<Runtime>,
    /// Each connection holds a weak reference until it is closed or upgraded, so the weak count is
    /// the number of HTTP connections.
    http_connections: Arc<()>,
}

impl Loopback {
    fn with_tls(upgrades: UpgradeSupport) -> Self {
        let security = Some(SharedCertificate::new());
        Self { ports: BTreeMap::new(), security, timeouts: Timeouts::Unlimited, upgrades }
    }

    fn port(&mut self, id: NodeId) -> &mut ReservedPort {
        self.ports.entry(id).or_insert_with(|| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
            listener.set_nonblocking(true).expect("a listener can be made nonblocking");
            ReservedPort { listener, runtime: None, http_connections: Arc::default() }
        })
    }
}

impl World for Loopback {
    fn peer(&mut self, id: NodeId) -> Peer {
        let address = self.port(id).listener.local_addr().expect("the listener is bound");
        let scheme = if self.security.is_some() { "https" } else { "http" };
        Peer { id, urls: vec![format!("{scheme}://{address}")] }
    }

    fn start(&mut self, cluster: ClusterId, id: NodeId, sink: Arc<dyn Sink>) -> Arc<dyn Transport> {
        let urls = self.peer(id).urls;
        let runtime = Builder::new_multi_thread()
            .worker_threads(4)
            .enable_all()
            .build()
            .expect("a runtime can be built");
        let security = self.security.as_ref().map(|security| security.settings.clone());
        let upgrades = self.upgrades;
        let protocols: &[&[u8]] = match upgrades {
            UpgradeSupport::Served => &[b"h2", b"http/1.1"],
            UpgradeSupport::Ignored => &[b"h2"],
        };
        let acceptor = security.as_ref().map(|settings| Acceptor::new(settings, protocols));
        let options = self.timeouts.options(cluster, id, urls);
        let security = security.unwrap_or_default();
        let sink = Arc::new(BlockingSink(sink));
        let transport = Grpc::new(options, &security, runtime.handle().clone(), sink);
        let port = self.port(id);
        let listener = port.listener.try_clone().expect("a listener can be cloned");
        let connections = Arc::clone(&port.http_connections);
        runtime.spawn(serve(listener, acceptor, upgrades, transport.router(), connections));
        port.runtime = Some(runtime);
        Arc::new(transport)
    }

    fn stop(&mut self, id: NodeId) {
        if let Some(runtime) = self.port(id).runtime.take() {
            runtime.shutdown_background();
        }
    }

    fn shorten_timeouts(&mut self) {
        self.timeouts = Timeouts::Short;
    }
}

impl Drop for Loopback {
    fn drop(&mut self) {
        let ports = std::mem::take(&mut self.ports).into_values();
        ports.filter_map(|port| port.runtime).for_each(Runtime::shutdown_background);
    }
}

async fn serve(
    listener: TcpListener,
    acceptor: Option<Acceptor>,
    upgrades: UpgradeSupport,
    router: axum::Router,
    connections: Arc<()>,
) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("within a runtime");
    while let Ok((stream, from)) = listener.accept().await {
        let service = TowerToHyperService::new(router.clone());
        let acceptor = acceptor.clone();
        let connection_guard = Arc::downgrade(&connections);
        tokio::spawn(async move {
            let _connection_guard = connection_guard;
            let builder = auto::Builder::new(TokioExecutor::new());
            let stream: Box<dyn tls::Stream> = match acceptor {
                None => Box::new(stream),
                Some(acceptor) => Box::new(acceptor.accept(stream, Some(from.ip())).await.ok()?),
            };
            let stream = TokioIo::new(stream);
            match upgrades {
                UpgradeSupport::Served => {
                    builder.serve_connection_with_upgrades(stream, service).await.ok()
                }
                UpgradeSupport::Ignored => builder.serve_connection(stream, service).await.ok(),
            }
        });
    }
}

#[test]
fn passes_the_suite() {
    suite::run(&mut || Box::new(Loopback::default()));
}

#[test]
fn passes_the_suite_over_tls() {
    suite::run(&mut || Box::new(Loopback::with_tls(UpgradeSupport::Served)));
}

#[test]
fn passes_the_suite_without_upgrades() {
    suite::run(&mut || {
        let mut world = Loopback::default();
        world.upgrades = UpgradeSupport::Ignored;
        Box::new(world)
    });
}

#[test]
fn passes_the_suite_over_tls_with_only_http2() {
    suite::run(&mut || Box::new(Loopback::with_tls(UpgradeSupport::Ignored)));
}

#[test]
fn frames_stay_in_order_when_lanes_move_to_upgraded_connections() {
    const IN_FLIGHT: usize = 1_000;
    for mut world in [Loopback::default(), Loopback::with_tls(UpgradeSupport::Served)] {
        let events = Recorder::new();
        let peers = [world.peer(LOCAL), world.peer(PEER)];
        let local = world.start(ClusterId(0xc1), LOCAL, Recorder::new());
        let _peer = world.start(ClusterId(0xc1), PEER, events.clone());
        local.set_peers(&peers);
        let connections = Arc::clone(&world.port(PEER).http_connections);
        let mut sent = Vec::new();
        until("all lanes are upgraded, so only the RPC connection uses HTTP", || {
            for number in sent.len()..sent.len() + 5 * IN_FLIGHT {
                let frame = Bytes::from(format!("{number:200}"));
                local.send(PEER, Lane::Append, frame.clone());
                sent.push((LOCAL, Lane::Append, frame));
                events
                    .wait_until("frames arrive", |events| events.frames.len() + IN_FLIGHT > number);
            }
            Arc::weak_count(&connections) == 1
        });
        events.wait_until("all frames have arrived in order", |events| events.frames == sent);
    }
}

#[test]
fn only_a_member_of_the_cluster_gets_an_upgrade() {
    let address = free_address();
    let local = SplitMember::start(LOCAL, &address);
    local.grpc.set_peers(&[Peer { id: PEER, urls: Vec::new() }]);
    local.grpc.set_removed(&[NodeId(3)]);
    for (version, cluster, from, code) in
        [(1, "c1", 2, "101"), (2, "c1", 2, "400"), (1, "c2", 2, "412"), (1, "c1", 3, "412")]
    {
        let request = format!(
            "GET /etcdd/frames HTTP/1.1\r\nConnection: upgrade\r\n\
             Upgrade: etcdd-frames/{version}\r\netcdd-lane: append\r\n\
             x-etcd-cluster-id: {cluster}\r\nx-server-from: {from}\r\nx-raft-to: 1\r\n\r\n"
        );
        let mut stream = TcpStream::connect(&address).expect("the member is listening");
        stream.write_all(request.as_bytes()).expect("the connection is open");
        let status = read_to_string(stream.take(12)).expect("the member responds");
        assert_eq!(status, format!("HTTP/1.1 {code}"), "{request}");
    }
}

/// A member whose incoming and outgoing connections can be closed separately.
struct SplitMember {
    grpc: Grpc,
    events: Arc<Recorder>,
    /// Owns the listener.
    accept_task: JoinHandle<()>,
    incoming: Option<Runtime>,
    outgoing: Option<Runtime>,
}

impl SplitMember {
    fn start(id: NodeId, address: &str) -> Self {
        let runtime = || {
            let runtime_result = Builder::new_multi_thread().worker_threads(1).enable_all().build();
            runtime_result.expect("a runtime can be built")
        };
        let incoming = runtime();
        let outgoing = runtime();
        let events = Recorder::new();
        let options = Timeouts::Unlimited.options(ClusterId(0xc1), id, Vec::new());
        let security = tls::Settings::default();
        let grpc = Grpc::new(options, &security, outgoing.handle().clone(), events.clone());
        let listener = TcpListener::bind(address).expect("the port is free");
        listener.set_nonblocking(true).expect("a listener can be made nonblocking");
        let accept_task = incoming.spawn(serve(
            listener,
            None,
            UpgradeSupport::Served,
            grpc.router(),
            Arc::default(),
        ));
        Self { grpc, events, accept_task, incoming: Some(incoming), outgoing: Some(outgoing) }
    }
}

const LOCAL: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

/// Starts two members, and waits until they are connected in both directions.
fn connected_pair() -> (SplitMember, SplitMember) {
    let local_address = free_address();
    let peer_address = free_address();
    let local = SplitMember::start(LOCAL, &local_address);
    let peer = SplitMember::start(PEER, &peer_address);
    local.grpc.set_peers(&[Peer { id: PEER, urls: vec![format!("http://{peer_address}")] }]);
    peer.grpc.set_peers(&[Peer { id: LOCAL, urls: vec![format!("http://{local_address}")] }]);
    until("both are connected", || {
        local.grpc.connected(PEER).is_some() && peer.grpc.connected(LOCAL).is_some()
    });
    (local, peer)
}

#[test]
fn a_peer_that_refuses_connections_is_down_once_its_outgoing_connections_close() {
    let (local, mut peer) = connected_pair();
    drop(peer.incoming.take());
    until("the peer is disconnected", || local.grpc.connected(PEER).is_none());
    peer.grpc.send(LOCAL, Lane::Heartbeat, "alive".into());
    local.events.wait_until("the frame arrives", |events| !events.frames.is_empty());
    assert!(local.events.peers_down().is_empty());
    drop(peer.outgoing.take());
    until("the peer is down", || local.events.peers_down() == [PEER]);
}

#[test]
fn a_peer_that_has_closed_its_connections_is_down_when_it_stops_listening() {
    let (local, mut peer) = connected_pair();
    drop(peer.outgoing.take());
    local.grpc.send(PEER, Lane::Heartbeat, "alive".into());
    peer.events.wait_until("the frame arrives", |events| !events.frames.is_empty());
    assert!(local.events.peers_down().is_empty());
    // The listener closes before the connections, so that the first probe is refused.
    peer.accept_task.abort();
    until("the listener is closed", || peer.accept_task.is_finished());
    drop(peer.incoming.take());
    until("the peer is down", || local.events.peers_down() == [PEER]);
}
