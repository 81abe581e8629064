//! Reads numbers as Go's `strconv` does, and writes sizes as etcd's tables do.

use super::quote::quote;

/// The base in which a number is written.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NumberBase {
    /// The prefix decides: `0x`, `0o`, `0`, `0b` or none. Underscores may separate digits.
    FromPrefix,
    /// Decimal, without a prefix.
    Ten,
    /// Hexadecimal, without a prefix.
    Sixteen,
}

/// Why a text is not a number. It is displayed like Go's error.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("strconv.{function}: parsing {}: {why}", quote(.text.as_bytes()))]
pub struct NumberError {
    function: &'static str,
    text: String,
    why: &'static str,
}

impl NumberError {
    /// The text that Go's `flag` package uses when the number is the value of a flag.
    #[must_use]
    pub fn flag_message(&self) -> &'static str {
        if self.why == RANGE { RANGE } else { "parse error" }
    }
}

const SYNTAX: &str = "invalid syntax";
const RANGE: &str = "value out of range";

/// Each unit is a thousand of the previous one.
const SIZE_UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/// Reads a signed 64-bit number.
///
/// # Errors
///
/// When the text is not a number, or when the number is out of range.
pub fn parse_int(text: &str, base: NumberBase) -> Result<i64, NumberError> {
    let error = |why| NumberError { function: "ParseInt", text: text.to_owned(), why };
    let (negative, digits) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    // The magnitude of the smallest `i64` does not fit into an `i64`.
    let magnitude = i128::from(parse_digits(digits, base, u64::MAX).map_err(error)?);
    let value = if negative { -magnitude } else { magnitude };
    i64::try_from(value).map_err(|_| error(RANGE))
}

/// Reads an unsigned 64-bit number.
///
/// # Errors
///
/// When the text is not a number, or when the number is out of range.
pub fn parse_uint(text: &str, base: NumberBase) -> Result<u64, NumberError> {
    let error = |why| NumberError { function: "ParseUint", text: text.to_owned(), why };
    parse_digits(text, base, u64::MAX).map_err(error)
}

/// Reads an unsigned 32-bit number.
///
/// # Errors
///
/// When the text is not a number, or when the number is out of range.
pub fn parse_uint32(text: &str, base: NumberBase) -> Result<u32, NumberError> {
    let error = |why| NumberError { function: "ParseUint", text: text.to_owned(), why };
    let value = parse_digits(text, base, u32::MAX.into()).map_err(error)?;
    u32::try_from(value).map_err(|_| error(RANGE))
}

/// Reads a Boolean: one of Go's words for true and false.
///
/// # Errors
///
/// When the text is another word.
pub fn parse_bool(text: &str) -> Result<bool, NumberError> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(NumberError { function: "ParseBool", text: text.to_owned(), why: SYNTAX }),
    }
}

/// Sixteen hexadecimal digits. A minus sign takes the place of the first one.
#[must_use]
pub fn hex16(value: i64) -> String {
    if value < 0 { format!("-{:015x}", value.unsigned_abs()) } else { format!("{value:016x}") }
}

/// Writes a size with a decimal unit, such as `25 kB` or `2.1 GB`. A value below ten has one
/// decimal place, except for bytes.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog10() / 3;
    let scaled = bytes as f64 / 1000_f64.powi(exponent.cast_signed());
    // `go-humanize`, which etcd uses, rounds up at the middle. Rust's formatting does not always.
    let value = (scaled * 10.0 + 0.5).floor() / 10.0;
    let unit = SIZE_UNITS[exponent as usize];
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

fn parse_digits(text: &str, base: NumberBase, max: u64) -> Result<u64, &'static str> {
    let (radix, digits, prefixed) = match base {
        NumberBase::Ten => (10, text, false),
        NumberBase::Sixteen => (16, text, false),
        NumberBase::FromPrefix => split_prefix(text),
    };
    let mut value: u64 = 0;
    let mut bad_underscore = false;
    // An underscore may directly follow a prefix.
    let mut digit_before = prefixed;
    for character in digits.chars() {
        if character == '_' && base == NumberBase::FromPrefix {
            bad_underscore |= !digit_before;
            digit_before = false;
            continue;
        }
        let digit = character.to_digit(radix).ok_or(SYNTAX)?;
        // As in Go, a number that is too large is reported before a fault behind it.
        let next = value.checked_mul(radix.into()).and_then(|v| v.checked_add(digit.into()));
        value = next.filter(|next| *next <= max).ok_or(RANGE)?;
        digit_before = true;
    }
    if digits.is_empty() || bad_underscore || !digit_before { Err(SYNTAX) } else { Ok(value) }
}

fn split_prefix(text: &str) -> (u32, &str, bool) {
    let lower = text.to_ascii_lowercase();
    for (prefix, radix) in [("0x", 16), ("0b", 2), ("0o", 8)] {
        if lower.starts_with(prefix) {
            return (radix, &text[2..], true);
        }
    }
    match text.strip_prefix('0') {
        Some(rest) if !rest.is_empty() => (8, rest, true),
        _ => (10, text, false),
    }
}
