//! Conversion between text and Unix time in milliseconds. All times are in UTC.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// Parses the argument of `--at`: a date and time, in UTC unless it has an offset. A time without a fraction means the end
/// of its second, so that the time that is listed for a backup selects that backup.
pub fn parse(text: &str) -> Result<u64, String> {
    let text = text.trim().trim_end_matches("UTC").trim_end();
    let has_time = text.contains(['T', 't', ' ']);
    let in_utc = || Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let time = text.parse::<Timestamp>().ok().or_else(in_utc).filter(|_| has_time);
    match time.and_then(|time| u64::try_from(time.as_millisecond()).ok()) {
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

/// Formats a time for a file name, in the basic format of ISO 8601: `20260301T143000.000Z`.
pub(crate) fn format_basic(ms: u64) -> String {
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
}
