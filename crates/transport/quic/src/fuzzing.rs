//! The parsers of lanes and introductions, for fuzzing.

use bytes::Bytes;

use crate::wire::{RecordDecoder, read_hello, write_hello};

/// The frames of a lane before its first error.
pub fn decode_frames(chunks: &[&[u8]], bytes_max: usize) -> Vec<Bytes> {
    let (mut decoder, mut frames) = (RecordDecoder::new(bytes_max), Vec::new());
    for chunk in chunks {
        if decoder.decode(Bytes::copy_from_slice(chunk), |frame| frames.push(frame)).is_err() {
            break;
        }
    }
    frames
}

/// Reads the record of an introduction, and writes it again.
pub fn reencode_hello(record: &[u8]) -> Option<Bytes> {
    let (hello, incarnation) = read_hello(Bytes::copy_from_slice(record)).ok()?;
    // The first byte is the kind of the stream.
    decode_frames(&[&write_hello(&hello, incarnation)[1..]], usize::MAX).pop()
}
