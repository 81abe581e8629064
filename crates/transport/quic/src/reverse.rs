//! Support for one-way connectivity: a member that cannot dial a peer sends its Raft messages
//! (frames) over the connection that the peer has opened.
//!
//! For that, the accepting member also opens a stream for each lane. These streams stay idle as
//! long as its own outgoing connection works.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use links::ConnectionSource;
use quinn::{Connection, VarInt};
use tokio::time::sleep;
use transport::Lane;
use units::NodeId;

use crate::dialer::{QuicLink, QuicPeers};
use crate::lanes::{connection_lost, open_lanes, send_frames};
use crate::tuning;
use crate::wire::{self, StreamFailure};

/// The delay before registering the connection as a fallback again. Registration fails while the
/// peer is not in the peer list or not trusted, and ends when the peer's URLs change.
const REGISTER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Registers an accepted connection as a fallback route for frames to the peer `to`. Runs until the
/// task is dropped.
pub(crate) async fn send(
    peers: Arc<QuicPeers>,
    connection: Connection,
    to: NodeId,
) -> Result<(), StreamFailure> {
    let mut streams = open_lanes(&connection).await?;
    loop {
        let source = match connection.peer_identity() {
            Some(_) => ConnectionSource::Certified,
            None => ConnectionSource::Address(connection.remote_address().ip()),
        };
        if let Some((_inbound, frames)) = peers.register_inbound(to, source).await {
            // Errors can be ignored: if the connection is lost, the task that serves the connection
            // handles that, and aborts this task.
            join_all(
                streams.iter_mut().zip(frames).map(|(stream, frames)| send_frames(stream, frames)),
            )
            .await;
        }
        sleep(REGISTER_RETRY_DELAY).await;
    }
}

/// Delivers the frames that the peer sends back over a connection that this member has dialed.
pub(crate) async fn receive(
    link: &QuicLink,
    connection: &Connection,
) -> Result<Infallible, StreamFailure> {
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(Lane::ALL.len() as u32));
    connection.set_receive_window(VarInt::from_u32(tuning::MEMBER_WINDOW_BYTES));
    try_join_all(Lane::ALL.map(|_| receive_lane(link, connection))).await?;
    Err(connection_lost(connection.closed().await))
}

async fn receive_lane(link: &QuicLink, connection: &Connection) -> Result<(), StreamFailure> {
    let mut stream = connection.accept_uni().await.map_err(connection_lost)?;
    let lane = wire::read_kind(&mut stream).await?;
    let lane = wire::parse_lane(lane).ok_or(StreamFailure::Violation("unknown lane"))?;
    let mut decoder = wire::RecordDecoder::new(link.local.options.frame_bytes_max);
    while let Some(chunk) = stream.read_chunk(usize::MAX, true).await? {
        link.meter.record_received(chunk.bytes.len());
        decoder.decode(chunk.bytes, |frame| link.local.sink.frame(link.peer.id, lane, frame))?;
    }
    Ok(())
}
