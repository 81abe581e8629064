//! Converts a long range to JSON piece by piece, as fast as its client reads.

use axum::http::Response;
use bytes::{Buf, BufMut, BytesMut};
use futures_util::{Stream, stream};
use grpc::PREFIX_BYTES;
use prost_reflect::MessageDescriptor;
use proto::Method;
use tonic::Status;

use crate::json::{ObjectWriter, malformed};
use crate::messages::{Data, Messages};

/// The bytes of a message that are converted at once. That takes about a millisecond. A range with
/// more is sent in pieces.
const PIECE_BYTES: usize = 128 << 10;

struct Pieces {
    messages: Messages,
    /// The rest of the last data of the body.
    data: Option<Data>,
    /// The bytes of the message's prefix that have not arrived.
    prefix_bytes: usize,
    /// The beginning of a field.
    unconverted: BytesMut,
    /// `None` after the last piece.
    object: Option<ObjectWriter>,
    text: String,
}

/// Whether this answer is converted in pieces.
pub(crate) fn is_long_range(method: Method, answer: &Response<grpc::Body>) -> bool {
    method == Method::KvRange && answer.body().message_bytes() > PIECE_BYTES
}

/// The JSON text of an answer with one message. After an error, the text is incomplete.
pub(crate) fn text_of(
    kind: &MessageDescriptor,
    answer: Response<grpc::Body>,
) -> impl Stream<Item = Result<String, Status>> + use<> {
    let mut text = String::new();
    let pieces = Pieces {
        messages: Messages::new(answer),
        data: None,
        prefix_bytes: PREFIX_BYTES,
        unconverted: BytesMut::new(),
        object: Some(ObjectWriter::begin(kind, &mut text)),
        text,
    };
    stream::try_unfold(pieces, async |mut pieces| Ok(pieces.next().await?.map(|one| (one, pieces))))
}

impl Pieces {
    async fn next(&mut self) -> Result<Option<String>, Status> {
        let Some(mut object) = self.object.take() else { return Ok(None) };
        // The other connections of this thread must not wait for the whole answer.
        tokio::task::yield_now().await;
        while self.text.len() < PIECE_BYTES {
            if self.data.take_if(|data| !data.has_remaining()).is_some() || self.data.is_none() {
                self.data = self.messages.next_data().await.transpose()?;
            }
            let Some(data) = &mut self.data else {
                if !self.unconverted.is_empty() {
                    return Err(malformed());
                }
                object.end(&mut self.text);
                return Ok(Some(std::mem::take(&mut self.text)));
            };
            let skipped = self.prefix_bytes.min(data.remaining());
            data.advance(skipped);
            self.prefix_bytes -= skipped;
            self.unconverted.put(data.take(PIECE_BYTES));
            let rest = object.write(&self.unconverted, &mut self.text).ok_or_else(malformed)?.len();
            self.unconverted.advance(self.unconverted.len() - rest);
        }
        self.object = Some(object);
        Ok(Some(std::mem::take(&mut self.text)))
    }
}
