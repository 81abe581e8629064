//! Decompresses the requests of a call with `grpc-encoding: gzip`.
//!
//! The rest of this crate sees an uncompressed request. The message size limit applies both before
//! and after decompression, and both forms count toward the connection's budget.

use std::io::Read;
use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use axum::http::HeaderMap;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use futures_util::{StreamExt, stream};
use services::{Connection, Taken, metadata};
use tonic::Status;

use crate::messages::{COUNTED_BYTES_MIN, IncomingRequest, MeteredRequestBody};
use crate::unary::{self, PREFIX_BYTES};

pub(crate) const ENCODING: &str = "grpc-encoding";

pub(crate) fn is_gzip(headers: &HeaderMap) -> bool {
    metadata(headers, ENCODING).is_some_and(|encoding| encoding == "gzip")
}

/// Wraps a request so that its body yields decompressed messages.
pub(crate) fn decompress_request(
    mut request: IncomingRequest,
    connection: &Arc<Connection>,
    bytes_max: usize,
) -> IncomingRequest {
    request.headers_mut().remove(ENCODING);
    let compressed =
        MeteredRequestBody::new(std::mem::take(request.body_mut()), connection, bytes_max);
    let decompressor = RequestDecompressor {
        compressed: Body::new(compressed).into_data_stream(),
        buffer: BytesMut::new(),
        connection: Arc::clone(connection),
        bytes_max,
        reservation: None,
    };
    *request.body_mut() =
        Body::from_stream(stream::try_unfold(decompressor, |mut decompressor| async {
            Ok::<_, Status>(decompressor.next().await?.map(|message| (message, decompressor)))
        }));
    request
}

struct RequestDecompressor {
    compressed: BodyDataStream,
    buffer: BytesMut,
    connection: Arc<Connection>,
    bytes_max: usize,
    /// A guard for the memory that the previous message uses in the connection's budget. It is kept
    /// until the next message is read.
    reservation: Option<Taken>,
}

impl RequestDecompressor {
    /// Returns the next message, with its prefix. A truncated message at the end of the body is
    /// passed through unchanged.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(mut length) = self.buffer.get(1..PREFIX_BYTES) {
                let length = length.get_u32() as usize;
                unary::check_length(length, self.bytes_max)?;
                if self.buffer.len() >= PREFIX_BYTES + length {
                    let message = self.buffer.split_to(PREFIX_BYTES + length).freeze();
                    // The first byte of the prefix says whether this message is compressed.
                    return if message[0] == 1 {
                        self.decompress(&message).map(Some)
                    } else {
                        Ok(Some(message))
                    };
                }
            }
            let next = self.compressed.next().await;
            self.reservation = None;
            match next {
                Some(data) => self.buffer.put(data.map_err(unary::body_error_status)?),
                None => {
                    return Ok(Some(self.buffer.split().freeze()).filter(|rest| !rest.is_empty()));
                }
            }
        }
    }

    fn decompress(&mut self, message: &[u8]) -> Result<Bytes, Status> {
        let mut decompressed = vec![0; PREFIX_BYTES];
        let bytes_max = self.bytes_max;
        let mut reader = MultiGzDecoder::new(&message[PREFIX_BYTES..]).take(bytes_max as u64 + 1);
        let length = reader.read_to_end(&mut decompressed).map_err(|error| {
            Status::internal(format!("grpc: failed to read decompressed data: {error}"))
        })?;
        if length > bytes_max {
            return Err(Status::resource_exhausted(format!(
                "grpc: received message after decompression larger than max {bytes_max}"
            )));
        }
        self.reservation = None;
        self.reservation = (length >= COUNTED_BYTES_MIN)
            .then(|| Taken::new(&self.connection, length))
            .transpose()?;
        decompressed[..PREFIX_BYTES].copy_from_slice(&unary::buffer_with_prefix(length, 0)?);
        Ok(decompressed.into())
    }
}
