//! Parsers for duration arguments.

use balsa_wire::duration::parse_ms;
use std::time::Duration;

/// The longest duration accepted: one year, which is also the longest TTL of a lease.
const DURATION_MS_MAX: u64 = 8_760 * 3_600_000;

/// Parses a positive duration with a unit, such as `500ms`, `5s`, `2m` or `1h`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let ms = parse_ms(text).filter(|ms| (1..=DURATION_MS_MAX).contains(ms));
    let ms = ms.ok_or("use a number with ms, s, m, h or d, as in 5s, from 1ms to a year (8760h)")?;
    Ok(Duration::from_millis(ms))
}

/// Parses a duration with a unit, such as `5s`, and also accepts zero.
pub(super) fn wait(text: &str) -> Result<Duration, String> {
    if parse_ms(text) == Some(0) { Ok(Duration::ZERO) } else { duration(text) }
}

/// The duration that stands for `--wait forever`.
pub(crate) const FOREVER: Duration = Duration::MAX;

/// Parses how long to wait for a lock: a duration, zero, or `forever`.
pub(super) fn lock_wait(text: &str) -> Result<Duration, String> {
    if text == "forever" { Ok(FOREVER) } else { wait(text).map_err(|why| format!("{why}, or `forever`")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(duration("8760h"), Ok(Duration::from_secs(31_536_000)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1_500)));
        for text in ["", "5", "s", "0s", "-1s", "366d", "999999999999999999999s", "8761h"] {
            assert!(duration(text).is_err(), "{text}");
        }
        assert_eq!((wait("0s"), wait("5s")), (Ok(Duration::ZERO), duration("5s")));
    }
}
