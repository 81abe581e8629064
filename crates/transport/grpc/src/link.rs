//! Settings and helpers shared by all gRPC connections to a peer: keep-alives, size limits, the
//! hello metadata, and detection of a peer that has exited.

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

/// How long a connection may be idle before it is pinged. Together with [`PING_TIMEOUT`], this
/// detects a vanished peer within five seconds, as in etcd.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a ping may take. A connection survives a three-second partition, because TCP
/// retransmits the ping after about 3.3 s.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// The HTTP/2 flow-control window of a stream and of a connection, in bytes. It covers a 32 ms
/// round trip at 1 Gbit/s.
pub(crate) const WINDOW_BYTES: u32 = 4 << 20;

/// An upper bound for the protobuf overhead (tags and lengths) of one batch of frames.
const FRAMING_BYTES_MAX: usize = 16 << 10;

/// The connectors for outgoing connections, and the tunnels that are being opened.
pub(crate) struct GrpcDialer {
    /// For upgraded connections and tunnels.
    pub(crate) http1: Connector,
    pub(crate) http2: Connector,
    pub(crate) pending_tunnels: PendingTunnels,
}

/// The outgoing byte streams of the HTTP/1.1 tunnels that this member is opening, by tunnel ID. An
/// entry stays until the peer connects back to read its stream (see the `tunnel` module).
#[derive(Default)]
pub(crate) struct PendingTunnels(pub(crate) Mutex<BTreeMap<String, DuplexStream>>);

pub(crate) type GrpcPeers = links::PeerTable<GrpcDialer>;
pub(crate) type GrpcLink = links::PeerLink<GrpcDialer>;

impl links::Dialer for GrpcDialer {
    type ConnectionState = Option<Arc<Channel>>;
}

/// Returns the size limit for a gRPC message that carries a batch of frames.
pub(crate) fn message_bytes_max(options: &Options) -> usize {
    options.frame_bytes_max + BATCH_BYTES_MAX + FRAMING_BYTES_MAX
}

/// Reports the peer as down whenever its process exits. Runs until the task is dropped.
pub(crate) async fn watch_for_exit(link: Arc<GrpcLink>) {
    link.watch_for_exit(|| refuses_connections(&link)).await;
}

/// Returns whether all of the peer's URLs refuse connections. These probes ignore the reconnect
/// backoff, and do not affect it.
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

/// Returns the connector for a URL. `socket` is the Unix socket path from the URL's
/// [`EndpointTarget`], if any.
pub(crate) fn connector_for(base: &Connector, url: &str, socket: Option<String>) -> Connector {
    let connector = base.clone();
    let Some(path) = socket else { return connector };
    // The socket path in the URL may contain escape sequences.
    connector.with_unix_socket(url.parse::<Url>().map_or(path, |url| url.host().to_owned()))
}

/// Builds the request that opens a lane.
pub(crate) fn lane_request<T>(link: &GrpcLink, lane: Lane, message: T) -> Request<T> {
    let mut request = with_hello(link, message);
    wire::write_lane(request.metadata_mut(), lane);
    request
}

/// Builds a request whose metadata identifies this member.
pub(crate) fn with_hello<T>(link: &GrpcLink, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let hello = PeerHello::new(&link.local.options, link.peer.id);
    wire::write_hello(&hello, request.metadata_mut());
    request
}

/// Validates the metadata that identifies a caller. Returns its member ID, or the status with which
/// to reject it.
pub(crate) fn admit(peers: &GrpcPeers, metadata: &MetadataMap) -> Result<NodeId, Status> {
    let caller = wire::read_hello(metadata)?;
    peers.admit(&caller).map_err(wire::rejection_status)?;
    Ok(caller.from)
}
