//! The receiving side of an upgraded connection: accepts the HTTP/1.1 upgrade, reads
//! length-prefixed Raft messages (frames), and pings the sender.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::get;
use bytes::{BufMut, Bytes};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use links::BATCH_BYTES_MAX;
use parking_lot::Mutex;
use tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::task::{JoinSet, yield_now};
use tonic::metadata::MetadataMap;

use super::{PATH, PING, PONG, PROTOCOL, timed_out, upgrade_headers};
use crate::link::{GrpcPeers, PING_INTERVAL};
use crate::service::IncomingLane;

/// The size of the read buffer. Most of a larger frame bypasses it, and is read directly into the
/// frame's own allocation.
const BUFFER_BYTES: usize = 16 << 10;

/// The connection is closed after this many full ping intervals without any data.
const SILENT_INTERVALS_MAX: u32 = 5;

/// Returns the upgrade endpoint. Its connections close when the last clone of the router is
/// dropped.
pub(crate) fn router(peers: Arc<GrpcPeers>) -> Router {
    let lanes = Arc::new(Mutex::new(JoinSet::new()));
    let handler = move |request: Request| async move { accept(&peers, request, &mut lanes.lock()) };
    Router::new().route(PATH, get(handler))
}

fn accept(
    peers: &Arc<GrpcPeers>,
    request: Request,
    lanes: &mut JoinSet<()>,
) -> Result<(StatusCode, HeaderMap), (StatusCode, String)> {
    let (mut head, _) = request.into_parts();
    let is_supported = head.headers.get(header::UPGRADE).is_some_and(|name| name == PROTOCOL);
    let Some(upgrade) = head.extensions.remove::<OnUpgrade>().filter(|_| is_supported) else {
        return Err((StatusCode::BAD_REQUEST, format!("expected an upgrade to {PROTOCOL}")));
    };
    let lane = IncomingLane::admit(peers, &MetadataMap::from_headers(head.headers))
        .map_err(|status| (StatusCode::PRECONDITION_FAILED, status.message().to_owned()))?;
    let bytes_max = peers.local().options.frame_bytes_max;
    // Reap finished tasks, whose results a `JoinSet` would otherwise keep.
    while lanes.try_join_next().is_some() {}
    lanes.spawn(async move {
        // This fails if the HTTP server does not support upgrades. The sender then receives no
        // ping, and logs the failure.
        let Ok(socket) = upgrade.await else { return };
        // If the peer has been removed, this only closes the connection. The peer receives the
        // rejection reason when it reconnects.
        let deliver = |frame| lane.deliver(frame).map_err(io::Error::other);
        let Err(error) = receive(TokioIo::new(socket), bytes_max, deliver).await;
        lane.record_failure(&error);
    });
    Ok((StatusCode::SWITCHING_PROTOCOLS, upgrade_headers()))
}

/// Delivers frames of up to `bytes_max` bytes until the connection ends.
pub(super) async fn receive(
    socket: impl Stream + 'static,
    bytes_max: usize,
    deliver: impl FnMut(Bytes) -> io::Result<()>,
) -> io::Result<Infallible> {
    let (frames, pings) = tokio::io::split(socket);
    // Ignore a failure to write a ping, because reading then fails too, once the frames that have
    // already arrived are delivered. The `JoinSet` aborts the task when this function ends.
    let mut ping_task = JoinSet::new();
    ping_task.spawn(send_pings(pings));
    let silent_intervals = AtomicU32::new(0);
    let idle_timeout = async {
        while silent_intervals.fetch_add(1, Ordering::Relaxed) < SILENT_INTERVALS_MAX {
            ticks::wait(PING_INTERVAL).await;
        }
    };
    let on_progress = || silent_intervals.store(0, Ordering::Relaxed);
    tokio::select! {
        biased;
        result = read_frames(frames, bytes_max, on_progress, deliver) => result,
        () = idle_timeout => Err(timed_out()),
    }
}

async fn send_pings(mut socket: impl AsyncWrite + Unpin) -> io::Result<Infallible> {
    loop {
        socket.write_u8(PING).await?;
        socket.flush().await?;
        ticks::wait(PING_INTERVAL).await;
    }
}

/// Reads and delivers frames until an error occurs. Each frame gets its own exactly sized
/// allocation, because its entries can stay in memory for a long time.
pub(crate) async fn read_frames(
    socket: impl AsyncRead + Unpin,
    bytes_max: usize,
    on_progress: impl Fn(),
    mut deliver: impl FnMut(Bytes) -> io::Result<()>,
) -> io::Result<Infallible> {
    let mut socket = BufReader::with_capacity(BUFFER_BYTES, socket);
    let mut bytes_since_yield = 0;
    loop {
        let length = socket.read_u32().await?;
        on_progress();
        if length == PONG {
            continue;
        }
        let length = length as usize;
        if length > bytes_max {
            let message = format!("a frame has {length} bytes, and the limit is {bytes_max}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        let mut frame = Vec::with_capacity(length).limit(length);
        while frame.has_remaining_mut() {
            if socket.read_buf(&mut frame).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            on_progress();
        }
        deliver(frame.into_inner().into())?;
        bytes_since_yield += length;
        if bytes_since_yield >= BATCH_BYTES_MAX {
            // Yield to the other connections, which share this thread.
            bytes_since_yield = 0;
            yield_now().await;
        }
    }
}
