//! The `balsa` command line tool. It parses arguments, calls the [`Client`], and prints the result as text or
//! JSON. The exit code says whether a write was applied.
//!
//! Each family of commands has its own module. The shared modules are `args` (the clap definition),
//! `connection` (which cluster), `prefix` (likely mistakes), `child` (supervision), `input` (files and
//! standard input), `value` (JSON detection), `output` (printing, with `terminal` and `table`) and `error`
//! (exit codes).

mod access;
mod args;
mod child;
mod connection;
mod context;
mod error;
mod hints;
mod input;
mod output;
mod permitted;
mod reload;
mod service;
mod signals;
mod table;
mod terminal;
mod value;
mod zombies;

mod apply;
mod batch;
mod complete;
mod diff;
mod difference;
mod edit;
mod exclude;
mod exec;
mod export;
mod fields;
mod formats;
mod history;
mod kept_history;
mod keys;
mod kv;
mod leases;
mod lock;
mod locks;
mod plan;
mod range;
mod register;
mod revisions;
mod source;
mod sync;
mod tree;
mod txn;
mod undo;
mod undo_space;
mod usage;
mod wait;
mod watch;

mod backup;
mod cluster;
mod contexts;
mod identity;
mod prefix_rules;
mod principals;
mod quota_plan;
mod restore;
mod status;

mod bench;
mod check;
mod failover_test;
mod load;
mod manual;
#[cfg(test)]
mod reference;

pub use args::Args;
pub use error::{EXIT_NOT_APPLIED, EXIT_UNKNOWN, EXIT_USAGE};

use crate::{Builder, Client, ExactlyOnce, WriteError};
use args::{Command, ContextCommand, MembersCommand};
use balsa_wire::address;
use error::CliError;
use output::Output;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

/// The minimum timeout of `balsa backup`. A node sends the first byte only after it has written a snapshot.
const BACKUP_TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// How long an interactive command waits for a response before it prints a notice.
const SLOW_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Runs the command, prints its result and returns the exit code.
pub async fn run(args: Args) -> ExitCode {
    let mut output = Output::new(args.output);
    if matches!(&args.command, Command::Backup(args) if backup::is_mixed_with_stderr(args)) {
        output.suppress_notes();
    }
    for warning in args::WARNINGS.get().into_iter().flatten() {
        output.note(&format!("warning: {}", output.escaped(warning)));
    }
    // As JSON, the response is the result.
    let needs_no_response = args.command.needs_no_response() && args.output == args::Format::Text;
    let (is_interactive, endpoints) = (args.command.is_interactive(), args.endpoints.clone());
    let is_status = matches!(args.command, Command::Status(_));
    let done = with_slow_notice(&output, is_interactive, &endpoints, run_command(args, &output)).await;
    if let Some(failure) = output.failure() {
        output.error(&format!("the output is incomplete: {}", failure.error), None);
        if failure.was_result {
            return ExitCode::from(EXIT_NOT_APPLIED);
        }
    }
    ExitCode::from(match done {
        Ok(code) => code,
        Err(error @ CliError::Write(WriteError::Applied(_))) if needs_no_response => {
            output.note(&error.to_string());
            0
        }
        Err(error) => {
            if !matches!(error, CliError::OutputClosed) {
                output.error(&error.to_string(), error.problem().as_deref());
                if let CliError::NoKey { key, at } = &error
                    && key.ends_with('/')
                    && output.format() == args::Format::Text
                {
                    hints::how_to_list(&output, key, *at);
                }
                if !is_status
                    && output.format() == args::Format::Text
                    && error.got_no_response()
                    && let Some(outage) = status::outage(&endpoints).await
                {
                    output.note(&output.escaped(&outage));
                }
                let code = error.problem().map(|problem| problem.code_text().to_owned());
                if code.as_deref() == Some("credentials_required") {
                    output.note("to authenticate, set BALSA_TOKEN to a token, or BALSA_TOKEN_FILE to a file that contains one");
                } else if error.suggests_outage() && output.stderr_is_terminal() {
                    output.note(if is_status {
                        "check the cluster's address in --endpoints or BALSA_ENDPOINTS"
                    } else {
                        "run `balsa status` to check the cluster's health"
                    });
                }
            }
            error.exit_code()
        }
    })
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

async fn run_command(args: Args, output: &Output) -> Result<u8, CliError> {
    let Args { endpoints: given, timeout, command, output: _ } = args;
    let endpoints: Vec<&str> = address::endpoints(&given).collect();
    let timeout = match command {
        Command::Backup(_) => timeout.max(BACKUP_TIMEOUT_MIN),
        _ => timeout,
    };
    let builder = || {
        Client::builder()
            .endpoints(endpoints.iter().copied())
            .timeout(timeout)
            .exactly_once(ExactlyOnce::IdempotencyKey)
    };
    // A program that has parsed the arguments itself has resolved no connection.
    let expected_cluster = match &command {
        Command::Undo(args) if connection::Connection::current().is_none() => args.cluster.clone(),
        _ => None,
    };
    let built = LazyLock::new(|| {
        if let Some(warning) = balsa_wire::environment::warning(std::env::vars_os()) {
            output.note(&warning);
        }
        if crate::credentials::is_token_file_ignored() {
            output.note("warning: BALSA_TOKEN is set, so BALSA_TOKEN_FILE is ignored; unset BALSA_TOKEN to use the file");
        }
        expected_cluster.iter().fold(builder(), Builder::expect_cluster).build()
    });
    let client = || built.as_ref().cloned().map_err(|error| CliError::Usage(error.to_string()));
    if let Command::Backup(args) = &command {
        backup::check(args)?;
    }
    if command.needs_one_cluster() {
        identity::check_one_cluster(&client()?).await?;
    }
    // Every request is checked anyway. These commands also promise the exit code 2, or would keep retrying.
    if (command.is_destructive() || matches!(command, Command::Diff(_) | Command::Sync(_) | Command::Load(_)))
        && let Some(mismatch) = identity::mismatch(&client()?).await
    {
        return Err(CliError::Usage(mismatch));
    }
    if command.is_destructive() {
        identity::announce(&client()?, output).await;
    }
    match command {
        // Some subcommands, such as `balsa lock`, determine their own exit code.
        Command::Lock(args) => return lock::lock(&client()?, output, args).await,
        Command::Elect(args) => return lock::elect(&client()?, output, args).await,
        Command::Exec(args) => return zombies::reap_during(exec::run(&client()?, output, &args)).await,
        Command::Register(args) => {
            return zombies::reap_during(register::run(&client()?, output, &args)).await;
        }
        Command::Diff(args) => return diff::run(&client()?, output, args).await,
        Command::Sync(args) => return sync::run(&client()?, output, args).await,
        Command::Restore { arguments } => return restore::run(&arguments),

        Command::Get(args) => kv::get(&client()?, output, args).await?,
        Command::Put(args) => kv::put(&client()?, output, args).await?,
        Command::Increment { key, by, ttl } => kv::increment(&client()?, output, &key, by, ttl).await?,
        Command::Delete(args) => kv::delete(&client()?, output, args).await?,
        Command::Range(args) => range::range(&client()?, output, args).await?,
        Command::Ls(args) => tree::ls(&client()?, output, args).await?,
        Command::Edit { key } => edit::edit(&client()?, output, key).await?,
        Command::History(args) => history::history(&client()?, output, args).await?,
        Command::Undo(args) => undo::run(&client()?, output, args).await?,
        Command::Export(args) if args.from.is_some() => export::export_backup(output, args).await?,
        Command::Export(args) => export::export(&client()?, output, args).await?,
        Command::Import(args) => apply::import(&client()?, output, args).await?,
        Command::Apply(args) => apply::apply(&client()?, output, args).await?,
        Command::Du { prefix } => usage::du(&client()?, output, &prefix.unwrap_or_default()).await?,
        Command::Top { limit } => usage::top(&client()?, output, limit).await?,
        Command::Wait(args) => wait::wait(&client()?, output, args, timeout).await?,
        Command::Locks { prefix } => locks::locks(&client()?, output, &prefix.unwrap_or_default()).await?,
        Command::Unlock { name } => locks::unlock(&client()?, output, &name).await?,
        Command::Complete { words } => complete::names(&client()?, output, &words).await,
        Command::DeletePrefix { prefix, dry_run } => {
            range::delete_prefix(&client()?, output, prefix, dry_run).await?;
        }
        Command::Clear { yes: true } => range::clear(&client()?, output).await?,
        Command::Clear { yes: false } => {
            let why = "this deletes every key in the cluster; add --yes to confirm";
            return Err(CliError::Usage(why.to_owned()));
        }
        Command::Txn { file } => txn::run(&client()?, output, &file).await?,
        Command::Watch(args) => watch::run(&client()?, output, args).await?,
        Command::Compact { revision, prefix } => {
            prefix_rules::compact(&client()?, output, revision, prefix.as_deref()).await?
        }
        Command::Prefix { command } => prefix_rules::run(&client()?, output, command).await?,
        Command::FeatureLevel { level } => {
            let reached = client()?.raise_feature_level(level).await.inspect_err(|error| {
                if error
                    .cause()
                    .problem()
                    .is_some_and(|problem| problem.detail.contains("this node supports"))
                {
                    output.note("every member must support the level; `balsa status` shows their versions");
                }
            })?;
            output.print_response(&reached, || format!("the feature level is {}", reached.level));
        }
        Command::Lease { command } => leases::run(&client()?, output, command).await?,

        Command::Context { command } => {
            contexts::run(output, command.unwrap_or(ContextCommand::List), &given, timeout).await?
        }
        Command::Whoami => access::whoami(&client()?, output).await?,
        Command::Principals => principals::list(&client()?, output).await?,
        Command::Role { command } => access::role(&client()?, output, command).await?,
        Command::Token { command } => access::token(&client()?, output, command).await?,
        Command::Status(args) => match identity::mismatch(&client()?).await {
            Some(mismatch) if args.check => return Err(CliError::Failed(mismatch)),
            // Show the other cluster, so that the user can decide whether to accept it.
            Some(mismatch) => {
                output.note(&format!("warning: {mismatch}"));
                let other = builder().for_other_cluster().build();
                status::status(&other.map_err(|error| CliError::Usage(error.to_string()))?, output, args)
                    .await?;
            }
            None => status::status(&client()?, output, args).await?,
        },
        Command::Members { command } => {
            cluster::members(&client()?, output, command.unwrap_or(MembersCommand::List)).await?;
        }
        Command::Transfer { to, slot } => cluster::transfer(&client()?, output, to, slot).await?,
        Command::Backup(args) if args.takes_backup() => backup::take(&client()?, output, &args).await?,
        Command::Backup(args) => backup::inspect(output, args).await?,

        Command::Load(args) => load::run(&endpoints, &client()?, args, output).await?,
        Command::FailoverTest(args) if args.processes => {
            failover_test::run_on_processes(args, output).await?
        }
        Command::FailoverTest(args) => failover_test::run(&endpoints, &client()?, args, output).await?,
        Command::Bench(args) => {
            identity::verify_all(&client()?).await?;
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
