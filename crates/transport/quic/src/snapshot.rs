//! Sends and receives snapshots. Each snapshot has a stream of its own.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use links::{IncomingSnapshots, OutgoingSnapshot, Piece, SILENCE_MAX, TransferError};
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc::Receiver;
use tokio::time;
use transport::UnreadableSnapshot;
use units::NodeId;

use crate::dialer::{Dialer, PeerLink};
use crate::link::{self, SNAPSHOT_PRIORITY};
use crate::wire::{self, Broken};

/// The first byte of the answer: whether the receiver accepted the snapshot.
const REFUSED: u8 = 0;
const TAKEN: u8 = 1;

/// Sends a snapshot and waits for the peer's verdict. Returns the length of the content.
pub(crate) async fn transmit(
    line: Arc<PeerLink>,
    departing: OutgoingSnapshot,
) -> Result<u64, TransferError> {
    let Some(connection) = link::connection(&line).await else {
        return Err(TransferError::Unreachable("the peer is not connected".to_owned()));
    };
    let opened = connection.open_bi().await;
    let opened = opened.map_err(|error| TransferError::Unreachable(error.to_string()))?;
    departing.carry(&line.local, |pieces| carry(opened, pieces)).await
}

async fn carry(
    (mut send, mut recv): (SendStream, RecvStream),
    mut pieces: Receiver<Piece>,
) -> Result<(), TransferError> {
    send.set_priority(SNAPSHOT_PRIORITY).map_err(interrupted)?;
    let sending = async {
        send.write_all(&[wire::SNAPSHOT]).await?;
        while let Some(piece) = pieces.recv().await {
            // A peer whose disk hangs accepts no more data, but its connection stays alive.
            time::timeout(SILENCE_MAX, send.write_all_chunks(&mut wire::write_piece(piece)))
                .await
                .map_err(|_| Broken::Lost("the peer accepts no data".to_owned()))??;
        }
        Ok::<_, Broken>(send.finish())
    };
    let silent = |_| {
        Err(interrupted(format!("the peer sent no verdict within {} s", SILENCE_MAX.as_secs())))
    };
    let mut verdict = std::pin::pin!(read_verdict(&mut recv));
    tokio::select! {
        verdict = &mut verdict => return verdict,
        // Sending may have failed because the peer rejected the snapshot. The verdict says why.
        _ = sending => {}
    }
    let verdict = time::timeout(SILENCE_MAX, verdict).await;
    verdict.unwrap_or_else(silent)
}

fn interrupted(why: impl ToString) -> TransferError {
    TransferError::Interrupted(why.to_string())
}

async fn read_verdict(recv: &mut RecvStream) -> Result<(), TransferError> {
    let kind = wire::read_kind(recv).await.map_err(interrupted)?;
    let reason = wire::read_record(recv, wire::REASON_BYTES_MAX).await.map_err(interrupted)?;
    match kind {
        TAKEN => Ok(()),
        REFUSED => Err(TransferError::Rejected(String::from_utf8_lossy(&reason).into_owned())),
        _ => Err(interrupted(Broken::Nonsense("a verdict has an unknown kind"))),
    }
}

/// Receives a snapshot and answers whether it was accepted.
pub(crate) async fn receive(
    arrivals: &IncomingSnapshots<Dialer>,
    from: NodeId,
    header_bytes_max: usize,
    (mut send, recv): (SendStream, RecvStream),
) -> Result<(), Broken> {
    let pieces = stream::try_unfold(recv, move |mut recv| async move {
        let piece = wire::read_piece(&mut recv, header_bytes_max).await;
        let piece = piece.map_err(|broken| UnreadableSnapshot(broken.to_string()))?;
        Ok(piece.map(|piece| (piece, recv)))
    });
    let verdict = match arrivals.receive(from, Box::pin(pieces)).await {
        Ok(()) => verdict(TAKEN, ""),
        Err(error) => verdict(REFUSED, &error.0),
    };
    send.write_chunk(verdict).await?;
    send.finish().map_err(|error| Broken::Lost(error.to_string()))
}

fn verdict(kind: u8, reason: &str) -> Bytes {
    let mut message = BytesMut::from(&[kind][..]);
    // The sender of the snapshot rejects a longer record, and would then not learn the reason.
    let end = reason.floor_char_boundary(wire::REASON_BYTES_MAX);
    wire::put_record(&mut message, &reason.as_bytes()[..end]);
    message.freeze()
}
