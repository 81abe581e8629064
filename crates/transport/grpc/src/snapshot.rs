//! Snapshot transfer over gRPC: streams the header, the content chunks and the checksum in one
//! `Peer/Snapshot` call, and decodes them on the receiving side.
//!
//! On a slow network, a ping queues behind all buffered snapshot data, so it cannot tell a slow
//! connection from a lost one. The opposite direction is idle. The receiver therefore sends
//! heartbeats, and the sender gives up on a connection when they stop.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use links::{OutgoingSnapshot, STALL_TIMEOUT, SnapshotMessage, TransferError};
use tokio::sync::mpsc::Receiver;
use tokio::time;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};
use transport::UnreadableSnapshot;

use crate::dial::dial_with_ping_timeout;
use crate::link::{self, GrpcLink};
use crate::wire::generated;
use crate::wire::generated::peer_client::PeerClient;
use crate::wire::generated::{Empty, End, SnapshotResult, snapshot_part};

/// The ping timeout of a snapshot connection, which matters only if the peer sends no heartbeats.
const SNAPSHOT_PING_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between heartbeats. It is below the ping interval, so that they replace the pings.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// How long a connection may be without a heartbeat. Other connections to a peer last as long.
const SILENCE_MAX: Duration = link::PING_INTERVAL.saturating_add(link::PING_TIMEOUT);

/// Sends a snapshot on a dedicated connection, and waits for the peer's response. Returns the
/// content length.
pub(crate) async fn transmit(
    link: Arc<GrpcLink>,
    snapshot: OutgoingSnapshot,
) -> Result<u64, TransferError> {
    let channel = link.try_connect(dial_with_ping_timeout(&link, SNAPSHOT_PING_TIMEOUT)).await;
    let mut client =
        PeerClient::new(channel.map_err(|reason| TransferError::Unreachable(reason.to_string()))?);
    // Send this request first, so that it does not queue behind the snapshot.
    let heartbeats =
        time::timeout(SILENCE_MAX, client.heartbeats(link::with_hello(&link, Empty {})));
    // An older release lacks the method. Any other error recurs in the upload, which reports it.
    let heartbeats = heartbeats.await.map_err(|_| silence_error())?.ok();
    let sending = snapshot.send_with(&link.local, |messages| upload(&link, client, messages));
    tokio::select! {
        result = sending => result,
        () = until_silent(heartbeats.map(Response::into_inner)) => Err(silence_error()),
    }
}

/// Returns the endless stream of heartbeats that the receiver of a snapshot sends.
pub(crate) fn heartbeats() -> impl Stream<Item = Result<Empty, Status>> {
    let delayed = |()| async {
        time::sleep(HEARTBEAT_INTERVAL).await;
        Ok(Empty {})
    };
    // Send the first one at once, because some proxies hold back the headers until then.
    stream::iter([Ok(Empty {})]).chain(stream::repeat(()).then(delayed))
}

/// Waits until an open stream of heartbeats goes silent.
async fn until_silent(heartbeats: Option<Streaming<Empty>>) {
    if let Some(mut heartbeats) = heartbeats {
        loop {
            match time::timeout(SILENCE_MAX, heartbeats.message()).await {
                Ok(Ok(Some(_))) => {}
                // If the connection has broken, the upload reports the cause. But a proxy may also
                // end only this stream.
                Ok(_) => break,
                Err(_) => return,
            }
        }
    }
    pending().await
}

fn silence_error() -> TransferError {
    TransferError::Interrupted(format!("the peer was silent for {} s", SILENCE_MAX.as_secs()))
}

/// Streams `messages` to the peer, and waits for its response. Fails if the peer reads nothing for
/// [`STALL_TIMEOUT`].
async fn upload(
    link: &GrpcLink,
    mut client: PeerClient<Channel>,
    messages: Receiver<SnapshotMessage>,
) -> Result<(), TransferError> {
    let progress = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&progress);
    let messages = stream::unfold(messages, |mut messages| async {
        messages.recv().await.map(|next| (encode(next), messages))
    });
    let messages = messages.inspect(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    let mut sending = Box::pin(client.snapshot(link::with_hello(link, messages)));
    let mut last_progress = 0;
    // Restart the timeout for as long as the peer keeps reading messages.
    loop {
        match time::timeout(STALL_TIMEOUT, &mut sending).await {
            Ok(response) => {
                let SnapshotResult { accepted, reason } =
                    response.map_err(status_text).map_err(TransferError::Interrupted)?.into_inner();
                return if accepted { Ok(()) } else { Err(TransferError::Rejected(reason)) };
            }
            Err(_) if progress.load(Ordering::Relaxed) != last_progress => {
                last_progress = progress.load(Ordering::Relaxed);
            }
            Err(_) => {
                let reason = format!("the peer accepted nothing for {} s", STALL_TIMEOUT.as_secs());
                return Err(TransferError::Interrupted(reason));
            }
        }
    }
}

fn encode(body: SnapshotMessage) -> generated::SnapshotPart {
    let body = match body {
        SnapshotMessage::Header(header) => snapshot_part::Kind::Header(header),
        SnapshotMessage::Content(content) => snapshot_part::Kind::Content(content),
        SnapshotMessage::End { bytes, checksum } => {
            snapshot_part::Kind::End(End { bytes, checksum })
        }
    };
    generated::SnapshotPart { kind: Some(body) }
}

/// Converts a gRPC message from the peer to a [`SnapshotMessage`].
pub(crate) fn decode(
    message: Result<generated::SnapshotPart, Status>,
) -> Result<SnapshotMessage, UnreadableSnapshot> {
    match message.map_err(|status| UnreadableSnapshot(status_text(status)))?.kind {
        Some(snapshot_part::Kind::Header(header)) => Ok(SnapshotMessage::Header(header)),
        Some(snapshot_part::Kind::Content(content)) => Ok(SnapshotMessage::Content(content)),
        Some(snapshot_part::Kind::End(End { bytes, checksum })) => {
            Ok(SnapshotMessage::End { bytes, checksum })
        }
        None => Err(UnreadableSnapshot("the snapshot has a piece of unknown kind".to_owned())),
    }
}

fn status_text(status: Status) -> String {
    status.message().to_owned()
}
