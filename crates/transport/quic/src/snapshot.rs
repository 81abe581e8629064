//! Snapshot transfer over QUIC. Each snapshot uses its own bidirectional stream.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use links::{IncomingSnapshots, OutgoingSnapshot, STALL_TIMEOUT, SnapshotMessage, TransferError};
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc::Receiver;
use tokio::time;
use transport::UnreadableSnapshot;
use units::NodeId;

use crate::dialer::{QuicDialer, QuicLink};
use crate::link::{self, SNAPSHOT_PRIORITY};
use crate::wire::{self, StreamFailure};

/// The first byte of the response, which indicates whether the receiver accepted the snapshot.
const REJECTED: u8 = 0;
const ACCEPTED: u8 = 1;

/// Sends a snapshot, and waits for the peer's response. Returns the content length.
pub(crate) async fn transmit(
    link: Arc<QuicLink>,
    snapshot: OutgoingSnapshot,
) -> Result<u64, TransferError> {
    let Some(connection) = link::current_connection(&link).await else {
        return Err(TransferError::Unreachable("the peer is not connected".to_owned()));
    };
    let stream = connection.open_bi().await;
    let stream = stream.map_err(|error| TransferError::Unreachable(error.to_string()))?;
    snapshot.send_with(&link.local, |messages| upload(stream, messages)).await
}

async fn upload(
    (mut send, mut recv): (SendStream, RecvStream),
    mut messages: Receiver<SnapshotMessage>,
) -> Result<(), TransferError> {
    send.set_priority(SNAPSHOT_PRIORITY).map_err(interrupted)?;
    let sending = async {
        send.write_all(&[wire::SNAPSHOT]).await?;
        while let Some(message) = messages.recv().await {
            // A peer with a hung disk stops reading, but keeps its connection alive, so the write
            // needs a timeout.
            time::timeout(
                STALL_TIMEOUT,
                send.write_all_chunks(&mut wire::write_snapshot_message(message)),
            )
            .await
            .map_err(|_| StreamFailure::Lost("the peer accepts no data".to_owned()))??;
        }
        Ok::<_, StreamFailure>(send.finish())
    };
    let timed_out = |_| {
        Err(interrupted(format!("the peer sent no verdict within {} s", STALL_TIMEOUT.as_secs())))
    };
    let mut response = std::pin::pin!(read_response(&mut recv));
    tokio::select! {
        response = &mut response => return response,
        // Ignore a send error: the peer may have rejected the snapshot, in which case its response
        // contains the reason.
        _ = sending => {}
    }
    let response = time::timeout(STALL_TIMEOUT, response).await;
    response.unwrap_or_else(timed_out)
}

fn interrupted(reason: impl ToString) -> TransferError {
    TransferError::Interrupted(reason.to_string())
}

async fn read_response(recv: &mut RecvStream) -> Result<(), TransferError> {
    let kind = wire::read_kind(recv).await.map_err(interrupted)?;
    let reason = wire::read_record(recv, wire::REASON_BYTES_MAX).await.map_err(interrupted)?;
    match kind {
        ACCEPTED => Ok(()),
        REJECTED => Err(TransferError::Rejected(String::from_utf8_lossy(&reason).into_owned())),
        _ => Err(interrupted(StreamFailure::Violation("a verdict has an unknown kind"))),
    }
}

/// Receives a snapshot, and tells the sender whether it was accepted.
pub(crate) async fn receive(
    snapshots: &IncomingSnapshots<QuicDialer>,
    from: NodeId,
    header_bytes_max: usize,
    (mut send, recv): (SendStream, RecvStream),
) -> Result<(), StreamFailure> {
    let messages = stream::try_unfold(recv, move |mut recv| async move {
        let message = wire::read_snapshot_message(&mut recv, header_bytes_max).await;
        let message = message.map_err(|failure| UnreadableSnapshot(failure.to_string()))?;
        Ok(message.map(|message| (message, recv)))
    });
    let response = match snapshots.receive(from, Box::pin(messages)).await {
        Ok(()) => encode_response(ACCEPTED, ""),
        Err(error) => encode_response(REJECTED, &error.0),
    };
    send.write_chunk(response).await?;
    send.finish().map_err(|error| StreamFailure::Lost(error.to_string()))
}

fn encode_response(kind: u8, reason: &str) -> Bytes {
    let mut buffer = BytesMut::from(&[kind][..]);
    // Truncate the reason, because the sender would reject a longer record and never see it.
    let end = reason.floor_char_boundary(wire::REASON_BYTES_MAX);
    wire::put_record(&mut buffer, &reason.as_bytes()[..end]);
    buffer.freeze()
}
