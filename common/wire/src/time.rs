//! Conversion between text and Unix time in milliseconds. Times are shown in UTC, and read in UTC by default.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, TimeZone};
use std::fmt;
use std::str::FromStr;

/// The amount by which a time may lie in the future, because clocks differ.
pub const SKEW_MS: u64 = 60_000;

static UTC: TimeZone = TimeZone::UTC;

/// A point in a cluster's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// A revision.
    Revision(u64),
    /// Unix time in milliseconds.
    Time(u64),
}

impl Moment {
    /// Parses a revision, a time of today, an age, or a date with an optional time. Without an offset, a time
    /// is in `zone`.
    pub(crate) fn parse(text: &str, now_ms: u64, zone: &TimeZone) -> Result<Moment, String> {
        if let Ok(revision) = text.trim().parse() {
            return Ok(Moment::Revision(revision));
        }

        let text = text.trim().to_uppercase();
        let (text, zone) = split_utc(&text, zone);
        let ms = match text.split_once(':') {
            _ if text == "NOW" => Some(now_ms),
            Some((hour, rest)) if hour.len() <= 2 => time_of_today(hour, rest, now_ms, zone),
            _ => age_ms(text).map(|age_ms| now_ms.saturating_sub(age_ms)).or_else(|| instant(text, zone)),
        };

        match ms {
            Some(ms) if ms <= now_ms + SKEW_MS => Ok(Moment::Time(ms)),
            Some(ms) => Err(format!(
                "{} is in the future, because it is now {}; add a date or an offset such as +02:00",
                format(ms),
                format(now_ms)
            )),
            None => Err(
                "expected a revision, or a time such as 14:02 (UTC), \"1h ago\" or 2026-03-01T15:02:00+01:00"
                    .into(),
            ),
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Moment, String> {
        Moment::parse(text, now_ms(), &UTC)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Moment::Revision(revision) => write!(f, "{revision}"),
            Moment::Time(ms) => f.write_str(&format_exactly(*ms)),
        }
    }
}

pub(crate) fn now_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// Removes a trailing `UTC`, which overrides `zone`.
fn split_utc<'a>(text: &'a str, zone: &'a TimeZone) -> (&'a str, &'a TimeZone) {
    text.strip_suffix("UTC").map_or((text, zone), |text| (text.trim_end(), &UTC))
}

/// Parses a time without a date, which is split at its first colon. `rest` may end with an offset.
fn time_of_today(hour: &str, rest: &str, now_ms: u64, zone: &TimeZone) -> Option<u64> {
    let on = |date: Date| format!("{date}T{hour:0>2}:{}", rest.replace(' ', ""));

    // "Today" is the date in the zone of the time, so parse its offset first, with an arbitrary date.
    let offset = Pieces::parse(&on(Date::ZERO)).ok().and_then(|pieces| pieces.to_numeric_offset());
    let now = timestamp(now_ms);
    let today = offset.unwrap_or(zone.to_offset(now)).to_datetime(now).date();

    instant(&on(today), zone)
}

/// Parses an age such as `1h`, `90 min ago` or `2 days ago`.
fn age_ms(text: &str) -> Option<u64> {
    let span: jiff::Span = text.to_lowercase().trim_end_matches("ago").trim_end().parse().ok()?;
    let duration = span.to_duration(Offset::UTC.to_datetime(Timestamp::UNIX_EPOCH)).ok()?;
    u64::try_from(duration.as_millis().abs()).ok()
}

/// Parses a date with an optional time and offset.
fn instant(text: &str, zone: &TimeZone) -> Option<u64> {
    let text = text.replace(" +", "+").replace(" -", "-");
    let in_zone = || zone.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    u64::try_from(text.parse::<Timestamp>().ok().or_else(in_zone)?.as_millisecond()).ok()
}

/// Parses the time that selects a backup: a date and time, in UTC unless it has an offset. A time without a
/// fraction means the end of its second, so that the time that is listed for a backup selects that backup.
pub fn parse(text: &str) -> Result<u64, String> {
    parse_in(text, &UTC)
}

pub(crate) fn parse_in(text: &str, zone: &TimeZone) -> Result<u64, String> {
    let (text, zone) = split_utc(text.trim(), zone);
    let has_time = text.contains(['T', 't', ' ']);
    match instant(text, zone).filter(|_| has_time) {
        Some(ms) if text.contains('.') => Ok(ms),
        Some(ms) => Ok(ms + 999),
        None => {
            Err("expected a date and time, as in \"2026-03-01 14:30\" (UTC) or 2026-03-01T15:30:00+01:00"
                .to_owned())
        }
    }
}

/// Formats a time for people, as in `2026-03-01T14:30:00Z`.
pub fn format(ms: u64) -> String {
    format!("{:.0}", timestamp(ms))
}

/// Formats a time with its milliseconds, as in `2026-03-01T14:30:00.250Z`.
pub fn format_exactly(ms: u64) -> String {
    format!("{:.3}", timestamp(ms))
}

/// Formats a time for a file name, in the basic format of ISO 8601: `20260301T143000.000Z`.
pub fn format_basic(ms: u64) -> String {
    timestamp(ms).strftime("%Y%m%dT%H%M%S%.3fZ").to_string()
}

fn timestamp(ms: u64) -> Timestamp {
    i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_spellings_mean_the_same_second() {
        for text in [
            "2026-03-01T14:30:00Z",
            "2026-03-01 14:30",
            " 2026-03-01 14:30:00 UTC\n",
            "2026-03-01T15:30:00+01:00",
            "20260301T143000.999Z",
        ] {
            assert_eq!(parse(text).map(format_basic).as_deref(), Ok("20260301T143000.999Z"), "{text}");
        }
        assert_eq!(format(parse("2026-03-01 14:30").unwrap()), "2026-03-01T14:30:00Z");
        for text in ["", "2026-03-01", "14:30", "yesterday", "2026-02-30 10:00", "1969-01-01 10:00"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn moments_are_read_as_people_type_them() {
        let read = |text: &str| {
            Moment::parse(text, instant("2026-03-01 15:02", &UTC).unwrap(), &UTC)
                .map(|moment| moment.to_string())
        };
        for text in [
            "14:02",
            " 14:02:00 utc",
            "16:02+02:00",
            "9:02 -05:00",
            "14:02Z",
            "1h ago",
            "1h",
            "60 min ago",
            "1 hour ago",
            "2026-03-01 14:02",
            "2026-03-01 15:02:00 +0100",
            "2026-03-01T14:02:00.000Z",
        ] {
            assert_eq!(read(text).as_deref(), Ok("2026-03-01T14:02:00.000Z"), "{text}");
        }
        assert_eq!(read("2 days ago").unwrap(), "2026-02-27T15:02:00.000Z");
        assert_eq!(read("00:01+09:00").unwrap(), "2026-03-01T15:01:00.000Z", "it is already 2 March there");
        assert_eq!(read("1402").unwrap(), "1402");
        assert!(read("16:02").unwrap_err().contains("future"));
        for text in ["", "25:00", "2:02 pm", "14:02 CET", "-5", "ago"] {
            assert!(read(text).is_err(), "{text}");
        }
    }
}
