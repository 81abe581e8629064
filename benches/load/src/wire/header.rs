//! HTTP/2 header compression (HPACK, RFC 7541) for the minimal gRPC client. Both endpoints store
//! headers in a table, and a header that was sent before is replaced by its index.

use std::fmt;

use percent_encoding::percent_decode;

/// The first index of the dynamic table.
const FIRST_DYNAMIC_INDEX: usize = 62;

/// Indices of the static table (Appendix A).
const AUTHORITY: u8 = 1;
const METHOD_POST: u8 = 3;
const PATH: u8 = 4;
const SCHEME_HTTP: u8 = 6;
const CONTENT_TYPE: u8 = 31;
const USER_AGENT: u8 = 58;

/// The prefix of a literal header with incremental indexing, which the receiver adds to its table.
/// It is followed by the index of a name, or by a literal name.
const WITH_INDEXING: u8 = 0x40;

/// The token that authenticates a user's requests.
#[derive(Clone)]
pub(crate) struct AuthToken(pub(crate) String);

/// Redacts the token.
impl fmt::Debug for AuthToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

/// Encodes the headers of gRPC requests to one server (`:authority`). It never evicts table
/// entries, because there are only a few paths.
#[derive(Debug)]
pub(super) struct Encoder {
    authority: String,
    /// The entries of the server's dynamic table, oldest first. Paths are `Some`, and other headers
    /// are `None`.
    entries: Vec<Option<&'static str>>,
    /// An auth token that has not been sent yet.
    new_token: Option<AuthToken>,
    /// The position of the current auth token in `entries`.
    token_entry: Option<usize>,
}

/// The positions of the first request's headers in [`Encoder::entries`]. Position 1 is its path,
/// because pseudo-headers must come first (RFC 9113, §8.3).
const AUTHORITY_ENTRY: usize = 0;
const OTHER_ENTRIES: std::ops::RangeInclusive<usize> = 2..=4;

impl Encoder {
    pub(super) fn new(authority: String) -> Self {
        Self { authority, entries: Vec::new(), new_token: None, token_entry: None }
    }

    /// Attaches an auth token to all further requests.
    pub(super) fn set_token(&mut self, token: AuthToken) {
        self.new_token = Some(token);
    }

    /// Appends the headers of a request for this path.
    pub(super) fn encode(&mut self, path: &'static str, block: &mut Vec<u8>) {
        block.extend_from_slice(&[0x80 | METHOD_POST, 0x80 | SCHEME_HTTP]);
        let first = self.entries.is_empty();
        if first {
            let authority = self.authority.clone();
            self.add_literal(block, &[WITH_INDEXING | AUTHORITY], authority.as_bytes(), None);
        } else {
            block.push(self.indexed_field(AUTHORITY_ENTRY));
        }
        match self.entries.iter().position(|&known| known == Some(path)) {
            Some(position) => block.push(self.indexed_field(position)),
            None => self.add_literal(block, &[WITH_INDEXING | PATH], path.as_bytes(), Some(path)),
        }
        if first {
            self.add_literal(block, &[WITH_INDEXING | CONTENT_TYPE], b"application/grpc", None);
            self.add_literal(block, &[WITH_INDEXING | USER_AGENT], b"etcdd-load", None);
            // The static table has neither the name `te` nor the name `token`.
            self.add_literal(block, b"\x40\x02te", b"trailers", None);
        } else {
            OTHER_ENTRIES.for_each(|position| block.push(self.indexed_field(position)));
        }
        if let Some(AuthToken(token)) = self.new_token.take() {
            self.token_entry = Some(self.entries.len());
            self.add_literal(block, b"\x40\x05token", token.as_bytes(), None);
        } else if let Some(position) = self.token_entry {
            block.push(self.indexed_field(position));
        }
    }

    /// Encodes a reference to the entry at `position` as one byte. The newest entry has the lowest
    /// index.
    fn indexed_field(&self, position: usize) -> u8 {
        let index = FIRST_DYNAMIC_INDEX + self.entries.len() - 1 - position;
        assert!(index < 0x7f, "the header index {index} does not fit into one byte");
        0x80 | index as u8
    }

    /// Appends a literal header that the server adds to its table. `name` must be encoded already,
    /// and start with [`WITH_INDEXING`].
    fn add_literal(
        &mut self,
        block: &mut Vec<u8>,
        name: &[u8],
        value: &[u8],
        path: Option<&'static str>,
    ) {
        assert!(value.len() < 0x7f, "a header value of {} bytes is too long", value.len());
        block.extend_from_slice(name);
        block.push(value.len() as u8);
        block.extend_from_slice(value);
        self.entries.push(path);
    }
}

/// Decodes the headers of responses.
#[derive(Default)]
pub(super) struct Decoder(loona_hpack::Decoder<'static>);

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Decoder")
    }
}

/// The response headers that this client uses.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct ResponseStatus {
    /// `grpc-status`, if there is one.
    pub(super) code: Option<u32>,
    /// `grpc-message`.
    pub(super) message: String,
    /// The HTTP status, if it is not 200.
    pub(super) http: Option<String>,
}

impl Decoder {
    /// Decodes a header block. Returns `None` if it is malformed.
    pub(super) fn decode(&mut self, block: &[u8]) -> Option<ResponseStatus> {
        let mut status = ResponseStatus::default();
        self.0.decode_with_cb(block, |name, value| status.add_header(&name, &value)).ok()?;
        Some(status)
    }
}

impl ResponseStatus {
    fn add_header(&mut self, name: &[u8], value: &[u8]) {
        let text = || String::from_utf8_lossy(value);
        match name {
            b"grpc-status" => self.code = text().parse().ok(),
            b"grpc-message" => self.message = percent_decode(value).decode_utf8_lossy().into(),
            b":status" if value != b"200" => self.http = Some(format!("HTTP status {}", text())),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
