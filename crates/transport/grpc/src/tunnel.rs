//! Tunnels gRPC through proxies that would otherwise break it, because they only support HTTP/1.1,
//! buffer requests, or drop trailers.
//!
//! Such a proxy still supports what etcd's peers need: a `GET` with an endless streaming response.
//! A tunnel combines two of these, one requested by each member, into a byte stream that carries an
//! ordinary HTTP/2 connection.
//!
//! ```text
//!   dialer                                                          peer
//!     ── GET /etcdd/tunnel/ID, with the dialer's identity ────────────►
//!     ◄───────────────────────── GET /etcdd/tunnel/ID/back ────────────
//!     ══ the second response: the dialer's bytes ═════════════════════►
//!     ◄═══════════════════════ the first response: the peer's bytes ═══
//! ```
//!
//! The tunnel ID is random, so only the peer can claim the dialer's bytes. HTTP/2 pings keep both
//! responses from going idle.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Path;
use axum::http::{HeaderMap, Request, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::BytesMut;
use futures_util::{FutureExt, StreamExt, stream};
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, join};
use tokio::task::JoinSet;
use tokio::time;
use tonic::codegen::{Service, StdError};
use tonic::metadata::MetadataMap;
use urls::EndpointTarget;

use crate::link::{
    GrpcLink, GrpcPeers, PING_INTERVAL, PING_TIMEOUT, PendingTunnels, WINDOW_BYTES, admit,
    connector_for, with_hello,
};

const PATH: &str = "/etcdd/tunnel";

/// The buffer size for each direction. A larger buffer would save few system calls.
const BUFFER_BYTES: usize = 64 << 10;

/// The maximum number of tunnels that a member serves. Each peer needs five: three lanes of Raft
/// messages, RPCs, and a snapshot.
const TUNNELS_MAX: usize = 512;

/// Removes a tunnel from [`PendingTunnels`] when dropped, in case the peer has not claimed it.
struct PendingTunnelGuard<'a>(&'a PendingTunnels, String);

impl Drop for PendingTunnelGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// Opens a tunnel to the peer at its current URL.
pub(crate) async fn open(link: &GrpcLink) -> Result<Box<dyn Stream>, StdError> {
    // `RandomState` has unpredictable keys, so its hashes serve as a random ID.
    let id: String =
        [0, 1].map(|half| format!("{:016x}", RandomState::new().hash_one(half))).concat();
    let (writer, outgoing) = duplex(BUFFER_BYTES);
    let pending = PendingTunnelGuard(&link.local.dialer.pending_tunnels, id);
    pending.0.0.lock().insert(pending.1.clone(), outgoing);
    let url = link.url().ok_or("the peer has no URL")?;
    let reader = open_download(link, url, &format!("{PATH}/{}", pending.1)).await?;
    Ok(Box::new(join(reader, writer)))
}

/// Returns the tunnel endpoints, which serve `tunneled_routes` inside each tunnel. The tunnels
/// close when the last clone of the router is dropped.
pub(crate) fn router(peers: Arc<GrpcPeers>, tunneled_routes: Router) -> Router {
    let tunnels = Arc::new(Mutex::new(JoinSet::new()));
    let local = Arc::clone(peers.local());
    let accept = move |Path(id): Path<String>, headers: HeaderMap| async move {
        let reader = connect_back(&peers, &id, headers).await?;
        let mut tunnels = tunnels.lock();
        // Reap finished tasks, whose results a `JoinSet` would otherwise keep.
        while tunnels.try_join_next().is_some() {}
        if tunnels.len() >= TUNNELS_MAX {
            return Err((StatusCode::TOO_MANY_REQUESTS, "too many tunnels".to_owned()));
        }
        let (writer, outgoing) = duplex(BUFFER_BYTES);
        tunnels.spawn(serve(Box::new(join(reader, writer)), tunneled_routes));
        Ok(streaming_response(outgoing))
    };
    let serve_callback = move |Path(id): Path<String>| async move {
        local
            .dialer
            .pending_tunnels
            .0
            .lock()
            .remove(&id)
            .map(streaming_response)
            .ok_or(StatusCode::NOT_FOUND)
    };
    Router::new()
        .route(&format!("{PATH}/{{id}}"), get(accept))
        .route(&format!("{PATH}/{{id}}/back"), get(serve_callback))
}

/// Validates the member that is opening a tunnel, and connects back to it to receive its bytes.
async fn connect_back(
    peers: &GrpcPeers,
    id: &str,
    headers: HeaderMap,
) -> Result<DuplexStream, (StatusCode, String)> {
    let reject = |reason: &str| (StatusCode::PRECONDITION_FAILED, reason.to_owned());
    if !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(reject("the id is invalid"));
    }
    let from = admit(peers, &MetadataMap::from_headers(headers)).map_err(|status| {
        let is_removed =
            crate::wire::read_rejection(&status) == Some(links::HelloRejection::Removed);
        if is_removed { (StatusCode::GONE, String::new()) } else { reject(status.message()) }
    })?;
    let link = peers.get(from).map(|remote| Arc::clone(&remote.link));
    let link = link.ok_or_else(|| reject("the caller is not known"))?;
    let mut reason = String::new();
    for url in &link.peer.urls {
        match open_download(&link, url, &format!("{PATH}/{id}/back")).await {
            Ok(reader) => return Ok(reader),
            Err(error) => reason = format!("cannot connect back to {url}: {error}"),
        }
    }
    Err(reject(&reason))
}

/// Runs an HTTP/2 server on the accepting side of a tunnel, until the tunnel closes.
async fn serve(socket: Box<dyn Stream>, tunneled_routes: Router) {
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .serve_connection(TokioIo::new(socket), TowerToHyperService::new(tunneled_routes));
    if let Err(error) = connection.await {
        tracing::debug!("error" = %error, "a tunnel has ended");
    }
}

/// Returns a response that streams everything read from `pipe`.
fn streaming_response(pipe: DuplexStream) -> Response {
    let chunks = stream::try_unfold(pipe, |mut pipe| async move {
        let mut chunk = BytesMut::with_capacity(BUFFER_BYTES);
        Ok::<_, io::Error>((pipe.read_buf(&mut chunk).await? > 0).then(|| (chunk.freeze(), pipe)))
    });
    // Some proxies hold back the headers until the body starts, so send one padding byte, which the
    // receiver skips.
    let body = Body::from_stream(stream::iter([Ok("\n".into())]).chain(chunks));
    ([("x-accel-buffering", "no"), ("cache-control", "no-store")], body).into_response()
}

/// Requests a [`streaming_response`], and returns a pipe that yields its body without the padding
/// byte.
async fn open_download(link: &GrpcLink, url: &str, path: &str) -> Result<DuplexStream, StdError> {
    let EndpointTarget { uri, socket } = EndpointTarget::parse(url, false)?;
    let uri: Uri = uri.parse()?;
    let host = uri.authority().ok_or("the peer's URL has no host")?.as_str();
    let mut request = Request::get(path).header(header::HOST, host).body(Body::empty())?;
    request.headers_mut().extend(with_hello(link, ()).into_parts().0.into_headers());
    let send_request = async {
        let socket = connector_for(&link.local.dialer.http1, url, socket).call(uri).await?;
        let mut connection = tls::http1::Connection::over(socket).boxed().await?;
        Ok::<_, StdError>((connection.send(request).await?, connection))
    };
    // Allow two connect timeouts, because the peer connects back to this member before it responds.
    let (response, connection) =
        time::timeout(2 * link.local.options.connect_timeout, send_request).await??;
    // The peer responds with 410 Gone if this member was removed from the cluster.
    if response.status() == StatusCode::GONE && !path.ends_with("/back") {
        link.local.sink.removed(link.peer.id);
    }
    if response.status() != StatusCode::OK {
        let status = response.status();
        let text = axum::body::to_bytes(Body::new(response.into_body()), 512);
        let text = time::timeout(PING_TIMEOUT, text).await?.unwrap_or_default();
        return Err(format!("{status}: {}", text.escape_ascii()).into());
    }
    let (mut reader, pipe) = duplex(BUFFER_BYTES);
    let (mut close_detector, mut pipe) = tokio::io::split(pipe);
    // The task stops when the response ends, or when the other end of the pipe is dropped.
    tokio::spawn(async move {
        let _connection = connection;
        let mut chunks = Body::new(response.into_body()).into_data_stream();
        let copy_body = async {
            while let Some(Ok(chunk)) = chunks.next().await
                && pipe.write_all(&chunk).await.is_ok()
            {}
        };
        tokio::select! {
            () = copy_body => {}
            _ = close_detector.read_u8() => {}
        }
    });
    time::timeout(PING_TIMEOUT, reader.read_u8()).await??;
    Ok(reader)
}
