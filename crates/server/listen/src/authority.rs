//! Replaces invalid `:authority` values before `h2` reads them.
//!
//! Some clients of etcd send values that HTTP/2 does not allow. `etcdctl` 3.4 sends the whole
//! endpoint (`http://127.0.0.1:2379`), Go's naming resolver the name of the service
//! (`some/service`, or with `%2F`). Go's server accepts any value and does not use it. `h2` resets
//! the stream (`malformed authority`), and nothing above `h2` can prevent that. So [`AuthorityFixer`]
//! reads the socket for `h2`, and replaces the invalid characters of such a value by `-`.
//!
//! ```text
//!   socket ──▶ Tolerant: preface, frames, header blocks ──▶ h2
//!                 └─▶ stops parsing when the first block is valid, or when bytes are malformed
//! ```
//!
//! A gRPC client has one authority per connection, so the first header block decides. For an
//! ordinary connection, this module parses that block and copies the bytes before it. It does not
//! parse later bytes. If the authority is invalid, it rewrites the connection until its end,
//! because the client sends the value again whenever it has left the client's dynamic table. That
//! takes two copies of all received bytes.
//!
//! # Why no table is kept
//!
//! HPACK (RFC 7541) has a table of earlier fields on both sides. A replacement has the length of
//! the original value and is sent in the same kind of field. So the reader's table has the same
//! names, sizes and evictions as the writer's, and a reference to a replaced entry finds the
//! replacement. Thus each block can be rewritten alone, and this module needs no table.
//!
//! # What is left to `h2`
//!
//! An empty authority (no value of its length is valid), an authority whose name is in the dynamic
//! table (no known client changes the authority within a connection), and malformed blocks.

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

/// The longest headers of a request, in bytes as HTTP/2 counts them. Go's `net/http`, with which
/// etcd serves TLS clients, has the same limit. So the headers of a request take no more memory
/// than its message.
pub(crate) const HEADERS_BYTES_MAX: u32 = 1 << 20;

/// The most bytes that are held back for one header block, including the heads of its frames. It is
/// the same as the limit on the headers of a request.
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

/// A reader whose HTTP/2 requests have a valid authority or none. The bytes are not encrypted: with
/// TLS, this reads the decrypted bytes.
#[derive(Debug)]
pub(crate) struct AuthorityFixer<S> {
    stream: S,
    /// `None` once parsing has stopped and all bytes of the rewriter are read.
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
        // A read into a full buffer returns no bytes, and would look like the end of the stream
        // below.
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
            // The raw bytes use the caller's buffer, so no other one is needed. They leave it again
            // below, because the caller gets only bytes that the rewriter has passed.
            let filled = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            match &buffer.filled()[filled..] {
                // The stream has ended. `h2` must still see the bytes that were held back.
                [] => rewriter.stop(),
                bytes => rewriter.feed(bytes),
            }
            buffer.set_filled(filled);
        }
        Pin::new(&mut this.stream).poll_read(context, buffer)
    }
}

/// Parsing stops, because there is nothing to rewrite or because bytes are malformed. All further
/// bytes pass unchanged.
struct StopParsing;

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum RewriteStage {
    /// The protocol is not known yet.
    #[default]
    Preface,
    /// The protocol is HTTP/2, and no header block has arrived.
    FirstBlock,
    /// The first block had an invalid authority.
    Rewriting,
    /// Parsing has stopped. All bytes pass unchanged.
    Stopped,
}

/// Takes the bytes of the socket and returns those that the server reads.
///
/// Invariant: between two calls of `feed`, `held` is shorter than a frame's head and
/// [`BLOCK_BYTES_MAX`] together.
#[derive(Debug, Default)]
struct AuthorityRewriter {
    stage: RewriteStage,
    /// Bytes that are not parsed yet. After the first `pass` bytes they begin with a frame.
    input: BytesMut,
    /// How many of the next bytes pass unchanged. Some of them may not have arrived yet.
    passthrough_bytes: usize,
    /// Bytes that the server can read.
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

/// The head of a frame (RFC 9113, §4.1).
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

    fn write(self, payload: &[u8], to: &mut BytesMut) {
        to.put_uint(payload.len() as u64, 3);
        to.put_slice(&[self.kind, self.flags]);
        to.put_slice(&self.stream);
        to.put_slice(payload);
    }
}

/// A HEADERS frame with its CONTINUATION frames.
#[derive(Debug)]
struct HeaderBlock {
    frame: FrameHeader,
    /// The priority fields of the HEADERS frame, or nothing.
    priority: Vec<u8>,
    /// The header fields, encoded with HPACK.
    block: Vec<u8>,
    /// The length of all frames.
    size: usize,
}

impl HeaderBlock {
    /// Parses the headers at the beginning of `bytes`. Returns `None` if their end has not arrived.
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

    /// The length of all frames that belong to the first one. Reads only their heads, because this
    /// function is called again after each read until the last frame has arrived.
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

    /// Writes the frames with another block and without padding.
    fn write_with_block(&self, block: &[u8], to: &mut BytesMut) {
        let payload = [&self.priority, block].concat();
        let mut frame =
            FrameHeader { flags: self.frame.flags & !(PADDED | END_HEADERS), ..self.frame };
        // The new block can be longer than the old one, because its authority is not Huffman-coded.
        let mut chunks = payload.chunks(FRAME_BYTES_MAX).peekable();
        while let Some(chunk) = chunks.next() {
            if chunks.peek().is_none() {
                frame.flags |= END_HEADERS;
            }
            frame.write(chunk, to);
            frame = FrameHeader { kind: CONTINUATION, flags: 0, ..frame };
        }
    }
}

/// The priority and the fields in a HEADERS frame, without the padding (RFC 9113, §6.2).
fn split_headers_payload(flags: u8, mut payload: &[u8]) -> Option<(&[u8], &[u8])> {
    if flags & PADDED != 0 {
        let (&padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(padding))?];
    }
    payload.split_at_checked(if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 })
}

/// The block with a valid authority. Returns it borrowed if its authority is valid or missing, and
/// `None` if the block is malformed.
fn with_valid_authority(block: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut rewritten = Vec::new();
    // How many bytes of the block `rewritten` replaces.
    let mut done = 0;
    let mut rest = block;
    while let Some(&first) = rest.first() {
        // The kinds of fields, by their first bits (RFC 7541, §6).
        let index_bits = match first {
            // A whole field of the table.
            0x80.. => 7,
            // A name, from the table or in plain, and a value. The field is added to the table.
            0x40.. => 6,
            // A new size of the table.
            0x20.. => 5,
            // A name and a value. The field is not added to the table.
            _ => 4,
        };
        let index = take_integer(&mut rest, index_bits)?;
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
        rewritten.extend_from_slice(&block[done..start]);
        put_string(&mut rewritten, text.iter().map(|&byte| sanitize(byte)));
        done = block.len() - rest.len();
    }
    if done == 0 {
        return Some(Cow::Borrowed(block));
    }
    rewritten.extend_from_slice(&block[done..]);
    Some(Cow::Owned(rewritten))
}

fn sanitize(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() || byte == b'.' { byte } else { b'-' }
}

#[cfg(test)]
mod tests;
