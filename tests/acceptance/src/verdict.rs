//! The verdict line that ends each acceptance test's output, and helpers for formatting measurements.

use balsa_harness::failure::Outcome;
use std::process::ExitCode;

/// The exit code if the only failure is a measurement that missed its limit. Machines stall now and then, so
/// a single miss does not prove anything.
pub(crate) const EXIT_MISSED: u8 = 3;

/// The result of a test that found no errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// All measurements are within their limits.
    Pass(String),
    /// At least one measurement missed its limit. The text lists the misses, followed by all measurements.
    Missed(String),
}

impl Verdict {
    /// Builds a verdict from the formatted measurements `figures` and a description of each missed limit.
    pub(crate) fn of(figures: String, misses: impl IntoIterator<Item = Option<String>>) -> Verdict {
        let misses: Vec<String> = misses.into_iter().flatten().collect();
        if misses.is_empty() {
            Verdict::Pass(figures)
        } else {
            Verdict::Missed(format!("{}: {figures}", misses.join("; ")))
        }
    }

    /// Combines the verdicts of two parts of a suite.
    pub(crate) fn and(self, other: Verdict) -> Verdict {
        match (self, other) {
            (Verdict::Pass(one), Verdict::Pass(other)) => Verdict::Pass(format!("{one}; {other}")),
            (Verdict::Missed(missed), Verdict::Pass(rest) | Verdict::Missed(rest))
            | (Verdict::Pass(rest), Verdict::Missed(missed)) => Verdict::Missed(format!("{missed}; {rest}")),
        }
    }
}

impl From<String> for Verdict {
    fn from(figures: String) -> Verdict {
        Verdict::Pass(figures)
    }
}

/// Returns the description of a missed limit, or `None` if the limit `holds`.
pub(crate) fn miss(holds: bool, sentence: impl FnOnce() -> String) -> Option<String> {
    (!holds).then(sentence)
}

/// Prints the last line (`NAME: PASS figures` or `NAME: FAIL why`), and returns the matching exit code.
pub(crate) fn conclude(name: &str, outcome: Outcome<impl Into<Verdict>>) -> ExitCode {
    match outcome.map(Into::into) {
        Ok(Verdict::Pass(figures)) => {
            println!("{name}: PASS {figures}");
            ExitCode::SUCCESS
        }
        Ok(Verdict::Missed(why)) => {
            println!("{name}: FAIL {why}");
            ExitCode::from(EXIT_MISSED)
        }
        Err(why) => {
            // The failure message may have several lines, but the last line of output must be the test's
            // verdict.
            println!("{why}");
            let first = why.0.lines().next().unwrap_or_default();
            println!("{name}: FAIL {first}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the median (the upper one for an even count), or the default value if there are no `values`.
pub(crate) fn median<T: Copy + Default + PartialOrd>(values: impl IntoIterator<Item = T>) -> T {
    let mut sorted: Vec<T> = values.into_iter().collect();
    sorted.sort_by(|a, b| a.partial_cmp(b).expect("a measurement is not NaN"));
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

/// Returns a number with thousands separators: `5,213`.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number of bytes in MiB with one decimal.
pub(crate) fn mib(bytes: u64) -> String {
    format!("{}.{} MiB", bytes >> 20, ((bytes & ((1 << 20) - 1)) * 10) >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_limit_is_reported_with_all_measurements() {
        let of = |one: u32, other: u32| {
            let misses =
                [miss(one < 5, || format!("one is {one}")), miss(other < 5, || format!("other is {other}"))];
            Verdict::of(format!("{one} and {other}"), misses)
        };
        assert_eq!(of(1, 2), Verdict::Pass("1 and 2".into()));
        assert_eq!(of(1, 7), Verdict::Missed("other is 7: 1 and 7".into()));
        assert_eq!(of(1, 2).and(of(1, 7)), Verdict::Missed("other is 7: 1 and 7; 1 and 2".into()));
        assert_eq!(of(6, 7), Verdict::Missed("one is 6; other is 7: 6 and 7".into()));
    }

    #[test]
    fn formats_numbers_and_sizes() {
        for (number, text) in [(0, "0"), (999, "999"), (1_000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(thousands(number), text);
        }
        assert_eq!(mib(1_572_864), "1.5 MiB");
    }
}
