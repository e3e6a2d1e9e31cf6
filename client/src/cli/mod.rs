//! The command line tool: arguments in, one call of the client, text or JSON out, an exit code that says what is true.
//!
//! It adds nothing to the client: whatever it does, a program can do, too. Each family of commands has a file. `args`
//! defines the arguments, `input` reads files, `value` tells JSON from text, `output` prints (`terminal` and `table` for people),
//! `error` has the exit codes.

mod access;
mod args;
mod error;
mod input;
mod output;
mod table;
mod terminal;
mod value;

mod complete;
mod edit;
mod files;
mod kv;
mod leases;
mod lock;
mod locks;
mod many;
mod past;
mod range;
mod tree;
mod txn;
mod wait;
mod watch;

mod backup;
mod cluster;
mod one_cluster;
mod restore;
mod status;

mod bench;
mod check;
mod failover_test;
mod load;
mod manual;

pub use args::Args;
pub use error::{EXIT_NOT_APPLIED, EXIT_UNKNOWN, EXIT_USAGE};

use crate::{Client, ExactlyOnce};
use args::{Command, MembersCommand};
use balsa_wire::address;
use error::CliError;
use output::Output;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

/// The shortest deadline of a backup: it begins only once a node has written out its state.
const BACKUP_TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// After this time without an answer, a person wants to know what happens.
const WONDER: Duration = Duration::from_secs(1);

/// Runs the command, prints its answer and returns the exit code.
pub async fn run(args: Args) -> ExitCode {
    let output = Output::new(args.output);
    let (is_question, endpoints) = (args.command.is_question(), args.endpoints.clone());
    let is_status = matches!(args.command, Command::Status(_));
    let done = patiently(&output, is_question, &endpoints, run_command(args, &output)).await;
    if let Some(unwritten) = output.unwritten() {
        output.error(&format!("the output is incomplete: {}", unwritten.error), None);
        if unwritten.was_answer {
            return ExitCode::from(EXIT_NOT_APPLIED);
        }
    }
    ExitCode::from(match done {
        Ok(code) => code,
        Err(error) => {
            if !matches!(error, CliError::OutputClosed) {
                output.error(&error.to_string(), error.problem().as_deref());
                if !is_status
                    && output.format() == args::Format::Text
                    && error.is_unanswered_attempt()
                    && let Some(outage) = status::outage(&endpoints).await
                {
                    output.note(&output.shown(&outage));
                }
                let code = error.problem().map(|problem| problem.code_text().to_owned());
                if code.as_deref() == Some("credentials_required") {
                    output.note("here, BALSA_TOKEN has the token, or BALSA_TOKEN_FILE names a file with it");
                } else if error.is_of_cluster() && output.progress_is_seen() {
                    output.note(match is_status {
                        false => "`balsa status` says how the cluster is",
                        true => "--endpoints, or BALSA_ENDPOINTS, says where it is",
                    });
                }
            }
            error.exit_code()
        }
    })
}

/// Says what it waits for, if a person would begin to wonder.
async fn patiently<T>(
    output: &Output,
    is_question: bool,
    endpoints: &str,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    if is_question && output.progress_is_seen() && output.format() == args::Format::Text {
        tokio::select! {
            done = &mut work => return done,
            () = tokio::time::sleep(WONDER) => {
                output.note(&format!("waiting for an answer from {endpoints} ..."));
            }
        }
    }
    work.await
}

async fn run_command(args: Args, output: &Output) -> Result<u8, CliError> {
    let Args { endpoints, timeout, command, output: _ } = args;
    let endpoints: Vec<&str> = address::endpoints(&endpoints).collect();
    let timeout = match command {
        Command::Backup(_) => timeout.max(BACKUP_TIMEOUT_MIN),
        _ => timeout,
    };
    let built = LazyLock::new(|| {
        if let Some(warning) = balsa_wire::environment::warning(std::env::vars_os()) {
            output.note(&warning);
        }
        let building = Client::builder().endpoints(endpoints.iter().copied()).timeout(timeout);
        building.exactly_once(ExactlyOnce::IdempotencyKey).build()
    });
    let client = || built.as_ref().cloned().map_err(|error| CliError::Usage(error.to_string()));
    if command.needs_one_cluster() {
        one_cluster::check(&client()?).await?;
    }
    match command {
        // The exit code is that of another program.
        Command::Lock(args) => return lock::lock(&client()?, output, args).await,
        Command::Elect(args) => return lock::elect(&client()?, output, args).await,
        Command::Diff(args) => return past::diff(&client()?, output, args).await,
        Command::Restore { arguments } => return restore::run(&arguments),

        Command::Get(args) => kv::get(&client()?, output, args).await?,
        Command::Put(args) => kv::put(&client()?, output, args).await?,
        Command::Delete(args) => kv::delete(&client()?, output, args).await?,
        Command::Range(args) => range::range(&client()?, output, args).await?,
        Command::Ls(args) => tree::ls(&client()?, output, args).await?,
        Command::Edit { key } => edit::edit(&client()?, output, key).await?,
        Command::History(args) => past::history(&client()?, output, args).await?,
        Command::Undo(args) => past::undo(&client()?, output, args).await?,
        Command::Export(args) => files::export(&client()?, output, args).await?,
        Command::Import(args) => files::import(&client()?, output, args).await?,
        Command::Wait(args) => wait::wait(&client()?, output, args, timeout).await?,
        Command::Locks { prefix } => locks::locks(&client()?, output, &prefix.unwrap_or_default()).await?,
        Command::Unlock { name } => locks::unlock(&client()?, output, &name).await?,
        Command::Complete { words } => complete::names(&client()?, output, &words).await,
        Command::DeletePrefix { prefix, dry_run } => {
            range::delete_prefix(&client()?, output, prefix, dry_run).await?;
        }
        Command::Clear { yes: true } => output.cleared(&client()?.clear().await?),
        Command::Clear { yes: false } => {
            let why = "this deletes every key in the cluster; add --yes to confirm";
            return Err(CliError::Usage(why.to_owned()));
        }
        Command::Txn { file } => txn::run(&client()?, output, &file).await?,
        Command::Watch(args) => watch::run(&client()?, output, args).await?,
        Command::Compact { revision } => output.compacted(&client()?.compact(revision).await?),
        Command::Lease { command } => leases::run(&client()?, output, command).await?,

        Command::Whoami => access::whoami(&client()?, output).await?,
        Command::Role { command } => access::role(&client()?, output, command).await?,
        Command::Token { command } => access::token(&client()?, output, command).await?,
        Command::Status(args) => status::status(&client()?, output, args).await?,
        Command::Members { command } => {
            cluster::members(&client()?, output, command.unwrap_or(MembersCommand::List)).await?;
        }
        Command::Transfer { to, slot } => cluster::transfer(&client()?, output, to, slot).await?,
        Command::Backup(args) if args.verify => backup::verify(&args.file, output)?,
        Command::Backup(args) => backup::run(&client()?, output, &args.file).await?,

        Command::Load(args) => load::run(&endpoints, &client()?, args, output).await?,
        Command::FailoverTest(args) => {
            if !args.processes {
                client()?; // says what is wrong with the endpoints
            }
            failover_test::run(&endpoints, args, output).await?;
        }
        Command::Bench(args) => {
            client()?; // likewise
            bench::run(&endpoints, args, output).await?;
        }
        Command::BenchBaseline => {
            let served = crate::bench::baseline::serve().await;
            served.map_err(|error| CliError::Failed(format!("the baseline server failed: {error}")))?;
        }
        Command::Check { file, html, svg } => check::run(&file, html.as_deref(), svg.as_deref(), output)?,

        Command::Completion { shell } => manual::completion(shell, output)?,
        Command::Man { all: Some(folder), .. } => manual::pages(&folder)?,
        Command::Man { command, all: None } => manual::page(command.as_deref(), output)?,
    }
    Ok(0)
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
    fn former_spellings_are_understood() {
        for arguments in ["range a/", "range --prefix a/", "lease keepalive 1", "lease keep 1", "member list"]
        {
            let parsed = Args::try_parse_from(["balsa"].into_iter().chain(arguments.split(' ')));
            assert!(parsed.is_ok(), "{arguments}: {parsed:?}");
        }
        assert!(Args::try_parse_from(["balsa", "range", "a/", "--prefix", "a/"]).is_err());
    }

    #[test]
    fn backups_and_checks_are_heavy_and_questions_are_not() {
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
