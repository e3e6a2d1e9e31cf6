//! Command line parsing on top of clap: accepts values that begin with a dash, rejects likely mistakes, and
//! resolves the connection.

use super::Args;
use super::groups::with_groups;
use super::{combinations, layout, prefix};
use crate::connection::{Connection, DEFAULT_ENDPOINTS, Flags};
use crate::terminal::visible_lines;
use balsa_wire::address;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, Command, CommandFactory, Error, FromArgMatches};
use std::ffi::OsString;

/// The commands whose `value` argument may begin with a dash.
const WITH_VALUE: [&str; 3] = ["put", "lock", "elect"];

/// Commands that delete many keys. They are never suggested as the correction of a mistyped command.
const DESTRUCTIVE: [&str; 2] = ["clear", "delete-prefix"];

impl Args {
    /// Parses the arguments of this process. On a usage error, prints the error and exits.
    pub(crate) fn of_process() -> Args {
        let line: Vec<OsString> = std::env::args_os().collect();
        let parsed = Args::with_matches(&line).and_then(|(args, matches)| args.resolve(&matches));
        parsed.unwrap_or_else(|error| without_secrets(error).exit())
    }

    /// Checks the arguments, and resolves the connection if the command needs one.
    fn resolve(mut self, matches: &ArgMatches) -> Result<Args, Error> {
        let invalid = |why: String| Error::raw(ErrorKind::InvalidValue, format!("{}\n", visible_lines(&why)));
        prefix::check(matches).and_then(|()| combinations::check(matches)).map_err(invalid)?;

        if self.command.connects() {
            // clap also fills these arguments from variables and defaults, which have a lower precedence.
            let flag = |name| {
                let is_typed = matches.value_source(name) == Some(ValueSource::CommandLine);
                matches.get_one::<String>(name).filter(|_| is_typed).map(String::as_str)
            };
            let cluster = match &self.command {
                super::Command::Undo(undo) => undo.cluster.as_deref(),
                _ => None,
            };
            let flags = Flags { endpoints: flag("endpoints"), context: flag("context"), cluster };

            let connection = Connection::resolve(&flags).map_err(|error| invalid(error.to_string()))?;
            self.endpoints.clone_from(&connection.endpoints);
        }
        Ok(self)
    }

    #[cfg(test)]
    pub(crate) fn read(line: &[OsString]) -> Result<Args, Error> {
        Args::with_matches(line).map(|(args, _)| args)
    }

    fn with_matches(line: &[OsString]) -> Result<(Args, ArgMatches), Error> {
        let matches = matches(line).map_err(|error| improve_error(error, line))?;
        let mut args = Args::from_arg_matches(&matches)?;
        if !has_endpoints(&matches) {
            args.endpoints = DEFAULT_ENDPOINTS.to_owned();
        }
        Ok((args, matches))
    }
}

/// Returns whether the flag or the variable gives endpoints. An empty variable counts as unset.
fn has_endpoints(matches: &ArgMatches) -> bool {
    match matches.value_source("endpoints") {
        Some(ValueSource::CommandLine) => true,
        Some(ValueSource::EnvVariable) => matches
            .get_one::<String>("endpoints")
            .is_some_and(|text| address::endpoints(text).next().is_some()),
        _ => false,
    }
}

/// Masks secrets in a clap error. Such an error quotes the offending argument, which may be a token or a
/// cluster key.
fn without_secrets(error: Error) -> Error {
    let text = error.to_string();
    let shown = balsa_wire::secrets::masked(&text);
    if shown == text { error } else { Error::raw(error.kind(), shown.trim_start_matches("error: ")) }
}

/// Lays out a help text, removes destructive commands from an error's suggestions, and corrects its usage
/// line.
fn improve_error(mut error: Error, line: &[OsString]) -> Error {
    // Parsing again spares all other runs the work of the layout.
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand) {
        let width = layout::width();
        let fitted = layout::fit(with_groups(Args::command(), width), width);
        return fitted.try_get_matches_from(line).err().unwrap_or(error);
    }

    if let Some(ContextValue::Strings(names)) = error.get(ContextKind::SuggestedSubcommand) {
        let harmless = names.iter().filter(|name| !DESTRUCTIVE.contains(&name.as_str())).cloned().collect();
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(harmless));
    }
    if error.kind() != ErrorKind::MissingRequiredArgument {
        return error;
    }

    // clap's usage line would list options that are set by the environment as if they were required.
    let without = Args::command()
        .mut_args(|argument| if argument.is_global_set() { argument.env(None::<&str>) } else { argument });
    let again = without.try_get_matches_from(line).err().filter(|again| again.kind() == error.kind());
    if let Some(usage) = again.and_then(|again| again.get(ContextKind::Usage).cloned()) {
        error.insert(ContextKind::Usage, usage);
    }
    error
}

/// Parses the command line. An argument that begins with a dash is tried as an option first, and as a value
/// only if that fails.
fn matches(line: &[OsString]) -> Result<ArgMatches, Error> {
    let mut error = match Args::command().try_get_matches_from(line) {
        Ok(matches) => return Ok(matches),
        Err(error) => error,
    };
    if error.kind() == ErrorKind::MissingRequiredArgument && lacks(&error, "<VALUE>") {
        let tip = "`-` takes the value from standard input, as in `balsa put KEY - < FILE`".to_owned();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    let may_be_value = match error.kind() {
        // An unknown argument such as `-5` may be a value, but one that resembles an option, such as
        // `--if-absnt`, is a typo.
        ErrorKind::UnknownArgument => error.get(ContextKind::SuggestedArg).is_none(),
        // clap reads the values `-old` and `-headless` as `-o ld` and `-h`, and rejects `--value -5`.
        ErrorKind::InvalidValue | ErrorKind::DisplayHelp => true,
        _ => false,
    };
    if !may_be_value {
        return Err(error);
    }
    let Ok(matches) = with_dashes().try_get_matches_from(line) else { return Err(error) };

    // In `--value --ttl=5s`, the value is missing: the option `--ttl=5s` must not be parsed as the value.
    let lacks_value =
        matches!(error.get(ContextKind::InvalidValue), Some(ContextValue::String(value)) if value.is_empty());
    if lacks_value
        && let Some((_, arguments)) = matches.subcommand()
        && arguments.get_one::<String>("value").is_some_and(|value| value.starts_with("--"))
    {
        return Err(error);
    }
    Ok(matches)
}

/// Returns whether a clap error reports that the required command line argument `argument` is missing.
fn lacks(error: &Error, argument: &str) -> bool {
    matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::Strings(missing)) if missing.iter().any(|name| name == argument))
}

/// Returns the command definition, modified so that `value` arguments may begin with a dash.
fn with_dashes() -> Command {
    WITH_VALUE.into_iter().fold(Args::command(), |whole, command| {
        let allow = |value: clap::Arg| value.allow_hyphen_values(true);
        whole.mut_subcommand(command, |command| command.mut_arg("value", allow))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Command, Format};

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
