//! Converts a large range response to JSON in chunks, only as fast as the client reads them.

use axum::http::Response;
use bytes::{Buf, BufMut, BytesMut};
use futures_util::{Stream, stream};
use grpc::PREFIX_BYTES;
use prost_reflect::MessageDescriptor;
use proto::Method;
use tonic::Status;

use crate::json::{ObjectWriter, malformed_response};
use crate::messages::{GrpcMessageReader, ResponseData};

/// The number of bytes converted at a time, which takes about a millisecond. A larger range
/// response is sent in chunks.
const CHUNK_BYTES: usize = 128 << 10;

struct RangeConverter {
    messages: GrpcMessageReader,
    /// The unconsumed bytes of the last chunk read from the gRPC body.
    data: Option<ResponseData>,
    /// The number of bytes of the gRPC prefix that remain to be skipped.
    prefix_bytes_left: usize,
    /// The start of a field whose end has not been read yet.
    unconverted: BytesMut,
    /// The writer of the JSON object. `None` once the last chunk has been returned.
    object: Option<ObjectWriter>,
    /// The JSON text of the chunk that is being built.
    text: String,
}

/// Returns whether `response` is a range that is large enough to be converted in chunks.
pub(crate) fn is_large_range(method: Method, response: &Response<grpc::GrpcBody>) -> bool {
    method == Method::KvRange && response.body().message_bytes() > CHUNK_BYTES
}

/// Converts a unary response to a stream of JSON text chunks. If the stream yields an error, the
/// text is incomplete.
pub(crate) fn json_chunks(
    descriptor: &MessageDescriptor,
    response: Response<grpc::GrpcBody>,
) -> impl Stream<Item = Result<String, Status>> + use<> {
    let mut text = String::new();
    let converter = RangeConverter {
        messages: GrpcMessageReader::new(response),
        data: None,
        prefix_bytes_left: PREFIX_BYTES,
        unconverted: BytesMut::new(),
        object: Some(ObjectWriter::begin(descriptor, &mut text)),
        text,
    };
    stream::try_unfold(converter, async |mut converter| {
        Ok(converter.next().await?.map(|chunk| (chunk, converter)))
    })
}

impl RangeConverter {
    async fn next(&mut self) -> Result<Option<String>, Status> {
        let Some(mut object) = self.object.take() else { return Ok(None) };
        // Yield, so that the other connections on this thread do not wait for the whole response.
        tokio::task::yield_now().await;
        while self.text.len() < CHUNK_BYTES {
            if self.data.take_if(|data| !data.has_remaining()).is_some() || self.data.is_none() {
                self.data = self.messages.next_data().await.transpose()?;
            }
            let Some(data) = &mut self.data else {
                if !self.unconverted.is_empty() {
                    return Err(malformed_response());
                }
                object.end(&mut self.text);
                return Ok(Some(std::mem::take(&mut self.text)));
            };
            let skipped = self.prefix_bytes_left.min(data.remaining());
            data.advance(skipped);
            self.prefix_bytes_left -= skipped;
            self.unconverted.put(data.take(CHUNK_BYTES));
            let incomplete_bytes = object
                .write(&self.unconverted, &mut self.text)
                .ok_or_else(malformed_response)?
                .len();
            self.unconverted.advance(self.unconverted.len() - incomplete_bytes);
        }
        self.object = Some(object);
        Ok(Some(std::mem::take(&mut self.text)))
    }
}
