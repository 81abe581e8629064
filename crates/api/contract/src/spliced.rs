//! Message streams, and "spliced" responses, whose key-value records are already encoded.
//!
//! A member stores each `KeyValue` in protobuf encoding. A spliced response copies those bytes to
//! the socket without decoding them, and a large response never has to be in memory all at once.

use std::pin::Pin;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use prost::Message;
use proto::etcdserverpb::{RangeResponse, WatchResponse};
use proto::spliced;
use tonic::Status;

use crate::data::Data;

/// A stream of request or response messages.
pub type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A range response, which may have been read only partially so far.
#[non_exhaustive]
pub struct SplicedRange {
    /// The whole response, or its beginning if there is a `rest`.
    pub first: spliced::RangeResponse,
    /// The fields that follow the encoding of `first`.
    pub rest: Option<Box<RestOfRange>>,
}

/// The remainder of a large range response. It is read from storage as the client receives it.
#[non_exhaustive]
pub struct RestOfRange {
    /// The total length of all chunks.
    pub bytes: usize,
    /// The chunks, which contain encoded fields of a `RangeResponse`.
    pub chunks: Messages<Data>,
}

/// A chunk of a watch response, or a whole response. Concatenating the encoded chunks of a response
/// gives the encoded response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WatchChunk {
    /// The fields in this chunk.
    pub fields: spliced::WatchResponse,
    /// The encoded length of the whole response if this is its first chunk, and `None` for later
    /// chunks.
    pub begins: Option<usize>,
}

impl From<spliced::RangeResponse> for SplicedRange {
    fn from(first: spliced::RangeResponse) -> Self {
        Self { first, rest: None }
    }
}

impl SplicedRange {
    /// Creates a response that starts with `first` and continues with `chunks`, which total `bytes`
    /// bytes.
    #[must_use]
    pub fn partial(first: spliced::RangeResponse, bytes: usize, chunks: Messages<Data>) -> Self {
        Self { first, rest: Some(Box::new(RestOfRange { bytes, chunks })) }
    }

    /// Reads the remainder, and decodes the whole response.
    ///
    /// # Errors
    ///
    /// Returns an error if the remainder cannot be read, or if a record is malformed.
    pub async fn decoded(self) -> Result<RangeResponse, Status> {
        let mut bytes = BytesMut::from(Bytes::from(self.first.encode_to_vec()));
        if let Some(mut rest) = self.rest {
            bytes.reserve(rest.bytes);
            while let Some(chunk) = rest.chunks.try_next().await? {
                bytes.put(chunk);
            }
        }
        decoded(bytes.freeze())
    }
}

impl WatchChunk {
    /// Creates a chunk. For the first chunk of a response, `begins` is the length of the whole
    /// response.
    #[must_use]
    pub fn new(fields: spliced::WatchResponse, begins: Option<usize>) -> Self {
        Self { fields, begins }
    }
}

impl From<spliced::WatchResponse> for WatchChunk {
    fn from(fields: spliced::WatchResponse) -> Self {
        Self { begins: Some(fields.encoded_len()), fields }
    }
}

/// Reassembles a stream of chunks into whole, decoded watch responses.
pub fn joined(chunks: Messages<WatchChunk>) -> Messages<WatchResponse> {
    let responses = stream::try_unfold(chunks, |mut chunks| async move {
        let Some(first) = chunks.try_next().await? else { return Ok(None) };
        let mut bytes = first.fields.encode_to_vec();
        while bytes.len() < first.begins.unwrap_or_default() {
            let chunk = chunks.try_next().await?;
            let chunk = chunk.ok_or_else(|| Status::internal("a watch response is incomplete"))?;
            chunk
                .fields
                .encode(&mut bytes)
                .expect("encoding into a `Vec` cannot run out of capacity");
        }
        Ok(Some((decoded(bytes.into())?, chunks)))
    });
    responses.boxed()
}

/// Converts between a message in `proto::spliced` and its ordinary counterpart, in either
/// direction, by encoding and decoding it.
///
/// # Errors
///
/// Returns an error if a record in a spliced message is malformed.
pub fn recoded<M: Message + Default>(message: &impl Message) -> Result<M, Status> {
    decoded(message.encode_to_vec().into())
}

fn decoded<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::data_loss(format!("an answer is malformed: {error}")))
}
