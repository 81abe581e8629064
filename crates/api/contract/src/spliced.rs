//! Streams, and answers whose records are already encoded.
//!
//! A member stores each `KeyValue` in protobuf's encoding. In these forms, its bytes reach a socket
//! without being decoded, and a long answer is not in memory as a whole.

use std::pin::Pin;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use prost::Message;
use proto::etcdserverpb::{RangeResponse, WatchResponse};
use proto::spliced;
use tonic::Status;

use crate::data::Data;

/// A stream of requests or of answers.
pub type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The answer to a range, of which only the beginning may have been read.
#[non_exhaustive]
pub struct SplicedRange {
    /// The answer, or its beginning.
    pub first: spliced::RangeResponse,
    /// The fields that follow the encoding of `first`.
    pub rest: Option<Box<RestOfRange>>,
}

/// The rest of a long range. It is read while the client receives it.
#[non_exhaustive]
pub struct RestOfRange {
    /// The length of all pieces together.
    pub bytes: usize,
    /// Encoded fields of a `RangeResponse`.
    pub pieces: Messages<Data>,
}

/// A response for a watcher, or a piece of one. The encodings of a response's pieces together are
/// the encoding of the response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WatchPiece {
    /// The fields of this piece.
    pub fields: spliced::WatchResponse,
    /// The length of the whole response, if this piece begins it.
    pub begins: Option<usize>,
}

impl From<spliced::RangeResponse> for SplicedRange {
    fn from(first: spliced::RangeResponse) -> Self {
        Self { first, rest: None }
    }
}

impl SplicedRange {
    /// An answer whose rest has this many bytes.
    #[must_use]
    pub fn begun(first: spliced::RangeResponse, bytes: usize, chunks: Messages<Data>) -> Self {
        Self { first, rest: Some(Box::new(RestOfRange { bytes, pieces: chunks })) }
    }

    /// Reads the rest, and decodes the records.
    ///
    /// # Errors
    ///
    /// When the rest cannot be read, or a record is malformed.
    pub async fn decoded(self) -> Result<RangeResponse, Status> {
        let mut bytes = BytesMut::from(Bytes::from(self.first.encode_to_vec()));
        if let Some(mut rest) = self.rest {
            bytes.reserve(rest.bytes);
            while let Some(chunk) = rest.pieces.try_next().await? {
                bytes.put(chunk);
            }
        }
        decoded(bytes.freeze())
    }
}

impl WatchPiece {
    /// A piece of a response. The first one has the length of the whole response.
    #[must_use]
    pub fn new(fields: spliced::WatchResponse, begins: Option<usize>) -> Self {
        Self { fields, begins }
    }
}

impl From<spliced::WatchResponse> for WatchPiece {
    fn from(fields: spliced::WatchResponse) -> Self {
        Self { begins: Some(fields.encoded_len()), fields }
    }
}

/// The responses that these pieces form.
#[must_use]
pub fn joined(chunks: Messages<WatchPiece>) -> Messages<WatchResponse> {
    let responses = stream::try_unfold(chunks, |mut chunks| async move {
        let Some(first) = chunks.try_next().await? else { return Ok(None) };
        let mut bytes = first.fields.encode_to_vec();
        while bytes.len() < first.begins.unwrap_or_default() {
            let chunk = chunks.try_next().await?;
            let chunk = chunk.ok_or_else(|| Status::internal("a watch response is incomplete"))?;
            chunk.fields.encode(&mut bytes).expect("a vector has room for everything");
        }
        Ok(Some((decoded(bytes.into())?, chunks)))
    });
    responses.boxed()
}

/// Converts a message of `proto::spliced` to its ordinary twin, or the twin to that message.
///
/// # Errors
///
/// When a record in a spliced message is malformed.
pub fn recoded<M: Message + Default>(message: &impl Message) -> Result<M, Status> {
    decoded(message.encode_to_vec().into())
}

fn decoded<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::data_loss(format!("an answer is malformed: {error}")))
}
