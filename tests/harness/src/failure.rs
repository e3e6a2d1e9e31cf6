//! The error type of the system tests, which is a human-readable message.

use std::fmt;

/// A message that explains why a test failed or cannot continue.
#[derive(Clone, PartialEq, Eq)]
pub struct Failure(pub String);

/// The result of a test or of one of its steps.
pub type Outcome<T> = Result<T, Failure>;

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// Print the plain message, because the test harness shows errors with `Debug`.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failure {}

/// Adds a description of the failed action to an error.
pub trait Context<T> {
    /// Converts the error to `cannot {what}: {error}`.
    fn context(self, what: impl fmt::Display) -> Outcome<T>;
}

impl<T, E: fmt::Display> Context<T> for Result<T, E> {
    fn context(self, what: impl fmt::Display) -> Outcome<T> {
        self.map_err(|error| Failure(format!("cannot {what}: {error}")))
    }
}

/// Fails with the message from `sentence` unless `holds` is true.
pub fn ensure(holds: bool, sentence: impl FnOnce() -> String) -> Outcome<()> {
    if holds { Ok(()) } else { Err(Failure(sentence())) }
}
