//! An entry point for fuzzing the frame parser of upgraded connections.

use bytes::Bytes;
use futures_util::FutureExt;

use crate::upgraded::receiving::read_frames;

/// Decodes the length-prefixed Raft messages (frames) in `received`, up to the first error. The
/// input must be shorter than `links::BATCH_BYTES_MAX`, because the reader yields to the Tokio
/// runtime after that many bytes, and this function has no runtime.
pub fn decode_frames(received: &[u8], bytes_max: usize) -> Vec<Bytes> {
    let mut frames = Vec::new();
    let deliver = |frame| {
        frames.push(frame);
        Ok(())
    };
    let result = read_frames(received, bytes_max, || (), deliver).now_or_never();
    assert!(result.is_some(), "the reader stops at the end of the input");
    frames
}
