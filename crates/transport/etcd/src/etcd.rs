//! [`EtcdTransport`], the [`Transport`] that talks to peers in etcd's HTTP protocol.
//!
//! It is used only in a mixed cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, Request};
use bytes::Bytes;
use links::{Options, TrafficMeters};
use tls::Settings;
use tokio::runtime::Handle;
use tokio::sync::watch;
use transport::{
    CallTicket, Lane, MixedStatus, Peer, PeerProgram, Sink, Source, Traffic, Transport,
};
use units::NodeId;

use crate::link::{EtcdDialer, EtcdLink, EtcdLocal, EtcdPeers, EtcdRouting};
use crate::routes::EtcdEndpoints;
use crate::stream::StreamKind;
use crate::{connection, receiving, rpc, sending, snapshot, wire};

/// A transport that uses etcd's peer protocol. It only carries traffic while the cluster is mixed,
/// that is, while etcd members are allowed. Its tasks run on the given Tokio runtime, and stop once
/// the transport and all its routers are dropped.
pub struct EtcdTransport {
    peers: Arc<EtcdPeers>,
    endpoints: Arc<EtcdEndpoints>,
}

impl EtcdTransport {
    /// Creates a transport that has no peers, and treats the cluster as etcdd-only. Connections to
    /// `https` URLs use the TLS settings in `security`.
    #[must_use]
    pub fn new(
        options: Options,
        security: &Settings,
        runtime: Handle,
        sink: Arc<dyn Sink>,
    ) -> Self {
        let connector =
            connection::connector(security, options.connect_timeout, options.local_address);
        let dialer = EtcdDialer { connector, routing: watch::Sender::default() };
        let local = EtcdLocal { options, dialer, runtime, sink, meters: TrafficMeters::default() };
        let peers =
            EtcdPeers::new(local, |remote| remote.spawn(serve_peer(Arc::clone(&remote.link))));
        let peers = Arc::new(peers);
        Self { endpoints: Arc::new(EtcdEndpoints::new(Arc::clone(&peers))), peers }
    }

    /// Returns the endpoints for Raft messages, snapshots, leases and this member's mixed-cluster
    /// status. The caller must serve them on the peer port over HTTP/1.1. The router has no
    /// fallback.
    pub fn router(&self) -> Router {
        Arc::clone(&self.endpoints).router()
    }

    /// Sets which peers run etcd. This member opens streams to those peers and to unlisted ones. It
    /// opens no streams to the other peers, but still accepts their requests.
    pub fn set_etcd_peers(&self, peers: &[NodeId]) {
        self.routing().send_modify(|routing| routing.etcd_peers = peers.iter().copied().collect());
    }

    /// Returns whether the member `id` has connected in etcd's protocol, but is not in the peer
    /// list.
    #[must_use]
    pub fn is_unlisted_peer(&self, id: NodeId) -> bool {
        let has_connected = self.routing().borrow().unlisted.contains(&id);
        has_connected && !self.peers.is_removed(id)
    }

    fn routing(&self) -> &watch::Sender<EtcdRouting> {
        &self.peers.local().dialer.routing
    }

    fn send_rpc(&self, to: NodeId, ticket: CallTicket, request: Bytes, token: Option<String>) {
        let send = move |link, request_bytes| rpc::send_rpc(link, request_bytes, token);
        self.peers.call(to, ticket, request, send);
    }

    /// Infers from a peer's incoming requests whether it runs etcd or etcdd. This is the fallback
    /// when the peer cannot be probed.
    ///
    /// The peer runs etcdd if it has sent a probe since the last call of this method, and etcd if
    /// it is reading this member's message stream. Returns `None` if neither is true, or if the
    /// request had no verified certificate and did not come from the peer's host.
    pub(crate) async fn identify_from_inbound(&self, id: NodeId) -> Option<PeerProgram> {
        let link = Arc::clone(&self.peers.get(id)?.link);
        let is_reading = link.connection_state().writer(StreamKind::Messages).is_some();
        let (source, server) = {
            let connections = link.connection_state();
            let mut last_inbound = connections.last_inbound.lock();
            let from_probe =
                last_inbound.take_if(|(_, server)| matches!(server, PeerProgram::Etcdd(_)));
            from_probe.or(last_inbound.filter(|_| is_reading))?
        };
        source.is_trusted_for(&link.peer.urls).await.then_some(server)
    }

    /// Returns the headers that identify this member and carry its status in outgoing probes, or
    /// `None` unless the cluster is mixed.
    pub(crate) fn probe_headers(&self) -> Option<HeaderMap> {
        let local = self.peers.local();
        let status = local.dialer.status()?;
        let request =
            wire::add_hello_headers(Request::builder(), &local.options, status.mixed_version?);
        request.header(wire::STATUS_HEADER, wire::encode_status(status)).headers_ref().cloned()
    }
}

impl Transport for EtcdTransport {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        let local = self.peers.local();
        if local.dialer.mixed_version().is_some() {
            self.peers.send(to, lane, frame);
        } else {
            local.sink.unreachable(to);
        }
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        self.send_rpc(to, ticket, request, None);
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        self.peers.send_snapshot(to, header, source, snapshot::transmit);
    }

    fn set_peers(&self, peers: &[Peer]) {
        let local_id = self.peers.local().options.id;
        let ids: BTreeSet<NodeId> =
            peers.iter().map(|peer| peer.id).filter(|id| *id != local_id).collect();
        // Update the routing first, so that a new peer that connects in between is not recorded as
        // unlisted.
        self.routing().send_modify(|routing| {
            routing.unlisted.retain(|id| !ids.contains(id));
            routing.peers = ids;
        });
        self.peers.set_peers(peers);
    }

    fn set_removed(&self, members: &[NodeId]) {
        self.peers.set_removed(members);
        self.routing().send_modify(|routing| {
            routing.peers.retain(|id| !members.contains(id));
            routing.unlisted.retain(|id| !members.contains(id));
        });
    }

    fn connected(&self, peer: NodeId) -> Option<Duration> {
        self.peers.connected(peer)
    }

    fn reports_connections(&self) -> bool {
        true
    }

    fn is_inbound_only(&self, peer: NodeId) -> bool {
        self.peers.get(peer).is_some_and(|remote| {
            remote.link.is_dial_failing()
                && remote.link.connection_state().writer(StreamKind::Messages).is_some()
        })
    }

    fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.peers.traffic(peer)
    }

    fn speaks_etcd(&self) -> bool {
        true
    }

    fn set_mixed_status(&self, status: MixedStatus) {
        self.routing().send_modify(|routing| routing.status = Some(status));
    }

    fn call_with_token(&self, to: NodeId, ticket: CallTicket, request: Bytes, token: &str) {
        self.send_rpc(to, ticket, request, Some(token.to_owned()));
    }
}

/// Runs the send and receive loops for a peer until the task is dropped. They start when the
/// cluster first becomes mixed.
async fn serve_peer(link: Arc<EtcdLink>) {
    link.local.dialer.wait_until(|routing| routing.is_mixed()).await;
    Box::pin(run_streams(&link)).await;
}

async fn run_streams(link: &EtcdLink) {
    tokio::join!(
        sending::run(link, Lane::Heartbeat),
        sending::run(link, Lane::Append),
        sending::run(link, Lane::Bulk),
        receiving::run(link, StreamKind::Appends),
        receiving::run(link, StreamKind::Messages),
    );
}
