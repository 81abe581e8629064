//! Parses points in time for flags such as `--time`, in the formats that users type and that tools
//! print.

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::rfc2822;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

/// A point in the past, as given in a command-line flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PastTime {
    /// This many seconds before the current time.
    Ago(i64),
    /// An absolute time.
    At(Timestamp),
}

const FORMAT_HINT: &str =
    "is not a time like 10m, 15:04, \"2026-01-31 15:04:05\" or 2026-01-31T15:04:05Z";

impl PastTime {
    /// Parses `text`. If it has no date or no time zone, those of `now` are used. The error is the
    /// rest of a sentence that starts with the text, such as "is not a time like ...".
    pub fn parse(text: &str, now: &ZonedDateTime) -> Result<Self, &'static str> {
        let text = text.trim().trim_end_matches(',').replace('\u{202f}', " ");
        // Reject a bare number. It is probably a revision, although `1200` is also ISO 8601 for
        // noon.
        if text.starts_with(['-', '+']) || text.parse::<f64>().is_ok() {
            return Err(FORMAT_HINT);
        }
        let period = if text == "now" { "0s" } else { text.strip_suffix(" ago").unwrap_or(&text) };
        if let Ok(period) = go::parse_period(period) {
            return Ok(Self::Ago(period.as_secs().cast_signed()));
        }
        if let Some(time) = parse_absolute(&text).or_else(|| parse_tool_output(&text, now)) {
            return Ok(Self::At(time));
        }
        let (local, zone) = split_zone(&text, now)?;
        let local = parse_local(local.trim(), now.with_time_zone(zone.clone()).date());
        match zone.to_ambiguous_timestamp(local.ok_or(FORMAT_HINT)?).unambiguous() {
            Ok(time) => Ok(Self::At(time)),
            Err(_) => Err("is skipped or repeated in this time zone; add an offset such as +01:00"),
        }
    }

    /// Parses the time to restore to. Rejects a time without a date if it is still in the future.
    /// Otherwise `23:50`, typed shortly after midnight, would select the newest backup.
    pub fn parse_past(text: &str, now: &ZonedDateTime) -> Result<Timestamp, &'static str> {
        let time = Self::parse(text, now)?.resolve(now.timestamp());
        if time > now.timestamp() && Self::is_relative(text) {
            return Err("is in the future; add the date, or put `yesterday` before it");
        }
        Ok(time)
    }

    /// Returns whether the meaning of `text` depends on the current date.
    #[must_use]
    pub fn is_relative(text: &str) -> bool {
        let resolve_at = |now: Timestamp| {
            Self::parse(text, &now.to_zoned_datetime(TimeZone::UTC)).map(|it| it.resolve(now))
        };
        resolve_at(Timestamp::UNIX_EPOCH)
            != resolve_at(Timestamp::UNIX_EPOCH + SignedDuration::from_hours(400 * 24))
    }

    /// Converts the time to a timestamp, given the current time.
    #[must_use]
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Ago(seconds) => now - SignedDuration::from_secs(seconds),
            Self::At(time) => time,
        }
    }
}

/// Parses RFC 3339, RFC 2822 and `@SECONDS`.
fn parse_absolute(text: &str) -> Option<Timestamp> {
    (text.parse().ok())
        .or_else(|| Some(rfc2822::parse(text).ok()?.timestamp()))
        .or_else(|| Timestamp::from_second(text.strip_prefix('@')?.parse().ok()?).ok())
}

/// Parses the output of `date` and `systemctl`. A zone abbreviation such as `CST` is ambiguous, so
/// only `UTC` and that of the local zone are accepted.
fn parse_tool_output(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let words = Vec::from_iter(text.split_whitespace());
    let (format, local, zone_name) = match words[..] {
        [_, month, day, time_of_day, zone_name, year] => {
            ("%b %e %T %Y", [month, day, time_of_day, year].join(" "), zone_name)
        }
        [_, day, time_of_day, zone_name] => ("%F %T", [day, time_of_day].join(" "), zone_name),
        _ => return None,
    };
    let local = DateTime::strptime(format, local).ok()?;
    let zone = if zone_name == "UTC" { &TimeZone::UTC } else { now.time_zone() };
    let candidates = zone.to_ambiguous_timestamp(local);
    let mut candidates = [candidates.earlier(), candidates.later()].into_iter().flatten();
    candidates.find(|time| zone.to_offset_info(*time).abbreviation() == zone_name)
}

/// Splits off a trailing time zone: `[Europe/Berlin]`, `+01:00`, Go's `+0100 CET`, `UTC` or `Z`.
fn split_zone<'a>(text: &'a str, now: &ZonedDateTime) -> Result<(&'a str, TimeZone), &'static str> {
    if let Some((local, name)) = text.strip_suffix(']').and_then(|text| text.split_once('[')) {
        return Ok((local, jiff::tz::db().get(name).map_err(|_| "names an unknown time zone")?));
    }
    // A hyphen starts a UTC offset only if it comes after a colon. Earlier hyphens belong to the
    // date.
    if let Some(index) = text.rfind(['+', '-']).filter(|index| text[..*index].contains(':')) {
        let offset = text[index..].split(' ').next().unwrap_or_default();
        // Parse the offset by applying it to the Unix epoch. The resulting timestamp is the negated
        // offset.
        let epoch: Timestamp =
            format!("1970-01-01T00:00{offset}").parse().map_err(|_| FORMAT_HINT)?;
        let offset = Offset::try_from(-epoch.as_duration()).map_err(|_| FORMAT_HINT)?;
        return Ok((&text[..index], TimeZone::fixed(offset)));
    }
    Ok(match ["UTC", "utc", "GMT", "Z"].iter().find_map(|name| text.strip_suffix(name)) {
        Some(local) => (local, TimeZone::UTC),
        None => (text, now.time_zone().clone()),
    })
}

/// Parses a date, a time of day, or both.
fn parse_local(text: &str, today: Date) -> Option<DateTime> {
    let text = text.to_lowercase().replace('/', "-");
    let (day, time_of_day) = if let Some(time_of_day) = text.strip_prefix("yesterday ") {
        (today.yesterday().ok()?, time_of_day)
    } else if text.get(4..5) == Some("-") {
        let (day, time_of_day) = text.split_once([' ', 't']).unwrap_or((&text, "0:00"));
        (Date::strptime("%Y-%m-%d", day).ok()?, time_of_day)
    } else if let Ok(logged) = DateTime::strptime("%Y %b %e %T", format!("{} {text}", today.year()))
    {
        // `journalctl` prints no year, so use the most recent such date.
        let year = today.year() - i16::from(logged.date() > today);
        return logged.with().year(year).build().ok();
    } else {
        (today, text.strip_prefix("today ").unwrap_or(&text))
    };
    let time_of_day = time_of_day.trim_start_matches([' ', ',']).replace(' ', "");
    let formats = ["%I:%M:%S%p", "%I:%M%p", "%I%p", "%H:%M:%S%.f", "%H:%M"];
    let time = formats.iter().find_map(|format| Time::strptime(format, &time_of_day).ok())?;
    Some(day.to_datetime(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31T08:05:00Z
    const MORNING: Timestamp = Timestamp::constant(1_769_846_700, 0);

    fn parse(text: &str) -> Result<Timestamp, &'static str> {
        let zone =
            TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("the time zone string is valid");
        let now = MORNING + SignedDuration::from_mins(10);
        PastTime::parse(text, &now.to_zoned_datetime(zone)).map(|time| time.resolve(now))
    }

    #[test]
    fn common_human_and_tool_formats_are_accepted() {
        let texts = "10m|10m ago|10min|10 minutes ago|0d600s|9:05|09:05:00|9:05 AM|today 9:05|\
            10:05+02:00|8:05Z|8:05 UTC|2026-01-31 9:05|2026-01-31T08:05:00.000Z,|\
            2026-01-31T09:05:00.000000+0100|2026-01-31 08:05:00 UTC|2026-01-31 03:05:00 -0500|\
            2026-01-31 09:05:00 +0100 CET|2026-01-31T08:05[UTC]|Sat, 31 Jan 2026 09:05:00 +0100|\
            Sat Jan 31 08:05:00 UTC 2026|@1769846700|Sat Jan 31 09:05:00 CET 2026|\
            Sat 2026-01-31 09:05:00 CET|Jan 31 09:05:00|2026/01/31 09:05:00";
        texts.split('|').for_each(|text| assert_eq!(parse(text), Ok(MORNING), "{text}"));
        for (text, offset_ms) in [
            ("yesterday 9:05pm", -12 * 3_600_000),
            ("2026-01-31", -(9 * 60 + 5) * 60_000),
            ("1 week 10 minutes ago", -7 * 86_400_000),
            ("9:05:00.681", 681),
            ("now", 600_000),
            ("Dec 31 09:05:00", -31 * 86_400_000),
        ] {
            assert_eq!(parse(text), Ok(MORNING + SignedDuration::from_millis(offset_ms)), "{text}");
        }
    }

    #[test]
    fn only_a_time_with_a_date_may_be_in_the_future() {
        let now = MORNING.to_zoned_datetime(TimeZone::UTC);
        let texts = ["10m", "23:50", "Jan 30 23:50:00", "2999-01-01 23:50"];
        assert_eq!(texts.map(PastTime::is_relative), [true, true, true, false]);
        assert_eq!(
            texts.map(|it| PastTime::parse_past(it, &now).is_ok()),
            [true, false, true, true]
        );
    }

    #[test]
    fn ambiguous_and_invalid_times_are_rejected() {
        let texts = "|0|1200|-10m|1 month|25:00|13:00+99|13:00 EST|Sat Jan 31 09:05:00 EST 2026|\
            2026-02-30|yesterday|é-é:";
        texts.split('|').for_each(|text| assert_eq!(parse(text), Err(FORMAT_HINT), "{text}"));
        for text in ["2025-10-26 02:30", "2025-03-30 02:30"] {
            assert!(parse(text).is_err_and(|error| error.contains("add an offset")), "{text}");
            assert!(parse(&format!("{text}+01:00")).is_ok(), "{text}");
            assert!(
                parse(&format!("{text} -03:30")).is_ok(),
                "the format that the web console uses must be accepted: {text}"
            );
        }
    }
}
