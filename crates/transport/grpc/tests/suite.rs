//! Runs the contract's suite over loopback, with TLS and without, and ends a peer in steps.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::sync::Arc;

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
}

/// A certificate that all members present, and that they require from each other.
struct Security {
    settings: tls::Settings,
    _directory: TempDir,
}

impl Security {
    fn new() -> Self {
        let directory = TempDir::new().expect("a folder can be created");
        let authority = Authority::new("an authority");
        let own = authority.certify(Subject::here("member")).write(directory.path(), "member");
        let trusted = directory.path().join("ca.pem");
        fs::write(&trusted, authority.certificate()).expect("the file is writable");
        let settings = tls::Settings {
            own: Some(own),
            trusted: Some(trusted),
            checks_addresses: true,
            ..tls::Settings::default()
        };
        Self { settings, _directory: directory }
    }
}

struct ReservedPort {
    /// Stays open while the member is stopped, so that no other process gets the port.
    listener: TcpListener,
    runtime: Option<Runtime>,
}

impl Loopback {
    fn secured() -> Self {
        let security = Some(Security::new());
        Self { places: BTreeMap::new(), security, timeouts: Timeouts::Endless }
    }

    fn place(&mut self, id: NodeId) -> &mut ReservedPort {
        self.places.entry(id).or_insert_with(|| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
            listener.set_nonblocking(true).expect("a listener can be made nonblocking");
            ReservedPort { listener, runtime: None }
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
        let acceptor = security.as_ref().map(|settings| Acceptor::new(settings, &[b"h2"]));
        let options = self.timeouts.options(cluster, id, urls);
        let security = security.unwrap_or_default();
        let sink = Arc::new(Waiting(sink));
        let transport = Grpc::new(options, &security, runtime.handle().clone(), sink);
        let place = self.place(id);
        let listener = place.listener.try_clone().expect("a listener can be cloned");
        runtime.spawn(serve(listener, acceptor, transport.router()));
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

async fn serve(listener: TcpListener, acceptor: Option<Acceptor>, router: axum::Router) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("within a runtime");
    while let Ok((stream, from)) = listener.accept().await {
        let service = TowerToHyperService::new(router.clone());
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            let builder = auto::Builder::new(TokioExecutor::new());
            let Some(acceptor) = acceptor else {
                drop(builder.serve_connection(TokioIo::new(stream), service).await);
                return;
            };
            if let Ok(stream) = acceptor.accept(stream, Some(from.ip())).await {
                drop(builder.serve_connection(TokioIo::new(stream), service).await);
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
    suite::run(&mut || Box::new(Loopback::secured()));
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
        let accepting = incoming.spawn(serve(listener, None, grpc.router()));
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
