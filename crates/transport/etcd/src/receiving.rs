//! The receiving side of etcd's peer protocol: opens the two long-lived HTTP streams of a peer, and
//! delivers the Raft messages in them to the sink.

use std::time::Instant;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use futures_util::StreamExt;
use links::LinkError;
use proto::raftpb::{Message, MessageType};
use tokio::time;
use tracing::{debug, info, warn};
use units::NodeId;

use crate::connection::{Http1Connection, HttpReply};
use crate::link::{self, EtcdLink, EtcdLocal};
use crate::message;
use crate::stream::{STREAM_TIMEOUT, StreamDecoder, StreamKind};
use crate::wire::{RAFT_TO, STREAM_PREFIX};

/// etcd's error message for a Raft message that is addressed to another member.
pub(crate) const TO_MISMATCH: &str = "to field mismatch";

/// Keeps one of the peer's streams open for as long as that peer is reached with etcd's protocol.
/// Runs until the task is dropped.
pub(crate) async fn run(link: &EtcdLink, kind: StreamKind) {
    let dialer = &link.local.dialer;
    let id = link.peer.id;
    loop {
        dialer.wait_until(move |routing| routing.should_dial(id)).await;
        tokio::select! {
            biased;
            () = dialer.wait_until(move |routing| !routing.should_dial(id)) => {}
            () = reconnect_loop(link, kind) => {}
        }
        link.set_lane_dialed(kind.lane(), None);
    }
}

/// Delivers a message received from `peer` to the sink.
pub(crate) fn deliver(
    local: &EtcdLocal,
    peer: NodeId,
    message: Message,
) -> Result<(), &'static str> {
    if message.to() != local.options.id.0 {
        return Err(TO_MISMATCH);
    }
    // A follower forwards proposals and read requests without changing their `from` field. The
    // response must go to that original sender, not to the follower.
    let is_forwarded = matches!(message.r#type(), MessageType::MsgProp | MessageType::MsgReadIndex);
    let from = if is_forwarded { NodeId(message.from()) } else { peer };
    if from != peer && !local.dialer.routing.borrow().is_known(from) {
        debug!("remote-peer-id" = %peer, "sender" = %from, "dropped a request of no other member");
        return Ok(());
    }
    let (lane, frame) = message::to_frame(message)?;
    local.sink.frame(from, lane, frame);
    Ok(())
}

async fn reconnect_loop(link: &EtcdLink, kind: StreamKind) {
    let mut last_error = String::new();
    loop {
        let reason = connect_and_read(link, kind).await;
        // The stream was connected since the last warning, so log even a repeated error.
        if link.is_lane_dialed(kind.lane()) {
            last_error.clear();
        }
        link.set_lane_dialed(kind.lane(), None);
        // Log only when the error changes, so that a peer that is down does not flood the log.
        if reason != last_error {
            warn!(
                "stream-reader-type" = kind.name(),
                "local-member-id" = %link.local.options.id,
                "remote-peer-id" = %link.peer.id,
                "error" = reason,
                "lost TCP streaming connection with remote peer"
            );
            last_error = reason;
        }
        link.wait_for_retry().await;
    }
}

/// Opens the stream and reads it to the end. Returns the reason why it ended.
async fn connect_and_read(link: &EtcdLink, kind: StreamKind) -> String {
    let mut connection = match link::dial(link).await {
        Ok(connection) => connection,
        Err(reason) => return reason.to_string(),
    };
    let timeout = link.local.options.connect_timeout.max(STREAM_TIMEOUT);
    let opened = time::timeout(timeout, request_stream(link, &mut connection, kind)).await;
    let body = match opened.unwrap_or_else(|_| Err(LinkError::NoResponse)) {
        Ok(body) => body,
        Err(reason) => {
            link.try_next_url();
            return reason.to_string();
        }
    };
    link.set_lane_dialed(kind.lane(), Some(Instant::now()));
    info!(
        "stream-reader-type" = kind.name(),
        "local-member-id" = %link.local.options.id,
        "remote-peer-id" = %link.peer.id,
        "established TCP streaming connection with remote peer"
    );
    match read_stream(link, kind, body).await {
        Ok(()) => "the peer ended the stream".to_owned(),
        Err(reason) => {
            link.meter.record_receive_failure();
            reason.to_string()
        }
    }
}

async fn request_stream(
    link: &EtcdLink,
    connection: &mut Http1Connection,
    kind: StreamKind,
) -> Result<Body, LinkError> {
    let path = format!("{STREAM_PREFIX}{}/{}", kind.name(), link.local.options.id);
    let request = Request::get(path).header(RAFT_TO, link.peer.id.to_string());
    let response = connection.send(link::with_hello_headers(link, request)?, Body::empty()).await?;
    if response.status() == StatusCode::OK {
        return Ok(response.into_body());
    }
    let reply = HttpReply::read(response).await?;
    Err(LinkError::Rejected(link::handle_rejection(link, &reply)))
}

async fn read_stream(link: &EtcdLink, kind: StreamKind, body: Body) -> Result<(), LinkError> {
    let options = &link.local.options;
    let mut decoder = StreamDecoder::new(kind, link.peer.id, options.id, options.frame_bytes_max);
    let mut chunks = body.into_data_stream();
    loop {
        let chunk = match time::timeout(STREAM_TIMEOUT, chunks.next()).await {
            Ok(Some(chunk)) => chunk.map_err(LinkError::broken)?,
            Ok(None) => return Ok(()),
            Err(_) => return Err(LinkError::Silent(STREAM_TIMEOUT)),
        };
        link.meter.record_received(chunk.len());
        decoder.push(&chunk);
        while let Some(message) = decoder.poll().map_err(LinkError::Protocol)? {
            deliver(&link.local, link.peer.id, message).map_err(LinkError::Protocol)?;
        }
    }
}
