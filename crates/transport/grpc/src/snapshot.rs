//! Snapshot transfer over gRPC: streams the header, the content chunks and the checksum in one
//! `Peer/Snapshot` call, and decodes them on the receiving side.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use links::{OutgoingSnapshot, STALL_TIMEOUT, SnapshotMessage, TransferError};
use tokio::sync::mpsc::Receiver;
use tokio::time;
use tonic::Status;
use tonic::transport::Channel;
use transport::UnreadableSnapshot;

use crate::dial::dial_with_ping_timeout;
use crate::link::{self, GrpcLink};
use crate::wire::generated;
use crate::wire::generated::peer_client::PeerClient;
use crate::wire::generated::{End, SnapshotResult, snapshot_part};

/// The ping timeout of a snapshot connection. It is long because, on a slow network, a ping queues
/// behind all buffered snapshot data.
const SNAPSHOT_PING_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a snapshot on a dedicated connection, and waits for the peer's response. Returns the
/// content length.
pub(crate) async fn transmit(
    link: Arc<GrpcLink>,
    snapshot: OutgoingSnapshot,
) -> Result<u64, TransferError> {
    let channel = link.try_connect(dial_with_ping_timeout(&link, SNAPSHOT_PING_TIMEOUT)).await;
    let client =
        PeerClient::new(channel.map_err(|reason| TransferError::Unreachable(reason.to_string()))?);
    snapshot.send_with(&link.local, |messages| upload(&link, client, messages)).await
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
