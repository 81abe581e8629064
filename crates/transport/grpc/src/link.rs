//! Outgoing connections: one for each lane to a peer, one for requests, and one for each snapshot.

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use links::Introduction;
use tls::{Connector, innermost};
use tonic::Request;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};
use transport::Lane;
use urls::{Target, Url};

use crate::wire;

/// How long a connection is idle before a ping tests it, and how long the answer may take.
/// A peer that has vanished is noticed within five seconds, as in etcd.
pub(crate) const TEST_INTERVAL: Duration = Duration::from_secs(2);
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Flow-control window of a stream and of a connection, in bytes: a round trip of 32 ms at 1
/// Gbit/s.
const WINDOW_BYTES: u32 = 4 << 20;

/// Connects to peers. The connection for requests is stored and used again.
pub(crate) struct Dialer {
    /// For connections that are upgraded.
    pub(crate) http1: Connector,
    pub(crate) http2: Connector,
}

pub(crate) type Peers = links::Peers<Dialer>;
pub(crate) type PeerLink = links::PeerLink<Dialer>;

impl links::Dialer for Dialer {
    type Kept = Option<Arc<Channel>>;
}

/// Reports each end of the peer's process, until the task is dropped.
pub(crate) async fn report_ends(line: Arc<PeerLink>) {
    line.report_ends(|| refuses(&line)).await;
}

/// Whether nothing listens at any of the peer's URLs. This does not wait for the pause after a
/// failed attempt, and does not count as an attempt.
async fn refuses(line: &PeerLink) -> bool {
    for url in &line.peer.urls {
        let Ok(target) = Target::parse(url, false) else { return false };
        let Ok(uri) = target.uri.parse::<Uri>() else { return false };
        let is_unix = target.socket.is_some();
        let connecting = connector(&line.local.dialer.http2, url, target.socket).call(uri);
        match connecting.await.err().map(|error| error.kind()) {
            Some(io::ErrorKind::ConnectionRefused) => {}
            Some(io::ErrorKind::NotFound) if is_unix => {}
            _ => return false,
        }
    }
    !line.peer.urls.is_empty()
}

/// The connection for requests. Opens it if there is none.
pub(crate) async fn channel(line: &PeerLink) -> Result<Arc<Channel>, String> {
    let connect = async {
        // Another request may have opened it while this one waited.
        if let Some(channel) = line.kept() {
            return Ok(channel);
        }
        let channel = Arc::new(dial(line).await?);
        line.keep(Some(Arc::clone(&channel)));
        Ok(channel)
    };
    line.attempt(connect).await
}

/// Opens a connection to the peer at the current URL. Call this only within
/// [`PeerLink::attempt`](links::PeerLink::attempt).
pub(crate) async fn dial(line: &PeerLink) -> Result<Channel, String> {
    let url = line.url().ok_or("the peer has no URL")?;
    let in_vain = |why: &dyn ToString| format!("cannot connect to {url}: {}", why.to_string());
    let Target { uri, socket } = Target::parse(url, false).map_err(|why| in_vain(&why))?;
    let connector = connector(&line.local.dialer.http2, url, socket);
    let endpoint = Endpoint::from_shared(uri)
        .map_err(|error| in_vain(&error))?
        .http2_keep_alive_interval(TEST_INTERVAL)
        .keep_alive_timeout(TEST_TIMEOUT)
        // Between two requests, the connection for requests has no open stream. Without pings, only
        // the next request would notice that the peer has vanished.
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        // A peer may answer requests that have timed out. `h2` counts such answers as errors over
        // the whole life of a connection, and closes it after 1,024 of them.
        .http2_max_local_error_reset_streams(None);
    let connected = endpoint.connect_with_connector(Once(Some(connector))).await;
    connected.map_err(|error| in_vain(&innermost(&error)))
}

/// The connector for a URL. `socket` is that of the URL's [`Target`].
pub(crate) fn connector(common: &Connector, url: &str, socket: Option<String>) -> Connector {
    let connector = common.clone();
    let Some(path) = socket else { return connector };
    // The path in the URL may contain escapes.
    connector.with_unix_socket(url.parse::<Url>().map_or(path, |url| url.host().to_owned()))
}

/// Connects once and then fails. Otherwise `tonic` would replace a lost connection by itself, and
/// not as part of the attempt that all lanes share.
struct Once(Option<Connector>);

impl Service<Uri> for Once {
    type Response = <Connector as Service<Uri>>::Response;
    type Error = io::Error;
    type Future = <Connector as Service<Uri>>::Future;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        match self.0.take() {
            Some(mut connector) => connector.call(uri),
            None => Box::pin(ready(Err(io::Error::other("the connection was lost")))),
        }
    }
}

/// The request that opens a lane.
pub(crate) fn lane_request<T>(line: &PeerLink, lane: Lane, message: T) -> Request<T> {
    let mut request = introduced(line, message);
    wire::write_lane(request.metadata_mut(), lane);
    request
}

/// A request with this member's introduction.
pub(crate) fn introduced<T>(line: &PeerLink, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let introduction = Introduction::new(&line.local.options, line.peer.id);
    wire::write_introduction(&introduction, request.metadata_mut());
    request
}
