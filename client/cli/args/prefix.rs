//! The check of prefix and key arguments. Every argument that has one of the usual names gets it, whichever command
//! it belongs to, and that command gets a flag to allow what the check rejects.

use super::tree::Hazard;
use balsa_wire::access::{END_OF_KEY, Right, Rule};
use balsa_wire::prefix_check::PrefixMistake;
use clap::builder::EnumValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command};

/// The separator that divides keys into folders.
pub(crate) const DELIMITER: &str = "/";
/// The arguments that hold prefixes or keys.
const CHECKED: [&str; 8] = ["prefix", "prefixes", "prefix_option", "a", "key", "keys", "start", "allow"];
/// The commands whose argument `name` is that of a lock.
const LOCKING: [&str; 3] = ["lock", "elect", "unlock"];
/// The commands that only list whole keys. There, the start of a name is an ordinary search.
const LISTINGS: [&str; 6] = ["du", "history", "locks", "ls", "range", "watch"];
/// The prefix of the rule for each top-level folder.
const EACH_FOLDER: &str = "*/";

/// Gives `--allow` to a command and its subcommands, if they have prefixes or keys.
pub(super) fn with_allow_flag(command: Command) -> Command {
    let command = command.mut_subcommands(with_allow_flag);
    let has = |id: &str| command.get_arguments().any(|argument| argument.get_id() == id);
    if has("hazards") || !(CHECKED.into_iter().any(has) || LOCKING.contains(&command.get_name())) {
        return command;
    }

    // The error of each check names the flag, so the help is spared it.
    let flag = Arg::new("hazards").long(allow_flag(has("allow"))).value_name("HAZARD").hide(true);
    command.arg(
        flag.value_parser(EnumValueParser::<Hazard>::new()).value_delimiter(',').action(ArgAction::Append),
    )
}

/// Returns the flags with which a command accepts a prefix, each after a space.
pub(crate) fn flags_for(prefix: &str, has_rules: bool) -> String {
    let flag = |mistake| format!(" --{} {}", allow_flag(has_rules), hazard_of(mistake).name());
    PrefixMistake::all_in(prefix).into_iter().map(flag).collect()
}

/// Fails if the prefixes and keys on a command line have likely mistakes that it does not allow.
pub(super) fn check(mut matches: &ArgMatches) -> Result<(), String> {
    // Descend to the innermost subcommand, which has the arguments.
    let mut command = "";
    while let Some(inner) = matches.subcommand() {
        (command, matches) = inner;
    }

    if let Some(advice) = advice_on_empty_prefix(command)
        && texts(matches, "prefix").contains(&"")
    {
        return Err(format!("the prefix is empty; {advice}"));
    }

    let mut found = prefix_hazards(command, matches);
    found.extend(key_hazards(command, matches));
    let allowed =
        Vec::from_iter(matches.try_get_many::<Hazard>("hazards").into_iter().flatten().flatten().copied());
    Hazard::reject(found, &allowed, allow_flag(!rules(matches).is_empty()))
}

/// Returns the error hint for a command that always rejects an empty prefix.
fn advice_on_empty_prefix(command: &str) -> Option<&'static str> {
    match command {
        "delete-prefix" => Some("to delete every key, use `balsa clear`"),
        // `put` and `delete` are the subcommands of `balsa prefix`.
        "compact" | "put" | "delete" => Some("name that of a prefix rule, such as shop/"),
        _ => None,
    }
}

/// Returns the flag's name. `role put` needs `--allow` for its rules.
fn allow_flag(has_rules: bool) -> &'static str {
    if has_rules { "allow-prefix" } else { "allow" }
}

fn prefix_hazards(command: &str, matches: &ArgMatches) -> Vec<(Hazard, String)> {
    let mut prefixes =
        ["prefix", "prefixes", "prefix_option", "rollout"].map(|id| texts(matches, id)).concat();
    match command {
        "sync" if matches.get_flag("raw") => prefixes.clear(),
        "watch" if matches.get_flag("recursive") => prefixes.extend(texts(matches, "key")),
        "diff" => {
            let is_prefix = |it: &&str| it.ends_with(['/', '*']) || matches.contains_id("file");
            prefixes.extend(["a", "b"].into_iter().flat_map(|id| texts(matches, id)).filter(is_prefix));
        }
        // These are the subcommands of `balsa prefix`.
        "put" | "delete" => prefixes.retain(|prefix| *prefix != EACH_FOLDER),
        _ => {}
    }

    // An administrator's rule always has the empty prefix.
    let has_prefix = |rule: &&Rule| !rule.can.contains(&Right::Admin) && !rule.prefix.ends_with(END_OF_KEY);
    prefixes.extend(rules(matches).into_iter().filter(has_prefix).map(|rule| rule.prefix.as_str()));

    let mut found = Vec::new();
    for prefix in prefixes {
        for mistake in PrefixMistake::all_in(prefix) {
            let is_search = matches!(mistake, PrefixMistake::Open | PrefixMistake::EmptyPart);
            if !(is_search && LISTINGS.contains(&command)) {
                found.push((hazard_of(mistake), mistake.describe(prefix)));
            }
        }
    }
    found
}

/// Returns a hazard for each key or lock name that looks like a pattern or a folder.
fn key_hazards(command: &str, matches: &ArgMatches) -> Vec<(Hazard, String)> {
    let arguments: &[&str] = match command {
        _ if LOCKING.contains(&command) => &["name"],
        "sync" if matches.get_flag("raw") => &["prefix"],
        "watch" if matches.get_flag("recursive") => &[],
        _ => &["key", "keys", "start", "end"],
    };
    let advice = match command {
        "get" | "range" => "; `balsa range PREFIX` reads all keys with a prefix",
        "delete" => "; `balsa delete-prefix PREFIX` deletes all keys with a prefix",
        "history" | "watch" => "; --prefix PREFIX covers all keys with a prefix",
        "undo" => "; --prefix PREFIX --to WHEN restores all keys with a prefix",
        _ => "",
    };

    // Keys such as `certs/*.example.com` are common, so an inner `*` is rejected only where a miss would go
    // unnoticed.
    let hazard = |key: &str| {
        if key.ends_with('*') || (key.contains('*') && ["wait", "watch"].contains(&command)) {
            Some((
                Hazard::Asterisk,
                format!("the `*` in `{key}` is no wildcard, but part of the name{advice}"),
            ))
        } else if command == "watch" && key.ends_with(DELIMITER) {
            Some((Hazard::OpenPrefix, format!("this would watch the single key `{key}`{advice}")))
        } else {
            None
        }
    };
    arguments.iter().flat_map(|id| texts(matches, id)).filter_map(hazard).collect()
}

fn hazard_of(mistake: PrefixMistake) -> Hazard {
    match mistake {
        PrefixMistake::Empty | PrefixMistake::EmptyPart => Hazard::EmptyPrefix,
        PrefixMistake::Asterisk => Hazard::Asterisk,
        PrefixMistake::Open => Hazard::OpenPrefix,
    }
}

/// Returns the values of a text argument, or none if the command has no such argument.
fn texts<'a>(matches: &'a ArgMatches, id: &str) -> Vec<&'a str> {
    matches.try_get_many::<String>(id).into_iter().flatten().flatten().map(String::as_str).collect()
}

fn rules(matches: &ArgMatches) -> Vec<&Rule> {
    matches.try_get_many("allow").into_iter().flatten().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Args;
    use clap::CommandFactory as _;

    fn checked(arguments: &str) -> Result<(), String> {
        let line = ["balsa"].into_iter().chain(arguments.split(' '));
        check(&Args::command().try_get_matches_from(line).unwrap())
    }

    #[test]
    fn a_likely_mistake_is_rejected_with_the_flag_that_allows_it() {
        for arguments in [
            "get a s/*",
            "put s/* 1",
            "delete s/*",
            "history s/*",
            "undo s/*",
            "wait s/*.json --absent",
            "watch s/",
            "watch -r s/*",
            "watch --prefix=",
            "range --keys --start s/*",
            "unlock s/*",
            "ls s/*/db",
            "sync s/* file --raw",
            "sync s file",
            "delete-prefix tenants/1",
            "delete-prefix */tmp",
            "apply s//a/ file",
            "import  file --prune",
            "export shop",
            "diff shop --file file",
            "undo --prefix shop --to 1",
            "compact 1 --prefix shop",
            "prefix put shop --max-keys 1",
            "role put r --allow shop=read",
            "role put r --allow =read",
        ] {
            let error = checked(arguments).unwrap_err();
            let flag = error.rsplit_once("add ").unwrap().1;
            assert_eq!(checked(&format!("{arguments} {flag}")), Ok(()), "{error}");
        }
        assert!(checked("exec a/ b -- true").is_err());
    }

    #[test]
    fn no_flag_is_advised_where_a_prefix_cannot_be_empty() {
        for arguments in
            ["delete-prefix ", "compact 1 --prefix=", "prefix put  --max-keys 1", "prefix delete "]
        {
            let error = checked(arguments).unwrap_err();
            assert!(error.contains("is empty") && !error.contains("--allow"), "{error}");
            assert_eq!(checked(&format!("{arguments} --allow empty-prefix")), Err(error));
        }
    }

    #[test]
    fn ordinary_arguments_pass() {
        for arguments in [
            "get certs/*.example.com",
            "put a *",
            "apply s/ file --exclude *",
            "range sho",
            "ls /",
            "sync s/a file --raw",
            "diff a b",
            "prefix put */ --max-keys 1",
            "role put r --allow =admin --allow s/=read",
        ] {
            assert_eq!(checked(arguments), Ok(()), "{arguments}");
        }
    }
}
