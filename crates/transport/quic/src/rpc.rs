//! Peer RPCs over QUIC. Each request and its response use their own bidirectional stream.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use links::{NoResponse, serve_rpc};
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::Semaphore;
use transport::CallError;
use units::NodeId;

use crate::dialer::{QuicLink, QuicPeers};
use crate::lanes::connection_lost;
use crate::link::{self, RPC_PRIORITY};
use crate::wire::{self, StreamFailure};

/// The first byte of the reply, which indicates whether a response record follows.
const NO_RESPONSE: u8 = 0;
const HAS_RESPONSE: u8 = 1;

/// Sends a request to the peer, and returns the response. Fails immediately if the peer is
/// disconnected.
pub(crate) async fn send_rpc(link: Arc<QuicLink>, request: Bytes) -> Result<Bytes, CallError> {
    let bytes_max = link.local.options.frame_bytes_max;
    // The peer would react to an oversized record by closing the whole connection, including the
    // Raft message streams.
    if request.len() > bytes_max {
        return Err(CallError::Unreachable);
    }
    let connection = link::current_connection(&link).await.ok_or(CallError::Unreachable)?;
    let response = exchange(&connection, request, bytes_max).await;
    response.ok().flatten().ok_or(CallError::NoAnswer)
}

async fn exchange(
    connection: &Connection,
    request: Bytes,
    bytes_max: usize,
) -> Result<Option<Bytes>, StreamFailure> {
    let (mut send, mut recv) = connection.open_bi().await.map_err(connection_lost)?;
    send.set_priority(RPC_PRIORITY).map_err(|error| StreamFailure::Lost(error.to_string()))?;
    let mut head = BytesMut::from(&[wire::RPC][..]);
    wire::put_record(&mut head, &request);
    send.write_chunk(head.freeze()).await?;
    send.finish().map_err(|error| StreamFailure::Lost(error.to_string()))?;
    match wire::read_kind(&mut recv).await? {
        NO_RESPONSE => Ok(None),
        HAS_RESPONSE => wire::read_record(&mut recv, bytes_max).await.map(Some),
        _ => Err(StreamFailure::Violation("an answer has an unknown kind")),
    }
}

/// Serves one request.
///
/// `read_budget` is a semaphore that all of a peer's requests share, with as many permits as the
/// largest frame has bytes. A request holds one permit per byte while it is being read. A peer's
/// incomplete requests therefore never occupy more memory than one frame.
pub(crate) async fn serve(
    peers: &QuicPeers,
    from: NodeId,
    read_budget: &Semaphore,
    (mut send, mut recv): (SendStream, RecvStream),
) -> Result<(), StreamFailure> {
    let length = wire::read_length(&mut recv, peers.local().options.frame_bytes_max).await?;
    let permits = u32::try_from(length).expect("a length has 32 bits");
    let permits = read_budget.acquire_many(permits).await;
    let permits = permits.map_err(|error| StreamFailure::Lost(error.to_string()))?;
    let request = wire::read_bytes(&mut recv, length).await?;
    // Release the budget now: responding may take a long time, and other requests must be read
    // meanwhile.
    drop(permits);
    let mut message = BytesMut::new();
    match serve_rpc(peers.local(), from, request).await {
        Ok(response) => {
            message.extend_from_slice(&[HAS_RESPONSE]);
            wire::put_record(&mut message, &response);
        }
        Err(NoResponse::Dropped) => message.extend_from_slice(&[NO_RESPONSE]),
        // The peer has stopped waiting, so just drop the stream.
        Err(NoResponse::TimedOut) => return Ok(()),
    }
    send.write_chunk(message.freeze()).await?;
    send.finish().map_err(|error| StreamFailure::Lost(error.to_string()))
}
