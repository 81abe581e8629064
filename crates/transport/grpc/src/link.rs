//! What all connections with a peer share: their settings, and the introduction of a member.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use links::{BATCH_BYTES_MAX, Options, PeerHello};
use parking_lot::Mutex;
use tls::Connector;
use tokio::io::DuplexStream;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Status};
use transport::Lane;
use units::NodeId;
use urls::{EndpointTarget, Url};

use crate::wire;

/// How long a connection is idle before a ping tests it, and how long the answer may take.
/// A peer that has vanished is noticed within five seconds, as in etcd. The timeout outlasts a
/// partition of three seconds, after which TCP retransmits the ping at about 3.3 s.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// Flow-control window of a stream and of a connection, in bytes: a round trip of 32 ms at 1
/// Gbit/s.
pub(crate) const WINDOW_BYTES: u32 = 4 << 20;

/// The most bytes that tags and lengths add to the frames of one message.
const FRAMING_BYTES_MAX: usize = 16 << 10;

/// Connects to peers. The connection for requests is stored and used again.
pub(crate) struct GrpcDialer {
    /// For connections that are upgraded.
    pub(crate) http1: Connector,
    pub(crate) http2: Connector,
    pub(crate) pending_tunnels: PendingTunnels,
}

/// The bytes of the tunnels that this member is opening, until the peer asks for them.
#[derive(Default)]
pub(crate) struct PendingTunnels(pub(crate) Mutex<BTreeMap<String, DuplexStream>>);

pub(crate) type GrpcPeers = links::PeerTable<GrpcDialer>;
pub(crate) type GrpcLink = links::PeerLink<GrpcDialer>;

impl links::Dialer for GrpcDialer {
    type ConnectionState = Option<Arc<Channel>>;
}

/// The size limit of a message with frames.
pub(crate) fn message_bytes_max(options: &Options) -> usize {
    options.frame_bytes_max + BATCH_BYTES_MAX + FRAMING_BYTES_MAX
}

/// Reports each end of the peer's process, until the task is dropped.
pub(crate) async fn watch_for_exit(link: Arc<GrpcLink>) {
    link.watch_for_exit(|| refuses_connections(&link)).await;
}

/// Whether nothing listens at any of the peer's URLs. This does not wait for the pause after a
/// failed attempt, and does not count as an attempt.
async fn refuses_connections(link: &GrpcLink) -> bool {
    for url in &link.peer.urls {
        let Ok(target) = EndpointTarget::parse(url, false) else { return false };
        let Ok(uri) = target.uri.parse::<Uri>() else { return false };
        let is_unix = target.socket.is_some();
        let connecting = connector_for(&link.local.dialer.http2, url, target.socket).call(uri);
        match connecting.await.err().map(|error| error.kind()) {
            Some(io::ErrorKind::ConnectionRefused) => {}
            Some(io::ErrorKind::NotFound) if is_unix => {}
            _ => return false,
        }
    }
    !link.peer.urls.is_empty()
}

/// The connector for a URL. `socket` is that of the URL's [`EndpointTarget`].
pub(crate) fn connector_for(base: &Connector, url: &str, socket: Option<String>) -> Connector {
    let connector = base.clone();
    let Some(path) = socket else { return connector };
    // The path in the URL may contain escapes.
    connector.with_unix_socket(url.parse::<Url>().map_or(path, |url| url.host().to_owned()))
}

/// The request that opens a lane.
pub(crate) fn lane_request<T>(link: &GrpcLink, lane: Lane, message: T) -> Request<T> {
    let mut request = with_hello(link, message);
    wire::write_lane(request.metadata_mut(), lane);
    request
}

/// A request with this member's introduction.
pub(crate) fn with_hello<T>(link: &GrpcLink, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let hello = PeerHello::new(&link.local.options, link.peer.id);
    wire::write_hello(&hello, request.metadata_mut());
    request
}

/// The peer that has sent a request with this metadata, unless it is refused.
pub(crate) fn admit(peers: &GrpcPeers, metadata: &MetadataMap) -> Result<NodeId, Status> {
    let caller = wire::read_hello(metadata)?;
    peers.admit(&caller).map_err(wire::rejection_status)?;
    Ok(caller.from)
}
