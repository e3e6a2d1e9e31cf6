//! The two ways in which a node serves its clients: on the engine's thread, which is the default with one or
//! two CPUs, and on threads of their own. Tests choose between them, so that both are covered on any machine.

use std::hash::{DefaultHasher, Hash, Hasher};

/// The environment variable with a number that changes the choice of every test. Odd and even numbers cover
/// both modes.
const SEED: &str = "BALSA_TEST_THREADING";

/// Returns the value of the setting `client_threads` for a number whose parity selects the mode.
pub fn client_threads(number: u64) -> &'static str {
    if number.is_multiple_of(2) { "0" } else { "2" }
}

/// Returns the value of `client_threads` for the current `#[test]`, whose thread is named after it. Returns
/// `None` in an acceptance test, which chooses for itself or measures the default.
pub(crate) fn of_current_test() -> Option<&'static str> {
    let mut hasher = DefaultHasher::new();
    std::thread::current().name().filter(|name| name.contains("::"))?.hash(&mut hasher);
    let seed = std::env::var(SEED).ok().and_then(|seed| seed.parse().ok()).unwrap_or(0);
    Some(client_threads(hasher.finish() ^ seed))
}
