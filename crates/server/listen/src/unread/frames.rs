//! Follows the heads of the HTTP/2 frames that arrive, and estimates their memory in `h2`.

use crate::authority::{
    CONTINUATION, END_HEADERS, FRAME_HEADER_BYTES, HEADERS, HEADERS_BYTES_MAX, PREFACE,
};

/// The memory of a header besides its name and its value.
pub(super) const HEADER_OVERHEAD_BYTES: usize = 128;

/// The memory of an unread DATA frame besides its payload: its entry in the queue of `h2`.
pub(super) const FRAME_OVERHEAD_BYTES: usize = 256;

/// The most memory of a block of headers. HTTP/2 counts 32 bytes for each header towards its limit,
/// a quarter of [`HEADER_OVERHEAD_BYTES`].
const BLOCK_BYTES_MAX: usize = 4 * HEADERS_BYTES_MAX as usize;

const DATA: u8 = 0;

/// What a connection has received.
#[derive(Debug, Default)]
pub(super) struct FrameTracker {
    /// The payload of DATA frames; in HTTP/1, all bytes. The owner subtracts from it.
    pub(super) bytes: usize,
    /// The memory that flow control does not limit: that of trailers, and [`FRAME_OVERHEAD_BYTES`] for each
    /// DATA frame. The owner subtracts from it.
    pub(super) overhead: usize,
    /// How many bytes of the preface have arrived.
    preface_bytes: usize,
    pub(super) is_http1: bool,
    /// The head of the frame that is arriving, and how many bytes of that frame have arrived.
    frame_header: [u8; FRAME_HEADER_BYTES],
    frame_bytes: usize,
    /// The payload of the complete frames of an unfinished block of headers.
    block_bytes: usize,
    /// The stream of the latest request. Further headers on it or an earlier one are trailers.
    latest_stream: u32,
}

impl FrameTracker {
    pub(super) fn is_http2(&self) -> bool {
        self.preface_bytes == PREFACE.len()
    }

    /// The memory of an unfinished block of headers. In HPACK, each byte can be a whole header.
    pub(super) fn unfinished_headers(&self) -> usize {
        self.block_bytes.saturating_mul(HEADER_OVERHEAD_BYTES).min(BLOCK_BYTES_MAX)
    }

    /// Goes on with the next bytes of the connection.
    pub(super) fn advance(&mut self, mut bytes: &[u8]) {
        if !self.is_http2() {
            let size = bytes.len().min(PREFACE.len() - self.preface_bytes);
            self.is_http1 |= !PREFACE[self.preface_bytes..].starts_with(&bytes[..size]);
            if self.is_http1 {
                self.bytes = self.bytes.saturating_add(bytes.len());
                return;
            }
            (self.preface_bytes, bytes) = (self.preface_bytes + size, &bytes[size..]);
        }
        while !bytes.is_empty() {
            if self.frame_bytes < FRAME_HEADER_BYTES {
                let size = bytes.len().min(FRAME_HEADER_BYTES - self.frame_bytes);
                self.frame_header[self.frame_bytes..][..size].copy_from_slice(&bytes[..size]);
                (self.frame_bytes, bytes) = (self.frame_bytes + size, &bytes[size..]);
            }
            // If the head is incomplete, no bytes are left and the length has no effect.
            let [high, middle, low, ..] = self.frame_header;
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            let size = bytes.len().min(FRAME_HEADER_BYTES + length - self.frame_bytes);
            (self.frame_bytes, bytes) = (self.frame_bytes + size, &bytes[size..]);
            if self.frame_bytes == FRAME_HEADER_BYTES + length {
                self.frame_bytes = 0;
                self.count_frame(length);
            }
        }
    }

    /// Counts the frame that has just become complete.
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
                    self.overhead = self.overhead.saturating_add(self.unfinished_headers());
                }
                (self.block_bytes, self.latest_stream) = (0, self.latest_stream.max(stream));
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
    fn data_trailers_and_unfinished_headers_count_however_they_are_split() {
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
            assert_eq!(received.unfinished_headers(), 20 * HEADER_OVERHEAD_BYTES);
        }
    }

    #[test]
    fn all_bytes_of_http1_count() {
        let mut received = FrameTracker::default();
        received.advance(b"POST / HTTP/1.1");
        assert_eq!((received.is_http2(), received.bytes), (false, 15));
    }
}
