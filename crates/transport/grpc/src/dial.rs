//! Outgoing connections: one for each lane to a peer, one for requests, and one for each snapshot.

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
use urls::Target;

use crate::link::{PeerLink, TEST_INTERVAL, TEST_TIMEOUT, WINDOW_BYTES, connector};
use crate::tunnel;
use crate::wire;
use crate::wire::generated::Nothing;
use crate::wire::generated::peer_client::PeerClient;

/// The connection for requests. Opens it if there is none.
pub(crate) async fn channel(line: &PeerLink) -> Result<Arc<Channel>, LinkError> {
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

/// Drops the connection for requests if a call on it has failed because it is lost.
pub(crate) fn forget_if_lost(line: &PeerLink, channel: &Arc<Channel>, status: &Status) {
    // A status that the peer sent has no source. Another request may have replaced the lost
    // connection already, and the new one must stay.
    if status.source().is_some() && line.kept().is_some_and(|kept| Arc::ptr_eq(&kept, channel)) {
        line.keep(None);
    }
}

/// Opens a connection to the peer at the current URL, through a tunnel if gRPC does not pass. Call
/// this only within [`PeerLink::attempt`](links::PeerLink::attempt).
pub(crate) async fn dial(line: &PeerLink) -> Result<Channel, LinkError> {
    dial_with(line, TEST_TIMEOUT).await
}

/// Like [`dial`], with another timeout for pings.
pub(crate) async fn dial_with(
    line: &PeerLink,
    ping_timeout: Duration,
) -> Result<Channel, LinkError> {
    let url = line.url().ok_or(LinkError::NoUrl)?;
    let in_vain = |why: String| LinkError::Connect(url.to_owned(), why);
    let direct = match directly(line, url, ping_timeout).await {
        Ok(channel) => return Ok(channel),
        Err(Failure::NoConnection(why)) => return Err(in_vain(why)),
        Err(Failure::NoGrpc(why)) => why,
    };
    let tunnel = tunnel::open(line).await.map_err(|error| {
        let tunneled = innermost(&*error);
        in_vain(if tunneled == direct {
            tunneled
        } else {
            format!("{direct}; by HTTP/1.1: {tunneled}")
        })
    })?;
    // The peer may only have been starting. A tunnel costs more, and would stay.
    if let Ok(channel) = directly(line, url, ping_timeout).await {
        return Ok(channel);
    }
    let id = line.peer.id;
    info!("remote-peer-id" = %id, "why" = direct, "gRPC does not reach the peer; using HTTP/1.1");
    over(url, tunnel, ping_timeout).await.map_err(|error| in_vain(error.to_string()))
}

/// Why a peer is not reached by gRPC.
enum Failure {
    NoConnection(String),
    /// Something has accepted the connection.
    NoGrpc(String),
}

async fn directly(line: &PeerLink, url: &str, ping_timeout: Duration) -> Result<Channel, Failure> {
    let Target { uri, socket } =
        Target::parse(url, false).map_err(|why| Failure::NoConnection(why.to_owned()))?;
    let uri = uri.parse::<Uri>().map_err(|why| Failure::NoConnection(why.to_string()))?;
    let socket =
        connector(&line.local.dialer.http2, url, socket).call(uri).await.map_err(|error| {
            // A proxy can refuse HTTP/2 during the handshake of TLS.
            let why = innermost(&error);
            if ConnectError::of(&error).kind == ConnectErrorKind::NoApplicationProtocol {
                Failure::NoGrpc(why)
            } else {
                Failure::NoConnection(why)
            }
        })?;
    let (open, closed) = oneshot::channel();
    let socket = Box::new(Pin::new(Watched { socket: socket.into_inner(), _open: open }));
    let channel =
        over(url, socket, ping_timeout).await.map_err(|why| Failure::NoGrpc(why.to_string()))?;
    let why = match time::timeout(line.local.options.connect_timeout, echo(channel.clone())).await {
        Ok(Ok(())) => return Ok(channel),
        // Releases up to 0.1.2 have neither this method nor tunnels.
        Ok(Err(status)) if status.code() == Code::Unimplemented => return Ok(channel),
        Ok(Err(status)) => wire::described(&status),
        Err(_) => "the peer did not answer in time".to_owned(),
    };
    // A task closes the connection, and the next one must not overtake it.
    drop(channel);
    drop(time::timeout(TEST_TIMEOUT, closed).await);
    Err(Failure::NoGrpc(why))
}

/// A connection whose end can be awaited. Behind a [`Pin`], it reads and writes like its socket.
struct Watched {
    socket: Box<dyn Stream>,
    _open: oneshot::Sender<()>,
}

impl Deref for Watched {
    type Target = Box<dyn Stream>;

    fn deref(&self) -> &Self::Target {
        &self.socket
    }
}

impl DerefMut for Watched {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.socket
    }
}

/// Waits for an echo while the request is open, and then for the status.
async fn echo(channel: Channel) -> Result<(), Status> {
    let (end, ended) = oneshot::channel::<()>();
    let open = stream::once(ended).filter_map(|_| ready(None));
    let request = stream::iter([Nothing {}]).chain(open);
    let mut echoes = PeerClient::new(channel).echo(request).await?.into_inner();
    echoes.message().await?.ok_or_else(|| Status::unknown("the echo is missing"))?;
    drop(end);
    echoes.message().await.map(drop)
}

/// Begins HTTP/2 on a connection.
async fn over(
    url: &str,
    socket: Box<dyn Stream>,
    ping_timeout: Duration,
) -> Result<Channel, LinkError> {
    let uri = Target::parse(url, false).map_err(LinkError::invalid_url)?.uri;
    let endpoint = Endpoint::from_shared(uri)
        .map_err(LinkError::invalid_url)?
        .http2_keep_alive_interval(TEST_INTERVAL)
        .keep_alive_timeout(ping_timeout)
        // Between two requests, the connection for requests has no open stream. Without pings, only
        // the next request would notice that the peer has vanished.
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        // A peer may answer requests that have timed out. `h2` counts such answers as errors over
        // the whole life of a connection, and closes it after 1,024 of them.
        .http2_max_local_error_reset_streams(None);
    let connected = endpoint.connect_with_connector(Once(Some(socket))).await;
    connected.map_err(LinkError::broken)
}

/// Gives its connection once and then fails. Otherwise `tonic` would replace a lost connection by
/// itself, and not as part of the attempt that all lanes share.
struct Once(Option<Box<dyn Stream>>);

impl Service<Uri> for Once {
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
