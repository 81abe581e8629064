//! The parsers of lanes and introductions, for fuzzing.

use bytes::Bytes;

use crate::wire::{Records, read_introduction, write_introduction};

/// The frames of a lane before its first error.
pub fn frames(chunks: &[&[u8]], bytes_max: usize) -> Vec<Bytes> {
    let (mut records, mut frames) = (Records::new(bytes_max), Vec::new());
    for chunk in chunks {
        if records.take(Bytes::copy_from_slice(chunk), |frame| frames.push(frame)).is_err() {
            break;
        }
    }
    frames
}

/// Reads the record of an introduction, and writes it again.
pub fn rewritten_introduction(record: &[u8]) -> Option<Bytes> {
    let (introduction, life) = read_introduction(Bytes::copy_from_slice(record)).ok()?;
    // The first byte is the kind of the stream.
    frames(&[&write_introduction(&introduction, life)[1..]], usize::MAX).pop()
}
