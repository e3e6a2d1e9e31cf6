//! The `balsa` command line tool. It parses arguments, calls the [`Client`](balsa_client::Client), and prints the
//! result as text or JSON. The exit code says whether a write was applied.
//!
//! The modules are listed from the bottom up, and each uses only those above it:
//!
//! | module | job |
//! | --- | --- |
//! | `error` | the error type and the exit codes |
//! | `terminal` | the escaping and formatting of text for terminals |
//! | `connection` | the choice of the cluster and the credentials |
//! | `args` | the clap definition |
//! | `output` | printing |
//! | `process` | signals and child processes |
//! | `requests` | the reads and writes that several commands share |
//! | `files` | the conversion between local files and keys |
//! | `commands` | one module for each family of commands |

mod error;
mod terminal;

mod connection;

mod args;

mod output;

mod process;
mod requests;

mod files;

mod commands;

#[cfg(test)]
mod reference;

use args::{Args, Command};
use balsa_client::WriteError;
use error::{CliError, EXIT_NOT_APPLIED};
use output::{Output, hints};
use std::io::Write as _;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;
use tokio::runtime::Builder;

/// How long an interactive command waits for a response before it prints a notice.
const SLOW_NOTICE_DELAY: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    balsa_sys::ignore_name_service_modules();
    let args = Args::of_process();

    // Threads inherit the priority, so lower it before the runtime starts any.
    if args.is_heavy() {
        balsa_sys::lower_thread_priority();
    }

    let mut runtime =
        if args.needs_one_thread() { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    match runtime.enable_all().build() {
        Ok(runtime) => runtime.block_on(run(args)),
        Err(error) => {
            // A closed standard error is harmless, because the exit code reports the failure too.
            let _ = writeln!(std::io::stderr(), "balsa: cannot start: {error}");
            ExitCode::from(EXIT_NOT_APPLIED)
        }
    }
}

/// Runs the command, prints its result and returns the exit code.
async fn run(args: Args) -> ExitCode {
    let mut output = Output::new(args.output);
    if matches!(&args.command, Command::Backup(args) if commands::is_mixed_with_stderr(args)) {
        output.suppress_notes();
    }

    // With JSON output, the response is the command's result, so it is always needed.
    let needs_no_response = args.command.needs_no_response() && args.output == args::Format::Text;
    let is_interactive = args.command.is_interactive();
    let is_status = matches!(args.command, Command::Status(_));
    let past_read = args.command.past_read();
    let endpoints = args.endpoints.clone();
    let result = with_slow_notice(&output, is_interactive, &endpoints, commands::run(args, &output)).await;
    connection::login::finish_renewal().await;

    if let Some(failure) = output.failure() {
        output.error(&format!("the output is incomplete: {}", failure.error), None);
        if failure.was_result {
            return ExitCode::from(EXIT_NOT_APPLIED);
        }
    }

    ExitCode::from(match result {
        Ok(code) => code,
        Err(error @ CliError::Write(WriteError::Applied(_))) if needs_no_response => {
            output.note(&error.to_string());
            0
        }
        Err(error @ CliError::OutputClosed) => error.exit_code(),
        Err(error) => {
            report_error(&output, &error, &endpoints, is_status).await;
            if let Some((name, moment)) = past_read
                && error.problem().is_some_and(|problem| problem.oldest_revision.is_some())
            {
                commands::suggest_backup(&output, &endpoints, &name, moment).await;
            }
            error.exit_code()
        }
    })
}

/// Prints the error of a command, followed by advice on what to do next.
async fn report_error(output: &Output, error: &CliError, endpoints: &str, is_status: bool) {
    output.error(&error.to_string(), error.problem().as_deref());

    let is_text = output.format() == args::Format::Text;
    if let CliError::NoKey { key, at } = error
        && key.ends_with('/')
        && is_text
    {
        hints::how_to_list(output, key, *at);
    }
    if !is_status
        && is_text
        && error.got_no_response()
        && let Some(outage) = commands::outage(endpoints).await
    {
        output.note(&output.escaped(&outage));
    }

    let lacks_credentials =
        error.problem().is_some_and(|problem| problem.code_text() == "credentials_required");
    if lacks_credentials {
        output.note(
            "to authenticate, set BALSA_TOKEN to a token, or BALSA_TOKEN_FILE to a file that contains one; with an identity \
             provider, run `balsa login`",
        );
    } else if error.suggests_outage() && output.stderr_is_terminal() {
        output.note(if is_status {
            "check the cluster's address in --endpoints or BALSA_ENDPOINTS"
        } else {
            "run `balsa status` to check the cluster's health"
        });
    }
}

/// Runs `work`. If an interactive command is slow, tells the user on the terminal which endpoints it is
/// waiting for.
async fn with_slow_notice<T>(
    output: &Output,
    is_interactive: bool,
    endpoints: &str,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    if is_interactive && output.stderr_is_terminal() && output.format() == args::Format::Text {
        tokio::select! {
            done = &mut work => return done,
            () = tokio::time::sleep(SLOW_NOTICE_DELAY) => {
                output.note(&format!("waiting for a response from {endpoints} ..."));
            }
        }
    }
    work.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, Parser};

    #[test]
    fn the_arguments_are_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn alternative_spellings_are_understood() {
        for arguments in ["range a/", "range --prefix a/", "lease keepalive 1", "lease keep 1", "member list"]
        {
            let parsed = Args::try_parse_from(["balsa"].into_iter().chain(arguments.split(' ')));
            assert!(parsed.is_ok(), "{arguments}: {parsed:?}");
        }
        assert!(Args::try_parse_from(["balsa", "range", "a/", "--prefix", "a/"]).is_err());
    }

    #[test]
    fn only_backup_and_check_run_at_low_priority() {
        for (arguments, is_heavy) in [
            (["balsa", "backup", "file"], true),
            (["balsa", "check", "file"], true),
            (["balsa", "get", "key"], false),
            (["balsa", "watch", "key"], false),
        ] {
            assert_eq!(Args::parse_from(arguments).is_heavy(), is_heavy, "{arguments:?}");
        }
    }
}
