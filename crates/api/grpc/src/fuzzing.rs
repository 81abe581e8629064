//! Exposes the gRPC framing and the gzip decompression of requests to the `fuzz` crate.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use services::Connection;

use crate::{gzip, unary};

/// Reads the message of an uncompressed unary request. Returns `None` if it is rejected.
pub fn read_message(frames: &[&[u8]], bytes_max: usize) -> Option<Bytes> {
    let connection = Connection::default();
    let read = unary::read_message(body(frames), bytes_max, &connection.budget).now_or_never();
    read.expect("an in-memory body is always ready").ok().map(|(message, _)| message)
}

/// Decompresses a request stream up to its first error. Returns each message with its prefix.
pub fn decompress(frames: &[&[u8]], bytes_max: usize) -> Vec<Bytes> {
    let request = Box::new(Request::new(body(frames)));
    let request = gzip::decompress_request(request, &Arc::default(), bytes_max);
    let messages = request.into_body().into_data_stream().collect::<Vec<_>>().now_or_never();
    messages.expect("an in-memory body is always ready").into_iter().map_while(Result::ok).collect()
}

fn body(frames: &[&[u8]]) -> Body {
    let frames = frames.iter().map(|frame| Ok::<_, Infallible>(Bytes::copy_from_slice(frame)));
    Body::from_stream(stream::iter(Vec::from_iter(frames)))
}
