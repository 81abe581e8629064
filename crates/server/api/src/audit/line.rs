//! Writes an audit record as a line of JSON. This runs for every audited put, so it writes bytes
//! directly instead of building a JSON value.

use std::cell::RefCell;
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;

/// Keys and names with a longer JSON encoding are truncated, so that a record has a bounded size.
pub(crate) const TEXT_BYTES_MAX: usize = 4 << 10;

/// The initial capacity of a line, enough for a put with a typical Kubernetes key.
const TYPICAL_LINE_BYTES: usize = 384;

thread_local! {
    /// The most recently formatted Unix time in seconds, and its text.
    static CACHED_SECOND: RefCell<(u64, String)> =
        const { RefCell::new((u64::MAX, String::new())) };
}

/// A JSON line under construction, or a list of fields to append to one. Each field is followed by
/// a comma.
#[derive(Debug, Default)]
pub(crate) struct JsonLine(Vec<u8>);

impl JsonLine {
    /// Starts a line with the current time.
    pub(crate) fn start(operation: &'static str) -> Self {
        let mut line = Self(Vec::with_capacity(TYPICAL_LINE_BYTES));
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        line.raw("{\"time\":\"");
        CACHED_SECOND.with_borrow_mut(|(second, text)| {
            if *second != now.as_secs() {
                let time = Timestamp::from_second(now.as_secs().cast_signed()).unwrap_or_default();
                *second = now.as_secs();
                *text = time.strftime("%FT%T.").to_string();
            }
            line.raw(text);
        });
        line.raw(&itoa::Buffer::new().format(1_000_000 + now.subsec_micros())[1..]);
        line.raw("Z\",");
        line.literal("operation", operation);
        line
    }

    /// Adds a field with untrusted text from a client. If the text is not valid UTF-8, it is
    /// written in base64 to a field called `<name>_base64` instead.
    pub(crate) fn text(&mut self, name: &str, bytes: &[u8]) {
        self.text_with_limit(name, bytes, TEXT_BYTES_MAX);
    }

    /// Like [`text`](Self::text), but truncates the encoded value to `limit` bytes.
    pub(crate) fn text_with_limit(&mut self, name: &str, bytes: &[u8], limit: usize) {
        let head = &bytes[..bytes.len().min(limit)];
        let is_plain =
            |byte: &u8| (b' '..=b'~').contains(byte) & (*byte != b'"') & (*byte != b'\\');
        // Truncation may have split a UTF-8 character.
        let valid = head.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let is_text =
            valid.len() == head.len() || head.len() < bytes.len() && head.len() - valid.len() < 4;
        let written = if !is_text {
            let written = head.len().min(limit / 4 * 3);
            self.literal(&format!("{name}_base64"), &STANDARD.encode(&head[..written]));
            written
        } else if valid.bytes().all(|byte| is_plain(&byte)) {
            self.literal(name, valid);
            valid.len()
        } else {
            let (text, written) = escape_json(valid, limit);
            self.literal(name, &text);
            written
        };
        if written < bytes.len() {
            self.bool(&format!("{name}_truncated"), true);
        }
    }

    /// Adds a string field whose value needs no escaping.
    #[inline]
    pub(crate) fn literal(&mut self, name: &str, literal: &str) {
        self.open_field(name, "\"");
        self.raw(literal);
        self.raw("\",");
    }

    pub(crate) fn address(&mut self, name: &str, address: std::net::SocketAddr) {
        let std::net::IpAddr::V4(ip) = address.ip().to_canonical() else {
            return self.literal(name, &address.to_string());
        };
        self.open_field(name, "\"");
        for (octet, separator) in ip.octets().into_iter().zip(*b"...:") {
            self.raw(itoa::Buffer::new().format(octet));
            self.0.push(separator);
        }
        self.raw(itoa::Buffer::new().format(address.port()));
        self.raw("\",");
    }

    pub(crate) fn number(&mut self, name: &str, number: impl itoa::Integer) {
        self.open_field(name, itoa::Buffer::new().format(number));
        self.raw(",");
    }

    pub(crate) fn bool(&mut self, name: &str, value: bool) {
        self.open_field(name, if value { "true," } else { "false," });
    }

    /// Adds an array with one object per item, for as long as the line stays within `limit` bytes.
    /// Returns the number of omitted items.
    pub(crate) fn objects<T>(
        &mut self,
        name: &str,
        (items, limit): (&[T], usize),
        fields: impl Fn(&mut Self, &T),
    ) -> usize {
        self.open_field(name, "[");
        let added = items.iter().take_while(|item| {
            let before = self.0.len();
            self.raw("{");
            fields(self, item);
            self.close("},");
            let fits = self.0.len() <= limit;
            self.0.truncate(if fits { limit } else { before });
            fits
        });
        let omitted = items.len() - added.count();
        self.close("],");
        omitted
    }

    pub(crate) fn append(&mut self, fields: &Self) {
        self.0.extend_from_slice(&fields.0);
    }

    pub(crate) fn end(mut self) -> Vec<u8> {
        self.close("}\n");
        self.0
    }

    #[inline]
    fn open_field(&mut self, name: &str, value: &str) {
        self.raw("\"");
        self.raw(name);
        self.raw("\":");
        self.raw(value);
    }

    /// Replaces the comma after the last field, if there is one, with `end`.
    fn close(&mut self, end: &str) {
        self.0.pop_if(|last| *last == b',');
        self.raw(end);
    }

    #[inline]
    fn raw(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
    }
}

/// Escapes everything except printable ASCII, so that a key can neither forge a line nor control a
/// terminal. Stops at `limit` output bytes. Returns the escaped text and the number of input bytes
/// consumed.
fn escape_json(text: &str, limit: usize) -> (String, usize) {
    let escape = |unit: &mut u16| match u8::try_from(*unit).map(char::from) {
        Ok(quote @ ('"' | '\\')) => format!("\\{quote}"),
        Ok(plain @ ' '..='~') => plain.to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    let mut result = String::new();
    for (offset, character) in text.char_indices() {
        let next = String::from_iter(character.encode_utf16(&mut [0; 2]).iter_mut().map(escape));
        if result.len() + next.len() > limit {
            return (result, offset);
        }
        result += &next;
    }
    (result, text.len())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn round_trip(key: &[u8]) -> Value {
        let mut line = JsonLine::start("KV/Put");
        line.objects("keys", (&[key], usize::MAX), |line, key| line.text("key", key));
        let line = line.end();
        assert!(line[..line.len() - 1].iter().all(|byte| (b' '..=b'~').contains(byte)), "{key:?}");
        serde_json::from_slice::<Value>(&line).expect("the line should be JSON")["keys"][0].take()
    }

    #[test]
    fn any_key_is_one_line_of_printable_json() {
        for character in ('\0'..'\u{300}').chain(['\u{202e}', '\u{1f600}']) {
            let key = format!("a{character}b");
            assert_eq!(round_trip(key.as_bytes())["key"], key);
        }
        assert_eq!(round_trip(b"\xff")["key_base64"], "/w==");
        assert_eq!(round_trip(&[b'k'; TEXT_BYTES_MAX + 1])["key_truncated"], true);
        for unit in [&b"\x01"[..], b"\xff", "k\u{20ac}".as_bytes(), "k\u{1f600}".as_bytes()] {
            let truncated = round_trip(&unit.repeat(TEXT_BYTES_MAX));
            assert!(
                truncated["key_truncated"] == true
                    && truncated.to_string().len() < TEXT_BYTES_MAX + 50
            );
            assert_eq!(truncated["key"].is_string(), unit != b"\xff");
        }
    }
}
