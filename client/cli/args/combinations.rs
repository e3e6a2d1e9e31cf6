//! The flags that would have no effect in a combination, beyond those that clap's relations cover.

use super::Format;
use clap::ArgMatches;
use clap::parser::ValueSource;

/// Fails if a flag was typed that would have no effect.
pub(super) fn check(matches: &ArgMatches) -> Result<(), String> {
    let Some((command, arguments)) = matches.subcommand() else { return Ok(()) };
    let is_typed = |id: &&str| arguments.value_source(id) == Some(ValueSource::CommandLine);

    let (flags, condition): (&[&str], &str) = match command {
        "exec" if !is_typed(&"restart") && !is_typed(&"rollout") => (
            &["kill_after", "kill_mode", "stop_signal"],
            "without --restart, because signals then go straight to the command",
        ),
        "sync" if is_typed(&"once") => (&["settle"], "with --once"),
        "range" if is_typed(&"count") => (&["desc", "null"], "with --count"),
        "watch" if matches.get_one("output") != Some(&Format::Json) => (&["prev"], "without -o json"),
        _ => return Ok(()),
    };

    let useless = Vec::from_iter(flags.iter().copied().filter(is_typed).map(|id| id.replace('_', "-")));
    if useless.is_empty() {
        return Ok(());
    }
    Err(format!("--{} would have no effect {condition}", useless.join(" and --")))
}
