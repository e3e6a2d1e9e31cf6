//! Parsing and formatting of durations: `500ms`, `30s`, `5m`, `2h`, `90d`, and Go-style forms such as `1m30s`
//! and `1.5s`.

/// Parses a duration into milliseconds. Returns `None` if the duration is invalid, overflows, or is not a
/// whole number of milliseconds.
pub fn parse_ms(text: &str) -> Option<u64> {
    let mut rest = text;
    let mut total_ms = 0u64;
    loop {
        let unit_at = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, after) = rest.split_at(unit_at);
        let unit_bytes = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, next) = after.split_at(unit_bytes);

        total_ms = total_ms.checked_add(part_ms(number, unit)?)?;
        if next.is_empty() {
            return Some(total_ms);
        }
        rest = next;
    }
}

/// Converts one number with its unit, such as `1.5` and `s`, to milliseconds.
fn part_ms(number: &str, unit: &str) -> Option<u64> {
    let ms_per_unit: u64 = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    let Some((whole, decimals)) = number.split_once('.') else {
        return number.parse::<u64>().ok()?.checked_mul(ms_per_unit);
    };

    // Integer arithmetic keeps the result exact.
    let scale = 10u64.checked_pow(u32::try_from(decimals.len()).ok()?)?;
    let decimals_ms = decimals.parse::<u64>().ok()?.checked_mul(ms_per_unit)?;
    let whole_ms = whole.parse::<u64>().ok()?.checked_mul(ms_per_unit)?;
    if !decimals_ms.is_multiple_of(scale) {
        return None;
    }
    whole_ms.checked_add(decimals_ms / scale)
}

/// Formats a duration in the largest unit that represents it exactly. [`parse_ms`] can parse the result.
pub fn format_ms(ms: u64) -> String {
    for (unit, ms_per_unit) in [("h", 3_600_000), ("m", 60_000), ("s", 1_000)] {
        if ms > 0 && ms.is_multiple_of(ms_per_unit) {
            return format!("{}{unit}", ms / ms_per_unit);
        }
    }
    format!("{ms}ms")
}

/// Formats a duration like [`format_ms`], but in days if it is a whole number of them.
pub fn format_days(ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    if ms > 0 && ms.is_multiple_of(DAY_MS) { format!("{}d", ms / DAY_MS) } else { format_ms(ms) }
}

/// Formats a duration for display, rounded to seconds, minutes, hours or days.
pub fn spoken(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..90 => format!("{seconds} s"),
        seconds @ 90..5_400 => format!("{} min", (seconds + 30) / 60),
        seconds @ 5_400..172_800 => format!("{} h", (seconds + 1_800) / 3_600),
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, ms) in [
            ("500ms", 500),
            ("30s", 30_000),
            ("5m", 300_000),
            ("2h", 7_200_000),
            ("90d", 7_776_000_000),
            ("0s", 0),
        ] {
            assert_eq!(parse_ms(text), Some(ms), "{text}");
            assert_eq!(parse_ms(&format_ms(ms)), Some(ms), "{text}");
        }
        for text in ["", "5", "s", "-1s", "5w", "99999999999999999999s", "9999999999999999h", "5 s"] {
            assert_eq!(parse_ms(text), None, "{text}");
        }
        assert_eq!((format_ms(1_500), format_ms(3_600_000)), ("1500ms".into(), "1h".into()));
    }

    #[test]
    fn durations_for_people() {
        for (ms, text) in
            [(999, "0 s"), (89_999, "89 s"), (90_000, "2 min"), (360_000, "6 min"), (10_800_000, "3 h")]
        {
            assert_eq!(spoken(ms), text);
        }
        assert_eq!(spoken(14 * 86_400_000), "14 days");
    }

    #[test]
    fn durations_as_go_writes_them() {
        for (text, ms) in [("1m0s", 60_000), ("1h2m3s", 3_723_000), ("1.5s", 1_500), ("2m0.25s", 120_250)] {
            assert_eq!(parse_ms(text), Some(ms), "{text}");
        }
        for text in ["1m30", ".5s", "1.s", "1.2.3s", "0.0001s", "1m 30s", "1.00000000000000000000s"] {
            assert_eq!(parse_ms(text), None, "{text}");
        }
    }
}
