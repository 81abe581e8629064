//! State shared by the sending and receiving sides of the etcd transport: which peers use etcd's
//! protocol, and the HTTP connections to each of them.
//!
//! A *link* is this member's state for one peer. A *stream* is a long-lived HTTP response that
//! carries Raft messages: the receiver sends a `GET` request, and the sender writes the response
//! body.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::request::Builder;
use bytes::Bytes;
use links::LinkError;
use parking_lot::Mutex;
use tls::Connector;
use tokio::sync::{Semaphore, mpsc, watch};
use transport::MixedStatus;
use units::NodeId;

use crate::connection::{Http1Connection, HttpReply};
use crate::stream::StreamKind;
use crate::wire;

/// The maximum number of concurrent RPCs to one peer, each of which needs its own connection. With
/// a 10 ms round trip, this allows 6,400 lease renewals per second.
const CONNECTIONS_MAX: usize = 64;

/// How long an idle connection may be reused. etcd closes it after five seconds, and a request sent
/// at that moment would be lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The error for an attempt to use etcd's protocol in an etcdd-only cluster.
pub(crate) const NOT_MIXED: &str = "the cluster is etcdd-only";

pub(crate) type EtcdLocal = links::LocalMember<EtcdDialer>;
pub(crate) type EtcdLink = links::PeerLink<EtcdDialer>;
pub(crate) type EtcdPeers = links::PeerTable<EtcdDialer>;

/// The connector for outgoing connections, and the routing state that determines which peers to
/// dial.
pub(crate) struct EtcdDialer {
    pub(crate) connector: Connector,
    pub(crate) routing: watch::Sender<EtcdRouting>,
}

impl links::Dialer for EtcdDialer {
    type ConnectionState = Arc<PeerConnections>;
}

impl EtcdDialer {
    /// Returns this member's mixed-cluster status, or `None` until the member has started.
    pub(crate) fn status(&self) -> Option<MixedStatus> {
        self.routing.borrow().status
    }

    /// Returns the version that this member reports to etcd, or `None` unless the cluster is mixed.
    pub(crate) fn mixed_version(&self) -> Option<[u16; 3]> {
        self.status()?.mixed_version
    }

    /// Waits until the routing state satisfies the condition.
    pub(crate) async fn wait_until(&self, condition: impl FnMut(&EtcdRouting) -> bool + Send) {
        let mut routing = self.routing.subscribe();
        // This fails only if the sender is dropped, and `self` owns the sender.
        drop(routing.wait_for(condition).await);
    }
}

/// The state that determines which peers are reached with etcd's protocol.
#[derive(Default)]
pub(crate) struct EtcdRouting {
    pub(crate) status: Option<MixedStatus>,
    /// All peers, whether they run etcd or etcdd.
    pub(crate) peers: BTreeSet<NodeId>,
    /// The peers that run etcd.
    pub(crate) etcd_peers: BTreeSet<NodeId>,
    /// Members whose requests were accepted, although they are not in the peer list.
    pub(crate) unlisted: BTreeSet<NodeId>,
}

impl EtcdRouting {
    pub(crate) fn is_mixed(&self) -> bool {
        self.status.is_some_and(|status| status.mixed_version.is_some())
    }

    /// Returns whether this member should open and read the streams of the member `id`.
    pub(crate) fn should_dial(&self, id: NodeId) -> bool {
        self.is_mixed() && (self.etcd_peers.contains(&id) || self.unlisted.contains(&id))
    }

    /// Returns whether `id` is another member, listed or not, that has not been removed.
    pub(crate) fn is_known(&self, id: NodeId) -> bool {
        self.peers.contains(&id) || self.unlisted.contains(&id)
    }
}

/// The connections on which this member writes to one peer.
pub(crate) struct PeerConnections {
    /// The writers for the streams that the peer has opened, indexed by `StreamKind as usize`.
    writers: Mutex<[Option<mpsc::Sender<Bytes>>; StreamKind::ALL.len()]>,
    /// Where the peer's latest stream request or probe came from, and the implementation (etcd or
    /// etcdd) that the peer reported in that request.
    pub(crate) last_inbound: Mutex<Option<(links::ConnectionSource, transport::PeerProgram)>>,
    /// The pool of idle connections, each with the time at which it became idle.
    idle: Mutex<Vec<(Instant, Http1Connection)>>,
    /// Limits concurrent RPCs. Raft messages need no permit, so that they never wait for RPCs.
    pub(crate) rpc_permits: Semaphore,
}

impl Default for PeerConnections {
    fn default() -> Self {
        let rpc_permits = Semaphore::new(CONNECTIONS_MAX);
        Self {
            writers: Mutex::default(),
            last_inbound: Mutex::default(),
            idle: Mutex::default(),
            rpc_permits,
        }
    }
}

impl PeerConnections {
    /// Registers a new stream, and closes the previous stream of the same kind.
    pub(crate) fn attach(&self, kind: StreamKind, writer: mpsc::Sender<Bytes>) {
        self.writers.lock()[kind as usize] = Some(writer);
    }

    /// Closes the stream of `writer`, unless a newer stream has already replaced it.
    pub(crate) fn detach(&self, kind: StreamKind, writer: &mpsc::Sender<Bytes>) {
        self.writers.lock()[kind as usize].take_if(|current| current.same_channel(writer));
    }

    /// Returns the stream of this kind, if the peer is reading one.
    pub(crate) fn writer(&self, kind: StreamKind) -> Option<mpsc::Sender<Bytes>> {
        self.writers.lock()[kind as usize].clone().filter(|writer| !writer.is_closed())
    }

    fn take_idle(&self) -> Option<Http1Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
        idle.pop().map(|(_, connection)| connection)
    }

    fn put_idle(&self, connection: Http1Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < CONNECTIONS_MAX {
            idle.push((Instant::now(), connection));
        }
    }
}

/// Why an HTTP request got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    /// The peer did not receive the request.
    #[error("{0}")]
    NotSent(LinkError),
    /// The peer may have executed the request.
    #[error("{0}")]
    NoResponse(LinkError),
}

/// Opens a new connection to the peer.
pub(crate) async fn dial(link: &EtcdLink) -> Result<Http1Connection, LinkError> {
    link.try_connect(dial_current_url(link)).await
}

async fn dial_current_url(link: &EtcdLink) -> Result<Http1Connection, LinkError> {
    let url = link.url().ok_or(LinkError::NoUrl)?;
    let connection = Http1Connection::open(&link.local.dialer.connector, url).await;
    connection.map_err(|error| LinkError::Connect(url.to_owned(), error.to_string()))
}

/// Sends a request on an idle connection or a new one, and reads the response. The request is never
/// retried, because a proposal could then be applied twice.
pub(crate) async fn exchange(
    link: &EtcdLink,
    request: Builder,
    body: Bytes,
) -> Result<HttpReply, ExchangeError> {
    let connections = link.connection_state();
    let mut connection = loop {
        let Some(mut idle) = connections.take_idle() else {
            break dial(link).await.map_err(ExchangeError::NotSent)?;
        };
        if idle.is_usable().await {
            break idle;
        }
    };
    let reply = connection.send_and_read(request, Body::from(body)).await;
    let reply = reply.map_err(ExchangeError::NoResponse)?;
    connections.put_idle(connection);
    Ok(reply)
}

/// Adds the headers that identify this member to a request. Fails unless the cluster is mixed.
pub(crate) fn with_hello_headers(link: &EtcdLink, request: Builder) -> Result<Builder, LinkError> {
    let version = link.local.dialer.mixed_version().ok_or(LinkError::Protocol(NOT_MIXED))?;
    Ok(wire::add_hello_headers(request, &link.local.options, version))
}

/// Checks that the peer accepted a posted message or snapshot.
pub(crate) fn check_accepted(link: &EtcdLink, reply: &HttpReply) -> Result<(), LinkError> {
    if reply.status == StatusCode::NO_CONTENT {
        Ok(())
    } else {
        Err(LinkError::Rejected(handle_rejection(link, reply)))
    }
}

/// Describes why the peer rejected a stream, message or snapshot. If it did so because this member
/// was removed, also notifies the sink.
pub(crate) fn handle_rejection(link: &EtcdLink, reply: &HttpReply) -> String {
    // Status 403 alone does not prove a removal: etcd also returns it for a message addressed to
    // another member, and so might a proxy.
    let is_forbidden = reply.status == StatusCode::FORBIDDEN;
    if reply.status == StatusCode::GONE || (is_forbidden && reply.text().contains("removed")) {
        link.local.sink.removed(link.peer.id);
    }
    reply.describe_unexpected()
}
