//! The trace of a run. Its hash shows whether two runs were identical.

use super::Micros;
use std::fmt;
use xxhash_rust::xxh3::Xxh3;

/// The trace of a simulation run: a hash of its events, and optionally their text.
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

    /// Adds a line to the trace.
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

    /// Adds a frequent, minor event to the trace's hash without recording a line.
    pub fn mark(&mut self, at: Micros, what: u64) {
        self.hash.update(&at.to_le_bytes());
        self.hash.update(&what.to_le_bytes());
    }

    /// Returns the hash of the whole trace.
    pub fn digest(&self) -> u128 {
        self.hash.digest128()
    }

    /// Returns the number of lines in the trace.
    pub fn len(&self) -> u64 {
        self.lines
    }

    /// Returns whether the trace has no lines yet.
    pub fn is_empty(&self) -> bool {
        self.lines == 0
    }

    /// Returns the trace's lines, if it was created to keep them.
    pub fn kept(&self) -> &[String] {
        self.kept.as_deref().unwrap_or_default()
    }
}
