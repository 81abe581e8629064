//! Exposes the parsers of this crate to the fuzz targets.

use std::convert::Infallible;
use std::iter;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{FutureExt, stream};
use prost_reflect::MessageDescriptor;
use proto::Method;

use crate::json;
use crate::messages::JsonObjectReader;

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
