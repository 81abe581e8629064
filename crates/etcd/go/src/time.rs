//! Formats timestamps as etcd's log lines do.

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Formats a timestamp in the system's time zone, with `digits` fractional digits:
/// `2025-03-01T10:00:00.123+0530`.
#[must_use]
pub fn log_time(time: Timestamp, digits: usize) -> String {
    format_in_zone(time, digits, TimeZone::system())
}

fn format_in_zone(time: Timestamp, digits: usize, zone: TimeZone) -> String {
    let time = time.to_zoned_datetime(zone);
    let offset =
        if time.offset().is_zero() { "Z".to_owned() } else { time.strftime("%z").to_string() };
    format!("{:.digits$}{offset}", time.datetime())
}

#[cfg(test)]
mod tests {
    use jiff::tz::Offset;

    use super::*;

    #[test]
    fn a_timestamp_ends_with_its_utc_offset() {
        let india = TimeZone::fixed(Offset::from_seconds(19_800).unwrap());
        assert_eq!(
            format_in_zone(Timestamp::UNIX_EPOCH, 6, india),
            "1970-01-01T05:30:00.000000+0530"
        );
        assert_eq!(format_in_zone(Timestamp::UNIX_EPOCH, 0, TimeZone::UTC), "1970-01-01T00:00:00Z");
    }
}
