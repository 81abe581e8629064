//! Sends messages: into the streams that the peer has opened, or else through the pipeline.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, header};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use links::LinkError;
use links::lane_name;
use proto::raftpb::MessageType;
use tokio::sync::mpsc;
use tokio::time;
use tracing::warn;
use transport::Lane;
use units::{Index, NodeId};

use crate::link::{self, CLOSED, LocalMember, PeerLink};
use crate::message;
use crate::stream::{STALL_MAX, StreamKind};
use crate::wire::{PIPELINE_PATH, PROTOBUF};

/// How many records wait for a stream's connection: enough to fill one write with small ones.
/// Further messages wait in their lanes, which also limit the bytes.
const RECORDS_AHEAD: usize = 16;

/// How long a stream is idle before it carries a keep-alive: a third of [`STALL_MAX`], as in etcd.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(1666);

/// Sends the frames of a lane in their order, until the task is dropped.
pub(crate) async fn run(line: &PeerLink, lane: Lane) {
    let queue = &line.queues[lane as usize];
    let mut batches = queue.outgoing();
    let mut complained = String::new();
    while let Some(batch) = batches.next().await {
        for frame in batch {
            let floor = line.local.dialer.standing().map_or(Index(0), |standing| standing.floor);
            let (kind, message) = match message::from_frame(&frame, floor) {
                Ok(translated) => translated,
                Err(why) => {
                    report_loss(line, lane, why, &mut complained);
                    continue;
                }
            };
            if let Err(why) = transmit(line, kind, message).await {
                // Waiting frames would be outdated when the next attempt succeeds.
                queue.clear();
                report_loss(line, lane, &why.to_string(), &mut complained);
                break;
            }
            complained.clear();
        }
    }
}

/// Logs each reason once, because a peer that is away would fill the log.
fn report_loss(line: &PeerLink, lane: Lane, why: &str, complained: &mut String) {
    line.local.sink.unreachable(line.peer.id);
    if complained.as_str() != why {
        warn!(
            "local-member-id" = %line.local.options.id,
            "remote-peer-id" = %line.peer.id,
            "lane" = lane_name(lane),
            "error" = why,
            "failed to send a message to etcd"
        );
        why.clone_into(complained);
    }
}

async fn transmit(line: &PeerLink, kind: MessageType, message: Bytes) -> Result<(), LinkError> {
    if line.local.dialer.open_at().is_none() {
        return Err(LinkError::Protocol(CLOSED));
    }
    let connections = line.kept();
    let attached = |stream: StreamKind| Some((stream, connections.writer(stream)?));
    let appends = attached(StreamKind::Appends).filter(|_| kind == MessageType::MsgApp);
    let Some((stream, writer)) = appends.or_else(|| attached(StreamKind::Messages)) else {
        return post(line, message).await;
    };
    let written = writer.send_timeout(stream.record(&message), STALL_MAX).await;
    written.map_err(|_| {
        connections.detach(stream, &writer);
        LinkError::StreamBlocked(stream.name())
    })
}

/// Sends one message through the pipeline.
async fn post(line: &PeerLink, message: Bytes) -> Result<(), LinkError> {
    let request = Request::post(PIPELINE_PATH).header(header::CONTENT_TYPE, PROTOBUF);
    let exchange = link::exchange(line, link::introduced(line, request)?, message);
    match time::timeout(line.local.options.call_timeout, exchange).await {
        Ok(reply) => {
            link::verdict(line, &reply.map_err(|error| LinkError::Broken(error.to_string()))?)
        }
        Err(_) => Err(LinkError::NoResponse),
    }
}

/// The body of a stream that the peer has requested. It ends when the peer requests another one of
/// its kind, when the peer is removed, and when the cluster is closed.
pub(crate) fn open_stream(line: &PeerLink, kind: StreamKind) -> Body {
    let (writer, records) = mpsc::channel(RECORDS_AHEAD);
    line.kept().attach(kind, writer);
    // Messages in the new stream can overtake those in the pipeline or in the former stream.
    line.local.sink.unreachable(line.peer.id);
    let writing = StreamWriter { local: Arc::clone(&line.local), to: line.peer.id, kind, records };
    Body::from_stream(stream::unfold(writing, next_record))
}

/// The source of a stream's body. It does not hold the [`PeerLink`], so that the stream ends with
/// the link.
struct StreamWriter {
    local: Arc<LocalMember>,
    to: NodeId,
    kind: StreamKind,
    records: mpsc::Receiver<Bytes>,
}

impl Drop for StreamWriter {
    fn drop(&mut self) {
        // The last records may not have arrived.
        self.local.sink.unreachable(self.to);
    }
}

async fn next_record(
    mut writing: StreamWriter,
) -> Option<(Result<Bytes, Infallible>, StreamWriter)> {
    let record = match time::timeout(KEEP_ALIVE_INTERVAL, writing.records.recv()).await {
        Ok(record) => record?,
        Err(_) => writing.kind.keep_alive(),
    };
    let is_open = writing.local.dialer.open_at().is_some();
    is_open.then_some((Ok(record), writing))
}
