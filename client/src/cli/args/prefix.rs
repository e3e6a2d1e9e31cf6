//! The checks of prefix arguments. Every argument that has the name `prefix` gets them, whichever command it
//! belongs to.

use super::tree::Hazard;
use balsa_wire::access::Rule;
use clap::ArgMatches;

/// The separator that divides keys into folders.
pub(in crate::cli) const DELIMITER: &str = "/";
/// The commands that only list whole keys. There, a prefix without a final slash is an ordinary search.
const LISTINGS: [&str; 6] = ["du", "history", "locks", "ls", "range", "watch"];

/// Returns the reason to suspect that a prefix covers other keys than intended.
pub(in crate::cli) fn hazard(prefix: &str) -> Option<(Hazard, String)> {
    if prefix.trim().is_empty() {
        Some((Hazard::EmptyPrefix, "the prefix is empty, so it covers every key".to_owned()))
    } else if prefix == DELIMITER || prefix.contains("//") {
        Some((
            Hazard::EmptyPrefix,
            format!("the prefix `{prefix}` has an empty part, as if a variable were unset"),
        ))
    } else if prefix.ends_with('*') {
        let why =
            format!("the prefix `{prefix}` ends with `*`, which is no wildcard there, but part of the name");
        Some((Hazard::OpenPrefix, why))
    } else if !prefix.ends_with(DELIMITER) {
        let why = format!(
            "the prefix `{prefix}` does not end with a slash, so it also covers neighbours such as `{prefix}2/`"
        );
        Some((Hazard::OpenPrefix, why))
    } else {
        None
    }
}

/// Returns the warnings about the prefixes on a command line.
pub(super) fn warnings(mut matches: &ArgMatches) -> Vec<String> {
    // Descend to the innermost subcommand, which has the arguments.
    let mut command = "";
    while let Some(inner) = matches.subcommand() {
        (command, matches) = inner;
    }

    let text = |name| matches.try_get_one::<String>(name).ok().flatten().map(String::as_str);
    let has = |name| matches.try_contains_id(name).unwrap_or(false);
    let prefixes: Vec<&str> = match command {
        // `apply` rejects these mistakes itself. Allowing an open prefix does not make `*` a wildcard,
        // though.
        "apply" => Vec::from_iter(text("prefix").filter(|it| it.ends_with('*') && has("allow"))),
        "sync" if matches.get_flag("raw") => Vec::new(),
        "diff" => ["a", "b"]
            .into_iter()
            .filter_map(text)
            .filter(|it| it.ends_with(DELIMITER) || it.ends_with('*') || has("file"))
            .collect(),
        "watch" if matches.get_flag("recursive") => Vec::from_iter(text("key")),
        _ => {
            let rules = matches.try_get_many::<Rule>("allow").ok().flatten().into_iter().flatten();
            let given = text("prefix").or_else(|| text("prefix_option"));
            given.into_iter().chain(rules.map(|rule| rule.prefix.as_str())).collect()
        }
    };

    let warning = |prefix: &str| {
        let (hazard, why) = hazard(prefix)?;
        let is_search = hazard == Hazard::OpenPrefix && LISTINGS.contains(&command) && !prefix.ends_with('*');
        (!is_search).then_some(why)
    };
    prefixes.into_iter().filter_map(warning).collect()
}
