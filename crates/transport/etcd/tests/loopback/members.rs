//! Test members on loopback ports, with sinks that record what they receive.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use bytes::Bytes;
use harness::WAIT_MAX;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use links::suite::Timeouts;
use tls::{Acceptor, Settings};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use transport::suite::Recorder;
use transport::{MixedStatus, Peer};
use transport_etcd::EtcdTransport;
use units::{ClusterId, NodeId};
use upkeep::peer_rpc::{self, PeerRequest};

/// Responds to a lease keep-alive with a TTL equal to the lease ID.
fn renew(request: Bytes) -> Option<Bytes> {
    let PeerRequest::KeepAlive(id) = PeerRequest::from_wire(&request)? else { return None };
    Some(peer_rpc::PeerResponse::Renewed(id).into_wire())
}

pub(crate) fn mixed_status() -> MixedStatus {
    let mut status = MixedStatus::default();
    status.mixed_version = Some([3, 5, 0]);
    status
}

pub(crate) struct TestMember {
    pub(crate) etcd: EtcdTransport,
    pub(crate) events: Arc<Recorder>,
    pub(crate) peer: Peer,
    address: SocketAddr,
}

impl TestMember {
    /// Starts a member of cluster `c1` whose mixed-cluster status is not set yet. It uses TLS if
    /// `security` has a certificate.
    pub(crate) fn start(runtime: &Runtime, id: u64, security: &Settings) -> Self {
        let acceptor = security.own.is_some().then(|| Acceptor::new(security, &[b"http/1.1"]));
        let scheme = if acceptor.is_some() { "https" } else { "http" };
        let (listener, address) = listen(runtime);
        let peer = Peer { id: NodeId(id), urls: vec![format!("{scheme}://{address}")] };
        let options = Timeouts::Unlimited.options(ClusterId(0xc1), peer.id, peer.urls.clone());
        let events = Recorder::new();
        events.answer_with(renew);
        let etcd = EtcdTransport::new(
            options,
            security,
            runtime.handle().clone(),
            Arc::clone(&events) as _,
        );
        runtime.spawn(serve(listener, acceptor, etcd.router().merge(version_endpoint())));
        Self { etcd, events, peer, address }
    }

    /// Sends a raw HTTP request without TLS, and returns the response status.
    pub(crate) fn status_of(&self, request: &str, headers: &[String], body: &[u8]) -> u16 {
        let headers: String = headers.iter().flat_map(|header| [header.as_str(), "\r\n"]).collect();
        let length = body.len();
        let head =
            format!("{request} HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n{headers}\r\n");
        let mut stream = TcpStream::connect(self.address).expect("the member listens");
        stream.set_read_timeout(Some(WAIT_MAX)).expect("the timeout is not zero");
        stream.write_all(&[head.as_bytes(), body].concat()).expect("the request is sent");
        let mut status_line = String::new();
        BufReader::new(stream).read_line(&mut status_line).expect("the member responds");
        status_line.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status line")
    }
}

pub(crate) fn version_endpoint() -> Router {
    let handler = || async { r#"{"etcdserver":"3.5.33","etcdcluster":"3.5.0"}"# };
    Router::new().route("/version", get(handler))
}

/// Serves the endpoints without TLS, and returns the server's URLs.
pub(crate) fn serve_endpoints(runtime: &Runtime, endpoints: Router) -> Vec<String> {
    let (listener, address) = listen(runtime);
    runtime.spawn(serve(listener, None, endpoints));
    vec![format!("http://{address}")]
}

fn listen(runtime: &Runtime) -> (TcpListener, SocketAddr) {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port is free");
    let address = listener.local_addr().expect("a bound listener has an address");
    (listener, address)
}

async fn serve(listener: TcpListener, acceptor: Option<Acceptor>, router: Router) {
    while let Ok((stream, from)) = listener.accept().await {
        let service = TowerToHyperService::new(router.clone());
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            let builder = auto::Builder::new(TokioExecutor::new());
            if let Some(acceptor) = acceptor {
                if let Ok(stream) = acceptor.accept(stream, Some(from.ip())).await {
                    drop(builder.serve_connection(TokioIo::new(stream), service).await);
                }
            } else {
                drop(builder.serve_connection(TokioIo::new(stream), service).await);
            }
        });
    }
}
