//! Parses numbers as Go's `strconv` package does, and formats sizes as etcd's tables do.

use super::quote::quote;

/// The base in which a number is written.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NumberBase {
    /// The prefix selects the base: `0x`, `0o`, `0`, `0b` or none, like base 0 in Go. Underscores
    /// may separate digits.
    FromPrefix,
    /// Decimal, without a prefix.
    Ten,
    /// Hexadecimal, without a prefix.
    Sixteen,
}

/// Why a string is not a valid number. The message matches Go's `strconv` error.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("strconv.{function}: parsing {}: {reason}", quote(.text.as_bytes()))]
pub struct NumberError {
    function: &'static str,
    text: String,
    reason: &'static str,
}

impl NumberError {
    /// Returns the message that Go's `flag` package reports for this error in a flag's value.
    #[must_use]
    pub fn flag_message(&self) -> &'static str {
        if self.reason == RANGE_ERROR { RANGE_ERROR } else { "parse error" }
    }
}

const SYNTAX_ERROR: &str = "invalid syntax";
const RANGE_ERROR: &str = "value out of range";

/// Decimal size units. Each is 1,000 times the previous one.
const SIZE_UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/// Parses a signed 64-bit integer.
///
/// # Errors
///
/// Fails if the text is not a number, or the number is out of range.
pub fn parse_int(text: &str, base: NumberBase) -> Result<i64, NumberError> {
    let error = |reason| NumberError { function: "ParseInt", text: text.to_owned(), reason };
    let (negative, digits) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    // The magnitude of the smallest `i64` does not fit into an `i64`.
    let magnitude = i128::from(parse_digits(digits, base, u64::MAX).map_err(error)?);
    let value = if negative { -magnitude } else { magnitude };
    i64::try_from(value).map_err(|_| error(RANGE_ERROR))
}

/// Parses an unsigned 64-bit integer.
///
/// # Errors
///
/// Fails if the text is not a number, or the number is out of range.
pub fn parse_uint(text: &str, base: NumberBase) -> Result<u64, NumberError> {
    let error = |reason| NumberError { function: "ParseUint", text: text.to_owned(), reason };
    parse_digits(text, base, u64::MAX).map_err(error)
}

/// Parses an unsigned 32-bit integer.
///
/// # Errors
///
/// Fails if the text is not a number, or the number is out of range.
pub fn parse_uint32(text: &str, base: NumberBase) -> Result<u32, NumberError> {
    let error = |reason| NumberError { function: "ParseUint", text: text.to_owned(), reason };
    let value = parse_digits(text, base, u32::MAX.into()).map_err(error)?;
    u32::try_from(value).map_err(|_| error(RANGE_ERROR))
}

/// Parses a boolean, accepting the same spellings as Go's `strconv.ParseBool`.
///
/// # Errors
///
/// Fails for any other text.
pub fn parse_bool(text: &str) -> Result<bool, NumberError> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => {
            Err(NumberError { function: "ParseBool", text: text.to_owned(), reason: SYNTAX_ERROR })
        }
    }
}

/// Formats a number like Go's `%016x`: 16 hexadecimal digits, with a minus sign in place of the
/// first if it is negative.
#[must_use]
pub fn hex16(value: i64) -> String {
    if value < 0 { format!("-{:015x}", value.unsigned_abs()) } else { format!("{value:016x}") }
}

/// Formats a size with a decimal unit, such as `25 kB` or `2.1 GB`. A value below ten has one
/// decimal place, unless the unit is bytes.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog10() / 3;
    let scaled = bytes as f64 / 1000_f64.powi(exponent.cast_signed());
    // `go-humanize`, which etcd uses, rounds half up. Rust's formatting does not always do so.
    let value = (scaled * 10.0 + 0.5).floor() / 10.0;
    let unit = SIZE_UNITS[exponent as usize];
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

fn parse_digits(text: &str, base: NumberBase, max: u64) -> Result<u64, &'static str> {
    let (radix, digits, has_prefix) = match base {
        NumberBase::Ten => (10, text, false),
        NumberBase::Sixteen => (16, text, false),
        NumberBase::FromPrefix => split_prefix(text),
    };
    let mut value: u64 = 0;
    let mut bad_underscore = false;
    // An underscore may directly follow a prefix.
    let mut digit_before = has_prefix;
    for character in digits.chars() {
        if character == '_' && base == NumberBase::FromPrefix {
            bad_underscore |= !digit_before;
            digit_before = false;
            continue;
        }
        let digit = character.to_digit(radix).ok_or(SYNTAX_ERROR)?;
        // As in Go, an overflow is reported even if a syntax error follows later in the text.
        let next = value.checked_mul(radix.into()).and_then(|v| v.checked_add(digit.into()));
        value = next.filter(|next| *next <= max).ok_or(RANGE_ERROR)?;
        digit_before = true;
    }
    if digits.is_empty() || bad_underscore || !digit_before { Err(SYNTAX_ERROR) } else { Ok(value) }
}

/// Returns the radix, the digits after the base prefix, and whether there was a prefix.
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
