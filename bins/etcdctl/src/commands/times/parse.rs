//! Times as users write them.

use jiff::civil::{DateTime, Time};
use jiff::{Timestamp, Zoned};

/// A time in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PastTime {
    /// This many seconds before the member's current time.
    Ago(i64),
    /// This Unix time.
    At(i64),
}

const FORMS: &str =
    "is not a time like 10m, 15:04, \"2026-01-31 15:04:05\" or 2026-01-31T15:04:05Z";

impl PastTime {
    /// `now` supplies a missing date and zone. The error continues a sentence about the text.
    pub(super) fn parse(text: &str, now: &Zoned) -> Result<Self, &'static str> {
        let text = text.trim();
        // A bare number is probably a revision, but `1200` is also ISO 8601 for noon.
        if text.starts_with(['-', '+']) || text.parse::<f64>().is_ok() {
            return Err(FORMS);
        }
        if let Ok(period) = go::parse_period(text.strip_suffix(" ago").unwrap_or(text)) {
            return Ok(Self::Ago(period.as_secs().cast_signed()));
        }
        let text = text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
        if let Ok(time) = text.parse::<Timestamp>() {
            return Ok(Self::At(time.as_second()));
        }
        let (text, zone) = match text.strip_suffix(']').and_then(|text| text.split_once('[')) {
            Some((text, name)) => {
                (text, jiff::tz::db().get(name).map_err(|_| "names an unknown time zone")?)
            }
            None => (&text[..], now.time_zone().clone()),
        };
        // The parser of a time of day would ignore an offset.
        let local = if text.chars().all(|it| it.is_ascii_digit() || ":.".contains(it)) {
            text.parse::<Time>()
                .map(|time| now.with_time_zone(zone.clone()).date().to_datetime(time))
        } else {
            text.parse::<DateTime>()
        };
        match zone.to_ambiguous_timestamp(local.map_err(|_| FORMS)?).unambiguous() {
            Ok(time) => Ok(Self::At(time.as_second())),
            Err(_) => Err("is skipped or repeated in this time zone; add an offset such as +01:00"),
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    /// 2026-01-31T12:00:00Z
    const NOON: i64 = 1_769_860_800;

    fn parse(text: &str) -> Result<PastTime, &'static str> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("it is valid");
        PastTime::parse(text, &Timestamp::constant(NOON + 600, 0).to_zoned(zone))
    }

    #[test]
    fn periods_and_timestamps_are_accepted() {
        assert_eq!(
            ["10m", "10m ago", "1d1s"].map(parse),
            [600, 600, 86_401].map(PastTime::Ago).map(Ok)
        );
        for text in [
            "13:00",
            "2026-01-31 13:00",
            "2026-01-31T12:00:00.9Z",
            "2026-01-31 12:00:00 UTC",
            "2026-01-31 07:00:00 -0500",
            "2026-01-31T12:00[UTC]",
        ] {
            assert_eq!(parse(text), Ok(PastTime::At(NOON)), "{text}");
        }
    }

    #[test]
    fn nothing_is_guessed() {
        for text in ["", "0", "1200", "-10m", "13:00+05:00", "2026-02-30", "yesterday"] {
            assert_eq!(parse(text), Err(FORMS), "{text}");
        }
        for text in ["2025-10-26 02:30", "2025-03-30 02:30"] {
            assert!(parse(text).is_err_and(|why| why.contains("add an offset")), "{text}");
        }
    }
}
