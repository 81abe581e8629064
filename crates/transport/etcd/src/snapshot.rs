//! Carries snapshots: the length of a message, the message, and a file up to the end of the body.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::{Request, header};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use links::LinkError;
use links::{OutgoingSnapshot, Piece, SILENCE_MAX, TransferError};
use prost::Message as _;
use proto::raftpb::MessageType;
use tls::innermost;
use tokio::sync::{Notify, mpsc};
use tokio::time;
use transport::{ETCD_SNAPSHOT, UnreadableSnapshot};
use units::NodeId;

use crate::link::{self, PeerLink};
use crate::message::Envelope;
use crate::stream::{NUMBER_BYTES, StreamKind, at_most};
use crate::wire::SNAPSHOT_PATH;

/// The longest message of a snapshot. etcd's value.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// How long the peer may take for one piece, or for its answer. etcd syncs the whole file at once
/// before it answers, so it needs longer than a member of etcdd.
const PROGRESS_TIMEOUT: Duration = SILENCE_MAX.saturating_mul(2);

const UNREAD: &str = "the snapshot could not be read to its end";

/// Sends a snapshot on a connection of its own and waits for the peer's verdict. Returns the length
/// of the content.
pub(crate) async fn transmit(
    line: Arc<PeerLink>,
    departing: OutgoingSnapshot,
) -> Result<u64, TransferError> {
    departing.carry(&line.local, |pieces| carry(&line, pieces)).await
}

/// Reports every failure as a rejection, so that an error of the source takes precedence.
async fn carry(line: &PeerLink, pieces: mpsc::Receiver<Piece>) -> Result<(), TransferError> {
    upload(line, pieces).await.map_err(|error| TransferError::Rejected(error.to_string()))
}

async fn upload(line: &PeerLink, mut pieces: mpsc::Receiver<Piece>) -> Result<(), LinkError> {
    let Some(Piece::Header(head)) = pieces.recv().await else {
        return Err(LinkError::Protocol(UNREAD));
    };
    let message = head
        .strip_prefix(ETCD_SNAPSHOT)
        .ok_or(LinkError::Protocol("the snapshot is not in etcd's format"))?;
    check(message, line.local.options.id, line.peer.id).map_err(LinkError::Protocol)?;
    let announcement = StreamKind::Messages.record(message);
    // The source may take long for its first chunk, and etcd ends an upload that pauses.
    let Some(Piece::Content(first)) = pieces.recv().await else {
        return Err(LinkError::Protocol(UNREAD));
    };
    let request =
        Request::post(SNAPSHOT_PATH).header(header::CONTENT_TYPE, "application/octet-stream");
    let request = link::introduced(line, request)?;
    let mut connection = link::dial(line).await?;
    let progress = Arc::new(Notify::new());
    let rest = stream::try_unfold((pieces, Arc::clone(&progress)), next_chunk);
    let body = Body::from_stream(stream::iter([Ok(announcement), Ok(first)]).chain(rest));
    let mut sending = Box::pin(connection.exchange(request, body));
    loop {
        tokio::select! {
            reply = &mut sending => return link::verdict(line, &reply?),
            moved = time::timeout(PROGRESS_TIMEOUT, progress.notified()) => {
                moved.map_err(|_| LinkError::Stalled(PROGRESS_TIMEOUT))?;
            }
        }
    }
}

/// The remaining pieces of an upload, and the signal that the connection has taken one.
type Upload = (mpsc::Receiver<Piece>, Arc<Notify>);

async fn next_chunk((mut pieces, progress): Upload) -> io::Result<Option<(Bytes, Upload)>> {
    let piece = pieces.recv().await;
    progress.notify_one();
    match piece {
        Some(Piece::Content(content)) => Ok(Some((content, (pieces, progress)))),
        Some(Piece::End { .. }) => Ok(None),
        // The error breaks the connection. If the body ended, etcd would load a truncated file.
        Some(Piece::Header(_)) | None => Err(io::Error::other(UNREAD)),
    }
}

/// A snapshot whose message has arrived.
pub(crate) struct AnnouncedSnapshot {
    pub(crate) header: Bytes,
    pub(crate) content: BoxStream<'static, Result<Bytes, UnreadableSnapshot>>,
}

/// Reads the message at the beginning of a request's body.
pub(crate) async fn read_announcement(
    body: Body,
    from: NodeId,
    to: NodeId,
) -> Result<AnnouncedSnapshot, LinkError> {
    let mut chunks = body.into_data_stream();
    let mut buffer = BytesMut::new();
    fill(&mut buffer, &mut chunks, NUMBER_BYTES).await?;
    let length = at_most(buffer.get_u64(), MESSAGE_BYTES_MAX);
    let length =
        length.ok_or(LinkError::Protocol("the snapshot's message exceeds the size limit"))?;
    // The file has at least one byte.
    fill(&mut buffer, &mut chunks, length + 1).await?;
    let message = buffer.split_to(length);
    check(&message, from, to).map_err(LinkError::Protocol)?;
    let rest = chunks.map_err(unreadable);
    let content = stream::iter([Ok(buffer.freeze())]).chain(rest).boxed();
    Ok(AnnouncedSnapshot { header: [ETCD_SNAPSHOT, &message[..]].concat().into(), content })
}

fn unreadable(error: axum::Error) -> UnreadableSnapshot {
    UnreadableSnapshot(innermost(&error))
}

/// Reads until the buffer has at least this many bytes.
async fn fill(
    buffer: &mut BytesMut,
    chunks: &mut BodyDataStream,
    bytes: usize,
) -> Result<(), LinkError> {
    while buffer.len() < bytes {
        match time::timeout(SILENCE_MAX, chunks.next()).await {
            Ok(Some(chunk)) => buffer.extend_from_slice(&chunk.map_err(LinkError::broken)?),
            Ok(None) => {
                return Err(LinkError::Protocol("the snapshot ends before its file begins"));
            }
            Err(_) => return Err(LinkError::Silent(SILENCE_MAX)),
        }
    }
    Ok(())
}

/// Checks that a message announces a snapshot from one member to the other.
fn check(message: &[u8], from: NodeId, to: NodeId) -> Result<(), &'static str> {
    let expected = Envelope { kind: MessageType::MsgSnap as i32, to: to.0, from: from.0 };
    if Envelope::decode(message).is_ok_and(|envelope| envelope == expected) {
        Ok(())
    } else {
        Err("the message does not announce a snapshot from this sender to this receiver")
    }
}
