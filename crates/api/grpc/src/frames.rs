//! Frames the messages of a watch stream.
//!
//! The gRPC library needs each message as a whole, and keeps a buffer of that size for as long as
//! the stream lasts. This body sends a long message in the pieces in which it is encoded.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::HttpBody;
use axum::http::HeaderMap;
use bytes::Bytes;
use futures_util::StreamExt;
use http_body::Frame;
use prost::Message;
use services::{Messages, WatchPiece};
use tonic::Status;

use crate::unary::{PREFIX_BYTES, prefix};

/// Messages that are ready are joined up to this size, because each frame has a cost of its own.
const JOINED_BYTES_MAX: usize = 32 << 10;

/// A message of this size ends its frame, because a growing buffer would copy it again.
const LARGE_BYTES: usize = 8 << 10;

/// The body of a watch stream.
pub(crate) struct Frames {
    /// `None` once the stream has ended.
    pieces: Option<Messages<WatchPiece>>,
    /// The status that ends the stream, until it is sent.
    status: Option<Status>,
}

impl Frames {
    pub(crate) fn new(pieces: Messages<WatchPiece>) -> Self {
        Self { pieces: Some(pieces), status: None }
    }
}

impl HttpBody for Frames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut buffer = Vec::new();
        while buffer.len() < JOINED_BYTES_MAX
            && let Some(pieces) = &mut self.pieces
            && let Poll::Ready(piece) = pieces.poll_next_unpin(context)
        {
            let piece = piece.unwrap_or_else(|| Err(Status::ok("")));
            let start = buffer.len();
            if let Err(status) = piece.and_then(|piece| append(&piece, &mut buffer)) {
                (self.pieces, self.status) = (None, Some(status));
            }
            if buffer.len() - start >= LARGE_BYTES {
                break;
            }
        }
        if !buffer.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(buffer.into()))));
        }
        if self.pieces.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(self.status.take().map(|status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.pieces.is_none() && self.status.is_none()
    }
}

fn append(
    WatchPiece { fields, begins, .. }: &WatchPiece,
    buffer: &mut Vec<u8>,
) -> Result<(), Status> {
    buffer.reserve(PREFIX_BYTES + fields.encoded_len());
    if let Some(length) = begins {
        buffer.extend_from_slice(&prefix(*length)?);
    }
    fields.encode_raw(buffer);
    Ok(())
}
