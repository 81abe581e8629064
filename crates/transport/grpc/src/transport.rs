//! [`Grpc`], the default [`Transport`] between members.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use links::{LocalMember, Options, TrafficMeters};
use tls::{Connector, Revocations, Settings};
use tokio::runtime::Handle;
use tonic::transport::Channel;
use tonic::{ConnectError, Status};
use transport::{CallError, CallTicket, Lane, Peer, Sink, Source, Traffic, Transport};
use units::NodeId;

use crate::link::{self, GrpcDialer, GrpcLink, GrpcPeers, PendingTunnels};
use crate::service::GrpcPeerService;
use crate::wire::generated::CallRequest;
use crate::wire::generated::peer_client::PeerClient;
use crate::wire::generated::peer_server::{PeerServer, SERVICE_NAME};
use crate::{dial, tunnel};
use crate::{lane, reverse, snapshot, upgraded, wire};

/// A transport over gRPC. Its tasks run on the given Tokio runtime, and stop when it is dropped.
pub struct Grpc {
    peers: Arc<GrpcPeers>,
}

impl Grpc {
    /// Creates a transport without peers. Connections to `https` URLs use `tls_settings`.
    #[must_use]
    pub fn new(
        options: Options,
        tls_settings: &Settings,
        runtime: Handle,
        sink: Arc<dyn Sink>,
    ) -> Self {
        Self::with_revocations(options, tls_settings, runtime, sink, None)
    }

    /// Like [`new`](Self::new), but drops connections to peers whose certificate is revoked.
    #[must_use]
    pub fn with_revocations(
        options: Options,
        tls_settings: &Settings,
        runtime: Handle,
        sink: Arc<dyn Sink>,
        revocations: Option<&Revocations>,
    ) -> Self {
        let connector = |protocol: &[u8]| {
            Connector::new(tls_settings, &[protocol])
                .with_connect_timeout(options.connect_timeout)
                .with_local_address(options.local_address)
                .with_peer_proxy()
                .with_revocations(revocations)
        };
        let dialer = GrpcDialer {
            http1: connector(b"http/1.1"),
            http2: connector(b"h2"),
            pending_tunnels: PendingTunnels::default(),
        };
        let local =
            LocalMember { options, dialer, runtime, sink, meters: TrafficMeters::default() };
        let peers = GrpcPeers::new(local, |remote| {
            for lane in Lane::ALL {
                remote.spawn(lane::run(Arc::clone(&remote.link), lane));
            }
            remote.spawn(reverse::run(Arc::clone(&remote.link)));
            remote.spawn(link::watch_for_exit(Arc::clone(&remote.link)));
        });
        Self { peers: Arc::new(peers) }
    }

    /// Returns the endpoints for incoming connections, which the caller must serve on the peer port
    /// over HTTP/2.
    ///
    /// Raft messages use less CPU time if the server also supports HTTP/1.1 upgrades. To reach
    /// peers that cannot be dialed, the server must add a
    /// [`ConnectionSource`](crate::ConnectionSource) to the extensions of each request.
    pub fn router(&self) -> Router {
        let message_bytes_max = link::message_bytes_max(&self.peers.local().options);
        let service = PeerServer::new(GrpcPeerService::new(Arc::clone(&self.peers)))
            .max_decoding_message_size(message_bytes_max);
        let grpc_routes =
            Router::new().route_service(&format!("/{SERVICE_NAME}/{{*method}}"), service);
        let tunnels = tunnel::router(Arc::clone(&self.peers), grpc_routes.clone());
        upgraded::router(Arc::clone(&self.peers)).merge(grpc_routes).merge(tunnels)
    }
}

impl Transport for Grpc {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        self.peers.send(to, lane, frame);
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        self.peers.call(to, ticket, request, send_rpc);
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        self.peers.send_snapshot(to, header, source, snapshot::transmit);
    }

    fn set_peers(&self, peers: &[Peer]) {
        self.peers.set_peers(peers);
    }

    fn set_removed(&self, members: &[NodeId]) {
        self.peers.set_removed(members);
    }

    fn connected(&self, peer: NodeId) -> Option<Duration> {
        self.peers.connected(peer)
    }

    fn reports_connections(&self) -> bool {
        true
    }

    fn is_inbound_only(&self, peer: NodeId) -> bool {
        self.peers.is_inbound_only(peer)
    }

    fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.peers.traffic(peer)
    }
}

/// Sends an RPC on the cached connection. If that connection was lost before the request was sent,
/// retries on a new one.
async fn send_rpc(link: Arc<GrpcLink>, request: Bytes) -> Result<Bytes, CallError> {
    if let Some(channel) = link.connection_state() {
        match send_rpc_on(&channel, &link, request.clone()).await {
            // Retry only an unsent request. After any other error, the peer may have executed it.
            Err(status) if is_unsent(&status) => {}
            response => return to_call_result(response),
        }
    }
    let channel = dial::rpc_channel(&link).await.map_err(|_| CallError::Unreachable)?;
    to_call_result(send_rpc_on(&channel, &link, request).await)
}

async fn send_rpc_on(
    channel: &Arc<Channel>,
    link: &GrpcLink,
    request: Bytes,
) -> Result<Option<Bytes>, Status> {
    let mut client = PeerClient::new(Channel::clone(channel))
        .max_decoding_message_size(link.local.options.frame_bytes_max);
    let response = client.call(link::with_hello(link, CallRequest { request })).await;
    let response = response.inspect_err(|status| dial::evict_if_lost(link, channel, status));
    response.map(|response| response.into_inner().response)
}

fn to_call_result(response: Result<Option<Bytes>, Status>) -> Result<Bytes, CallError> {
    match response {
        Ok(response) => response.ok_or(CallError::NoAnswer),
        Err(status) if is_unsent(&status) || wire::read_rejection(&status).is_some() => {
            Err(CallError::Unreachable)
        }
        Err(_) => Err(CallError::NoAnswer),
    }
}

/// Returns whether the call failed for lack of a connection, so that the request was never sent.
fn is_unsent(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}
