//! Exposes the parsers of this crate to the fuzz targets.

use std::convert::Infallible;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use futures_util::{FutureExt, stream};
use prost_reflect::MessageDescriptor;
use proto::Method;
use tokio::io;
use tokio::sync::mpsc;

use crate::messages::JsonObjectReader;
use crate::{json, websocket};

/// Returns the descriptor of a method's request message.
pub fn request_type(method: Method) -> MessageDescriptor {
    json::method_descriptor(method).input()
}

/// Converts JSON to protobuf.
pub fn read(descriptor: &MessageDescriptor, text: &[u8]) -> Option<Vec<u8>> {
    json::read(descriptor.clone(), text).ok()
}

/// Converts protobuf to JSON.
pub fn write(descriptor: &MessageDescriptor, message: &[u8]) -> Option<String> {
    json::write(descriptor, message).ok()
}

/// Splits a streamed body into the JSON texts of its requests, up to the first error.
pub fn objects(chunks: &[&[u8]], bytes_max: usize) -> Vec<Bytes> {
    let chunks = chunks.iter().map(|chunk| Ok::<_, Infallible>(Bytes::copy_from_slice(chunk)));
    let body = Body::from_stream(stream::iter(chunks.collect::<Vec<_>>()));
    let mut objects = JsonObjectReader::new(body, bytes_max, &Arc::default());
    iter::from_fn(|| {
        objects.next().now_or_never().expect("an in-memory body is always ready").ok()?
    })
    .collect()
}

/// Returns the data messages in the frames of a WebSocket client, up to the first error.
pub fn websocket_messages(frames: &[u8], bytes_max: usize) -> Vec<Bytes> {
    let (sender, mut receiver) = mpsc::channel(frames.len() + 1);
    let receive = async {
        let socket = websocket::open(io::join(frames, io::sink()), bytes_max).await;
        websocket::receive(socket, &sender, &AtomicUsize::new(0)).await
    };
    assert!(receive.now_or_never().is_some(), "the reader stops at the end of the input");
    iter::from_fn(|| receiver.try_recv().ok()).collect()
}

/// Returns the auth token of a WebSocket handshake whose cookies and subprotocols are `list`.
pub fn websocket_token(list: &[u8]) -> Option<Vec<u8>> {
    let list = HeaderValue::from_bytes(list).ok()?;
    let headers = [header::COOKIE, header::SEC_WEBSOCKET_PROTOCOL].map(|name| (name, list.clone()));
    websocket::token(&HeaderMap::from_iter(headers)).map(|token| token.as_bytes().to_vec())
}
