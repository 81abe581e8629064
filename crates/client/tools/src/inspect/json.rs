//! Formats keys and values as JSON or as escaped text. Neither output contains control characters.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use go::quote;

/// One value in a row of output.
#[derive(Clone, Copy, Debug)]
pub enum Cell<'a> {
    /// No value. The field is omitted from JSON.
    Absent,
    /// True or false.
    Bool(bool),
    /// A key or a value.
    Bytes(&'a [u8]),
    /// A count, a size or a time.
    Number(u64),
    /// A name or a description.
    Text(&'a str),
}

/// Escapes `bytes` like a Go string literal, without the surrounding quotes.
pub fn escape(bytes: &[u8]) -> String {
    let quoted = quote(bytes);
    quoted[1..quoted.len() - 1].to_owned()
}

/// Returns `bytes` as a string if they are UTF-8 with no control characters except tabs and line
/// breaks.
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_binary = |character: char| character.is_control() && !"\t\n\r".contains(character);
    str::from_utf8(bytes).ok().filter(|text| !text.contains(is_binary))
}

/// Formats named cells as a single-line JSON object. Binary data is Base64-encoded, and its field
/// name gets the suffix `_base64`.
pub fn json_line<'a>(cells: impl IntoIterator<Item = (&'a str, Cell<'a>)>) -> String {
    let fields = cells.into_iter().filter_map(|(name, cell)| {
        let (suffix, value) = match cell {
            Cell::Absent => return None,
            Cell::Bool(value) => ("", value.to_string()),
            Cell::Bytes(bytes) => match as_text(bytes) {
                Some(text) => ("", json_string(text)),
                None => ("_base64", format!("\"{}\"", STANDARD.encode(bytes))),
            },
            Cell::Number(number) => ("", number.to_string()),
            Cell::Text(text) => ("", json_string(text)),
        };
        Some(format!("\"{name}{suffix}\":{value}"))
    });
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

/// Encodes `text` as a JSON string. It also escapes unprintable characters that JSON allows, such
/// as bidirectional overrides.
fn json_string(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len() + 2);
    for character in serde_json::Value::from(text).to_string().chars() {
        if character <= '~' || character.escape_debug().len() == 1 {
            escaped.push(character);
        } else {
            for unit in character.encode_utf16(&mut [0; 2]) {
                escaped.push_str(&format!("\\u{unit:04x}"));
            }
        }
    }
    escaped
}
