//! Sets of revisions, written as in `2-4,7`.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// A set of revisions, such as those of an operation that was applied in batches.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Revisions(Vec<RangeInclusive<u64>>);

impl Revisions {
    /// Returns the ranges in ascending order. They neither overlap nor touch.
    pub fn ranges(&self) -> &[RangeInclusive<u64>] {
        &self.0
    }

    /// Returns whether the set has no revision.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the set has `revision`.
    pub fn contains(&self, revision: u64) -> bool {
        self.0.iter().any(|range| range.contains(&revision))
    }

    /// Returns the highest revision.
    pub fn last(&self) -> Option<u64> {
        self.0.last().map(|range| *range.end())
    }

    /// Adds one revision.
    pub fn insert(&mut self, revision: u64) {
        self.extend([revision..=revision]);
    }

    /// Adds all revisions of another set.
    pub fn merge(&mut self, other: &Revisions) {
        self.extend(other.0.iter().cloned());
    }
}

impl Extend<RangeInclusive<u64>> for Revisions {
    fn extend<I: IntoIterator<Item = RangeInclusive<u64>>>(&mut self, ranges: I) {
        self.0.extend(ranges.into_iter().filter(|range| !range.is_empty()));
        self.0.sort_by_key(|range| *range.start());
        // Merge each range into its predecessor if the two overlap or touch.
        self.0.dedup_by(|next, previous| {
            let touches = *next.start() <= previous.end().saturating_add(1);
            if touches {
                *previous = *previous.start()..=*previous.end().max(next.end());
            }
            touches
        });
    }
}

impl FromIterator<RangeInclusive<u64>> for Revisions {
    fn from_iter<I: IntoIterator<Item = RangeInclusive<u64>>>(ranges: I) -> Revisions {
        let mut set = Revisions::default();
        set.extend(ranges);
        set
    }
}

impl FromStr for Revisions {
    type Err = String;

    fn from_str(text: &str) -> Result<Revisions, String> {
        let usage = || "expected revisions from 1 on, such as 7 or 2-4,7".to_owned();
        let number = |text: &str| text.trim().parse().ok().filter(|number| *number > 0).ok_or_else(usage);
        let range = |part: &str| {
            let (first, last) = part.split_once(['-', '\u{2013}']).unwrap_or((part, part)); // a hyphen or an en dash
            let first: u64 = number(first)?;
            let last: u64 = number(last)?;
            if first <= last { Ok(first..=last) } else { Err(format!("{first}-{last} runs backwards")) }
        };

        let set: Revisions = text
            .split([',', '\n'])
            .filter(|part| !part.trim().is_empty())
            .map(range)
            .collect::<Result<_, _>>()?;
        if set.is_empty() { Err(usage()) } else { Ok(set) }
    }
}

impl fmt::Display for Revisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, range) in self.0.iter().enumerate() {
            write!(f, "{}{}", if position == 0 { "" } else { "," }, range.start())?;
            if range.start() < range.end() {
                write!(f, "-{}", range.end())?;
            }
        }
        Ok(())
    }
}

impl TryFrom<String> for Revisions {
    type Error = String;

    fn try_from(text: String) -> Result<Revisions, String> {
        text.parse()
    }
}

impl From<Revisions> for String {
    fn from(revisions: Revisions) -> String {
        revisions.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_read_as_people_type_them() {
        for text in ["2-4,7", "7, 2 - 4", "2,3,4,7,", "3-4,2\u{2013}3,7,7", "2\n3\n4\n7\n"] {
            assert_eq!(text.parse::<Revisions>().map(String::from).as_deref(), Ok("2-4,7"), "{text}");
        }
        for text in ["", ",", "0", "0-3", "4-2", "2-", "-2", "a", "1-2-3", "18446744073709551616"] {
            assert!(text.parse::<Revisions>().is_err(), "{text}");
        }
    }
}
