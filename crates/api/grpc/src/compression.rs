//! Compresses each message of a gRPC response with gzip.
//!
//! The prefix of a message contains its compressed length, so the output is buffered until the
//! whole message is compressed. It then counts toward the connection's budget until the client has
//! received it.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::HttpBody;
use axum::http::{HeaderValue, Response};
use bytes::{Buf, BufMut, Bytes};
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::Frame;
use services::{Connection, Data, PayloadKind, Unsent};

use crate::gzip::ENCODING;
use crate::unary::{GrpcBody, PREFIX_BYTES, prefix};

/// Compression yields to the thread's other tasks after this much input, which takes about a
/// millisecond.
const TIME_SLICE_BYTES: usize = 32 << 10;

/// Larger messages are sent uncompressed, which gRPC allows per message. Such a message is read
/// from storage while it is sent, and compression would have to buffer all of it. The limit equals
/// the most memory that an uncompressed range response uses.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// Wraps a response so that its messages are compressed. A trailers-only response is returned
/// unchanged.
pub(crate) fn compress_response(
    mut response: Response<GrpcBody>,
    connection: Arc<Connection>,
) -> Response<GrpcBody> {
    if response.headers().contains_key("grpc-status") {
        return response;
    }
    response.headers_mut().insert(ENCODING, HeaderValue::from_static("gzip"));
    response.map(|uncompressed| {
        let input = Bytes::new().into();
        GrpcBody::wrapping(GzipBody {
            uncompressed,
            input,
            state: CompressionState::Prefix(Vec::new()),
            connection,
        })
    })
}

/// A body whose messages are compressed.
struct GzipBody {
    uncompressed: GrpcBody,
    /// The unconsumed bytes of the last frame from `uncompressed`. Frame and message boundaries are
    /// unrelated.
    input: Data,
    state: CompressionState,
    connection: Arc<Connection>,
}

/// The progress on the current message: its prefix is being collected, or its content is being
/// compressed or copied unchanged. `remaining` is the number of its bytes that are still to be
/// consumed.
enum CompressionState {
    Prefix(Vec<u8>),
    Compressing { remaining: usize, encoder: GzEncoder<Vec<u8>> },
    Copying { remaining: usize },
}

impl HttpBody for GzipBody {
    type Data = Data;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Data>, axum::Error>>> {
        let mut consumed_bytes = 0;
        while consumed_bytes < TIME_SLICE_BYTES {
            if !self.input.has_remaining() {
                // Drop the previous frame first, because producing the next one may need its
                // memory.
                self.input = Bytes::new().into();
                let frame =
                    ready!(Pin::new(&mut self.uncompressed).poll_frame(context)).transpose()?;
                match frame.map(Frame::into_data) {
                    Some(Ok(data)) => self.input = data,
                    Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                    None => return Poll::Ready(None),
                }
            }
            let input_before = self.input.remaining();
            if let Some(output) = self.step().map_err(axum::Error::new)? {
                let unsent = Unsent::new(&self.connection, PayloadKind::Answer, output.len());
                let mut output = Data::from(output);
                output.count(unsent);
                return Poll::Ready(Some(Ok(Frame::data(output))));
            }
            consumed_bytes += input_before - self.input.remaining();
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl GzipBody {
    /// Consumes some input, and returns any bytes that are ready to be sent.
    fn step(&mut self) -> io::Result<Option<Bytes>> {
        let input = &mut self.input;
        let initial_state = CompressionState::Prefix(Vec::new());
        let available = input.chunk().len().min(TIME_SLICE_BYTES);
        match &mut self.state {
            CompressionState::Prefix(bytes) => {
                bytes.put(input.take(PREFIX_BYTES - bytes.len()));
                let Some(mut length) = bytes.get(1..PREFIX_BYTES) else { return Ok(None) };
                let remaining = length.get_u32() as usize;
                let bytes = std::mem::take(bytes);
                match remaining {
                    // grpc-go does not compress an empty message either.
                    0 => {}
                    1..=MESSAGE_BYTES_MAX => {
                        let encoder = GzEncoder::new(bytes, Compression::default());
                        self.state = CompressionState::Compressing { remaining, encoder };
                        return Ok(None);
                    }
                    _ => self.state = CompressionState::Copying { remaining },
                }
                Ok(Some(bytes.into()))
            }
            CompressionState::Copying { remaining } => {
                let output = input.copy_to_bytes(available.min(*remaining));
                *remaining -= output.len();
                if *remaining == 0 {
                    self.state = initial_state;
                }
                Ok(Some(output))
            }
            CompressionState::Compressing { remaining, encoder } => {
                let count = available.min(*remaining);
                encoder.write_all(&input.chunk()[..count])?;
                input.advance(count);
                *remaining -= count;
                if *remaining > 0 {
                    return Ok(None);
                }
                encoder.try_finish()?;
                let mut output = std::mem::take(encoder.get_mut());
                let prefix = prefix(output.len() - PREFIX_BYTES).map_err(io::Error::other)?;
                output[..PREFIX_BYTES].copy_from_slice(&prefix);
                // Set the "compressed" flag in the prefix.
                output[0] = 1;
                self.state = initial_state;
                Ok(Some(output.into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::read::GzDecoder;
    use futures_util::stream;
    use http_body_util::BodyExt;

    use super::*;

    /// Sends messages with these lengths in frames of `frame_bytes`. Returns, for each message,
    /// whether it was compressed.
    async fn round_trip(lengths: &[usize], frame_bytes: usize) -> Vec<bool> {
        let framed = |length: &usize| [prefix(*length).unwrap().to_vec(), vec![7; *length]];
        let uncompressed = lengths.iter().flat_map(framed).collect::<Vec<_>>().concat();
        let frames: Vec<io::Result<_>> =
            uncompressed.chunks(frame_bytes).map(|it| Ok(it.to_vec())).collect();
        let body = axum::body::Body::from_stream(stream::iter(frames));
        let response = compress_response(Response::new(body.into()), Arc::default());
        let mut sent = response.into_body().collect().await.unwrap().to_bytes();
        let mut compressed = Vec::new();
        for length in lengths {
            let is_compressed = sent.get_u8() == 1;
            let sent_length = sent.get_u32() as usize;
            let mut message = sent.split_to(sent_length).to_vec();
            if is_compressed {
                let gzipped = std::mem::take(&mut message);
                GzDecoder::new(&gzipped[..]).read_to_end(&mut message).unwrap();
            }
            assert!(message == vec![7; *length], "the {length}-byte message must round-trip");
            compressed.push(is_compressed);
        }
        assert!(sent.is_empty());
        compressed
    }

    #[tokio::test]
    async fn messages_are_compressed_across_any_frame_boundaries() {
        for frame_bytes in [1, 7, 1 << 20] {
            assert_eq!(round_trip(&[3, 0, 100], frame_bytes).await, [true, false, true]);
        }
        let lengths = [3 * TIME_SLICE_BYTES, MESSAGE_BYTES_MAX + 1, 1];
        assert_eq!(round_trip(&lengths, 1 << 20).await, [true, false, true]);
    }
}
