//! Exposes the parsers between a socket and `hyper` to the `fuzz` crate. Each function reads its
//! input in chunks of up to `chunk_bytes`.

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::authority::AuthorityFixer;
use crate::escaping::TargetEscaper;
use crate::unread::frames::FrameTracker;

/// Returns the bytes in DATA frames, the overhead, and the memory of an unfinished header block.
/// Returns `None` if the input is not HTTP/2.
pub fn count_frames(input: &[u8], chunk_bytes: usize) -> Option<[usize; 3]> {
    let mut tracker = FrameTracker::default();
    input.chunks(chunk_bytes).for_each(|chunk| tracker.advance(chunk));
    tracker.is_http2().then(|| [tracker.bytes, tracker.overhead, tracker.unfinished_header_bytes()])
}

/// Replaces the invalid `:authority` values of an HTTP/2 connection.
pub fn fix_authorities(input: &[u8], chunk_bytes: usize) -> Vec<u8> {
    read_all(AuthorityFixer::new(input), chunk_bytes)
}

/// Escapes the request targets of an HTTP/1 connection.
pub fn escape_targets(input: &[u8], chunk_bytes: usize) -> Vec<u8> {
    read_all(TargetEscaper::new(input), chunk_bytes)
}

fn read_all(mut reader: impl AsyncRead + Unpin, chunk_bytes: usize) -> Vec<u8> {
    let mut output = Vec::new();
    let mut chunk = vec![0; chunk_bytes];
    loop {
        let read = reader.read(&mut chunk).now_or_never().expect("a slice is always ready");
        match read.expect("reading a slice cannot fail") {
            0 => return output,
            count => output.extend_from_slice(&chunk[..count]),
        }
    }
}
