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

/// The bytes as text, if they are UTF-8 whose only control characters are tabs and line ends.
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_binary = |character: char| character.is_control() && !"\t\n\r".contains(character);
    str::from_utf8(bytes).ok().filter(|text| !text.contains(is_binary))
}

/// A JSON object on one line. Bytes that are not text are in a field whose name ends in `_base64`.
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
