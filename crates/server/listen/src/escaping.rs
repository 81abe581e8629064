//! Escapes the characters of an HTTP/1 request's target that Go accepts and `hyper` rejects.
//!
//! Scripts for etcd's v2 API send `?prevValue={"a":1}` or `?value=<none>` as they are. [`Escaping`]
//! reads the socket for `hyper`, and follows the requests so that it changes only their first
//! lines. It stops for good at input it cannot follow with certainty: HTTP/2, an upgrade, a body
//! in chunks, or a doubtful length.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};

/// So many bytes of a header's line are kept. That is enough for the names and lengths that matter.
const KEPT_BYTES_MAX: usize = 48;

/// A reader whose request targets `hyper` accepts.
#[derive(Debug)]
pub(crate) struct Escaping<S> {
    stream: S,
    place: Place,
    /// The beginning of the current line, in lower case.
    line: Vec<u8>,
    /// The length of the current request's body, if a header has named it.
    body_bytes: Option<u64>,
    /// Bytes that the server has not read, because escapes have made them more.
    passed: BytesMut,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    FirstLine,
    Headers,
    /// So many bytes are missing.
    Body(u64),
    Stopped,
}

impl<S> Escaping<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            place: Place::FirstLine,
            line: Vec::new(),
            body_bytes: None,
            passed: BytesMut::new(),
        }
    }

    fn feed(&mut self, mut bytes: &[u8]) {
        while let Some((&byte, rest)) = bytes.split_first() {
            let plain = match self.place {
                Place::Stopped => bytes.len(),
                Place::Body(missing) => {
                    let count = bytes.len().min(usize::try_from(missing).unwrap_or(usize::MAX));
                    self.place = after_head(missing - count as u64);
                    count
                }
                Place::FirstLine if b"\"#<>`".contains(&byte) || !byte.is_ascii() => {
                    self.passed.put(format!("%{byte:02X}").as_bytes());
                    bytes = rest;
                    continue;
                }
                Place::FirstLine | Place::Headers => {
                    self.follow(byte);
                    1
                }
            };
            self.passed.put(&bytes[..plain]);
            bytes = &bytes[plain..];
        }
    }

    /// Follows a byte of a request's head.
    fn follow(&mut self, byte: u8) {
        if byte != b'\n' {
            self.line
                .extend((self.line.len() < KEPT_BYTES_MAX).then_some(byte.to_ascii_lowercase()));
            return;
        }
        let (line, is_cut) = (self.line.trim_ascii_end(), self.line.len() == KEPT_BYTES_MAX);
        let starts_with = |words: &[&[u8]]| words.iter().any(|word| line.starts_with(word));
        self.place = match (self.place, line.strip_prefix(b"content-length:")) {
            (Place::FirstLine, _) if line.is_empty() => Place::FirstLine,
            (Place::FirstLine, _) if starts_with(&[b"pri ", b"connect "]) => Place::Stopped,
            (Place::FirstLine, _) => Place::Headers,
            _ if line.is_empty() => after_head(self.body_bytes.take().unwrap_or(0)),
            _ if starts_with(&[b"transfer-encoding:", b"upgrade:"]) => Place::Stopped,
            (_, Some(number)) => {
                let number =
                    str::from_utf8(number.trim_ascii()).ok().and_then(|it| it.parse().ok());
                let is_sure = number.is_some() && !is_cut && self.body_bytes.is_none();
                self.body_bytes = number;
                if is_sure { Place::Headers } else { Place::Stopped }
            }
            (_, None) => Place::Headers,
        };
        self.line.clear();
    }
}

fn after_head(body_bytes: u64) -> Place {
    if body_bytes == 0 { Place::FirstLine } else { Place::Body(body_bytes) }
}

impl<S: AsyncRead + Unpin> AsyncRead for Escaping<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.passed.is_empty() {
            let filled = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            if this.place == Place::Stopped {
                return Poll::Ready(Ok(()));
            }
            this.feed(&buffer.filled()[filled..]);
            buffer.set_filled(filled);
        }
        buffer.put_slice(&this.passed.split_to(this.passed.len().min(buffer.remaining())));
        if this.passed.is_empty() {
            // An idle connection keeps no buffer.
            this.passed = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::Escaping;

    #[test]
    fn only_the_first_lines_of_requests_are_changed() {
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
                let mut reader = Escaping::new(());
                sent.as_bytes().chunks(size).for_each(|chunk| reader.feed(chunk));
                assert_eq!(reader.passed, [&escaped, &escaped, last].concat(), "{size}");
            }
        }
    }
}
