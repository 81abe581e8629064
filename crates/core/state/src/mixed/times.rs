//! Parses and formats the RFC 3339 expiry times in the JSON of etcd's v2 store.

use alloc::format;
use alloc::string::String;

use jiff::Timestamp;
use jiff::civil::Date;

const EPOCH: Date = Date::constant(1970, 1, 1);
const SECOND_NS: i64 = 1_000_000_000;
const DAY_S: i64 = 86_400;

/// The expiry time of a node without a TTL. This is Go's zero time.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Formats a node's expiry time. An `expiry_ns` of 0 means never.
pub(super) fn format_expiry(expiry_ns: i64) -> String {
    if expiry_ns <= 0 {
        return NEVER.into();
    }
    let time = Timestamp::from_nanosecond(expiry_ns.into())
        .expect("an i64 of nanoseconds is within the range of Timestamp");
    format!("{time:.9}")
}

/// Parses a node's expiry time, which etcd writes in its host's time zone. All etcdd releases must
/// accept exactly the same strings, so this does not use `jiff`'s parser.
pub(super) fn parse_expiry(text: &str) -> Option<i64> {
    let (date, time) = text.split_once('T')?;
    let (time, zone) = time.split_at(time.find(['Z', '+', '-'])?);
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [year, month, day] = parse_numbers::<3>(date, '-')?;
    let [hour, minute, second] = parse_numbers::<3>(time, ':')?;
    let offset_s = match zone.split_at(1) {
        ("Z", rest) => rest.is_empty().then_some(0)?,
        (sign, rest) => {
            let [hours, minutes] = parse_numbers::<2>(rest, ':')?;
            (hours * 3600 + minutes * 60) * if sign == "-" { -1 } else { 1 }
        }
    };
    let fraction_ns = format!("{fraction:0<9.9}").parse::<u32>().ok()?;
    // Clamp the year to the range of `Date`. This does not change the result, because the maximum
    // year already overflows an `i64` of nanoseconds.
    let year = i16::try_from(year.min(Date::MAX.year().into())).ok()?;
    let month_start_s =
        Date::new(year, month.try_into().ok()?, 1).ok()?.duration_since(EPOCH).as_secs();
    let seconds = month_start_s + (day - 1) * DAY_S + hour * 3600 + minute * 60 + second - offset_s;
    let time_ns = i128::from(seconds) * i128::from(SECOND_NS) + i128::from(fraction_ns);
    // A time that does not fit into an `i64`, such as `NEVER`, means no expiry. Any other time is
    // at least 1, because 0 means never.
    Some(i64::try_from(time_ns).map_or(0, |time_ns| time_ns.max(1)))
}

fn parse_numbers<const COUNT: usize>(text: &str, separator: char) -> Option<[i64; COUNT]> {
    let mut fields = text.split(separator);
    let mut values = [0_i64; COUNT];
    for number in &mut values {
        *number = fields.next()?.parse::<u16>().ok()?.into();
    }
    fields.next().is_none().then_some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_times_parse_in_any_time_zone_and_round_trip() {
        for (text, expected) in [
            (NEVER, Some(0)),
            ("1969-12-31T23:59:59Z", Some(1)),
            ("2027-01-15T08:00:00.000000001Z", Some(1_800_000_000_000_000_001)),
            ("2027-01-15T13:30:00.5+05:30", Some(1_800_000_000_500_000_000)),
            ("2027-01-15T00:00:00-08:00", Some(1_800_000_000_000_000_000)),
            ("2027-13-15T08:00:00Z", None),
            ("2027-01-15T08:00:00", None),
            ("soon", None),
        ] {
            assert_eq!(parse_expiry(text), expected, "{text}");
        }
        assert_eq!(format_expiry(1_709_251_199 * SECOND_NS), "2024-02-29T23:59:59.000000000Z");
        for time_ns in (0..5000).map(|step| step * (i64::MAX / 5000)).chain([1, i64::MAX]) {
            assert_eq!(parse_expiry(&format_expiry(time_ns)), Some(time_ns));
        }
    }
}
