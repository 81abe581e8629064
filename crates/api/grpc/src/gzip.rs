//! Decompresses the requests of a call with `grpc-encoding: gzip`.
//!
//! The rest of this crate sees an ordinary request. A message has the same limit before and after
//! it is unpacked, and both forms take room in the connection's budget.

use std::io::Read;
use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use axum::http::HeaderMap;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use futures_util::{StreamExt, stream};
use services::{Connection, Taken, metadata};
use tonic::Status;

use crate::messages::{COUNTED_BYTES_MIN, Incoming, RequestBody};
use crate::unary::{self, PREFIX_BYTES};

pub(crate) const ENCODING: &str = "grpc-encoding";

pub(crate) fn is_gzip(headers: &HeaderMap) -> bool {
    metadata(headers, ENCODING).is_some_and(|encoding| encoding == "gzip")
}

/// The same request without its compression.
pub(crate) fn unpacked(
    mut request: Incoming,
    connection: &Arc<Connection>,
    bytes_max: usize,
) -> Incoming {
    request.headers_mut().remove(ENCODING);
    let packed = RequestBody::new(std::mem::take(request.body_mut()), connection);
    let unpacker = Unpacker {
        packed: Body::new(packed).into_data_stream(),
        arrived: BytesMut::new(),
        connection: Arc::clone(connection),
        bytes_max,
        taken: None,
    };
    *request.body_mut() = Body::from_stream(stream::try_unfold(unpacker, |mut unpacker| async {
        Ok::<_, Status>(unpacker.next().await?.map(|message| (message, unpacker)))
    }));
    request
}

struct Unpacker {
    packed: BodyDataStream,
    arrived: BytesMut,
    connection: Arc<Connection>,
    bytes_max: usize,
    /// The room of the last message, until the next one is read.
    taken: Option<Taken>,
}

impl Unpacker {
    /// The next message, with its prefix. An incomplete one at the end is passed on as it is.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(mut length) = self.arrived.get(1..PREFIX_BYTES) {
                let length = length.get_u32() as usize;
                unary::check_length(length, self.bytes_max)?;
                if self.arrived.len() >= PREFIX_BYTES + length {
                    let message = self.arrived.split_to(PREFIX_BYTES + length).freeze();
                    return if message[0] == 1 {
                        self.unpack(&message).map(Some)
                    } else {
                        Ok(Some(message))
                    };
                }
            }
            let next = self.packed.next().await;
            self.taken = None;
            match next {
                Some(data) => self.arrived.put(data.map_err(unary::unreadable)?),
                None => {
                    return Ok(Some(self.arrived.split().freeze()).filter(|rest| !rest.is_empty()));
                }
            }
        }
    }

    fn unpack(&mut self, message: &[u8]) -> Result<Bytes, Status> {
        let (mut plain, bytes_max) = (vec![0; PREFIX_BYTES], self.bytes_max);
        let mut reader = MultiGzDecoder::new(&message[PREFIX_BYTES..]).take(bytes_max as u64 + 1);
        let length = reader.read_to_end(&mut plain).map_err(|error| {
            Status::internal(format!("grpc: failed to read decompressed data: {error}"))
        })?;
        if length > bytes_max {
            return Err(Status::resource_exhausted(format!(
                "grpc: received message after decompression larger than max {bytes_max}"
            )));
        }
        self.taken = None;
        self.taken = (length >= COUNTED_BYTES_MIN)
            .then(|| Taken::new(&self.connection, length))
            .transpose()?;
        plain[..PREFIX_BYTES].copy_from_slice(&unary::prefixed(length, 0)?);
        Ok(plain.into())
    }
}
