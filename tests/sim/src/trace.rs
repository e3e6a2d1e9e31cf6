//! The trace of a run. Its hash shows whether two runs were identical.

use super::Micros;
use std::fmt;
use xxhash_rust::xxh3::Xxh3;

/// A run's trace.
pub struct Trace {
    hash: Xxh3,
    lines: u64,
    kept: Option<Vec<String>>,
    line: String,
}

impl Trace {
    /// Creates a trace. With `keep`, it stores the lines in addition to their hash.
    pub fn new(keep: bool) -> Trace {
        Trace { hash: Xxh3::new(), lines: 0, kept: keep.then(Vec::new), line: String::new() }
    }

    /// Adds a line.
    pub fn line(&mut self, at: Micros, what: fmt::Arguments<'_>) {
        use fmt::Write;
        self.line.clear();
        let _ = writeln!(self.line, "{:>6}.{:06} {what}", at / 1_000_000, at % 1_000_000);
        self.hash.update(self.line.as_bytes());
        self.lines += 1;
        if let Some(kept) = &mut self.kept {
            kept.push(self.line.clone());
        }
    }

    /// Adds a frequent, minor event only to the hash.
    pub fn mark(&mut self, at: Micros, what: u64) {
        self.hash.update(&at.to_le_bytes());
        self.hash.update(&what.to_le_bytes());
    }

    /// Returns the hash of the whole trace.
    pub fn digest(&self) -> u128 {
        self.hash.digest128()
    }

    /// Returns the number of lines.
    pub fn len(&self) -> u64 {
        self.lines
    }

    /// Returns whether there are no lines yet.
    pub fn is_empty(&self) -> bool {
        self.lines == 0
    }

    /// Returns the lines, if they were kept.
    pub fn kept(&self) -> &[String] {
        self.kept.as_deref().unwrap_or_default()
    }
}
