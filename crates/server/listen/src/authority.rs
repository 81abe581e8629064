//! Replaces invalid `:authority` pseudo-header values before `h2` reads them.
//!
//! Some etcd clients send values that HTTP/2 does not allow. `etcdctl` 3.4 sends the whole endpoint
//! (`http://127.0.0.1:2379`), and the Go client's naming resolver sends the service name
//! (`some/service`, possibly with `%2F`). Go's server accepts any value and ignores it. `h2` resets
//! the stream (`malformed authority`), and no layer above `h2` can prevent that. [`AuthorityFixer`]
//! therefore sits between the socket and `h2`, and replaces the invalid characters in such a value
//! with `-`.
//!
//! ```text
//!   socket ──▶ AuthorityFixer: preface, frames, header blocks ──▶ h2
//!                 └─▶ stops parsing if the first block is valid, or the input is malformed
//! ```
//!
//! A gRPC client uses one `:authority` per connection, so the first header block is enough to
//! decide. On an ordinary connection, this module parses and copies only up to the end of that
//! block. If the value is invalid, the module keeps rewriting for the lifetime of the connection,
//! because the client resends the value whenever HPACK's dynamic table has evicted it. Rewriting
//! copies all received bytes twice.
//!
//! # Why no HPACK table is needed
//!
//! In HPACK (RFC 7541), both sides keep a dynamic table of earlier fields. A replacement has the
//! same length and field representation as the original value. The decoder's table therefore has
//! the same names, sizes and evictions as the encoder's, and a reference to a replaced entry
//! resolves to the replacement. So each block can be rewritten independently.
//!
//! # Cases that are not rewritten
//!
//! These are left to `h2`: an empty value (no valid value has that length), a field whose name
//! comes from the dynamic table (no known client changes `:authority` within a connection), and
//! malformed blocks.

use std::borrow::Cow;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, BytesMut};
use hyper::http::uri::Authority;
use tokio::io::{AsyncRead, ReadBuf};

use self::hpack::{AUTHORITY_INDEX, put_string, take_integer, take_string};

mod hpack;

/// The first bytes of an HTTP/2 connection (RFC 9113, §3.4).
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The maximum size of a request's header list, as HTTP/2 measures it. Go's `net/http`, which etcd
/// uses for TLS clients, has the same limit. With this limit, the headers of a request cannot use
/// more memory than the largest allowed message.
pub(crate) const HEADERS_BYTES_MAX: u32 = 1 << 20;

/// The maximum number of bytes buffered for one header block, including frame headers. It equals
/// the limit on a request's headers.
const BLOCK_BYTES_MAX: usize = HEADERS_BYTES_MAX as usize;

/// The largest frame that a server must accept by default (RFC 9113, §4.2).
const FRAME_BYTES_MAX: usize = 16 << 10;

pub(crate) const FRAME_HEADER_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;

pub(crate) const HEADERS: u8 = 1;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// A reader that makes the `:authority` of each HTTP/2 request valid. It works on plaintext, so it
/// must wrap the TLS layer.
#[derive(Debug)]
pub(crate) struct AuthorityFixer<S> {
    stream: S,
    /// `None` once parsing has stopped and the rewriter's output has been read.
    rewriter: Option<AuthorityRewriter>,
}

impl<S> AuthorityFixer<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, rewriter: Some(AuthorityRewriter::default()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFixer<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // A read into a full buffer returns no bytes, which the code below would mistake for EOF.
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        while let Some(rewriter) = &mut this.rewriter {
            if !rewriter.output.is_empty() {
                let size = rewriter.output.len().min(buffer.remaining());
                buffer.put_slice(&rewriter.output.split_to(size));
                return Poll::Ready(Ok(()));
            }
            if rewriter.stage == RewriteStage::Stopped {
                this.rewriter = None;
                break;
            }
            // Borrow the caller's buffer for the raw bytes, to avoid allocating another. They are
            // removed again below, because the caller must see only the rewriter's output.
            let filled = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            match &buffer.filled()[filled..] {
                // EOF. `h2` must still get the bytes that were buffered.
                [] => rewriter.stop(),
                bytes => rewriter.feed(bytes),
            }
            buffer.set_filled(filled);
        }
        Pin::new(&mut this.stream).poll_read(context, buffer)
    }
}

/// Signals that parsing should stop, because there is nothing to rewrite or the input is malformed.
/// All later bytes pass through unchanged.
struct StopParsing;

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum RewriteStage {
    /// The protocol is not known yet.
    #[default]
    Preface,
    /// The protocol is HTTP/2, and no header block has arrived.
    FirstBlock,
    /// The first header block had an invalid `:authority`, so every block is checked.
    Rewriting,
    /// Parsing has stopped. All bytes pass through unchanged.
    Stopped,
}

/// The state machine that turns the bytes from the socket into the bytes that `h2` reads.
///
/// Invariant: between calls to `feed`, `input` is shorter than one frame header plus
/// [`BLOCK_BYTES_MAX`].
#[derive(Debug, Default)]
struct AuthorityRewriter {
    stage: RewriteStage,
    /// Bytes that have not been parsed yet. A frame starts after the first `passthrough_bytes` of
    /// them.
    input: BytesMut,
    /// The number of upcoming bytes to pass through unchanged. Some of them may not have arrived
    /// yet.
    passthrough_bytes: usize,
    /// Bytes that are ready for `h2` to read.
    output: BytesMut,
}

impl AuthorityRewriter {
    fn feed(&mut self, bytes: &[u8]) {
        self.input.put_slice(bytes);
        loop {
            match self.step() {
                Ok(true) => {}
                Ok(false) => return,
                Err(StopParsing) => return self.stop(),
            }
        }
    }

    fn stop(&mut self) {
        self.stage = RewriteStage::Stopped;
        self.output.unsplit(self.input.split());
    }

    /// Parses the preface or the next frame. Returns `false` if more bytes are needed.
    fn step(&mut self) -> Result<bool, StopParsing> {
        let size = self.passthrough_bytes.min(self.input.len());
        self.output.put_slice(&self.input.split_to(size));
        self.passthrough_bytes -= size;
        if self.input.is_empty() {
            return Ok(false);
        }
        if self.stage == RewriteStage::Preface {
            return self.parse_preface();
        }
        let Some(frame) = FrameHeader::parse(&self.input) else { return Ok(false) };
        if frame.kind != HEADERS {
            self.passthrough_bytes = FRAME_HEADER_BYTES + frame.length;
            return Ok(true);
        }
        let Some(headers) = HeaderBlock::parse(&self.input)? else { return Ok(false) };
        match with_valid_authority(&headers.block).ok_or(StopParsing)? {
            Cow::Borrowed(_) if self.stage == RewriteStage::FirstBlock => return Err(StopParsing),
            Cow::Borrowed(_) => self.passthrough_bytes = headers.size,
            Cow::Owned(block) => {
                self.stage = RewriteStage::Rewriting;
                headers.write_with_block(&block, &mut self.output);
                drop(self.input.split_to(headers.size));
            }
        }
        Ok(true)
    }

    fn parse_preface(&mut self) -> Result<bool, StopParsing> {
        let size = self.input.len().min(PREFACE.len());
        if self.input[..size] != PREFACE[..size] {
            return Err(StopParsing);
        }
        if size == PREFACE.len() {
            self.stage = RewriteStage::FirstBlock;
            self.passthrough_bytes = size;
        }
        Ok(self.stage == RewriteStage::FirstBlock)
    }
}

/// An HTTP/2 frame header (RFC 9113, §4.1).
#[derive(Clone, Copy, Debug)]
struct FrameHeader {
    length: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl FrameHeader {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let &[high, middle, low, kind, flags, s0, s1, s2, s3] = bytes.first_chunk()?;
        let length = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
        Some(Self { length, kind, flags, stream: [s0, s1, s2, s3] })
    }

    fn write(self, payload: &[u8], output: &mut BytesMut) {
        output.put_uint(payload.len() as u64, 3);
        output.put_slice(&[self.kind, self.flags]);
        output.put_slice(&self.stream);
        output.put_slice(payload);
    }
}

/// A HEADERS frame with its CONTINUATION frames.
#[derive(Debug)]
struct HeaderBlock {
    frame: FrameHeader,
    /// The priority fields of the HEADERS frame, or empty if it has none.
    priority: Vec<u8>,
    /// The header fields, encoded with HPACK.
    block: Vec<u8>,
    /// The total length of the frames.
    size: usize,
}

impl HeaderBlock {
    /// Parses the header block at the start of `bytes`. Returns `None` if it is incomplete.
    fn parse(bytes: &[u8]) -> Result<Option<Self>, StopParsing> {
        let Some(frame) = FrameHeader::parse(bytes) else { return Ok(None) };
        let Some(size) = Self::size(bytes, frame)? else { return Ok(None) };
        let (first, mut rest) = bytes[..size].split_at(FRAME_HEADER_BYTES + frame.length);
        let payload = &first[FRAME_HEADER_BYTES..];
        let (priority, fragment) =
            split_headers_payload(frame.flags, payload).ok_or(StopParsing)?;
        let mut block = fragment.to_vec();
        while let Some(next) = FrameHeader::parse(rest) {
            let (frame, others) = rest.split_at(FRAME_HEADER_BYTES + next.length);
            block.extend_from_slice(&frame[FRAME_HEADER_BYTES..]);
            rest = others;
        }
        Ok(Some(Self { frame, priority: priority.to_vec(), block, size }))
    }

    /// Returns the total length of the HEADERS frame `first` and its CONTINUATION frames, or `None`
    /// if they are incomplete. Inspects only the frame headers, because it runs again after every
    /// read until the last frame has arrived.
    fn size(bytes: &[u8], first: FrameHeader) -> Result<Option<usize>, StopParsing> {
        let mut size = 0;
        loop {
            let Some(next) = FrameHeader::parse(&bytes[size..]) else { return Ok(None) };
            let kind = if size == 0 { HEADERS } else { CONTINUATION };
            if next.kind != kind || next.stream != first.stream {
                return Err(StopParsing);
            }
            size += FRAME_HEADER_BYTES + next.length;
            if size > BLOCK_BYTES_MAX {
                return Err(StopParsing);
            }
            if size > bytes.len() {
                return Ok(None);
            }
            if next.flags & END_HEADERS != 0 {
                return Ok(Some(size));
            }
        }
    }

    /// Writes the frames with `block` in place of the original block, and without padding.
    fn write_with_block(&self, block: &[u8], output: &mut BytesMut) {
        let payload = [&self.priority, block].concat();
        let mut frame =
            FrameHeader { flags: self.frame.flags & !(PADDED | END_HEADERS), ..self.frame };
        // The new block can be longer than the old one, because the replacement is not
        // Huffman-coded.
        let mut chunks = payload.chunks(FRAME_BYTES_MAX).peekable();
        while let Some(chunk) = chunks.next() {
            if chunks.peek().is_none() {
                frame.flags |= END_HEADERS;
            }
            frame.write(chunk, output);
            frame = FrameHeader { kind: CONTINUATION, flags: 0, ..frame };
        }
    }
}

/// Splits the payload of a HEADERS frame into its priority fields and its block fragment, and drops
/// the padding (RFC 9113, §6.2).
fn split_headers_payload(flags: u8, mut payload: &[u8]) -> Option<(&[u8], &[u8])> {
    if flags & PADDED != 0 {
        let (&padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(padding))?];
    }
    payload.split_at_checked(if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 })
}

/// Returns the block with any invalid `:authority` value replaced. The result is borrowed if
/// nothing changed, and `None` if the block is malformed.
fn with_valid_authority(block: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut rewritten = Vec::new();
    // The length of the prefix of `block` that `rewritten` already covers.
    let mut copied_len = 0;
    let mut rest = block;
    while let Some(&first) = rest.first() {
        // The leading bits select the field representation (RFC 7541, §6).
        let index_bits = match first {
            // An indexed field.
            0x80.. => 7,
            // A literal field that is added to the table. Its name is indexed or literal.
            0x40.. => 6,
            // A dynamic table size update.
            0x20.. => 5,
            // A literal field that is not added to the table.
            _ => 4,
        };
        let index = take_integer(&mut rest, index_bits)?;
        // Indexed fields and table size updates have no literal value.
        if index_bits == 7 || index_bits == 5 {
            continue;
        }
        let is_authority = match index {
            0 => take_string(&mut rest)?.decode()?.as_ref() == b":authority",
            index => index == AUTHORITY_INDEX,
        };
        let start = block.len() - rest.len();
        let value = take_string(&mut rest)?;
        if !is_authority {
            continue;
        }
        let text = value.decode()?;
        if text.is_empty() || Authority::try_from(text.as_ref()).is_ok() {
            continue;
        }
        rewritten.extend_from_slice(&block[copied_len..start]);
        put_string(&mut rewritten, text.iter().map(|&byte| sanitize(byte)));
        copied_len = block.len() - rest.len();
    }
    if copied_len == 0 {
        return Some(Cow::Borrowed(block));
    }
    rewritten.extend_from_slice(&block[copied_len..]);
    Some(Cow::Owned(rewritten))
}

/// Replaces any byte other than a letter, a digit or `.` with `-`.
fn sanitize(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() || byte == b'.' { byte } else { b'-' }
}

#[cfg(test)]
mod tests;
