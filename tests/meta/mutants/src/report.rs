//! Persistent mutation test results, stored as `OUTCOME<tab>KEY` lines sorted by key. The file stays in the work
//! directory, and only its [summary](Report::summary) is checked in.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// The result of the tests for a mutant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A test failed.
    Caught,
    /// The tests took much longer with the mutant than without it.
    Timeout,
    /// All tests passed, so the mutant survived.
    Missed,
    /// The mutant does not compile.
    Unviable,
}

const NAMES: [(Outcome, &str); 4] = [
    (Outcome::Caught, "caught"),
    (Outcome::Timeout, "timeout"),
    (Outcome::Missed, "missed"),
    (Outcome::Unviable, "unviable"),
];

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(outcome, _)| outcome == self).map_or("", |(_, name)| name);
        f.write_str(name)
    }
}

/// The outcome of each mutant by its key, and the file in which the outcomes are stored.
#[derive(Debug)]
pub(crate) struct Report {
    path: PathBuf,
    outcomes: BTreeMap<String, Outcome>,
    /// The keys of the mutants that this run has compiled and tested.
    pub(crate) tested: Vec<String>,
}

impl Report {
    /// Reads the results file, if there is one, and keeps the outcomes of the mutants that still exist.
    pub(crate) fn read(path: &Path, is_there: impl Fn(&str) -> bool) -> Result<Report, String> {
        let text = match std::fs::read_to_string(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            text => text.map_err(|error| format!("{}: {error}", path.display()))?,
        };
        let mut outcomes = BTreeMap::new();
        for line in text.lines() {
            let known = line
                .split_once('\t')
                .and_then(|(name, key)| Some((key, NAMES.iter().find(|(_, known)| *known == name)?.0)));
            let (key, outcome) = known.ok_or(format!("{}: invalid line '{line}'", path.display()))?;
            if is_there(key) {
                outcomes.insert(key.to_owned(), outcome);
            }
        }
        Ok(Report { path: path.to_owned(), outcomes, tested: Vec::new() })
    }

    pub(crate) fn save(&self) -> Result<(), String> {
        let text: String = self.outcomes.iter().map(|(key, outcome)| format!("{outcome}\t{key}\n")).collect();
        std::fs::write(&self.path, text).map_err(|error| format!("{}: {error}", self.path.display()))
    }

    /// Formats the statistics, followed by the list of surviving mutants.
    pub(crate) fn summary(&self, figures: &str) -> String {
        let survivors = self.outcomes.iter().filter(|(_, outcome)| **outcome == Outcome::Missed);
        survivors.fold(format!("{figures}\n\n"), |text, (key, _)| text + key + "\n")
    }

    pub(crate) fn get(&self, key: &str) -> Option<Outcome> {
        self.outcomes.get(key).copied()
    }

    pub(crate) fn set(&mut self, key: &str, outcome: Outcome) {
        self.outcomes.insert(key.to_owned(), outcome);
        if outcome != Outcome::Unviable {
            self.tested.push(key.to_owned());
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.outcomes.len()
    }

    pub(crate) fn count(&self, outcome: Outcome) -> usize {
        self.outcomes.values().filter(|other| **other == outcome).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_first_run_begins_empty_and_its_summary_names_only_survivors() {
        let mut report = Report::read(Path::new("/nowhere/outcomes.txt"), |_| true).unwrap();
        for (outcome, key) in NAMES {
            report.set(key, outcome);
        }
        assert_eq!(report.summary("4 tried"), "4 tried\n\nmissed\n");
    }
}
