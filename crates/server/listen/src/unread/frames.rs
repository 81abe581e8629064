//! Parses the headers of incoming HTTP/2 frames, to estimate the memory that the frames use in
//! `h2`.

use crate::authority::{
    CONTINUATION, END_HEADERS, FRAME_HEADER_BYTES, HEADERS, HEADERS_BYTES_MAX, PREFACE,
};

/// The memory used by one HTTP header, in addition to its name and value.
pub(super) const HEADER_OVERHEAD_BYTES: usize = 128;

/// The memory used by an unread DATA frame in addition to its payload: its entry in `h2`'s queue.
pub(super) const FRAME_OVERHEAD_BYTES: usize = 256;

/// The maximum memory used by a header block. HTTP/2's size limit counts only 32 bytes of overhead
/// per header, a quarter of [`HEADER_OVERHEAD_BYTES`], so a block can use four times that limit.
const BLOCK_BYTES_MAX: usize = 4 * HEADERS_BYTES_MAX as usize;

const DATA: u8 = 0;

/// Tracks frame boundaries on a connection, and totals what has been received.
#[derive(Debug, Default)]
pub(crate) struct FrameTracker {
    /// The payload bytes of DATA frames, or all bytes for HTTP/1. `UnreadTracker` subtracts the
    /// bytes that are consumed.
    pub(crate) bytes: usize,
    /// The memory that flow control does not limit: trailers, and [`FRAME_OVERHEAD_BYTES`] per DATA
    /// frame. `UnreadTracker` subtracts from this too.
    pub(crate) overhead: usize,
    /// How many bytes of the preface have arrived.
    preface_bytes: usize,
    pub(super) is_http1: bool,
    /// The header of the current frame, and how many bytes of that frame have arrived.
    frame_header: [u8; FRAME_HEADER_BYTES],
    frame_bytes: usize,
    /// The payload bytes received so far for an unfinished header block, counting only complete
    /// frames.
    block_bytes: usize,
    /// The stream ID of the latest request. Any later headers on this stream or an earlier one are
    /// trailers.
    latest_stream: u32,
}

impl FrameTracker {
    pub(crate) fn is_http2(&self) -> bool {
        self.preface_bytes == PREFACE.len()
    }

    /// Returns the worst-case memory for the unfinished header block. In HPACK, a single byte can
    /// encode a whole header.
    pub(crate) fn unfinished_header_bytes(&self) -> usize {
        self.block_bytes.saturating_mul(HEADER_OVERHEAD_BYTES).min(BLOCK_BYTES_MAX)
    }

    /// Advances over the next bytes received on the connection.
    pub(crate) fn advance(&mut self, mut bytes: &[u8]) {
        if !self.is_http2() {
            let size = bytes.len().min(PREFACE.len() - self.preface_bytes);
            self.is_http1 |= !PREFACE[self.preface_bytes..].starts_with(&bytes[..size]);
            if self.is_http1 {
                self.bytes = self.bytes.saturating_add(bytes.len());
                return;
            }
            self.preface_bytes += size;
            bytes = &bytes[size..];
        }
        while !bytes.is_empty() {
            if self.frame_bytes < FRAME_HEADER_BYTES {
                let size = bytes.len().min(FRAME_HEADER_BYTES - self.frame_bytes);
                self.frame_header[self.frame_bytes..][..size].copy_from_slice(&bytes[..size]);
                self.frame_bytes += size;
                bytes = &bytes[size..];
            }
            // If the frame header is incomplete, `bytes` is empty, so a stale length has no effect.
            let [high, middle, low, ..] = self.frame_header;
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            let size = bytes.len().min(FRAME_HEADER_BYTES + length - self.frame_bytes);
            self.frame_bytes += size;
            bytes = &bytes[size..];
            if self.frame_bytes == FRAME_HEADER_BYTES + length {
                self.frame_bytes = 0;
                self.count_frame(length);
            }
        }
    }

    /// Accounts for the frame that has just been fully received.
    fn count_frame(&mut self, length: usize) {
        let [_, _, _, kind, flags, stream @ ..] = self.frame_header;
        if kind == DATA {
            self.bytes = self.bytes.saturating_add(length);
            self.overhead = self.overhead.saturating_add(FRAME_OVERHEAD_BYTES);
        } else if kind == HEADERS || kind == CONTINUATION {
            self.block_bytes += length;
            if flags & END_HEADERS != 0 {
                // The highest bit is reserved.
                let stream = u32::from_be_bytes(stream) & (u32::MAX >> 1);
                if stream <= self.latest_stream {
                    self.overhead = self.overhead.saturating_add(self.unfinished_header_bytes());
                }
                self.block_bytes = 0;
                self.latest_stream = self.latest_stream.max(stream);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, stream: u8, length: u8) -> Vec<u8> {
        [vec![0, 0, length, kind, flags, 0, 0, 0, stream], vec![0; length.into()]].concat()
    }

    #[test]
    fn data_trailers_and_unfinished_headers_count_regardless_of_read_boundaries() {
        const PING: u8 = 6;
        let frames = [
            PREFACE.to_vec(),
            frame(HEADERS, END_HEADERS, 1, 30),
            frame(DATA, 0, 1, 100),
            frame(PING, 0, 0, 8),
            frame(DATA, 0, 1, 0),
            frame(HEADERS, END_HEADERS, 1, 2),
            frame(HEADERS, 0, 3, 10),
            frame(CONTINUATION, 0, 3, 10),
        ];
        for size in [1, 4, 9, 1_000] {
            let mut received = FrameTracker::default();
            for chunk in frames.concat().chunks(size) {
                received.advance(chunk);
            }
            assert_eq!(received.bytes, 100);
            assert_eq!(received.overhead, 2 * FRAME_OVERHEAD_BYTES + 2 * HEADER_OVERHEAD_BYTES);
            assert_eq!(received.unfinished_header_bytes(), 20 * HEADER_OVERHEAD_BYTES);
        }
    }

    #[test]
    fn all_http1_bytes_are_counted() {
        let mut received = FrameTracker::default();
        received.advance(b"POST / HTTP/1.1");
        assert_eq!((received.is_http2(), received.bytes), (false, 15));
    }
}
