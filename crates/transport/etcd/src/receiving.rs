//! Reads the streams of a peer, and passes messages to the sink.

use std::time::Instant;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use futures_util::StreamExt;
use links::LinkError;
use proto::raftpb::{Message, MessageType};
use tokio::time;
use tracing::{debug, info, warn};
use units::NodeId;

use crate::connection::{Connection, Reply};
use crate::link::{self, LocalMember, PeerLink};
use crate::message;
use crate::stream::{STALL_MAX, StreamDecoder, StreamKind};
use crate::wire::{RAFT_TO, STREAM_PREFIX};

/// Why a message for another member is rejected. etcd's text.
pub(crate) const TO_MISMATCH: &str = "to field mismatch";

/// Reads a stream whenever the peer is to be dialed, until the task is dropped.
pub(crate) async fn run(line: &PeerLink, kind: StreamKind) {
    let (dialer, id) = (&line.local.dialer, line.peer.id);
    loop {
        dialer.until(move |routing| routing.dials(id)).await;
        tokio::select! {
            biased;
            () = dialer.until(move |routing| !routing.dials(id)) => {}
            () = keep_reading(line, kind) => {}
        }
        line.set_open(kind.lane(), None);
    }
}

/// Passes a message that `peer` has sent to the sink.
pub(crate) fn deliver(
    local: &LocalMember,
    peer: NodeId,
    message: Message,
) -> Result<(), &'static str> {
    if message.to() != local.options.id.0 {
        return Err(TO_MISMATCH);
    }
    // A follower passes these on with their first sender, and the answer goes to that member.
    let is_forwarded = matches!(message.r#type(), MessageType::MsgProp | MessageType::MsgReadIndex);
    let from = if is_forwarded { NodeId(message.from()) } else { peer };
    if from != peer && !local.dialer.routing.borrow().knows(from) {
        debug!("remote-peer-id" = %peer, "sender" = %from, "dropped a request of no other member");
        return Ok(());
    }
    let (lane, frame) = message::to_frame(message)?;
    local.sink.frame(from, lane, frame);
    Ok(())
}

async fn keep_reading(line: &PeerLink, kind: StreamKind) {
    let mut complained = String::new();
    loop {
        let why = session(line, kind).await;
        // The stream was connected since the last warning, so the same reason is logged again.
        if line.is_open(kind.lane()) {
            complained.clear();
        }
        line.set_open(kind.lane(), None);
        // Each reason is logged once, because a peer that is away would fill the log.
        if why != complained {
            warn!(
                "stream-reader-type" = kind.name(),
                "local-member-id" = %line.local.options.id,
                "remote-peer-id" = %line.peer.id,
                "error" = why,
                "lost TCP streaming connection with remote peer"
            );
            complained = why;
        }
        line.pause().await;
    }
}

/// Opens the stream and reads it to its end. Returns why it ended.
async fn session(line: &PeerLink, kind: StreamKind) -> String {
    let mut connection = match link::dial(line).await {
        Ok(connection) => connection,
        Err(why) => return why.to_string(),
    };
    let timeout = line.local.options.connect_timeout.max(STALL_MAX);
    let opened = time::timeout(timeout, open(line, &mut connection, kind)).await;
    let body = match opened.unwrap_or_else(|_| Err(LinkError::NoResponse)) {
        Ok(body) => body,
        Err(why) => {
            line.try_next_url();
            return why.to_string();
        }
    };
    line.set_open(kind.lane(), Some(Instant::now()));
    info!(
        "stream-reader-type" = kind.name(),
        "local-member-id" = %line.local.options.id,
        "remote-peer-id" = %line.peer.id,
        "established TCP streaming connection with remote peer"
    );
    match read(line, kind, body).await {
        Ok(()) => "the peer ended the stream".to_owned(),
        Err(why) => {
            line.meter.broken();
            why.to_string()
        }
    }
}

async fn open(
    line: &PeerLink,
    connection: &mut Connection,
    kind: StreamKind,
) -> Result<Body, LinkError> {
    let path = format!("{STREAM_PREFIX}{}/{}", kind.name(), line.local.options.id);
    let request = Request::get(path).header(RAFT_TO, line.peer.id.to_string());
    let response = connection.send(link::introduced(line, request)?, Body::empty()).await?;
    if response.status() == StatusCode::OK {
        return Ok(response.into_body());
    }
    let reply = Reply::read(response).await?;
    Err(LinkError::Rejected(link::rejection(line, &reply)))
}

async fn read(line: &PeerLink, kind: StreamKind, body: Body) -> Result<(), LinkError> {
    let options = &line.local.options;
    let mut decoder = StreamDecoder::new(kind, line.peer.id, options.id, options.frame_bytes_max);
    let mut chunks = body.into_data_stream();
    loop {
        let chunk = match time::timeout(STALL_MAX, chunks.next()).await {
            Ok(Some(chunk)) => chunk.map_err(LinkError::broken)?,
            Ok(None) => return Ok(()),
            Err(_) => return Err(LinkError::Silent(STALL_MAX)),
        };
        line.meter.received(chunk.len());
        decoder.push(&chunk);
        while let Some(message) = decoder.poll().map_err(LinkError::Protocol)? {
            deliver(&line.local, line.peer.id, message).map_err(LinkError::Protocol)?;
        }
    }
}
