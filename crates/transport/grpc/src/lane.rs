//! Keeps a lane to a peer connected: by a gRPC stream, and then by an upgraded connection.

use std::future::pending;
use std::sync::Arc;
use std::time::Instant;

use futures_util::StreamExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use links::LinkError;
use links::{Refusal, lane_name};
use tls::innermost;
use tokio::time;
use tonic::{Response, Status, Streaming};
use tracing::{info, warn};
use transport::Lane;

use crate::dial::dial;
use crate::link::{PeerLink, lane_request};
use crate::wire::generated::peer_client::PeerClient;
use crate::wire::generated::{Batch, Nothing};
use crate::{upgraded, wire};

/// Keeps the lane connected until the task is dropped.
pub(crate) async fn run(line: Arc<PeerLink>, lane: Lane) {
    let queue = &line.queues[lane as usize];
    let mut complained = String::new();
    loop {
        let was_away = !line.is_open(Lane::Heartbeat);
        let why = session(&line, lane).await;
        // An attempt from the time of a partition can fail after its end.
        let has_returned = was_away && line.is_open(Lane::Heartbeat) && !line.is_open(lane);
        // The lane was connected since the last warning, so the same reason is logged again.
        if line.is_open(lane) {
            complained.clear();
        }
        line.set_open(lane, None);
        // Waiting frames would be outdated when the next attempt succeeds, unless the peer has just
        // returned: no member repeats a forwarded write. Frames that were sent may be lost.
        if !has_returned && queue.clear() {
            line.local.sink.unreachable(line.peer.id);
        }
        // Each reason is logged once, because a peer that is away would fill the log.
        if why != complained {
            warn!(
                "local-member-id" = %line.local.options.id,
                "remote-peer-id" = %line.peer.id,
                "lane" = lane_name(lane),
                "error" = why,
                "lost TCP streaming connection with remote peer"
            );
            complained = why;
        }
        line.pause().await;
    }
}

/// Connects the lane and waits until the connection ends. Returns why it ended.
async fn session(line: &PeerLink, lane: Lane) -> String {
    let answer = match line.attempt(open(line, lane)).await {
        Ok(answer) => answer,
        Err(why) => return why.to_string(),
    };
    let _counted = line.count_outgoing();
    line.set_open(lane, Some(Instant::now()));
    info!(
        "local-member-id" = %line.local.options.id,
        "remote-peer-id" = %line.peer.id,
        "lane" = lane_name(lane),
        "established TCP streaming connection with remote peer"
    );
    let is_offered = wire::offers_upgrade(answer.metadata());
    let mut answer = answer.into_inner();
    let mut socket = tokio::select! {
        ended = answer.message() => return match ended {
            Ok(_) => "the peer ended the stream".to_owned(),
            Err(status) => reason(line, &status),
        },
        socket = upgrade(line, lane), if is_offered => socket,
    };
    // This ends the gRPC stream. The peer ends its answer when it has delivered all frames of that
    // stream, so later frames cannot overtake them.
    let frames = line.queues[lane as usize].continued();
    match upgraded::idle_until(&mut socket, answer.message()).await {
        Ok(Ok(_)) => drop(answer),
        Ok(Err(status)) => return reason(line, &status),
        Err(error) => return error.to_string(),
    }
    let Err(error) = upgraded::send(socket, frames).await;
    error.to_string()
}

/// Opens an upgraded connection for the lane. If that fails, this function never returns.
async fn upgrade(line: &PeerLink, lane: Lane) -> TokioIo<Upgraded> {
    // Connecting and the answer each have the timeout, as for the gRPC stream.
    let timeout = line.local.options.connect_timeout.saturating_mul(2);
    let why = match time::timeout(timeout, upgraded::connect(line, lane)).await {
        Ok(Ok(socket)) => return socket,
        Ok(Err(error)) => innermost(&*error),
        Err(elapsed) => elapsed.to_string(),
    };
    info!(
        "remote-peer-id" = %line.peer.id,
        "lane" = lane_name(lane),
        "reason" = why,
        "the connection to the peer was not upgraded; continuing with gRPC"
    );
    pending().await
}

/// Connects and opens the lane's stream. The peer sends no messages on it, but it ends the stream
/// to refuse this member.
async fn open(line: &PeerLink, lane: Lane) -> Result<Response<Streaming<Nothing>>, LinkError> {
    let mut client = PeerClient::new(dial(line).await?);
    let batches = line.queues[lane as usize].outgoing().map(|frames| Batch { frames });
    let request = lane_request(line, lane, batches);
    let answer = time::timeout(line.local.options.connect_timeout, client.frames(request)).await;
    let answer = answer.map_err(|_| LinkError::NoResponse)?;
    answer.map_err(|status| LinkError::Rejected(reason(line, &status)))
}

/// Why a stream ended. If the peer refuses this member as removed, reports that to the sink.
fn reason(line: &PeerLink, status: &Status) -> String {
    if wire::read_refusal(status) == Some(Refusal::Removed) {
        line.local.sink.removed(line.peer.id);
    }
    wire::described(status)
}
