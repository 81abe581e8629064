//! Percent-encodes the characters in an HTTP/1 request target that Go accepts but `hyper` rejects.
//!
//! Scripts for etcd's v2 API send `?prevValue={"a":1}` or `?value=<none>` unescaped.
//! [`TargetEscaper`] sits between the socket and `hyper`, and tracks request boundaries so that it
//! changes only request lines. It stops permanently on any input whose boundaries it cannot track
//! reliably: HTTP/2, an upgrade, a chunked body, or an ambiguous `Content-Length`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};

/// The number of bytes retained from each line. This is enough to recognize the relevant methods
/// and headers, and to parse a `Content-Length`.
const LINE_PREFIX_BYTES_MAX: usize = 48;

/// A reader that escapes request targets so that `hyper` accepts them.
#[derive(Debug)]
pub(crate) struct TargetEscaper<S> {
    stream: S,
    state: Http1ParseState,
    /// The start of the current line, in lowercase.
    line: Vec<u8>,
    /// The `Content-Length` of the current request, once that header has been seen.
    body_bytes: Option<u64>,
    /// Escaped bytes that `hyper` has not read yet. Escaping makes the input longer, so it may not
    /// all fit in `hyper`'s read buffer.
    output: BytesMut,
}

/// The section of a request that the next byte belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Http1ParseState {
    RequestLine,
    Headers,
    /// The body, with the number of bytes that remain.
    Body(u64),
    /// Request boundaries cannot be tracked anymore. All bytes pass through unchanged.
    Stopped,
}

impl<S> TargetEscaper<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            state: Http1ParseState::RequestLine,
            line: Vec::new(),
            body_bytes: None,
            output: BytesMut::new(),
        }
    }

    /// Appends `bytes` to the output, and escapes those that are invalid in a request line.
    fn feed(&mut self, mut bytes: &[u8]) {
        while let Some((&byte, rest)) = bytes.split_first() {
            let unescaped_len = match self.state {
                Http1ParseState::Stopped => bytes.len(),
                Http1ParseState::Body(remaining) => {
                    let count = bytes.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
                    self.state = state_for_body(remaining - count as u64);
                    count
                }
                Http1ParseState::RequestLine if b"\"#<>`".contains(&byte) || !byte.is_ascii() => {
                    self.parse_head_byte(byte);
                    self.output.put(format!("%{byte:02X}").as_bytes());
                    bytes = rest;
                    continue;
                }
                Http1ParseState::RequestLine | Http1ParseState::Headers => {
                    self.parse_head_byte(byte);
                    1
                }
            };
            self.output.put(&bytes[..unescaped_len]);
            bytes = &bytes[unescaped_len..];
        }
    }

    /// Consumes one byte of the request line or headers, and updates the state at the end of a
    /// line.
    fn parse_head_byte(&mut self, byte: u8) {
        if byte != b'\n' {
            self.line.extend(
                (self.line.len() < LINE_PREFIX_BYTES_MAX).then_some(byte.to_ascii_lowercase()),
            );
            return;
        }
        let line = self.line.trim_ascii_end();
        let is_truncated = self.line.len() == LINE_PREFIX_BYTES_MAX;
        let starts_with =
            |prefixes: &[&[u8]]| prefixes.iter().any(|prefix| line.starts_with(prefix));
        self.state = match (self.state, line.strip_prefix(b"content-length:")) {
            (Http1ParseState::RequestLine, _) if line.is_empty() => Http1ParseState::RequestLine,
            (Http1ParseState::RequestLine, _) if starts_with(&[b"pri ", b"connect "]) => {
                Http1ParseState::Stopped
            }
            (Http1ParseState::RequestLine, _) => Http1ParseState::Headers,
            _ if line.is_empty() => state_for_body(self.body_bytes.take().unwrap_or(0)),
            _ if starts_with(&[b"transfer-encoding:", b"upgrade:"]) => Http1ParseState::Stopped,
            (_, Some(number)) => {
                let number =
                    str::from_utf8(number.trim_ascii()).ok().and_then(|digits| digits.parse().ok());
                let is_unambiguous = number.is_some() && !is_truncated && self.body_bytes.is_none();
                self.body_bytes = number;
                if is_unambiguous { Http1ParseState::Headers } else { Http1ParseState::Stopped }
            }
            (_, None) => Http1ParseState::Headers,
        };
        self.line.clear();
    }
}

/// Returns the state for a body with `body_bytes` remaining. At zero, the next request begins.
fn state_for_body(body_bytes: u64) -> Http1ParseState {
    if body_bytes == 0 { Http1ParseState::RequestLine } else { Http1ParseState::Body(body_bytes) }
}

impl<S: AsyncRead + Unpin> AsyncRead for TargetEscaper<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.output.is_empty() {
            let filled = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            if this.state == Http1ParseState::Stopped {
                return Poll::Ready(Ok(()));
            }
            this.feed(&buffer.filled()[filled..]);
            buffer.set_filled(filled);
        }
        buffer.put_slice(&this.output.split_to(this.output.len().min(buffer.remaining())));
        if this.output.is_empty() {
            // Free the buffer, so that an idle connection holds no memory for it.
            this.output = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::TargetEscaper;

    #[test]
    fn only_request_lines_are_escaped() {
        let put = "PUT /k?v=<\"é\"> HTTP/1.1\r\nA: <\r\nContent-LENGTH: 4\r\n\r\n<\n<\n";
        let escaped = put.replace("<\"é\">", "%3C%22%C3%A9%22%3E");
        for last in [
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n<",
            "GET / HTTP/1.1\nUpgrade: websocket\n\n<",
            "PUT / HTTP/1.1\nTransfer-Encoding: chunked\n\n1\n<\n",
            "PUT / HTTP/1.1\nContent-Length: 1, 1\n\n<<",
        ] {
            let sent = [put, put, last].concat();
            for size in [1, 7, sent.len()] {
                let mut reader = TargetEscaper::new(());
                sent.as_bytes().chunks(size).for_each(|chunk| reader.feed(chunk));
                assert_eq!(reader.output, [&escaped, &escaped, last].concat(), "{size}");
            }
        }
    }

    #[test]
    fn an_escaped_byte_counts_as_a_part_of_its_line() {
        let mut reader = TargetEscaper::new(());
        reader.feed(b"P<RI / HTTP/1.1\n\nGET /< HTTP/1.1\n");
        assert_eq!(reader.output, "P%3CRI / HTTP/1.1\n\nGET /%3C HTTP/1.1\n");
    }
}
