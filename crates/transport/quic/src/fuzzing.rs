//! Entry points for fuzzing the parsers in `wire`: the one for a stream of Raft messages (frames),
//! and the one for the hello message with which a member identifies itself.

use bytes::Bytes;

use crate::wire::{RecordDecoder, read_hello, write_hello};

/// Decodes the chunks of a lane's stream, and returns the frames up to the first error.
pub fn decode_frames(chunks: &[&[u8]], bytes_max: usize) -> Vec<Bytes> {
    let mut decoder = RecordDecoder::new(bytes_max);
    let mut frames = Vec::new();
    for chunk in chunks {
        if decoder.decode(Bytes::copy_from_slice(chunk), |frame| frames.push(frame)).is_err() {
            break;
        }
    }
    frames
}

/// Decodes a hello record, and encodes it again.
pub fn reencode_hello(record: &[u8]) -> Option<Bytes> {
    let (hello, incarnation) = read_hello(Bytes::copy_from_slice(record)).ok()?;
    // Skip the first byte, which is the stream kind.
    decode_frames(&[&write_hello(&hello, incarnation)[1..]], usize::MAX).pop()
}
