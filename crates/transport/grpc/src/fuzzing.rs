//! The parser of upgraded connections, for fuzzing.

use bytes::Bytes;
use futures_util::FutureExt;

use crate::upgraded::receiving::read_frames;

/// The frames of a connection before its first error. It must be shorter than a batch.
pub fn decode_frames(received: &[u8], bytes_max: usize) -> Vec<Bytes> {
    let mut frames = Vec::new();
    let deliver = |frame| {
        frames.push(frame);
        Ok(())
    };
    let result = read_frames(received, bytes_max, || (), deliver).now_or_never();
    assert!(result.is_some(), "the reader notices the end of the connection");
    frames
}
