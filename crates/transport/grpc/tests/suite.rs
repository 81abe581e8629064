//! Runs the contract's suite over loopback, with and without TLS and upgrades, and ends a peer in
//! steps.

use std::collections::BTreeMap;
use std::io::{Read, Write, read_to_string};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use bytes::Bytes;
use harness::{free_address, until};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use links::suite::{Timeouts, Waiting};
use tempfile::TempDir;
use tls::Acceptor;
use tls::authority::{Authority, Subject};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use transport::suite::{self, Recorder, World};
use transport::{Lane, Peer, Sink, Transport};
use transport_grpc::Grpc;
use units::{ClusterId, NodeId};

/// Members on loopback ports. Each has a runtime of its own, so that a blocked member does not
/// block the others.
#[derive(Default)]
struct Loopback {
    places: BTreeMap<NodeId, ReservedPort>,
    security: Option<Security>,
    timeouts: Timeouts,
    upgrades: Upgrades,
}

/// Whether the HTTP server of a member passes upgrades on.
#[derive(Clone, Copy, Default)]
enum Upgrades {
    #[default]
    Served,
    Ignored,
}

/// A certificate that all members present, and that they require from each other.
struct Security {
    settings: tls::Settings,
    _directory: TempDir,
}

impl Security {
    fn new() -> Self {
        let directory = TempDir::new().expect("a folder can be created");
        let mut settings =
            Authority::new("an authority").settings(directory.path(), Subject::here("member"));
        settings.checks_addresses = true;
        Self { settings, _directory: directory }
    }
}

struct ReservedPort {
    /// Stays open while the member is stopped, so that no other process gets the port.
    listener: TcpListener,
    runtime: Option<Runtime>,
    /// Each connection has a weak reference until it is closed or upgraded.
    http_connections: Arc<()>,
}

impl Loopback {
    fn secured(upgrades: Upgrades) -> Self {
        let security = Some(Security::new());
        Self { places: BTreeMap::new(), security, timeouts: Timeouts::Endless, upgrades }
    }

    fn place(&mut self, id: NodeId) -> &mut ReservedPort {
        self.places.entry(id).or_insert_with(|| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
            listener.set_nonblocking(true).expect("a listener can be made nonblocking");
            ReservedPort { listener, runtime: None, http_connections: Arc::default() }
        })
    }
}

impl World for Loopback {
    fn peer(&mut self, id: NodeId) -> Peer {
        let address = self.place(id).listener.local_addr().expect("a bound listener has one");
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
            Upgrades::Served => &[b"h2", b"http/1.1"],
            Upgrades::Ignored => &[b"h2"],
        };
        let acceptor = security.as_ref().map(|settings| Acceptor::new(settings, protocols));
        let options = self.timeouts.options(cluster, id, urls);
        let security = security.unwrap_or_default();
        let sink = Arc::new(Waiting(sink));
        let transport = Grpc::new(options, &security, runtime.handle().clone(), sink);
        let place = self.place(id);
        let listener = place.listener.try_clone().expect("a listener can be cloned");
        let connections = Arc::clone(&place.http_connections);
        runtime.spawn(serve(listener, acceptor, upgrades, transport.router(), connections));
        place.runtime = Some(runtime);
        Arc::new(transport)
    }

    fn stop(&mut self, id: NodeId) {
        if let Some(runtime) = self.place(id).runtime.take() {
            runtime.shutdown_background();
        }
    }

    fn shorten_timeouts(&mut self) {
        self.timeouts = Timeouts::Short;
    }
}

impl Drop for Loopback {
    fn drop(&mut self) {
        let places = std::mem::take(&mut self.places).into_values();
        places.filter_map(|place| place.runtime).for_each(Runtime::shutdown_background);
    }
}

async fn serve(
    listener: TcpListener,
    acceptor: Option<Acceptor>,
    upgrades: Upgrades,
    router: axum::Router,
    connections: Arc<()>,
) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("within a runtime");
    while let Ok((stream, from)) = listener.accept().await {
        let service = TowerToHyperService::new(router.clone());
        let acceptor = acceptor.clone();
        let counted = Arc::downgrade(&connections);
        tokio::spawn(async move {
            let _counted = counted;
            let builder = auto::Builder::new(TokioExecutor::new());
            let stream: Box<dyn tls::Stream> = match acceptor {
                None => Box::new(stream),
                Some(acceptor) => Box::new(acceptor.accept(stream, Some(from.ip())).await.ok()?),
            };
            let stream = TokioIo::new(stream);
            match upgrades {
                Upgrades::Served => {
                    builder.serve_connection_with_upgrades(stream, service).await.ok()
                }
                Upgrades::Ignored => builder.serve_connection(stream, service).await.ok(),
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
    suite::run(&mut || Box::new(Loopback::secured(Upgrades::Served)));
}

#[test]
fn passes_the_suite_without_upgrades() {
    suite::run(&mut || {
        let mut world = Loopback::default();
        world.upgrades = Upgrades::Ignored;
        Box::new(world)
    });
}

#[test]
fn passes_the_suite_over_tls_with_only_http2() {
    suite::run(&mut || Box::new(Loopback::secured(Upgrades::Ignored)));
}

#[test]
fn lanes_leave_grpc_and_their_frames_stay_in_order() {
    const IN_FLIGHT: usize = 1_000;
    for mut world in [Loopback::default(), Loopback::secured(Upgrades::Served)] {
        let (heard, peers) = (Recorder::new(), [world.peer(OWN), world.peer(PEER)]);
        let own = world.start(ClusterId(0xc1), OWN, Recorder::new());
        let _peer = world.start(ClusterId(0xc1), PEER, heard.clone());
        own.set_peers(&peers);
        let (connections, mut sent) = (Arc::clone(&world.place(PEER).http_connections), Vec::new());
        until("only the connection for requests and reverse frames speaks HTTP", || {
            for number in sent.len()..sent.len() + 5 * IN_FLIGHT {
                let frame = Bytes::from(format!("{number:200}"));
                own.send(PEER, Lane::Append, frame.clone());
                sent.push((OWN, Lane::Append, frame));
                heard.wait_until("frames arrive", |heard| heard.frames.len() + IN_FLIGHT > number);
            }
            Arc::weak_count(&connections) == 1
        });
        heard.wait_until("all frames have arrived in order", |heard| heard.frames == sent);
    }
}

#[test]
fn only_a_member_of_the_cluster_gets_an_upgrade() {
    let address = free_address();
    let own = TwoSided::start(OWN, &address);
    own.grpc.set_peers(&[Peer { id: PEER, urls: Vec::new() }]);
    own.grpc.set_removed(&[NodeId(3)]);
    for (version, cluster, from, code) in
        [(1, "c1", 2, "101"), (2, "c1", 2, "400"), (1, "c2", 2, "412"), (1, "c1", 3, "412")]
    {
        let request = format!(
            "GET /etcdd/frames HTTP/1.1\r\nConnection: upgrade\r\n\
             Upgrade: etcdd-frames/{version}\r\netcdd-lane: append\r\n\
             x-etcd-cluster-id: {cluster}\r\nx-server-from: {from}\r\nx-raft-to: 1\r\n\r\n"
        );
        let mut stream = TcpStream::connect(&address).expect("it listens");
        stream.write_all(request.as_bytes()).expect("it is open");
        let status = read_to_string(stream.take(12)).expect("it answers");
        assert_eq!(status, format!("HTTP/1.1 {code}"), "{request}");
    }
}

/// A member whose incoming and outgoing connections can be closed separately.
struct TwoSided {
    grpc: Grpc,
    heard: Arc<Recorder>,
    /// Owns the listener.
    accepting: JoinHandle<()>,
    incoming: Option<Runtime>,
    outgoing: Option<Runtime>,
}

impl TwoSided {
    fn start(id: NodeId, address: &str) -> Self {
        let runtime = || {
            let built = Builder::new_multi_thread().worker_threads(1).enable_all().build();
            built.expect("a runtime can be built")
        };
        let (incoming, outgoing, heard) = (runtime(), runtime(), Recorder::new());
        let options = Timeouts::Endless.options(ClusterId(0xc1), id, Vec::new());
        let security = tls::Settings::default();
        let grpc = Grpc::new(options, &security, outgoing.handle().clone(), heard.clone());
        let listener = TcpListener::bind(address).expect("the port is free");
        listener.set_nonblocking(true).expect("a listener can be made nonblocking");
        let accepting =
            incoming.spawn(serve(listener, None, Upgrades::Served, grpc.router(), Arc::default()));
        Self { grpc, heard, accepting, incoming: Some(incoming), outgoing: Some(outgoing) }
    }
}

const OWN: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

/// Two members that are connected in both directions.
fn two_sided_pair() -> (TwoSided, TwoSided) {
    let (here, there) = (free_address(), free_address());
    let (own, peer) = (TwoSided::start(OWN, &here), TwoSided::start(PEER, &there));
    own.grpc.set_peers(&[Peer { id: PEER, urls: vec![format!("http://{there}")] }]);
    peer.grpc.set_peers(&[Peer { id: OWN, urls: vec![format!("http://{here}")] }]);
    until("both are connected", || {
        own.grpc.connected(PEER).is_some() && peer.grpc.connected(OWN).is_some()
    });
    (own, peer)
}

#[test]
fn a_peer_that_refuses_connections_is_down_when_its_own_have_closed() {
    let (own, mut peer) = two_sided_pair();
    drop(peer.incoming.take());
    until("the peer is disconnected", || own.grpc.connected(PEER).is_none());
    peer.grpc.send(OWN, Lane::Heartbeat, "alive".into());
    own.heard.wait_until("the frame arrives", |heard| !heard.frames.is_empty());
    assert!(own.heard.peers_down().is_empty());
    drop(peer.outgoing.take());
    until("the peer is down", || own.heard.peers_down() == [PEER]);
}

#[test]
fn a_peer_that_has_closed_its_connections_is_down_when_it_stops_listening() {
    let (own, mut peer) = two_sided_pair();
    drop(peer.outgoing.take());
    own.grpc.send(PEER, Lane::Heartbeat, "alive".into());
    peer.heard.wait_until("the frame arrives", |heard| !heard.frames.is_empty());
    assert!(own.heard.peers_down().is_empty());
    // The listener closes before the connections, so that the first probe is refused.
    peer.accepting.abort();
    until("the listener is closed", || peer.accepting.is_finished());
    drop(peer.incoming.take());
    until("the peer is down", || own.heard.peers_down() == [PEER]);
}
