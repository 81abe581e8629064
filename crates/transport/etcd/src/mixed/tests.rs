//! Tests that `MixedTransport` chooses the right protocol for each peer. An in-memory network
//! stands in for etcdd's native transport, and an HTTP server responds to the probes.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::routing::get;
use bytes::Bytes;
use harness::{free_address, until};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use links::suite::Timeouts;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use transport::memory::{Memory, Network};
use transport::suite::Recorder;
use transport::{
    CallError, CallTicket, ETCD_SNAPSHOT, Lane, MixedStatus, Peer, PeerProgram, Sink, Source,
    Transport, UnreadableSnapshot,
};
use units::{ClusterId, NodeId};

use super::MixedTransport;
use super::filter::{FilteringSink, TransportKind};

const CLUSTER: ClusterId = ClusterId(0xc1);
const LOCAL: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
const UNLISTED: NodeId = NodeId(3);

struct EmptySource;

impl Source for EmptySource {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        Ok(None)
    }
}

/// A member under test, and a peer with an in-memory transport and replaceable HTTP endpoints.
struct Fixture {
    local: MixedTransport,
    events: Arc<Recorder>,
    peer: Memory,
    peer_events: Arc<Recorder>,
    endpoints: Arc<Mutex<Router>>,
    connections: Arc<AtomicUsize>,
    network: Network,
    runtime: Runtime,
}

impl Fixture {
    fn new(status: MixedStatus, endpoints: impl FnOnce(&Runtime) -> Router) -> Self {
        let runtime = Runtime::new().expect("threads can be started");
        let network = Network::default();
        let address = free_address();
        let endpoints = Arc::new(Mutex::new(endpoints(&runtime)));
        let connections = Arc::new(AtomicUsize::new(0));
        let listener = runtime.block_on(TcpListener::bind(&address)).expect("the port is free");
        runtime.spawn(serve(listener, Arc::clone(&endpoints), Arc::clone(&connections)));
        let events = Recorder::new();
        let peer_events = Recorder::new();
        let local = new_transport(LOCAL, &network, &runtime, Arc::clone(&events));
        let peer = network.join(CLUSTER, PEER, Arc::clone(&peer_events) as _);
        peer.set_peers(&[Peer { id: LOCAL, urls: Vec::new() }]);
        local.set_mixed_status(status);
        local.set_peers(&[Peer { id: PEER, urls: vec![format!("http://{address}")] }]);
        Self { local, events, peer, peer_events, endpoints, connections, network, runtime }
    }

    fn wait_for_probe(&self, server: PeerProgram) {
        until("the peer is probed", || self.local.program(PEER) == Some(server));
    }

    fn assert_native_round_trip(&self, text: &'static str) {
        self.local.send(PEER, Lane::Append, text.into());
        until("the frame arrives", || has_frame(&self.peer_events, LOCAL, text));
        self.peer.send(LOCAL, Lane::Append, text.into());
        until("the frame arrives", || has_frame(&self.events, PEER, text));
    }
}

fn has_frame(events: &Recorder, sender: NodeId, text: &str) -> bool {
    events.received().frames.iter().any(|(from, _, frame)| *from == sender && frame == text)
}

async fn serve(
    listener: TcpListener,
    endpoints: Arc<Mutex<Router>>,
    connections: Arc<AtomicUsize>,
) {
    while let Ok((stream, _)) = listener.accept().await {
        connections.fetch_add(1, Ordering::SeqCst);
        let service = TowerToHyperService::new(endpoints.lock().clone());
        tokio::spawn(async move {
            let builder = Builder::new(TokioExecutor::new());
            drop(builder.serve_connection(TokioIo::new(stream), service).await);
        });
    }
}

fn new_transport(
    id: NodeId,
    network: &Network,
    runtime: &Runtime,
    events: Arc<Recorder>,
) -> MixedTransport {
    let options =
        Timeouts::Unlimited.options(CLUSTER, id, vec![format!("http://{}", free_address())]);
    MixedTransport::new(
        options,
        &tls::Settings::default(),
        runtime.handle().clone(),
        events,
        |sink| Arc::new(network.join(CLUSTER, id, sink)),
    )
}

fn mixed_status() -> MixedStatus {
    let mut status = MixedStatus::default();
    status.mixed_version = Some([3, 5, 0]);
    status
}

/// Returns the status of a cluster that was mixed, and has been switched to etcdd-only.
fn migrated_status() -> MixedStatus {
    let mut status = MixedStatus::default();
    status.level = 7;
    status.can_reopen = true;
    status
}

fn version_endpoint(version: &str) -> Router {
    let text = format!(r#"{{"etcdserver":"{version}","etcdcluster":"3.5.0"}}"#);
    Router::new().route("/version", get(move || ready(text.clone())))
}

fn etcd_endpoints() -> Router {
    let probing = r#"{"OK":true,"Now":"2026-01-01T00:00:00Z"}"#;
    version_endpoint("3.5.33").route("/raft/probing", get(move || ready(probing)))
}

fn etcdd_endpoints(status: MixedStatus, runtime: &Runtime) -> Router {
    let peer = Arc::new(new_transport(PEER, &Network::default(), runtime, Recorder::new()));
    peer.set_mixed_status(status);
    // This extra route owns the transport, which keeps it alive while its endpoints are served.
    let router = peer.router();
    let keep_alive = move || ready(peer.speaks_etcd().to_string());
    version_endpoint("3.7.1").merge(router).route("/kept", get(keep_alive))
}

#[test]
fn an_etcdd_only_cluster_uses_the_native_transport_and_probes_no_peer() {
    let fixture = Fixture::new(migrated_status(), |_| etcd_endpoints());
    fixture.assert_native_round_trip("closed");
    assert!(fixture.local.state.lock().probes.is_empty());
    assert_eq!(fixture.connections.load(Ordering::SeqCst), 0);
    assert_eq!(fixture.local.program(PEER), None);
}

#[test]
fn switching_to_mixed_keeps_connections_and_switching_back_stops_the_probes() {
    let fixture =
        Fixture::new(migrated_status(), |runtime| etcdd_endpoints(migrated_status(), runtime));
    fixture.local.set_mixed_status(mixed_status());
    fixture.assert_native_round_trip("opened");
    fixture.wait_for_probe(PeerProgram::Etcdd(migrated_status()));
    fixture.local.set_mixed_status(migrated_status());
    assert!(fixture.local.state.lock().probes.is_empty());
    assert_eq!(fixture.local.program(PEER), None);
    fixture.assert_native_round_trip("closed");
    assert!(!fixture.events.received().unreachable.contains(&PEER));
}

#[test]
fn the_route_changes_when_a_peer_switches_from_etcd_to_etcdd() {
    let fixture = Fixture::new(mixed_status(), |_| etcd_endpoints());
    fixture.wait_for_probe(PeerProgram::Etcd([3, 5, 33]));
    assert_eq!(fixture.local.transports.routes.etcd_peers(), [PEER]);
    fixture.local.send_snapshot(PEER, "native".into(), Box::new(EmptySource));
    assert!(fixture.events.received().sent.contains(&(PEER, false)));

    *fixture.endpoints.lock() = etcdd_endpoints(mixed_status(), &fixture.runtime);
    fixture.wait_for_probe(PeerProgram::Etcdd(mixed_status()));
    assert!(fixture.local.transports.routes.etcd_peers().is_empty());
    fixture.assert_native_round_trip("replaced");
    fixture.events.received().sent.clear();
    fixture.local.send_snapshot(PEER, ETCD_SNAPSHOT.into(), Box::new(EmptySource));
    assert!(fixture.events.received().sent.contains(&(PEER, false)));
    fixture.local.send_snapshot(PEER, "native".into(), Box::new(EmptySource));
    until("the snapshot arrives", || fixture.events.received().sent.contains(&(PEER, true)));
}

#[test]
fn the_native_transport_does_not_keep_dialing_etcd() {
    let fixture = Fixture::new(mixed_status(), |_| etcd_endpoints());
    let routes = Arc::clone(&fixture.local.transports.routes);
    let native =
        FilteringSink::new(TransportKind::Native, routes, Arc::clone(&fixture.events) as _);
    fixture.wait_for_probe(PeerProgram::Etcd([3, 5, 33]));
    assert!(!native.wants_connection(PEER));
    assert!(native.wants_connection(UNLISTED));
    *fixture.endpoints.lock() = etcdd_endpoints(mixed_status(), &fixture.runtime);
    fixture.wait_for_probe(PeerProgram::Etcdd(mixed_status()));
    assert!(native.wants_connection(PEER));
}

#[test]
fn an_incompatible_peer_is_blocked_but_an_unlisted_member_is_not() {
    for server in [PeerProgram::EtcddWithoutMixedMode, PeerProgram::Etcdd(MixedStatus::default())] {
        let fixture = Fixture::new(mixed_status(), |runtime| match server {
            PeerProgram::Etcdd(status) => etcdd_endpoints(status, runtime),
            _ => version_endpoint("3.7.1"),
        });
        fixture.wait_for_probe(server);
        assert_eq!(fixture.local.connected(PEER), None);
        fixture.local.send(PEER, Lane::Append, "entries".into());
        assert!(fixture.events.received().unreachable.contains(&PEER));
        fixture.local.call(PEER, CallTicket(1), "question".into());
        assert!(
            fixture
                .events
                .received()
                .called
                .contains(&(CallTicket(1), Err(CallError::Unreachable)))
        );

        // One thread delivers both frames in order, so once the second has arrived, the first has
        // been handled.
        fixture.peer.send(LOCAL, Lane::Append, "entries".into());
        let unlisted = fixture.network.join(CLUSTER, UNLISTED, Recorder::new());
        unlisted.set_peers(&[Peer { id: LOCAL, urls: Vec::new() }]);
        unlisted.send(LOCAL, Lane::Append, "entries".into());
        until("the frame arrives", || has_frame(&fixture.events, UNLISTED, "entries"));
        assert!(!has_frame(&fixture.events, PEER, "entries"));
    }
}

#[test]
fn only_a_peer_that_used_the_native_transport_is_reported_as_down() {
    let is_reported = |fixture: &Fixture| {
        fixture.network.report_down(PEER, LOCAL);
        fixture.events.peers_down().contains(&PEER)
    };
    assert!(is_reported(&Fixture::new(migrated_status(), |_| etcd_endpoints())));

    let native = Fixture::new(mixed_status(), |runtime| etcdd_endpoints(mixed_status(), runtime));
    native.wait_for_probe(PeerProgram::Etcdd(mixed_status()));
    native.local.transports.routes.get(PEER).expect("PEER has a route").reset_native_route();
    assert!(is_reported(&native));

    let etcd = Fixture::new(mixed_status(), |_| etcd_endpoints());
    etcd.wait_for_probe(PeerProgram::Etcd([3, 5, 33]));
    assert!(!is_reported(&etcd));
}
