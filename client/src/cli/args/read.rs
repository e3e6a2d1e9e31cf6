//! Reads the arguments of this process as people write them: values that begin with a dash, variables that are empty.

use super::{Args, ENDPOINTS};
use balsa_wire::address;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, Command, CommandFactory, Error, FromArgMatches};
use std::ffi::OsString;

/// Commands with an argument `value`, which may begin with a dash.
const WITH_VALUE: [&str; 3] = ["put", "lock", "elect"];

/// Commands that delete much: they are never offered in place of one that does not exist.
const DESTRUCTIVE: [&str; 2] = ["clear", "delete-prefix"];

impl Args {
    /// The arguments of this process. If they make no sense, this says why, and ends the process.
    pub fn of_process() -> Args {
        Args::read(&std::env::args_os().collect::<Vec<_>>())
            .unwrap_or_else(|error| without_secrets(error).exit())
    }

    pub(in crate::cli) fn read(line: &[OsString]) -> Result<Args, Error> {
        let matches = matches(line).map_err(|error| tidied(error, line))?;
        let mut args = Args::from_arg_matches(&matches)?;
        let from_variable = matches.value_source("endpoints") == Some(ValueSource::EnvVariable);
        if from_variable && address::endpoints(&args.endpoints).next().is_none() {
            args.endpoints = ENDPOINTS.to_owned(); // as if the variable were not set
        }
        Ok(args)
    }
}

/// An error quotes the argument that it is about, which may be a token or a key.
fn without_secrets(error: Error) -> Error {
    let text = error.to_string();
    let shown = balsa_wire::secrets::masked(&text);
    if shown == text { error } else { Error::raw(error.kind(), shown.trim_start_matches("error: ")) }
}

/// The same error as a person should see it.
fn tidied(mut error: Error, line: &[OsString]) -> Error {
    if let Some(ContextValue::Strings(names)) = error.get(ContextKind::SuggestedSubcommand) {
        let harmless = names.iter().filter(|name| !DESTRUCTIVE.contains(&name.as_str())).cloned().collect();
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(harmless));
    }
    if error.kind() != ErrorKind::MissingRequiredArgument {
        return error;
    }
    // The usage would name options that the environment has set, as if they were required.
    let without = Args::command().mut_arg("endpoints", |endpoints| endpoints.env(None::<&str>));
    let again = without.try_get_matches_from(line).err().filter(|again| again.kind() == error.kind());
    if let Some(usage) = again.and_then(|again| again.get(ContextKind::Usage).cloned()) {
        error.insert(ContextKind::Usage, usage);
    }
    error
}

/// What looks like an option is one. Only if there is no such option, it may be a value.
fn matches(line: &[OsString]) -> Result<ArgMatches, Error> {
    Args::command().try_get_matches_from(line).or_else(|mut error| {
        if error.kind() == ErrorKind::MissingRequiredArgument && lacks(&error, "<VALUE>") {
            let tip = "`-` takes the value from standard input, as in `balsa put KEY - < FILE`".to_owned();
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        let lacks_value =
            matches!(error.get(ContextKind::InvalidValue), Some(ContextValue::String(value)) if value.is_empty());
        let may_be_value = match error.kind() {
            // `-5`, but not `--if-absnt`
            ErrorKind::UnknownArgument => error.get(ContextKind::SuggestedArg).is_none(),
            // `-old` and `-headless`, which were taken for `-o ld` and `-h`; `--value -5`
            ErrorKind::InvalidValue | ErrorKind::DisplayHelp => true,
            _ => false,
        };
        let read = may_be_value.then(|| with_dashes().try_get_matches_from(line).ok()).flatten();
        // In `--value --ttl=5s` the value is missing.
        let value = |read: &ArgMatches| read.subcommand()?.1.get_one::<String>("value").cloned();
        let is_option = |read: &ArgMatches| value(read).is_some_and(|value| value.starts_with("--"));
        read.filter(|read| !(lacks_value && is_option(read))).ok_or(error)
    })
}

/// Whether this argument is missing.
fn lacks(error: &Error, argument: &str) -> bool {
    matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::Strings(missing)) if missing.iter().any(|name| name == argument))
}

/// The same arguments, with values that may begin with a dash.
fn with_dashes() -> Command {
    WITH_VALUE.into_iter().fold(Args::command(), |whole, command| {
        let allow = |value: clap::Arg| value.allow_hyphen_values(true);
        whole.mut_subcommand(command, |command| command.mut_arg("value", allow))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::{Command, Format};

    fn read(line: &[&str]) -> Result<Args, Error> {
        let line: Vec<OsString> = ["balsa"].iter().chain(line).map(Into::into).collect();
        Args::read(&line)
    }

    #[test]
    fn values_may_begin_with_a_dash() {
        for value in [
            "-5",
            "-0.5e3",
            "-Xmx512m -server",
            "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----",
            "--server.port=80",
            "---\nserver:\n",
            "-headless",
            "-old",
            "-o ro,noatime",
            "- a list",
        ] {
            for line in [
                &["put", "k", "--", value][..],
                &["put", "k", value],
                &["put", "k", value, "--ttl", "5s", "-o", "json"],
                &["-ojson", "put", "--if-absent", "k", value],
            ] {
                let read = read(line).unwrap_or_else(|error| panic!("{line:?}: {error}"));
                assert!(
                    matches!(&read.command, Command::Put(put) if put.value.as_deref() == Some(value)),
                    "{line:?}: {read:?}"
                );
            }
            let elect = read(&["elect", "leader", "--value", value, "--", "true"]);
            match elect.map(|read| read.command) {
                Ok(Command::Elect(elect)) => assert_eq!(elect.value, value),
                other => assert!(value.starts_with("--"), "{value}: {other:?}"),
            }
        }
    }

    #[test]
    fn options_stay_options() {
        let put = read(&["put", "k", "-ojson", "v"]).unwrap();
        assert!(
            put.output == Format::Json
                && matches!(put.command, Command::Put(put) if put.value.as_deref() == Some("v"))
        );
        for (line, kind) in [
            (&["put", "k", "-h"][..], ErrorKind::DisplayHelp),
            (&["put", "k", "--help"], ErrorKind::DisplayHelp),
            (&["put", "k", "--if-absnt"], ErrorKind::UnknownArgument),
            (&["put", "k", "--if-absnt", "v"], ErrorKind::UnknownArgument),
            (&["put", "k", "v", "-x"], ErrorKind::UnknownArgument),
            (&["put", "k", "v", "w"], ErrorKind::UnknownArgument),
            (&["put", "k", "--ttl", "x", "v"], ErrorKind::ValueValidation),
            (&["put", "k", "-o", "xml"], ErrorKind::InvalidValue),
            (&["put", "k", "--if-absent"], ErrorKind::MissingRequiredArgument),
            (&["elect", "l", "--value", "--ttl=5s"], ErrorKind::InvalidValue),
            (&["get", "-x"], ErrorKind::UnknownArgument),
        ] {
            assert_eq!(read(line).unwrap_err().kind(), kind, "{line:?}");
        }
    }
}
