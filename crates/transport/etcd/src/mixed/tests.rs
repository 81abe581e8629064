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
    CallError, CallTicket, ETCD_SNAPSHOT, Lane, Peer, PeerProgram, Sink, Source, Standing,
    Transport, UnreadableSnapshot,
};
use units::{ClusterId, NodeId};

use super::Mixed;
use super::filter::{Filter, Protocol};

const CLUSTER: ClusterId = ClusterId(0xc1);
const OWN: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
const STRANGER: NodeId = NodeId(3);

struct Empty;

impl Source for Empty {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        Ok(None)
    }
}

/// A member, and a peer that has a transport in memory and a peer port with exchangeable pages.
struct Scene {
    own: Mixed,
    events: Arc<Recorder>,
    peer: Memory,
    peer_events: Arc<Recorder>,
    pages: Arc<Mutex<Router>>,
    connections: Arc<AtomicUsize>,
    network: Network,
    runtime: Runtime,
}

impl Scene {
    fn new(standing: Standing, pages: impl FnOnce(&Runtime) -> Router) -> Self {
        let runtime = Runtime::new().expect("threads can be started");
        let (network, address) = (Network::default(), free_address());
        let pages = Arc::new(Mutex::new(pages(&runtime)));
        let connections = Arc::new(AtomicUsize::new(0));
        let listener = runtime.block_on(TcpListener::bind(&address)).expect("the port is free");
        runtime.spawn(serve(listener, Arc::clone(&pages), Arc::clone(&connections)));
        let (events, peer_events) = (Recorder::new(), Recorder::new());
        let own = mixed(OWN, &network, &runtime, Arc::clone(&events));
        let peer = network.join(CLUSTER, PEER, Arc::clone(&peer_events) as _);
        peer.set_peers(&[Peer { id: OWN, urls: Vec::new() }]);
        own.set_standing(standing);
        own.set_peers(&[Peer { id: PEER, urls: vec![format!("http://{address}")] }]);
        Self { own, events, peer, peer_events, pages, connections, network, runtime }
    }

    fn wait_for_program(&self, program: PeerProgram) {
        until("the peer is probed", || self.own.program(PEER) == Some(program));
    }

    fn exchange_natively(&self, text: &'static str) {
        self.own.send(PEER, Lane::Append, text.into());
        until("it arrives", || has_frame(&self.peer_events, OWN, text));
        self.peer.send(OWN, Lane::Append, text.into());
        until("it arrives", || has_frame(&self.events, PEER, text));
    }
}

fn has_frame(events: &Recorder, sender: NodeId, text: &str) -> bool {
    events.received().frames.iter().any(|(from, _, frame)| *from == sender && frame == text)
}

async fn serve(listener: TcpListener, pages: Arc<Mutex<Router>>, connections: Arc<AtomicUsize>) {
    while let Ok((stream, _)) = listener.accept().await {
        connections.fetch_add(1, Ordering::SeqCst);
        let service = TowerToHyperService::new(pages.lock().clone());
        tokio::spawn(async move {
            let builder = Builder::new(TokioExecutor::new());
            drop(builder.serve_connection(TokioIo::new(stream), service).await);
        });
    }
}

fn mixed(id: NodeId, network: &Network, runtime: &Runtime, events: Arc<Recorder>) -> Mixed {
    let options =
        Timeouts::Endless.options(CLUSTER, id, vec![format!("http://{}", free_address())]);
    Mixed::new(options, &tls::Settings::default(), runtime.handle().clone(), events, |sink| {
        Arc::new(network.join(CLUSTER, id, sink))
    })
}

fn open() -> Standing {
    let mut standing = Standing::default();
    standing.open_at = Some([3, 5, 0]);
    standing
}

fn finished() -> Standing {
    let mut standing = Standing::default();
    standing.level = 7;
    standing.can_reopen = true;
    standing
}

fn version_page(version: &str) -> Router {
    let text = format!(r#"{{"etcdserver":"{version}","etcdcluster":"3.5.0"}}"#);
    Router::new().route("/version", get(move || ready(text.clone())))
}

fn etcd_pages() -> Router {
    let probing = r#"{"OK":true,"Now":"2026-01-01T00:00:00Z"}"#;
    version_page("3.5.33").route("/raft/probing", get(move || ready(probing)))
}

fn etcdd_pages(standing: Standing, runtime: &Runtime) -> Router {
    let peer = Arc::new(mixed(PEER, &Network::default(), runtime, Recorder::new()));
    peer.set_standing(standing);
    // This route keeps the transport alive for as long as its pages are served.
    let (router, keep) = (peer.router(), move || ready(peer.speaks_etcd().to_string()));
    version_page("3.7.1").merge(router).route("/kept", get(keep))
}

#[test]
fn a_closed_cluster_uses_the_native_transport_and_probes_no_peer() {
    let scene = Scene::new(finished(), |_| etcd_pages());
    scene.exchange_natively("closed");
    assert!(scene.own.settings.lock().probes.is_empty());
    assert_eq!(scene.connections.load(Ordering::SeqCst), 0);
    assert_eq!(scene.own.program(PEER), None);
}

#[test]
fn reopening_interrupts_no_connection_and_closing_ends_the_probes() {
    let scene = Scene::new(finished(), |runtime| etcdd_pages(finished(), runtime));
    scene.own.set_standing(open());
    scene.exchange_natively("opened");
    scene.wait_for_program(PeerProgram::Etcdd(finished()));
    scene.own.set_standing(finished());
    assert!(scene.own.settings.lock().probes.is_empty());
    assert_eq!(scene.own.program(PEER), None);
    scene.exchange_natively("closed");
    assert!(!scene.events.received().unreachable.contains(&PEER));
}

#[test]
fn the_route_follows_the_program_of_the_peer() {
    let scene = Scene::new(open(), |_| etcd_pages());
    scene.wait_for_program(PeerProgram::Etcd([3, 5, 33]));
    assert_eq!(scene.own.transports.routes.etcd_peers(), [PEER]);
    scene.own.send_snapshot(PEER, "native".into(), Box::new(Empty));
    assert!(scene.events.received().sent.contains(&(PEER, false)));

    *scene.pages.lock() = etcdd_pages(open(), &scene.runtime);
    scene.wait_for_program(PeerProgram::Etcdd(open()));
    assert!(scene.own.transports.routes.etcd_peers().is_empty());
    scene.exchange_natively("replaced");
    scene.events.received().sent.clear();
    scene.own.send_snapshot(PEER, ETCD_SNAPSHOT.into(), Box::new(Empty));
    assert!(scene.events.received().sent.contains(&(PEER, false)));
    scene.own.send_snapshot(PEER, "native".into(), Box::new(Empty));
    until("it arrives", || scene.events.received().sent.contains(&(PEER, true)));
}

#[test]
fn the_native_transport_does_not_keep_dialing_etcd() {
    let scene = Scene::new(open(), |_| etcd_pages());
    let routes = Arc::clone(&scene.own.transports.routes);
    let native = Filter::new(Protocol::Native, routes, Arc::clone(&scene.events) as _);
    scene.wait_for_program(PeerProgram::Etcd([3, 5, 33]));
    assert!(!native.wants_connection(PEER));
    assert!(native.wants_connection(STRANGER));
    *scene.pages.lock() = etcdd_pages(open(), &scene.runtime);
    scene.wait_for_program(PeerProgram::Etcdd(open()));
    assert!(native.wants_connection(PEER));
}

#[test]
fn an_unsuitable_peer_is_cut_off_and_a_stranger_is_not() {
    for program in [PeerProgram::EtcddWithoutOpenClusters, PeerProgram::Etcdd(Standing::default())]
    {
        let scene = Scene::new(open(), |runtime| match program {
            PeerProgram::Etcdd(standing) => etcdd_pages(standing, runtime),
            _ => version_page("3.7.1"),
        });
        scene.wait_for_program(program);
        assert_eq!(scene.own.connected(PEER), None);
        scene.own.send(PEER, Lane::Append, "entries".into());
        assert!(scene.events.received().unreachable.contains(&PEER));
        scene.own.call(PEER, CallTicket(1), "question".into());
        assert!(
            scene.events.received().called.contains(&(CallTicket(1), Err(CallError::Unreachable)))
        );

        // One thread delivers both frames, in this order.
        scene.peer.send(OWN, Lane::Append, "entries".into());
        let stranger = scene.network.join(CLUSTER, STRANGER, Recorder::new());
        stranger.set_peers(&[Peer { id: OWN, urls: Vec::new() }]);
        stranger.send(OWN, Lane::Append, "entries".into());
        until("it arrives", || has_frame(&scene.events, STRANGER, "entries"));
        assert!(!has_frame(&scene.events, PEER, "entries"));
    }
}

#[test]
fn only_a_peer_that_used_the_native_transport_is_reported_as_down() {
    let is_reported = |scene: &Scene| {
        scene.network.report_down(PEER, OWN);
        scene.events.peers_down().contains(&PEER)
    };
    assert!(is_reported(&Scene::new(finished(), |_| etcd_pages())));

    let native = Scene::new(open(), |runtime| etcdd_pages(open(), runtime));
    native.wait_for_program(PeerProgram::Etcdd(open()));
    native.own.transports.routes.get(PEER).expect("it is a peer").native_disconnected();
    assert!(is_reported(&native));

    let etcd = Scene::new(open(), |_| etcd_pages());
    etcd.wait_for_program(PeerProgram::Etcd([3, 5, 33]));
    assert!(!is_reported(&etcd));
}
