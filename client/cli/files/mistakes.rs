//! The mistakes in a file or a set of keys, which are collected so that one error names them all.

use anyhow::ensure;
use std::collections::BTreeMap;
use std::fmt::Display;

/// The number of names that an abridged list shows.
pub(crate) const NAMES_SHOWN: usize = 10;

/// The names of the offending entries, by their problem and its remedy.
#[derive(Default)]
pub(crate) struct Mistakes(BTreeMap<&'static str, Vec<String>>);

impl Mistakes {
    pub(crate) fn add(&mut self, problem: &'static str, entry: impl Into<String>) {
        self.0.entry(problem).or_default().push(entry.into());
    }

    /// Returns a sentence for each problem.
    pub(crate) fn sentences(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(problem, entries)| format!("{}: {problem}", listed(entries)))
    }

    /// Fails if there is a mistake.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(self.0.is_empty(), Vec::from_iter(self.sentences()).join("\n"));
        Ok(())
    }
}

/// Like [`listed`], but only counts the names after the first few.
pub(crate) fn abridged(names: &[String]) -> String {
    match names.split_at_checked(NAMES_SHOWN) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", listed(first), rest.len()),
        _ => listed(names),
    }
}

/// Formats names as in "`a`, `b`".
pub(crate) fn listed(names: impl IntoIterator<Item = impl Display>) -> String {
    Vec::from_iter(names.into_iter().map(|name| format!("`{name}`"))).join(", ")
}
