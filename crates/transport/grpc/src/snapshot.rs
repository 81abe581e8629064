//! Sends and receives the pieces of snapshots as gRPC messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use links::{OutgoingSnapshot, Piece, SILENCE_MAX, TransferError};
use tokio::sync::mpsc::Receiver;
use tokio::time;
use tonic::Status;
use tonic::transport::Channel;
use transport::UnreadableSnapshot;

use crate::dial::dial_with;
use crate::link::{self, PeerLink};
use crate::wire::generated;
use crate::wire::generated::peer_client::PeerClient;
use crate::wire::generated::{End, Verdict, piece};

/// A ping waits behind all content in the socket and in the queues of a slow link.
const PING_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a snapshot on a connection of its own and waits for the peer's verdict. Returns the length
/// of the content.
pub(crate) async fn transmit(
    line: Arc<PeerLink>,
    departing: OutgoingSnapshot,
) -> Result<u64, TransferError> {
    let channel = line.attempt(dial_with(&line, PING_TIMEOUT)).await;
    let client =
        PeerClient::new(channel.map_err(|why| TransferError::Unreachable(why.to_string()))?);
    departing.carry(&line.local, |pieces| carry(&line, client, pieces)).await
}

async fn carry(
    line: &PeerLink,
    mut client: PeerClient<Channel>,
    pieces: Receiver<Piece>,
) -> Result<(), TransferError> {
    let progress = Arc::new(AtomicU64::new(0));
    let made = Arc::clone(&progress);
    let pieces = stream::unfold(pieces, |mut pieces| async {
        pieces.recv().await.map(|piece| (message(piece), pieces))
    });
    let pieces = pieces.inspect(move |_| {
        made.fetch_add(1, Ordering::Relaxed);
    });
    let mut sending = Box::pin(client.snapshot(link::introduced(line, pieces)));
    let mut seen = 0;
    // The timeout starts again as long as the peer takes pieces.
    loop {
        match time::timeout(SILENCE_MAX, &mut sending).await {
            Ok(answer) => {
                let Verdict { taken, reason } =
                    answer.map_err(described).map_err(TransferError::Interrupted)?.into_inner();
                return if taken { Ok(()) } else { Err(TransferError::Rejected(reason)) };
            }
            Err(_) if progress.load(Ordering::Relaxed) != seen => {
                seen = progress.load(Ordering::Relaxed);
            }
            Err(_) => {
                let why = format!("the peer accepted nothing for {} s", SILENCE_MAX.as_secs());
                return Err(TransferError::Interrupted(why));
            }
        }
    }
}

fn message(piece: Piece) -> generated::Piece {
    let piece = match piece {
        Piece::Header(header) => piece::Piece::Header(header),
        Piece::Content(content) => piece::Piece::Content(content),
        Piece::End { bytes, checksum } => piece::Piece::End(End { bytes, checksum }),
    };
    generated::Piece { piece: Some(piece) }
}

/// The piece in a message of a peer.
pub(crate) fn decode(
    message: Result<generated::Piece, Status>,
) -> Result<Piece, UnreadableSnapshot> {
    match message.map_err(|status| UnreadableSnapshot(described(status)))?.piece {
        Some(piece::Piece::Header(header)) => Ok(Piece::Header(header)),
        Some(piece::Piece::Content(content)) => Ok(Piece::Content(content)),
        Some(piece::Piece::End(End { bytes, checksum })) => Ok(Piece::End { bytes, checksum }),
        None => Err(UnreadableSnapshot("the snapshot has a piece of unknown kind".to_owned())),
    }
}

fn described(status: Status) -> String {
    status.message().to_owned()
}
