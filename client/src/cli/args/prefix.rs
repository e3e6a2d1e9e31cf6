//! The checks of prefix and key arguments. Every argument that has the name `prefix` or `key` gets them,
//! whichever command it belongs to.

use super::tree::Hazard;
use balsa_wire::access::Rule;
use clap::ArgMatches;

/// The separator that divides keys into folders.
pub(in crate::cli) const DELIMITER: &str = "/";
/// The commands that only list whole keys. There, a prefix without a final slash is an ordinary search.
const LISTINGS: [&str; 6] = ["du", "history", "locks", "ls", "range", "watch"];
/// The commands that report no error if their key does not exist.
const ACCEPTING_ABSENT_KEYS: [&str; 3] = ["delete", "wait", "watch"];
const NO_WILDCARD: &str = "which is no wildcard there, but part of the name";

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
        let why = format!("the prefix `{prefix}` ends with `*`, {NO_WILDCARD}; a prefix needs no `*`");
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

/// Returns the warnings about the prefixes and keys on a command line.
pub(super) fn warnings(mut matches: &ArgMatches) -> Vec<String> {
    // Descend to the innermost subcommand, which has the arguments.
    let mut command = "";
    while let Some(inner) = matches.subcommand() {
        (command, matches) = inner;
    }

    let mut warnings = prefix_warnings(command, matches);
    warnings.extend(key_warnings(command, matches));
    warnings
}

fn prefix_warnings(command: &str, matches: &ArgMatches) -> Vec<String> {
    let text = |name| matches.try_get_one::<String>(name).ok().flatten().map(String::as_str);
    let has = |name| matches.try_contains_id(name).unwrap_or(false);
    let prefixes: Vec<&str> = match command {
        // `apply` rejects the hazards itself. Allowing an open prefix does not make `*` a wildcard, though.
        "apply" => Vec::from_iter(
            text("prefix").filter(|it| has_inner_star(it) || it.ends_with('*') && has("allow")),
        ),
        "exec" => texts(matches, "prefixes"),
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
    let patterns = prefixes.iter().copied().filter(|prefix| has_inner_star(prefix));
    let patterns = patterns.map(|prefix| format!("the prefix `{prefix}` contains `*`, {NO_WILDCARD}"));
    patterns.chain(prefixes.iter().copied().filter_map(warning)).collect()
}

/// Returns a warning for each key or lock name that looks like a pattern.
fn key_warnings(command: &str, matches: &ArgMatches) -> Vec<String> {
    let (noun, arguments): (&str, &[&str]) = match command {
        "lock" | "elect" | "unlock" => ("lock", &["name"]),
        "range" | "delete-prefix" => ("key", &["start", "end"]),
        "sync" if matches.get_flag("raw") => ("key", &["prefix"]),
        "watch" if matches.get_flag("recursive") => return Vec::new(),
        _ => ("key", &["key", "keys"]),
    };
    let advice = match command {
        "get" | "range" => "; `balsa range PREFIX` reads all keys with a prefix",
        "delete" => "; `balsa delete-prefix PREFIX` deletes all keys with a prefix",
        "history" | "watch" => "; --prefix PREFIX covers all keys with a prefix",
        "undo" => "; --prefix PREFIX --to WHEN restores all keys with a prefix",
        _ => "",
    };

    // Keys such as `certs/*.example.com` are common, so an inner `*` gets a warning only where a miss would
    // otherwise go unnoticed.
    let warning = |key: &str| {
        if key.ends_with('*') {
            Some(format!("the {noun} `{key}` ends with `*`, {NO_WILDCARD}{advice}"))
        } else if key.contains('*') && ACCEPTING_ABSENT_KEYS.contains(&command) {
            Some(format!("the {noun} `{key}` contains `*`, {NO_WILDCARD}"))
        } else {
            None
        }
    };
    arguments.iter().flat_map(|name| texts(matches, name)).filter_map(warning).collect()
}

/// Returns whether a prefix has a `*`, but does not end with one, which would be a [`hazard`].
fn has_inner_star(prefix: &str) -> bool {
    prefix.contains('*') && !prefix.ends_with('*')
}

/// Returns the values of a text argument, or none if the command has no such argument.
fn texts<'a>(matches: &'a ArgMatches, name: &str) -> Vec<&'a str> {
    matches.try_get_many::<String>(name).ok().flatten().into_iter().flatten().map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::Args;
    use clap::CommandFactory as _;

    #[test]
    fn a_star_is_explained_once_wherever_it_may_be_meant_as_a_wildcard() {
        for (arguments, expected) in [
            ("get a s/*", 1),
            ("put s/* 1", 1),
            ("delete s/*", 1),
            ("delete s/*.json", 1),
            ("history s/*", 1),
            ("undo s/*", 1),
            ("wait s/* --absent", 1),
            ("watch s/*", 1),
            ("watch -r s/*", 1),
            ("range --keys --start s/*", 1),
            ("delete-prefix s/ --end s/*", 1),
            ("unlock s/*", 1),
            ("sync s/* file", 1),
            ("sync s/* file --raw", 1),
            ("ls s/*/db", 1),
            ("delete-prefix */tmp/", 1),
            ("apply s/*/ file", 1),
            ("exec a/ s/*/ -- true", 1),
            ("get certs/*.example.com", 0),
            ("put a *", 0),
            ("apply s/ file --exclude *", 0),
        ] {
            let line = ["balsa"].into_iter().chain(arguments.split(' '));
            let found = warnings(&Args::command().try_get_matches_from(line).unwrap());
            let count = found.iter().filter(|warning| warning.contains(NO_WILDCARD)).count();
            assert_eq!(count, expected, "{arguments}: {found:?}");
        }
    }
}
