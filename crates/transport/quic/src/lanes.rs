//! Opens one unidirectional QUIC stream per lane, and writes to it.

use futures_util::StreamExt;
use links::QueueReader;
use quinn::{Connection, ConnectionError, SendStream};
use transport::Lane;

use crate::error_text::describe_error;
use crate::wire::{self, StreamFailure};

/// Opens a stream for each lane. The result is indexed by `Lane as usize`.
pub(crate) async fn open_lanes(
    connection: &Connection,
) -> Result<[SendStream; Lane::ALL.len()], StreamFailure> {
    let [heartbeat, append, bulk] = Lane::ALL.map(|lane| open_lane(connection, lane));
    Ok([heartbeat.await?, append.await?, bulk.await?])
}

async fn open_lane(connection: &Connection, lane: Lane) -> Result<SendStream, StreamFailure> {
    let mut stream = connection.open_uni().await.map_err(connection_lost)?;
    stream.set_priority(priority(lane)).map_err(|error| StreamFailure::Lost(error.to_string()))?;
    stream.write_all(&[wire::lane_byte(lane)]).await?;
    Ok(stream)
}

/// Writes a lane's frames in batches, until a write fails or the queue gets a newer reader.
pub(crate) async fn send_frames(stream: &mut SendStream, mut reader: QueueReader) -> StreamFailure {
    while let Some(frames) = reader.next().await {
        if let Err(error) = stream.write_all_chunks(&mut wire::write_batch(frames)).await {
            return error.into();
        }
    }
    StreamFailure::Lost("a newer connection has replaced this one".to_owned())
}

pub(crate) fn connection_lost(error: ConnectionError) -> StreamFailure {
    StreamFailure::Lost(describe_error(&error))
}

/// Returns the lane's stream priority. `quinn` sends data with a higher priority first.
fn priority(lane: Lane) -> i32 {
    match lane {
        Lane::Heartbeat => 3,
        Lane::Append => 2,
        Lane::Bulk => 1,
    }
}
