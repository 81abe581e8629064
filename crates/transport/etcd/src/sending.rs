//! The sending side of etcd's peer protocol. A Raft message is written to one of the HTTP streams
//! that the peer has opened. If no stream is open, the message is sent with `POST /raft`, which
//! etcd calls the pipeline.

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

use crate::link::{self, EtcdLink, EtcdLocal, NOT_MIXED};
use crate::message;
use crate::stream::{STREAM_TIMEOUT, StreamKind};
use crate::wire::{PIPELINE_PATH, PROTOBUF};

/// How many records (length-prefixed messages) are buffered for a stream's connection: enough to
/// fill one write with small messages. Further messages wait in the lane queues, which also limit
/// the total bytes.
const BUFFERED_RECORDS_MAX: usize = 16;

/// How long a stream may be idle before a keep-alive is sent: a third of [`STREAM_TIMEOUT`], as in
/// etcd.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(1666);

/// Sends the queued frames of one lane in order, until the task is dropped.
pub(crate) async fn run(link: &EtcdLink, lane: Lane) {
    let queue = &link.queues[lane as usize];
    let mut batches = queue.new_reader();
    let mut last_error = String::new();
    while let Some(batch) = batches.next().await {
        for frame in batch {
            let floor = link.local.dialer.status().map_or(Index(0), |status| status.floor);
            let (kind, message) = match message::from_frame(&frame, floor) {
                Ok(translated) => translated,
                Err(reason) => {
                    report_loss(link, lane, reason, &mut last_error);
                    continue;
                }
            };
            if let Err(reason) = transmit(link, kind, message).await {
                // Drop the queued frames, which would be stale by the time a retry succeeds.
                queue.clear();
                report_loss(link, lane, &reason.to_string(), &mut last_error);
                break;
            }
            last_error.clear();
        }
    }
}

/// Reports the peer as unreachable. Logs only when the error changes, so that a peer that is down
/// does not flood the log.
fn report_loss(link: &EtcdLink, lane: Lane, reason: &str, last_error: &mut String) {
    link.local.sink.unreachable(link.peer.id);
    if last_error.as_str() != reason {
        warn!(
            "local-member-id" = %link.local.options.id,
            "remote-peer-id" = %link.peer.id,
            "lane" = lane_name(lane),
            "error" = reason,
            "failed to send a message to etcd"
        );
        reason.clone_into(last_error);
    }
}

/// Sends a message on the best available path: the append stream if it is an append, otherwise the
/// message stream, and the pipeline as a last resort.
async fn transmit(link: &EtcdLink, kind: MessageType, message: Bytes) -> Result<(), LinkError> {
    if link.local.dialer.mixed_version().is_none() {
        return Err(LinkError::Protocol(NOT_MIXED));
    }
    let connections = link.connection_state();
    let find_stream = |stream: StreamKind| Some((stream, connections.writer(stream)?));
    let appends = find_stream(StreamKind::Appends).filter(|_| kind == MessageType::MsgApp);
    let Some((stream, writer)) = appends.or_else(|| find_stream(StreamKind::Messages)) else {
        return post(link, message).await;
    };
    let written = writer.send_timeout(stream.encode_record(&message), STREAM_TIMEOUT).await;
    written.map_err(|_| {
        connections.detach(stream, &writer);
        LinkError::StreamBlocked(stream.name())
    })
}

/// Sends one message through the pipeline.
async fn post(link: &EtcdLink, message: Bytes) -> Result<(), LinkError> {
    let request = Request::post(PIPELINE_PATH).header(header::CONTENT_TYPE, PROTOBUF);
    let exchange = link::exchange(link, link::with_hello_headers(link, request)?, message);
    match time::timeout(link.local.options.call_timeout, exchange).await {
        Ok(reply) => link::check_accepted(
            link,
            &reply.map_err(|error| LinkError::Broken(error.to_string()))?,
        ),
        Err(_) => Err(LinkError::NoResponse),
    }
}

/// Creates the response body for a stream that the peer has requested. The stream ends when the
/// peer requests another one of the same kind, when the peer is removed, or when the cluster
/// becomes etcdd-only.
pub(crate) fn open_stream(link: &EtcdLink, kind: StreamKind) -> Body {
    let (writer, records) = mpsc::channel(BUFFERED_RECORDS_MAX);
    link.connection_state().attach(kind, writer);
    // Report a possible loss, because messages on the new stream can overtake those in the pipeline
    // or on the previous stream.
    link.local.sink.unreachable(link.peer.id);
    let stream_writer =
        StreamWriter { local: Arc::clone(&link.local), to: link.peer.id, kind, records };
    Body::from_stream(stream::unfold(stream_writer, next_record))
}

/// Produces the body of a stream. It does not own the [`EtcdLink`], so that dropping the link ends
/// the stream.
struct StreamWriter {
    local: Arc<EtcdLocal>,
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
    mut stream_writer: StreamWriter,
) -> Option<(Result<Bytes, Infallible>, StreamWriter)> {
    let record = match time::timeout(KEEP_ALIVE_INTERVAL, stream_writer.records.recv()).await {
        Ok(record) => record?,
        Err(_) => stream_writer.kind.keep_alive(),
    };
    let is_mixed = stream_writer.local.dialer.mixed_version().is_some();
    is_mixed.then_some((Ok(record), stream_writer))
}
