//! Writes the responses of a watch stream as gRPC frames.
//!
//! tonic needs each message whole, and keeps a buffer of that size for the lifetime of the stream.
//! [`WatchBody`] instead sends a large message in chunks ([`WatchChunk`]s), as they are encoded.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::HttpBody;
use axum::http::HeaderMap;
use bytes::Bytes;
use futures_util::StreamExt;
use http_body::Frame;
use prost::Message;
use services::{Messages, WatchChunk};
use tonic::Status;

use crate::unary::{PREFIX_BYTES, prefix};

/// Messages that are ready are coalesced into one frame up to this size, to reduce per-frame
/// overhead.
const COALESCED_BYTES_MAX: usize = 32 << 10;

/// A chunk of at least this size is the last one in its frame, because growing the buffer would
/// copy it again.
const LARGE_CHUNK_BYTES: usize = 8 << 10;

/// The HTTP response body of a watch stream.
pub(crate) struct WatchBody {
    /// `None` once the stream has ended.
    chunks: Option<Messages<WatchChunk>>,
    /// The final status of the stream, until it has been sent in the trailers.
    status: Option<Status>,
}

impl WatchBody {
    pub(crate) fn new(chunks: Messages<WatchChunk>) -> Self {
        Self { chunks: Some(chunks), status: None }
    }
}

impl HttpBody for WatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut buffer = Vec::new();
        while buffer.len() < COALESCED_BYTES_MAX
            && let Some(chunks) = &mut self.chunks
            && let Poll::Ready(chunk) = chunks.poll_next_unpin(context)
        {
            let chunk = chunk.unwrap_or_else(|| Err(Status::ok("")));
            let start = buffer.len();
            if let Err(status) = chunk.and_then(|chunk| encode_chunk(&chunk, &mut buffer)) {
                self.chunks = None;
                self.status = Some(status);
            }
            if buffer.len() - start >= LARGE_CHUNK_BYTES {
                break;
            }
        }
        if !buffer.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(buffer.into()))));
        }
        if self.chunks.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(self.status.take().map(|status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.chunks.is_none() && self.status.is_none()
    }
}

/// Appends a chunk to `buffer`. Only the first chunk of a message has `begins`, the length of the
/// whole message, and is preceded by the gRPC prefix.
fn encode_chunk(
    WatchChunk { fields, begins, .. }: &WatchChunk,
    buffer: &mut Vec<u8>,
) -> Result<(), Status> {
    buffer.reserve(PREFIX_BYTES + fields.encoded_len());
    if let Some(length) = begins {
        buffer.extend_from_slice(&prefix(*length)?);
    }
    fields.encode_raw(buffer);
    Ok(())
}
