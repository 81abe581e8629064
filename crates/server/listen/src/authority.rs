//! Replaces invalid `:authority` values before `h2` reads them.
//!
//! Some clients of etcd send values that HTTP/2 does not allow. `etcdctl` 3.4 sends the whole
//! endpoint (`http://127.0.0.1:2379`), Go's naming resolver the name of the service
//! (`some/service`, or with `%2F`). Go's server accepts any value and does not use it. `h2` resets
//! the stream (`malformed authority`), and nothing above `h2` can prevent that. So [`Tolerant`]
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

pub(crate) const FRAME_HEAD_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;

pub(crate) const HEADERS: u8 = 1;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// A reader whose HTTP/2 requests have a valid authority or none. The bytes are not encrypted: with
/// TLS, this reads the decrypted bytes.
#[derive(Debug)]
pub(crate) struct Tolerant<S> {
    stream: S,
    /// `None` once parsing has stopped and all bytes of the rewriter are read.
    rewriter: Option<Rewriter>,
}

impl<S> Tolerant<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, rewriter: Some(Rewriter::default()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Tolerant<S> {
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
            if !rewriter.passed.is_empty() {
                let size = rewriter.passed.len().min(buffer.remaining());
                buffer.put_slice(&rewriter.passed.split_to(size));
                return Poll::Ready(Ok(()));
            }
            if rewriter.stage == Stage::Stopped {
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
struct Stop;

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Stage {
    /// The protocol is not known yet.
    #[default]
    Preface,
    /// The protocol is HTTP/2, and no header block has arrived.
    First,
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
struct Rewriter {
    stage: Stage,
    /// Bytes that are not parsed yet. After the first `pass` bytes they begin with a frame.
    held: BytesMut,
    /// How many of the next bytes pass unchanged. Some of them may not have arrived yet.
    pass: usize,
    /// Bytes that the server can read.
    passed: BytesMut,
}

impl Rewriter {
    fn feed(&mut self, bytes: &[u8]) {
        self.held.put_slice(bytes);
        loop {
            match self.step() {
                Ok(true) => {}
                Ok(false) => return,
                Err(Stop) => return self.stop(),
            }
        }
    }

    fn stop(&mut self) {
        self.stage = Stage::Stopped;
        self.passed.unsplit(self.held.split());
    }

    /// Parses the preface or the next frame. Returns `false` if more bytes are needed.
    fn step(&mut self) -> Result<bool, Stop> {
        let size = self.pass.min(self.held.len());
        self.passed.put_slice(&self.held.split_to(size));
        self.pass -= size;
        if self.held.is_empty() {
            return Ok(false);
        }
        if self.stage == Stage::Preface {
            return self.step_over_preface();
        }
        let Some(frame) = Frame::first_of(&self.held) else { return Ok(false) };
        if frame.kind != HEADERS {
            self.pass = FRAME_HEAD_BYTES + frame.length;
            return Ok(true);
        }
        let Some(headers) = Headers::first_of(&self.held)? else { return Ok(false) };
        match with_valid_authority(&headers.block).ok_or(Stop)? {
            Cow::Borrowed(_) if self.stage == Stage::First => return Err(Stop),
            Cow::Borrowed(_) => self.pass = headers.size,
            Cow::Owned(block) => {
                self.stage = Stage::Rewriting;
                headers.write_with(&block, &mut self.passed);
                drop(self.held.split_to(headers.size));
            }
        }
        Ok(true)
    }

    fn step_over_preface(&mut self) -> Result<bool, Stop> {
        let size = self.held.len().min(PREFACE.len());
        if self.held[..size] != PREFACE[..size] {
            return Err(Stop);
        }
        if size == PREFACE.len() {
            self.stage = Stage::First;
            self.pass = size;
        }
        Ok(self.stage == Stage::First)
    }
}

/// The head of a frame (RFC 9113, §4.1).
#[derive(Clone, Copy, Debug)]
struct Frame {
    length: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl Frame {
    fn first_of(bytes: &[u8]) -> Option<Self> {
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
struct Headers {
    frame: Frame,
    /// The priority fields of the HEADERS frame, or nothing.
    priority: Vec<u8>,
    /// The header fields, encoded with HPACK.
    block: Vec<u8>,
    /// The length of all frames.
    size: usize,
}

impl Headers {
    /// Parses the headers at the beginning of `bytes`. Returns `None` if their end has not arrived.
    fn first_of(bytes: &[u8]) -> Result<Option<Self>, Stop> {
        let Some(frame) = Frame::first_of(bytes) else { return Ok(None) };
        let Some(size) = Self::size(bytes, frame)? else { return Ok(None) };
        let (first, mut rest) = bytes[..size].split_at(FRAME_HEAD_BYTES + frame.length);
        let payload = &first[FRAME_HEAD_BYTES..];
        let (priority, fragment) = unwrapped(frame.flags, payload).ok_or(Stop)?;
        let mut block = fragment.to_vec();
        while let Some(next) = Frame::first_of(rest) {
            let (frame, others) = rest.split_at(FRAME_HEAD_BYTES + next.length);
            block.extend_from_slice(&frame[FRAME_HEAD_BYTES..]);
            rest = others;
        }
        Ok(Some(Self { frame, priority: priority.to_vec(), block, size }))
    }

    /// The length of all frames that belong to the first one. Reads only their heads, because this
    /// function is called again after each read until the last frame has arrived.
    fn size(bytes: &[u8], first: Frame) -> Result<Option<usize>, Stop> {
        let mut size = 0;
        loop {
            let Some(next) = Frame::first_of(&bytes[size..]) else { return Ok(None) };
            let kind = if size == 0 { HEADERS } else { CONTINUATION };
            if next.kind != kind || next.stream != first.stream {
                return Err(Stop);
            }
            size += FRAME_HEAD_BYTES + next.length;
            if size > BLOCK_BYTES_MAX {
                return Err(Stop);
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
    fn write_with(&self, block: &[u8], to: &mut BytesMut) {
        let payload = [&self.priority, block].concat();
        let mut frame = Frame { flags: self.frame.flags & !(PADDED | END_HEADERS), ..self.frame };
        // The new block can be longer than the old one, because its authority is not Huffman-coded.
        let mut chunks = payload.chunks(FRAME_BYTES_MAX).peekable();
        while let Some(chunk) = chunks.next() {
            if chunks.peek().is_none() {
                frame.flags |= END_HEADERS;
            }
            frame.write(chunk, to);
            frame = Frame { kind: CONTINUATION, flags: 0, ..frame };
        }
    }
}

/// The priority and the fields in a HEADERS frame, without the padding (RFC 9113, §6.2).
fn unwrapped(flags: u8, mut payload: &[u8]) -> Option<(&[u8], &[u8])> {
    if flags & PADDED != 0 {
        let (&padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(padding))?];
    }
    payload.split_at_checked(if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 })
}

/// The block with a valid authority. Returns it borrowed if its authority is valid or missing, and
/// `None` if the block is malformed.
fn with_valid_authority(block: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut changed = Vec::new();
    // How many bytes of the block `changed` replaces.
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
            0 => take_string(&mut rest)?.text()?.as_ref() == b":authority",
            index => index == AUTHORITY_INDEX,
        };
        let start = block.len() - rest.len();
        let value = take_string(&mut rest)?;
        if !is_authority {
            continue;
        }
        let text = value.text()?;
        if text.is_empty() || Authority::try_from(text.as_ref()).is_ok() {
            continue;
        }
        changed.extend_from_slice(&block[done..start]);
        put_string(&mut changed, text.iter().map(|&byte| harmless(byte)));
        done = block.len() - rest.len();
    }
    if done == 0 {
        return Some(Cow::Borrowed(block));
    }
    changed.extend_from_slice(&block[done..]);
    Some(Cow::Owned(changed))
}

fn harmless(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() || byte == b'.' { byte } else { b'-' }
}

#[cfg(test)]
mod tests;
