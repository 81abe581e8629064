//! Keys and values as JSON and as escaped text. Neither contains control characters.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use go::quote;

/// A value in a row.
#[derive(Clone, Copy, Debug)]
pub enum Cell<'a> {
    /// The row has no such value.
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

/// Escapes like a string in Go, but without the quotes around it.
pub fn escape(bytes: &[u8]) -> String {
    let quoted = quote(bytes);
    quoted[1..quoted.len() - 1].to_owned()
}

/// A JSON object on one line. Bytes that are not text are in a field whose name ends in `_base64`.
pub fn json<'a>(cells: impl IntoIterator<Item = (&'a str, Cell<'a>)>) -> String {
    let is_binary = |character: char| character.is_control() && !"\t\n\r".contains(character);
    let fields = cells.into_iter().filter_map(|(name, cell)| {
        let (suffix, value) = match cell {
            Cell::Absent => return None,
            Cell::Bool(value) => ("", value.to_string()),
            Cell::Bytes(bytes) => match str::from_utf8(bytes) {
                Ok(text) if !text.contains(is_binary) => ("", json_string(text)),
                _ => ("_base64", format!("\"{}\"", STANDARD.encode(bytes))),
            },
            Cell::Number(number) => ("", number.to_string()),
            Cell::Text(text) => ("", json_string(text)),
        };
        Some(format!("\"{name}{suffix}\":{value}"))
    });
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

/// Also escapes the unprintable characters that JSON allows, such as those that reverse a line.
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
