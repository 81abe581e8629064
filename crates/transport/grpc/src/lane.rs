//! The sending side of one lane. The lane starts as a gRPC stream, moves to a raw connection opened
//! with an HTTP/1.1 upgrade if the peer offers that, and reconnects after a failure.

use std::future::pending;
use std::sync::Arc;
use std::time::Instant;

use futures_util::StreamExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use links::LinkError;
use links::{HelloRejection, lane_name};
use tls::innermost;
use tokio::time;
use tonic::{Response, Status, Streaming};
use tracing::{info, warn};
use transport::Lane;

use crate::dial::dial;
use crate::link::{GrpcLink, lane_request};
use crate::wire::generated::peer_client::PeerClient;
use crate::wire::generated::{Batch, Empty};
use crate::{upgraded, wire};

/// Keeps the lane connected until the task is dropped.
pub(crate) async fn run(link: Arc<GrpcLink>, lane: Lane) {
    let queue = &link.queues[lane as usize];
    let mut last_error = String::new();
    loop {
        let was_disconnected = !link.is_lane_dialed(Lane::Heartbeat);
        let reason = connect_and_send(&link, lane).await;
        // An attempt that started during a partition can fail after the partition has healed. In
        // that case, the heartbeat lane has connected in the meantime, but this lane has not.
        let has_reconnected =
            was_disconnected && link.is_lane_dialed(Lane::Heartbeat) && !link.is_lane_dialed(lane);
        // The lane was connected since the last warning, so log even a repeated error.
        if link.is_lane_dialed(lane) {
            last_error.clear();
        }
        link.set_lane_dialed(lane, None);
        // Drop the queued frames, which would be stale by the time a retry succeeds. If any were
        // dropped or may have been lost in flight, report the peer as unreachable. Keep the frames
        // if the peer has just reconnected: they may include a write that was forwarded to the
        // leader, and such a write is never resent.
        if !has_reconnected && queue.clear() {
            link.local.sink.unreachable(link.peer.id);
        }
        // Log only when the error changes, so that a peer that is down does not flood the log.
        if reason != last_error {
            warn!(
                "local-member-id" = %link.local.options.id,
                "remote-peer-id" = %link.peer.id,
                "lane" = lane_name(lane),
                "error" = reason,
                "lost TCP streaming connection with remote peer"
            );
            last_error = reason;
        }
        link.wait_for_retry().await;
    }
}

/// Connects the lane, and sends frames until the connection ends. Returns the reason why it ended.
async fn connect_and_send(link: &GrpcLink, lane: Lane) -> String {
    let response = match link.try_connect(open_stream(link, lane)).await {
        Ok(response) => response,
        Err(reason) => return reason.to_string(),
    };
    let _stream_guard = link.track_outgoing();
    link.set_lane_dialed(lane, Some(Instant::now()));
    info!(
        "local-member-id" = %link.local.options.id,
        "remote-peer-id" = %link.peer.id,
        "lane" = lane_name(lane),
        "established TCP streaming connection with remote peer"
    );
    let mut response = response.into_inner();
    let mut socket = tokio::select! {
        result = response.message() => return match result {
            Ok(_) => "the peer ended the stream".to_owned(),
            Err(status) => handle_status(link, &status),
        },
        socket = upgrade(link, lane) => socket,
    };
    // Replacing the queue's reader ends the gRPC request stream. The peer ends its response once it
    // has delivered all frames of that stream. Wait for the end of the response before sending on
    // the new connection, so that frames stay in order.
    let frames = link.queues[lane as usize].replace_reader();
    match upgraded::respond_to_pings_until(&mut socket, response.message()).await {
        Ok(Ok(_)) => drop(response),
        Ok(Err(status)) => return handle_status(link, &status),
        Err(error) => return error.to_string(),
    }
    let Err(error) = upgraded::send(socket, frames).await;
    error.to_string()
}

/// Opens an upgraded connection for the lane. On failure, this future never completes, so the lane
/// stays on gRPC.
async fn upgrade(link: &GrpcLink, lane: Lane) -> TokioIo<Upgraded> {
    // Allow one timeout for connecting and one for the response, as for the gRPC stream.
    let timeout = link.local.options.connect_timeout.saturating_mul(2);
    let reason = match time::timeout(timeout, upgraded::connect(link, lane)).await {
        Ok(Ok(socket)) => return socket,
        Ok(Err(error)) => innermost(&*error),
        Err(elapsed) => elapsed.to_string(),
    };
    info!(
        "remote-peer-id" = %link.peer.id,
        "lane" = lane_name(lane),
        "reason" = reason,
        "the connection to the peer was not upgraded; continuing with gRPC"
    );
    pending().await
}

/// Dials the peer and opens the lane's gRPC stream. The peer never sends a message on it, and
/// rejects this member by ending it with an error status.
async fn open_stream(link: &GrpcLink, lane: Lane) -> Result<Response<Streaming<Empty>>, LinkError> {
    let mut client = PeerClient::new(dial(link).await?);
    let batches = link.queues[lane as usize].new_reader().map(|frames| Batch { frames });
    let request = lane_request(link, lane, batches);
    let response = time::timeout(link.local.options.connect_timeout, client.frames(request)).await;
    let response = response.map_err(|_| LinkError::NoResponse)?;
    response.map_err(|status| LinkError::Rejected(handle_status(link, &status)))
}

/// Describes the status with which a stream ended. If the peer rejected this member as removed,
/// also notifies the sink.
fn handle_status(link: &GrpcLink, status: &Status) -> String {
    if wire::read_rejection(status) == Some(HelloRejection::Removed) {
        link.local.sink.removed(link.peer.id);
    }
    wire::describe_status(status)
}
