//! Opens the streams of lanes, and writes frames to them.

use futures_util::StreamExt;
use links::Outgoing;
use quinn::{Connection, ConnectionError, SendStream};
use transport::Lane;

use crate::wire::{self, Broken};
use crate::words::in_words;

/// Opens a stream for each lane. The result is indexed by `Lane as usize`.
pub(crate) async fn lanes(
    connection: &Connection,
) -> Result<[SendStream; Lane::ALL.len()], Broken> {
    let [heartbeat, append, bulk] = Lane::ALL.map(|lane| open(connection, lane));
    Ok([heartbeat.await?, append.await?, bulk.await?])
}

async fn open(connection: &Connection, lane: Lane) -> Result<SendStream, Broken> {
    let mut stream = connection.open_uni().await.map_err(lost)?;
    stream.set_priority(priority(lane)).map_err(|error| Broken::Lost(error.to_string()))?;
    stream.write_all(&[wire::lane_byte(lane)]).await?;
    Ok(stream)
}

/// Sends a lane's frames in batches, until that fails.
pub(crate) async fn fill(stream: &mut SendStream, mut outgoing: Outgoing) -> Broken {
    while let Some(frames) = outgoing.next().await {
        if let Err(error) = stream.write_all_chunks(&mut wire::write_batch(frames)).await {
            return error.into();
        }
    }
    Broken::Lost("a newer connection has replaced this one".to_owned())
}

pub(crate) fn lost(error: ConnectionError) -> Broken {
    Broken::Lost(in_words(&error))
}

fn priority(lane: Lane) -> i32 {
    match lane {
        Lane::Heartbeat => 3,
        Lane::Append => 2,
        Lane::Bulk => 1,
    }
}
