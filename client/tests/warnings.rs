//! The list of the warnings that the CLI and the libraries print.
//!
//! A warning reports an event, such as an outage. A mistake in the input is an error instead, and a right result needs
//! no warning. Decide which of the three a new message is before you add it here.

use std::path::Path;

/// The directories with the sources.
const SOURCES: [&str; 4] = ["cli", "src", "python/src", "typescript/src"];
/// The texts with which each language begins a warning.
const MARKS: [&str; 4] = ["\"warning: ", "warn!(", "log.warning(", "emitWarning("];

/// The number of warnings in each file, and their events.
const EXPECTED: &[(&str, usize, &str)] = &[
    ("cli/commands/exec.rs", 3, "a start from the cache, a failure after a change, and an unwritable cache"),
    ("cli/commands/exec/rolling.rs", 1, "a failure after a change"),
    ("cli/commands/exec/rolling/member.rs", 1, "the rollout has stopped"),
    ("cli/commands/export.rs", 1, "a replaced file has lost its owner or its links"),
    ("cli/commands/lock_holder.rs", 1, "the lock was lost after the command"),
    ("cli/commands/login.rs", 2, "the issuer cannot revoke or renew a token"),
    ("cli/commands/mod.rs", 1, "status has found another cluster"),
    ("cli/commands/prefix_rules.rs", 2, "history was discarded, or cannot be listed"),
    ("cli/commands/register/registration.rs", 1, "the key cannot be deleted"),
    ("cli/commands/sync.rs", 2, "an outage, and a failed update"),
    ("cli/commands/sync/hooks.rs", 2, "the process to reload is missing, or a command hangs"),
    ("cli/commands/undo.rs", 1, "the store is short of space"),
    ("cli/commands/usage.rs", 1, "a member has not responded"),
    ("cli/process/service.rs", 1, "an outage, or unusable keys"),
    ("cli/requests/kept_history.rs", 1, "a kept history is full"),
    ("cli/requests/undo_space.rs", 2, "the store is short of space"),
    ("python/src/balsa/_cache.py", 2, "the cache cannot be read or written"),
    ("python/src/balsa/_leases.py", 1, "a lease cannot be revoked"),
    ("python/src/balsa/_retries.py", 2, "an outage or a denial, and its end"),
    ("src/retries.rs", 2, "an outage or a denial, and its end"),
    ("typescript/src/cache.ts", 2, "the cache cannot be read or written"),
    ("typescript/src/leases.ts", 1, "a lease cannot be revoked"),
    ("typescript/src/retries.ts", 2, "an outage or a denial, and its end"),
];

#[test]
fn every_warning_reports_a_listed_event() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let entries =
        SOURCES.iter().flat_map(|source| walkdir::WalkDir::new(root.join(source))).map(Result::unwrap);

    let mut found = Vec::new();
    for entry in entries {
        // Directories and compiled Python files are no text.
        let text = std::fs::read_to_string(entry.path()).unwrap_or_default();
        let count: usize = MARKS.iter().map(|mark| text.matches(mark).count()).sum();
        if count > 0 {
            found.push((entry.path().strip_prefix(root).unwrap().display().to_string(), count));
        }
    }
    found.sort();
    assert_eq!(found, Vec::from_iter(EXPECTED.iter().map(|(file, count, _)| ((*file).to_owned(), *count))));
}
