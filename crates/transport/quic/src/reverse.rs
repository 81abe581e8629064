//! Frames against the direction of a connection, for a peer that cannot dial this member.
//!
//! The member that accepts a connection opens a stream for each lane, too. The streams are idle
//! while its own connection works. Releases up to 0.1.3 allow no such streams, so they never open.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use links::ConnectionSource;
use quinn::{Connection, VarInt};
use tokio::time::sleep;
use transport::Lane;
use units::NodeId;

use crate::dialer::{PeerLink, Peers};
use crate::lanes::{fill, lanes, lost};
use crate::tuning;
use crate::wire::{self, Broken};

/// The pause before the connection is offered again, after the peer was unknown or got new URLs.
const OFFER_PAUSE: Duration = Duration::from_secs(1);

/// Offers an accepted connection for the frames to its peer, until the task is dropped.
pub(crate) async fn send(
    peers: Arc<Peers>,
    connection: Connection,
    to: NodeId,
) -> Result<(), Broken> {
    let mut streams = lanes(&connection).await?;
    loop {
        let source = match connection.peer_identity() {
            Some(_) => ConnectionSource::Certified,
            None => ConnectionSource::Address(connection.remote_address().ip()),
        };
        if let Some((_link, frames)) = peers.offer_inbound(to, source).await {
            // If the connection is lost, its owner reports that and drops this task.
            join_all(streams.iter_mut().zip(frames).map(|(stream, frames)| fill(stream, frames)))
                .await;
        }
        sleep(OFFER_PAUSE).await;
    }
}

/// Delivers the frames that arrive on a dialed connection.
pub(crate) async fn receive(
    line: &PeerLink,
    connection: &Connection,
) -> Result<Infallible, Broken> {
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(Lane::ALL.len() as u32));
    connection.set_receive_window(VarInt::from_u32(tuning::MEMBER_WINDOW_BYTES));
    try_join_all(Lane::ALL.map(|_| receive_lane(line, connection))).await?;
    Err(lost(connection.closed().await))
}

async fn receive_lane(line: &PeerLink, connection: &Connection) -> Result<(), Broken> {
    let mut stream = connection.accept_uni().await.map_err(lost)?;
    let lane = wire::read_kind(&mut stream).await?;
    let lane = wire::lane(lane).ok_or(Broken::Nonsense("unknown lane"))?;
    let mut records = wire::Records::new(line.local.options.frame_bytes_max);
    while let Some(chunk) = stream.read_chunk(usize::MAX, true).await? {
        line.meter.received(chunk.bytes.len());
        records.take(chunk.bytes, |frame| line.local.sink.frame(line.peer.id, lane, frame))?;
    }
    Ok(())
}
