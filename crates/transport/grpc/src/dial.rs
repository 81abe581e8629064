//! Opens gRPC connections to a peer: one for each lane, one shared by all RPCs, and one for each
//! snapshot. Falls back to an HTTP/1.1 tunnel if a proxy blocks gRPC.

use std::error::Error as _;
use std::future::{Ready, ready};
use std::io;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use links::LinkError;
use tls::{ConnectError, ConnectErrorKind, Stream, innermost};
use tokio::sync::oneshot;
use tokio::time;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tracing::info;
use urls::EndpointTarget;

use crate::link::{GrpcLink, PING_INTERVAL, PING_TIMEOUT, WINDOW_BYTES, connector_for};
use crate::tunnel;
use crate::wire;
use crate::wire::generated::Empty;
use crate::wire::generated::peer_client::PeerClient;

/// Returns the cached connection for RPCs, and dials it if there is none.
pub(crate) async fn rpc_channel(link: &GrpcLink) -> Result<Arc<Channel>, LinkError> {
    let connect = async {
        // A concurrent RPC may have connected while this one was waiting to dial.
        if let Some(channel) = link.connection_state() {
            return Ok(channel);
        }
        let channel = Arc::new(dial(link).await?);
        link.set_connection_state(Some(Arc::clone(&channel)));
        Ok(channel)
    };
    link.try_connect(connect).await
}

/// Removes `channel` from the cache if `status` shows that the connection was lost.
pub(crate) fn evict_if_lost(link: &GrpcLink, channel: &Arc<Channel>, status: &Status) {
    // Only a local transport error has a source; a status sent by the peer has none. A concurrent
    // RPC may already have cached a new connection, which must stay.
    if status.source().is_some()
        && link.connection_state().is_some_and(|cached| Arc::ptr_eq(&cached, channel))
    {
        link.set_connection_state(None);
    }
}

/// Connects to the peer at its current URL, through a tunnel if gRPC is blocked. Call this only
/// within [`GrpcLink::try_connect`](links::PeerLink::try_connect).
pub(crate) async fn dial(link: &GrpcLink) -> Result<Channel, LinkError> {
    dial_with_ping_timeout(link, PING_TIMEOUT).await
}

/// Like [`dial`], with a custom timeout for HTTP/2 pings.
pub(crate) async fn dial_with_ping_timeout(
    link: &GrpcLink,
    ping_timeout: Duration,
) -> Result<Channel, LinkError> {
    let url = link.url().ok_or(LinkError::NoUrl)?;
    let connect_error = |reason: String| LinkError::Connect(url.to_owned(), reason);
    let direct_error = match dial_direct(link, url, ping_timeout).await {
        Ok(channel) => return Ok(channel),
        Err(GrpcDialError::NoConnection(reason)) => return Err(connect_error(reason)),
        Err(GrpcDialError::NoGrpc(reason)) => reason,
    };
    let tunnel = tunnel::open(link).await.map_err(|error| {
        let tunnel_error = innermost(&*error);
        connect_error(if tunnel_error == direct_error {
            tunnel_error
        } else {
            format!("{direct_error}; by HTTP/1.1: {tunnel_error}")
        })
    })?;
    // Retry a direct connection, in case the first attempt failed only because the peer was still
    // starting. A tunnel costs more, and once chosen, it is used until it fails.
    if let Ok(channel) = dial_direct(link, url, ping_timeout).await {
        return Ok(channel);
    }
    let id = link.peer.id;
    info!(
        "remote-peer-id" = %id,
        "why" = direct_error,
        "gRPC does not reach the peer; using HTTP/1.1"
    );
    start_http2(url, tunnel, ping_timeout).await.map_err(|error| connect_error(error.to_string()))
}

/// Why a direct gRPC connection to a peer failed.
enum GrpcDialError {
    /// No connection could be established.
    NoConnection(String),
    /// A server or proxy accepted the connection, but gRPC does not work over it.
    NoGrpc(String),
}

/// Opens an HTTP/2 connection without a tunnel, and checks that gRPC streaming works over it.
async fn dial_direct(
    link: &GrpcLink,
    url: &str,
    ping_timeout: Duration,
) -> Result<Channel, GrpcDialError> {
    let EndpointTarget { uri, socket } = EndpointTarget::parse(url, false)
        .map_err(|reason| GrpcDialError::NoConnection(reason.to_owned()))?;
    let uri =
        uri.parse::<Uri>().map_err(|reason| GrpcDialError::NoConnection(reason.to_string()))?;
    let socket =
        connector_for(&link.local.dialer.http2, url, socket).call(uri).await.map_err(|error| {
            // A proxy can reject HTTP/2 during the TLS handshake.
            let reason = innermost(&error);
            if ConnectError::of(&error).kind == ConnectErrorKind::NoApplicationProtocol {
                GrpcDialError::NoGrpc(reason)
            } else {
                GrpcDialError::NoConnection(reason)
            }
        })?;
    let (close_tx, close_rx) = oneshot::channel();
    let socket =
        Box::new(Pin::new(WatchedSocket { socket: socket.into_inner(), _close_signal: close_tx }));
    let channel = start_http2(url, socket, ping_timeout)
        .await
        .map_err(|reason| GrpcDialError::NoGrpc(reason.to_string()))?;
    let reason =
        match time::timeout(link.local.options.connect_timeout, check_streaming(channel.clone()))
            .await
        {
            Ok(Ok(())) => return Ok(channel),
            // etcd has neither the `Echo` method nor tunnels.
            Ok(Err(status)) if status.code() == Code::Unimplemented => return Ok(channel),
            Ok(Err(status)) => wire::describe_status(&status),
            Err(_) => "the peer did not answer in time".to_owned(),
        };
    // A background task closes the connection. Wait for that, so that the next connection does not
    // overlap with this one.
    drop(channel);
    drop(time::timeout(PING_TIMEOUT, close_rx).await);
    Err(GrpcDialError::NoGrpc(reason))
}

/// A socket that closes a oneshot channel when it is dropped. `Pin<WatchedSocket>` implements
/// `AsyncRead` and `AsyncWrite` through `DerefMut`, which saves writing those impls by hand.
struct WatchedSocket {
    socket: Box<dyn Stream>,
    _close_signal: oneshot::Sender<()>,
}

impl Deref for WatchedSocket {
    type Target = Box<dyn Stream>;

    fn deref(&self) -> &Self::Target {
        &self.socket
    }
}

impl DerefMut for WatchedSocket {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.socket
    }
}

/// Checks that the network path supports bidirectional streaming and trailers: waits for an echo
/// while the request stream is still open, and then for the final status.
async fn check_streaming(channel: Channel) -> Result<(), Status> {
    let (end_tx, end_rx) = oneshot::channel::<()>();
    let keep_open = stream::once(end_rx).filter_map(|_| ready(None));
    let request = stream::iter([Empty {}]).chain(keep_open);
    let mut echoes = PeerClient::new(channel).echo(request).await?.into_inner();
    echoes.message().await?.ok_or_else(|| Status::unknown("the echo is missing"))?;
    drop(end_tx);
    echoes.message().await.map(drop)
}

/// Starts an HTTP/2 client on an established connection.
async fn start_http2(
    url: &str,
    socket: Box<dyn Stream>,
    ping_timeout: Duration,
) -> Result<Channel, LinkError> {
    let uri = EndpointTarget::parse(url, false).map_err(LinkError::invalid_url)?.uri;
    let endpoint = Endpoint::from_shared(uri)
        .map_err(LinkError::invalid_url)?
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(ping_timeout)
        // The RPC connection has no open stream between requests. Without pings, a vanished peer
        // would only be detected by the next request.
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        // A peer may respond to requests that have already timed out. `h2` counts such responses as
        // errors over the lifetime of the connection, and by default closes it after 1,024 of them.
        .http2_max_local_error_reset_streams(None);
    let connected = endpoint.connect_with_connector(OneShotConnector(Some(socket))).await;
    connected.map_err(LinkError::broken)
}

/// A connector that yields one established connection, and then fails. Otherwise `tonic` would
/// reconnect on its own, bypassing the backoff that all connections to the peer share.
struct OneShotConnector(Option<Box<dyn Stream>>);

impl Service<Uri> for OneShotConnector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let socket = self.0.take().map(TokioIo::new);
        ready(socket.ok_or_else(|| io::Error::other("the connection was lost")))
    }
}
