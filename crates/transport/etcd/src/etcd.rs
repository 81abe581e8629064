//! [`Etcd`], the transport.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, Request};
use bytes::Bytes;
use links::{Meters, Options};
use tls::Settings;
use tokio::runtime::Handle;
use tokio::sync::watch;
use transport::{CallTicket, Lane, Peer, PeerProgram, Sink, Source, Standing, Traffic, Transport};
use units::NodeId;

use crate::link::{Dialer, LocalMember, PeerLink, Peers, Routing};
use crate::routes::PeerRoutes;
use crate::stream::StreamKind;
use crate::{connection, questions, receiving, sending, snapshot, wire};

/// Sends frames in etcd's protocol while the cluster is open. Its tasks run on the given Tokio
/// runtime, and end when it and its routers are dropped.
pub struct Etcd {
    peers: Arc<Peers>,
    routes: Arc<PeerRoutes>,
}

impl Etcd {
    /// A transport without peers, in a closed cluster. Connections to peers with `https` URLs use
    /// the TLS settings in `security`.
    #[must_use]
    pub fn new(
        options: Options,
        security: &Settings,
        runtime: Handle,
        sink: Arc<dyn Sink>,
    ) -> Self {
        let connector =
            connection::connector(security, options.connect_timeout, options.local_address);
        let dialer = Dialer { connector, routing: watch::Sender::default() };
        let local = LocalMember { options, dialer, runtime, sink, meters: Meters::default() };
        let peers = Peers::new(local, |remote| remote.spawn(serve(Arc::clone(&remote.line))));
        let peers = Arc::new(peers);
        Self { routes: Arc::new(PeerRoutes::new(Arc::clone(&peers))), peers }
    }

    /// The paths for raft messages, snapshots and leases, and the page with this member's standing.
    /// The owner of the peer port must serve them over HTTP/1.1. The router has no fallback.
    pub fn router(&self) -> Router {
        Arc::clone(&self.routes).router()
    }

    /// Sets the peers that run etcd. This member reads their streams, and those of strangers. Other
    /// peers are admitted if they call.
    pub fn set_etcd_peers(&self, peers: &[NodeId]) {
        self.routing().send_modify(|routing| routing.etcd_peers = peers.iter().copied().collect());
    }

    /// Whether this member is not among the peers, and has called in etcd's protocol.
    #[must_use]
    pub fn is_stranger(&self, id: NodeId) -> bool {
        let has_called = self.routing().borrow().strangers.contains(&id);
        has_called && !self.peers.is_removed(id)
    }

    fn routing(&self) -> &watch::Sender<Routing> {
        &self.peers.local().dialer.routing
    }

    fn ask(&self, to: NodeId, ticket: CallTicket, request: Bytes, token: Option<String>) {
        let ask = move |line, question| questions::ask(line, question, token);
        self.peers.call(to, ticket, request, ask);
    }

    /// The program of a trusted peer that has called: an etcd that reads this member's messages, or
    /// an etcdd that has sent a probe since the last call of this method.
    pub(crate) async fn inbound_program(&self, id: NodeId) -> Option<PeerProgram> {
        let line = Arc::clone(&self.peers.get(id)?.line);
        let is_reading = line.kept().writer(StreamKind::Messages).is_some();
        let (source, program) = {
            let kept = line.kept();
            let mut caller = kept.caller.lock();
            let probed = caller.take_if(|(_, program)| matches!(program, PeerProgram::Etcdd(_)));
            probed.or(caller.filter(|_| is_reading))?
        };
        source.is_trusted_for(&line.peer.urls).await.then_some(program)
    }

    /// The headers with which this member's probes tell a peer its standing.
    pub(crate) fn introduction(&self) -> Option<HeaderMap> {
        let local = self.peers.local();
        let standing = local.dialer.standing()?;
        let request = wire::introduce(Request::builder(), &local.options, standing.open_at?);
        request.header(wire::STANDING, wire::write_standing(standing)).headers_ref().cloned()
    }
}

impl Transport for Etcd {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        let local = self.peers.local();
        if local.dialer.open_at().is_some() {
            self.peers.send(to, lane, frame);
        } else {
            local.sink.unreachable(to);
        }
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        self.ask(to, ticket, request, None);
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        self.peers.send_snapshot(to, header, source, snapshot::transmit);
    }

    fn set_peers(&self, peers: &[Peer]) {
        let own = self.peers.local().options.id;
        let ids: BTreeSet<NodeId> =
            peers.iter().map(|peer| peer.id).filter(|id| *id != own).collect();
        // This comes first, so that a new peer that calls in between does not count as a stranger.
        self.routing().send_modify(|routing| {
            routing.strangers.retain(|id| !ids.contains(id));
            routing.peers = ids;
        });
        self.peers.set(peers);
    }

    fn set_removed(&self, members: &[NodeId]) {
        self.peers.remove(members);
        self.routing().send_modify(|routing| {
            routing.peers.retain(|id| !members.contains(id));
            routing.strangers.retain(|id| !members.contains(id));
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
            remote.line.dial_fails() && remote.line.kept().writer(StreamKind::Messages).is_some()
        })
    }

    fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.peers.traffic(peer)
    }

    fn speaks_etcd(&self) -> bool {
        true
    }

    fn set_standing(&self, standing: Standing) {
        self.routing().send_modify(|routing| routing.standing = Some(standing));
    }

    fn call_with_token(&self, to: NodeId, ticket: CallTicket, request: Bytes, token: &str) {
        self.ask(to, ticket, request, Some(token.to_owned()));
    }
}

/// Serves a peer until the task is dropped. It only waits while the cluster has never been open.
async fn serve(line: Arc<PeerLink>) {
    line.local.dialer.until(|routing| routing.is_open()).await;
    Box::pin(serve_open(&line)).await;
}

async fn serve_open(line: &PeerLink) {
    tokio::join!(
        sending::run(line, Lane::Heartbeat),
        sending::run(line, Lane::Append),
        sending::run(line, Lane::Bulk),
        receiving::run(line, StreamKind::Appends),
        receiving::run(line, StreamKind::Messages),
    );
}
