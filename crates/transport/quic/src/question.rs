//! Requests and their answers. Each request has a stream of its own.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use links::{NoAnswer, answer};
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::Semaphore;
use transport::CallError;
use units::NodeId;

use crate::dialer::{PeerLink, Peers};
use crate::lanes::lost;
use crate::link::{self, QUESTION_PRIORITY};
use crate::wire::{self, Broken};

/// The first byte of an answer: whether there is one.
const NONE: u8 = 0;
const SOME: u8 = 1;

/// Sends a request to the peer and returns the answer. Fails at once if the peer is not connected.
pub(crate) async fn ask(line: Arc<PeerLink>, request: Bytes) -> Result<Bytes, CallError> {
    let bytes_max = line.local.options.frame_bytes_max;
    // The peer closes the whole connection, with all lanes, if a record is too long.
    if request.len() > bytes_max {
        return Err(CallError::Unreachable);
    }
    let connection = link::connection(&line).await.ok_or(CallError::Unreachable)?;
    let answer = exchange(&connection, request, bytes_max).await;
    answer.ok().flatten().ok_or(CallError::NoAnswer)
}

async fn exchange(
    connection: &Connection,
    request: Bytes,
    bytes_max: usize,
) -> Result<Option<Bytes>, Broken> {
    let (mut send, mut recv) = connection.open_bi().await.map_err(lost)?;
    send.set_priority(QUESTION_PRIORITY).map_err(|error| Broken::Lost(error.to_string()))?;
    let mut head = BytesMut::from(&[wire::QUESTION][..]);
    wire::put_record(&mut head, &request);
    send.write_chunk(head.freeze()).await?;
    send.finish().map_err(|error| Broken::Lost(error.to_string()))?;
    match wire::read_kind(&mut recv).await? {
        NONE => Ok(None),
        SOME => wire::read_record(&mut recv, bytes_max).await.map(Some),
        _ => Err(Broken::Nonsense("an answer has an unknown kind")),
    }
}

/// Answers one request. `room` has as many permits as the largest frame has bytes, and all requests
/// of a peer share it while they are read. So they never occupy more memory than one frame.
pub(crate) async fn reply(
    peers: &Peers,
    from: NodeId,
    room: &Semaphore,
    (mut send, mut recv): (SendStream, RecvStream),
) -> Result<(), Broken> {
    let length = wire::read_length(&mut recv, peers.local().options.frame_bytes_max).await?;
    let taken = u32::try_from(length).expect("a length has 32 bits");
    let taken = room.acquire_many(taken).await;
    let taken = taken.map_err(|error| Broken::Lost(error.to_string()))?;
    let request = wire::read_bytes(&mut recv, length).await?;
    // The answer may take long, and other requests must be read in the meantime.
    drop(taken);
    let mut message = BytesMut::new();
    match answer(peers.local(), from, request).await {
        Ok(answer) => {
            message.extend_from_slice(&[SOME]);
            wire::put_record(&mut message, &answer);
        }
        Err(NoAnswer::None) => message.extend_from_slice(&[NONE]),
        // The peer has stopped waiting. Dropping the stream ends it.
        Err(NoAnswer::Yet) => return Ok(()),
    }
    send.write_chunk(message.freeze()).await?;
    send.finish().map_err(|error| Broken::Lost(error.to_string()))
}
