//! Parses and formats durations as Go's `time` package does.

use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

use super::quote::quote;

/// Units with their length in nanoseconds. Unicode has two characters for the micro sign.
const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Why a string is not a valid duration. Each variant holds the input, and displays the same
/// message as Go.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text is malformed, or the duration is out of range.
    #[error("time: invalid duration {}", quote(.0.as_bytes()))]
    Invalid(String),
    /// A number has no unit.
    #[error("time: missing unit in duration {}", quote(.0.as_bytes()))]
    MissingUnit(String),
    /// The unit in the second field is unknown.
    #[error("time: unknown unit {} in duration {}", quote(.1.as_bytes()), quote(.0.as_bytes()))]
    UnknownUnit(String, String),
}

/// Parses a duration such as `1h5m` or `1.5s`. A negative duration is clamped to zero.
///
/// # Errors
///
/// Returns Go's error message if the text is not a duration.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    Ok(Duration::from_nanos(parse_nanoseconds(text)?.max(0).unsigned_abs()))
}

/// Like [`parse_duration`], but also accepts days, weeks and long unit names, as in `1d12h`,
/// `10min` or `2 weeks`. Go supports none of these, so use this only for settings that etcd does
/// not have.
///
/// # Errors
///
/// Fails like [`parse_duration`].
pub fn parse_period(text: &str) -> Result<Duration, DurationError> {
    parse_duration(text).or_else(|error| {
        let span = SpanParser::new().parse_span(text).ok();
        let signed =
            span.and_then(|value| value.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
        // As in Go, the duration must fit into an `i64` of nanoseconds, which is about 292 years.
        let nanoseconds = signed.and_then(|value| i64::try_from(value.as_nanos()).ok());
        // Reject forms such as `10:30`, which look like a time of day.
        let nanoseconds =
            nanoseconds.filter(|value| *value >= 0 && !text.contains(':')).ok_or(error)?;
        Ok(Duration::from_nanos(nanoseconds.unsigned_abs()))
    })
}

/// Parses a duration into nanoseconds. As in Go, it may be negative.
///
/// # Errors
///
/// Returns Go's error message if the text is not a duration.
pub fn parse_nanoseconds(text: &str) -> Result<i64, DurationError> {
    let invalid = || DurationError::Invalid(text.to_owned());
    let (negative, mut rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut total_ns: u64 = 0;
    while !rest.is_empty() {
        let is_number = |c: char| c.is_ascii_digit() || c == '.';
        let (number, remainder) = split_at(rest, |c| !is_number(c));
        let (unit, remainder) = split_at(remainder, is_number);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.len() + fraction.len() == 0 || fraction.contains('.') {
            return Err(invalid());
        }
        if unit.is_empty() {
            return Err(DurationError::MissingUnit(text.to_owned()));
        }
        let known = UNITS.iter().find(|(name, _)| *name == unit);
        let Some(&(_, scale)) = known else {
            return Err(DurationError::UnknownUnit(text.to_owned(), unit.to_owned()));
        };
        let whole = if whole.is_empty() { Some(0) } else { whole.parse::<u64>().ok() };
        let term_ns = whole
            .and_then(|whole| whole.checked_mul(scale)?.checked_add(fraction_ns(fraction, scale)));
        total_ns = term_ns.and_then(|term_ns| total_ns.checked_add(term_ns)).ok_or_else(invalid)?;
        rest = remainder;
    }
    let signed = if negative {
        0_i64.checked_sub_unsigned(total_ns)
    } else {
        0_i64.checked_add_unsigned(total_ns)
    };
    signed.ok_or_else(invalid)
}

/// The number of fractional digits that are parsed. Further digits are below a nanosecond in every
/// unit.
const FRACTION_DIGITS_MAX: usize = 18;

/// Converts the fractional digits of a value to nanoseconds, where its unit is `scale` nanoseconds.
/// Uses floating point in the same way as Go, so that the results are identical.
fn fraction_ns(digits: &str, scale: u64) -> u64 {
    let digits = &digits[..digits.len().min(FRACTION_DIGITS_MAX)];
    let value: u64 = digits.parse().unwrap_or(0);
    (value as f64 * (scale as f64 / 10_f64.powi(digits.len() as i32))) as u64
}

fn split_at(text: &str, is_end: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(is_end).unwrap_or(text.len()))
}

/// Formats a duration as Go does, such as `1m0s`, `1.004149833s` or `3.212464ms`.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanos, 1_000, 3)),
        1_000_000..1_000_000_000 => format!("{}ms", decimal(nanos, 1_000_000, 6)),
        _ => {
            let minutes = nanos / 60_000_000_000;
            let nanos = nanos % 60_000_000_000;
            let seconds = decimal(nanos, 1_000_000_000, 9);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, minutes) => format!("{minutes}m{seconds}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

/// Formats `value / unit` with up to `digits` decimal places, without trailing zeros.
fn decimal(value: u128, unit: u128, digits: usize) -> String {
    let text = format!("{}.{:0digits$}", value / unit, value % unit);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
