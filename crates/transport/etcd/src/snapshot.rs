//! Snapshot transfer in etcd's protocol. The body of `POST /raft/snapshot` is a length-prefixed
//! `MsgSnap` message, followed by the database file.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::{Request, header};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use links::LinkError;
use links::{OutgoingSnapshot, STALL_TIMEOUT, SnapshotMessage, TransferError};
use prost::Message as _;
use proto::raftpb::MessageType;
use tls::innermost;
use tokio::sync::{mpsc, watch};
use tokio::time;
use transport::{ETCD_SNAPSHOT, UnreadableSnapshot};
use units::NodeId;

use crate::link::{self, EtcdLink};
use crate::message::MessageHead;
use crate::stream::{StreamKind, U64_BYTES, checked_length};
use crate::wire::SNAPSHOT_PATH;

/// The size limit for the `MsgSnap` message, as in etcd.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// How long the peer may take to respond, and the source to produce a chunk. etcd fsyncs the whole
/// file at once before it responds, so it needs longer than etcdd does.
const PROGRESS_TIMEOUT: Duration = STALL_TIMEOUT.saturating_mul(2);

/// How long the connection may take to accept one write. etcd closes a connection on which it has
/// read nothing for half as long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of one write, which is part of a chunk. It is small, so that a slow network shows
/// progress.
const CHUNK_BYTES: usize = 32 << 10;

const INCOMPLETE: &str = "the snapshot could not be read to its end";

/// Sends a snapshot on a dedicated connection, and waits for the peer's response. Returns the
/// content length.
pub(crate) async fn transmit(
    link: Arc<EtcdLink>,
    snapshot: OutgoingSnapshot,
) -> Result<u64, TransferError> {
    snapshot.send_with(&link.local, |messages| try_upload(&link, messages)).await
}

/// Runs [`upload`], and reports every failure as [`TransferError::Rejected`]. If reading the
/// snapshot failed too, `send_with` then returns that read error instead, which is the root cause.
async fn try_upload(
    link: &EtcdLink,
    messages: mpsc::Receiver<SnapshotMessage>,
) -> Result<(), TransferError> {
    upload(link, messages).await.map_err(|error| TransferError::Rejected(error.to_string()))
}

async fn upload(
    link: &EtcdLink,
    mut messages: mpsc::Receiver<SnapshotMessage>,
) -> Result<(), LinkError> {
    let Some(SnapshotMessage::Header(snapshot_header)) = messages.recv().await else {
        return Err(LinkError::Protocol(INCOMPLETE));
    };
    let message = snapshot_header
        .strip_prefix(ETCD_SNAPSHOT)
        .ok_or(LinkError::Protocol("the snapshot is not in etcd's format"))?;
    check_snap_message(message, link.local.options.id, link.peer.id)
        .map_err(LinkError::Protocol)?;
    let prefix = StreamKind::Messages.encode_record(message);
    // Wait for the first chunk before connecting: the source may be slow to produce it, and etcd
    // aborts an upload that stalls.
    let Some(SnapshotMessage::Content(first)) = messages.recv().await else {
        return Err(LinkError::Protocol(INCOMPLETE));
    };
    let request =
        Request::post(SNAPSHOT_PATH).header(header::CONTENT_TYPE, "application/octet-stream");
    let request = link::with_hello_headers(link, request)?;
    let mut connection = link::dial(link).await?;
    let (time_limit, mut time_limits) = watch::channel(WRITE_TIMEOUT);
    let content = UploadContent { chunk: first, messages, time_limit: time_limit.clone() };
    let pieces = stream::try_unfold(content, UploadContent::next_piece);
    let body = Body::from_stream(stream::iter([Ok(prefix)]).chain(pieces));
    let mut response_future = Box::pin(connection.send_and_read(request, body));
    loop {
        let limit = *time_limits.borrow_and_update();
        tokio::select! {
            reply = &mut response_future => return link::check_accepted(link, &reply?),
            // `time_limit` keeps the channel open after the body has ended.
            progress = time::timeout(limit, time_limits.changed()) => {
                _ = progress.map_err(|_| LinkError::Stalled(limit))?;
            }
        }
    }
}

/// The part of an upload that the connection has not read yet.
struct UploadContent {
    chunk: Bytes,
    messages: mpsc::Receiver<SnapshotMessage>,
    /// Set at each step of the upload, to the time that the next step may take.
    time_limit: watch::Sender<Duration>,
}

impl UploadContent {
    async fn next_piece(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.chunk.is_empty() {
            self.time_limit.send_replace(PROGRESS_TIMEOUT);
            self.chunk = match self.messages.recv().await {
                Some(SnapshotMessage::Content(content)) => content,
                Some(SnapshotMessage::End { .. }) => return Ok(None),
                // Return an error to abort the connection. If the body just ended, etcd would load
                // a truncated file.
                Some(SnapshotMessage::Header(_)) | None => {
                    return Err(io::Error::other(INCOMPLETE));
                }
            };
        }
        self.time_limit.send_replace(WRITE_TIMEOUT);
        Ok(Some((self.chunk.split_to(self.chunk.len().min(CHUNK_BYTES)), self)))
    }
}

/// An incoming snapshot whose `MsgSnap` message has been read, but whose content has not.
pub(crate) struct SnapshotUpload {
    pub(crate) header: Bytes,
    pub(crate) content: BoxStream<'static, Result<Bytes, UnreadableSnapshot>>,
}

/// Reads and validates the `MsgSnap` message at the start of a request body.
pub(crate) async fn read_snapshot_header(
    body: Body,
    from: NodeId,
    to: NodeId,
) -> Result<SnapshotUpload, LinkError> {
    let mut chunks = body.into_data_stream();
    let mut buffer = BytesMut::new();
    fill_buffer(&mut buffer, &mut chunks, U64_BYTES).await?;
    let length = checked_length(buffer.get_u64(), MESSAGE_BYTES_MAX);
    let length =
        length.ok_or(LinkError::Protocol("the snapshot's message exceeds the size limit"))?;
    // Read one extra byte, because the database file must not be empty.
    fill_buffer(&mut buffer, &mut chunks, length + 1).await?;
    let message = buffer.split_to(length);
    check_snap_message(&message, from, to).map_err(LinkError::Protocol)?;
    let rest = chunks.map_err(read_error);
    let content = stream::iter([Ok(buffer.freeze())]).chain(rest).boxed();
    Ok(SnapshotUpload { header: [ETCD_SNAPSHOT, &message[..]].concat().into(), content })
}

fn read_error(error: axum::Error) -> UnreadableSnapshot {
    UnreadableSnapshot(innermost(&error))
}

/// Reads until the buffer has at least this many bytes.
async fn fill_buffer(
    buffer: &mut BytesMut,
    chunks: &mut BodyDataStream,
    bytes: usize,
) -> Result<(), LinkError> {
    while buffer.len() < bytes {
        match time::timeout(STALL_TIMEOUT, chunks.next()).await {
            Ok(Some(chunk)) => buffer.extend_from_slice(&chunk.map_err(LinkError::broken)?),
            Ok(None) => {
                return Err(LinkError::Protocol("the snapshot ends before its file begins"));
            }
            Err(_) => return Err(LinkError::Silent(STALL_TIMEOUT)),
        }
    }
    Ok(())
}

/// Checks that `message` is a `MsgSnap` with the expected sender and receiver.
fn check_snap_message(message: &[u8], from: NodeId, to: NodeId) -> Result<(), &'static str> {
    let expected = MessageHead { kind: MessageType::MsgSnap as i32, to: to.0, from: from.0 };
    if MessageHead::decode(message).is_ok_and(|head| head == expected) {
        Ok(())
    } else {
        Err("the message does not announce a snapshot from this sender to this receiver")
    }
}
