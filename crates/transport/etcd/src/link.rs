//! The state that all directions share: which peers are served, and the connections to each.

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
use transport::Standing;
use units::NodeId;

use crate::connection::{Http1Connection, HttpReply};
use crate::stream::StreamKind;
use crate::wire;

/// The most requests to one peer that are sent at the same time. Each needs a connection of its
/// own. With a round trip of 10 ms, they renew 6,400 leases a second.
const CONNECTIONS_MAX: usize = 64;

/// How long an idle connection is used again. etcd closes it after five seconds, and a request
/// that is sent at that moment is lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why nothing is sent in a closed cluster.
pub(crate) const NOT_MIXED: &str = "the cluster is closed for etcd";

pub(crate) type EtcdLocal = links::LocalMember<EtcdDialer>;
pub(crate) type EtcdLink = links::PeerLink<EtcdDialer>;
pub(crate) type EtcdPeers = links::PeerTable<EtcdDialer>;

/// Connects to peers, and knows which of them are to be connected.
pub(crate) struct EtcdDialer {
    pub(crate) connector: Connector,
    pub(crate) routing: watch::Sender<EtcdRouting>,
}

impl links::Dialer for EtcdDialer {
    type ConnectionState = Arc<PeerConnections>;
}

impl EtcdDialer {
    /// `None` until the member has started.
    pub(crate) fn status(&self) -> Option<Standing> {
        self.routing.borrow().status
    }

    /// The version that this member reports, if the cluster is open.
    pub(crate) fn mixed_version(&self) -> Option<[u16; 3]> {
        self.status()?.open_at
    }

    /// Waits until the condition holds.
    pub(crate) async fn wait_until(&self, condition: impl FnMut(&EtcdRouting) -> bool + Send) {
        let mut routing = self.routing.subscribe();
        // This fails only without a sender, and `self` is one.
        drop(routing.wait_for(condition).await);
    }
}

/// With which members this member speaks etcd's protocol.
#[derive(Default)]
pub(crate) struct EtcdRouting {
    pub(crate) status: Option<Standing>,
    /// All peers, whichever program they run.
    pub(crate) peers: BTreeSet<NodeId>,
    /// The peers that run etcd.
    pub(crate) etcd_peers: BTreeSet<NodeId>,
    /// The admitted callers that are not among the peers.
    pub(crate) unlisted: BTreeSet<NodeId>,
}

impl EtcdRouting {
    pub(crate) fn is_mixed(&self) -> bool {
        self.status.is_some_and(|status| status.open_at.is_some())
    }

    /// Whether this member reads the streams of the other one.
    pub(crate) fn should_dial(&self, id: NodeId) -> bool {
        self.is_mixed() && (self.etcd_peers.contains(&id) || self.unlisted.contains(&id))
    }

    /// Whether this is another member that has not been removed.
    pub(crate) fn is_known(&self, id: NodeId) -> bool {
        self.peers.contains(&id) || self.unlisted.contains(&id)
    }
}

/// The connections on which this member writes to one peer.
pub(crate) struct PeerConnections {
    /// The streams that the peer has opened, by `StreamKind as usize`.
    writers: Mutex<[Option<mpsc::Sender<Bytes>>; StreamKind::ALL.len()]>,
    /// Where the peer's newest stream or probe has come from, and the program that it has named.
    pub(crate) last_inbound: Mutex<Option<(links::ConnectionSource, transport::PeerProgram)>>,
    /// Connections for further requests, each with the end of its latest one.
    idle: Mutex<Vec<(Instant, Http1Connection)>>,
    /// A permit for each question. Messages need none, so that they never wait for questions.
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
    /// Uses a new stream. The former one of its kind ends.
    pub(crate) fn attach(&self, kind: StreamKind, writer: mpsc::Sender<Bytes>) {
        self.writers.lock()[kind as usize] = Some(writer);
    }

    /// Ends this stream, unless another one has replaced it.
    pub(crate) fn detach(&self, kind: StreamKind, writer: &mpsc::Sender<Bytes>) {
        self.writers.lock()[kind as usize].take_if(|current| current.same_channel(writer));
    }

    /// The stream of this kind, if the peer reads one.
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

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    /// The peer has not received the request.
    #[error("{0}")]
    NotSent(LinkError),
    /// The peer may have acted on the request.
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

/// Sends a request on an idle connection or on a new one. It is never sent twice, because a
/// proposal would then be applied twice.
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
    let reply = connection.exchange(request, Body::from(body)).await;
    let reply = reply.map_err(ExchangeError::NoResponse)?;
    connections.put_idle(connection);
    Ok(reply)
}

/// Adds this member's introduction to a request. Fails in a closed cluster.
pub(crate) fn with_hello(link: &EtcdLink, request: Builder) -> Result<Builder, LinkError> {
    let version = link.local.dialer.mixed_version().ok_or(LinkError::Protocol(NOT_MIXED))?;
    Ok(wire::add_hello_headers(request, &link.local.options, version))
}

/// Whether the peer has accepted a message or a snapshot that was posted.
pub(crate) fn check_accepted(link: &EtcdLink, reply: &HttpReply) -> Result<(), LinkError> {
    if reply.status == StatusCode::NO_CONTENT {
        Ok(())
    } else {
        Err(LinkError::Rejected(handle_rejection(link, reply)))
    }
}

/// Why the peer has rejected a stream, a message or a snapshot. If the reason is that this member
/// was removed, reports that to the sink.
pub(crate) fn handle_rejection(link: &EtcdLink, reply: &HttpReply) -> String {
    // etcd also answers 403 to a message for another member, and a proxy can answer 403, too.
    let is_forbidden = reply.status == StatusCode::FORBIDDEN;
    if reply.status == StatusCode::GONE || (is_forbidden && reply.text().contains("removed")) {
        link.local.sink.removed(link.peer.id);
    }
    reply.describe_unexpected()
}
