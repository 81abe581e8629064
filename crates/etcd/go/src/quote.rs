//! Quotes and unquotes strings like Go's `strconv` package and `%q` verb. Go strings are arbitrary
//! bytes, so these functions take byte slices.

use unicode_properties::{GeneralCategoryGroup as Category, UnicodeGeneralCategory};

/// Formats a string in double quotes, and escapes non-printable characters.
#[must_use]
pub fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_escaped(&mut quoted, character);
        }
        for byte in chunk.invalid() {
            push_byte(&mut quoted, *byte);
        }
    }
    quoted.push('"');
    quoted
}

/// Formats each byte as `\x` and two hexadecimal digits.
#[must_use]
pub fn escape_all(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(4 * bytes.len());
    bytes.iter().for_each(|byte| push_byte(&mut escaped, *byte));
    escaped
}

fn push_byte(text: &mut String, byte: u8) {
    text.push_str("\\x");
    text.push_str(
        base16ct::lower::encode_str(&[byte], &mut [0; 2]).expect("a byte has two digits"),
    );
}

fn push_escaped(quoted: &mut String, character: char) {
    match character {
        '"' | '\\' => quoted.extend(['\\', character]),
        '\x07' => quoted.push_str("\\a"),
        '\x08' => quoted.push_str("\\b"),
        '\x0c' => quoted.push_str("\\f"),
        '\n' => quoted.push_str("\\n"),
        '\r' => quoted.push_str("\\r"),
        '\t' => quoted.push_str("\\t"),
        '\x0b' => quoted.push_str("\\v"),
        ' '..='~' => quoted.push(character),
        '\0'..='\x7f' => push_byte(quoted, character as u8),
        character if is_printable(character) => quoted.push(character),
        character => {
            let code = u32::from(character);
            quoted.push_str(&match code {
                ..0x1_0000 => format!("\\u{code:04x}"),
                _ => format!("\\U{code:08x}"),
            });
        }
    }
}

/// Returns whether a non-ASCII character is printable in Go: a letter, mark, number, punctuation or
/// symbol.
fn is_printable(character: char) -> bool {
    !matches!(character.general_category_group(), Category::Separator | Category::Other)
}

/// Escapes a user's text for a message or a table, in the syntax of [`str::escape_debug`].
///
/// Unlike that function, it keeps combining marks and variation selectors after the first
/// character, because scripts such as Devanagari and Thai are unreadable without their marks.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (position, character) in text.char_indices() {
        if position > 0 && character.general_category_group() == Category::Mark {
            escaped.push(character);
        } else {
            escaped.extend(character.escape_debug());
        }
    }
    escaped
}

/// Formats a list of quoted strings, as `%q` formats a slice.
#[must_use]
pub fn quote_each(items: &[impl AsRef<[u8]>]) -> String {
    let quoted: Vec<String> = items.iter().map(|item| quote(item.as_ref())).collect();
    format!("[{}]", quoted.join(" "))
}

/// Parses the quoted string at the start of `text`. Returns its value and the remaining text, or
/// `None` if `text` does not start with a valid one. Double-quoted strings may contain escapes, and
/// backtick strings are raw.
#[must_use]
pub fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    match text.split_first()? {
        (b'`', rest) => {
            let end = rest.iter().position(|byte| *byte == b'`')?;
            Some((rest[..end].to_vec(), &rest[end + 1..]))
        }
        (b'"', mut rest) => {
            let mut value = Vec::new();
            loop {
                match rest.split_first()? {
                    (b'"', rest) => return Some((value, rest)),
                    (b'\n', _) => return None,
                    (b'\\', escape) => rest = unescape(escape, &mut value)?,
                    (byte, remainder) => {
                        value.push(*byte);
                        rest = remainder;
                    }
                }
            }
        }
        _ => None,
    }
}

/// Parses the escape sequence after a backslash, and appends its value. Returns the remaining text.
fn unescape<'a>(text: &'a [u8], value: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (kind, rest) = text.split_first()?;
    let plain = match kind {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        b'\\' | b'"' => *kind,
        b'x' => {
            value.push(u8::try_from(parse_fixed_digits(rest, 2, 16)?).ok()?);
            return Some(&rest[2..]);
        }
        b'0'..=b'7' => {
            value.push(u8::try_from(parse_fixed_digits(text, 3, 8)?).ok()?);
            return Some(&text[3..]);
        }
        b'u' | b'U' => {
            let digits = if *kind == b'u' { 4 } else { 8 };
            let character = char::from_u32(parse_fixed_digits(rest, digits, 16)?)?;
            value.extend(character.to_string().as_bytes());
            return Some(&rest[digits..]);
        }
        _ => return None,
    };
    value.push(plain);
    Some(rest)
}

/// Parses a number with exactly this many digits.
fn parse_fixed_digits(text: &[u8], digits: usize, radix: u32) -> Option<u32> {
    let digits = text.get(..digits)?.iter();
    digits
        .map(|digit| char::from(*digit).to_digit(radix))
        .try_fold(0, |sum, digit| Some(sum * radix + digit?))
}
