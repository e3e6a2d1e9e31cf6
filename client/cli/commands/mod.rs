//! The commands, one module for each family, and [`run`], which dispatches to them.

// Keys.
mod edit;
mod kv;
mod ls;
mod put;
mod range;
mod txn;
mod wait;
mod watch;

// Configuration files.
mod apply;
mod diff;
mod export;
mod sync;

// Running services.
mod exec;
mod register;
mod rollout;

// History.
mod history;
mod undo;

// Locks and leases.
mod leases;
mod lock_admin;
mod lock_holder;

// Connection and access.
mod access;
mod context;
mod login;
mod principals;

// Operating a cluster.
mod backup;
mod members;
mod prefix_rules;
mod restore;
mod status;
mod usage;

// Testing a cluster.
mod bench;
mod check;
mod failover_test;
mod load;

// Help.
mod complete;
mod manual;

pub(super) use backup::is_mixed_with_stderr;
pub(super) use export::suggest_backup;
pub(super) use status::outage;

use super::args::{Args, Command, ContextCommand, MembersCommand};
use super::connection;
use super::error::CliError;
use super::output::Output;
use super::process::zombies;
use super::requests::identity;
use balsa_client::{Builder, Client, ExactlyOnce};
use balsa_wire::address;
use std::sync::LazyLock;
use std::time::Duration;

/// The minimum timeout of `balsa backup`. A node sends the first byte only after it has written a snapshot.
const BACKUP_TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// Checks that the endpoints belong to the right cluster, runs the command, and returns its exit code.
pub(super) async fn run(args: Args, output: &Output) -> Result<u8, CliError> {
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
            .keep_plain_text(false)
    };

    // A program that has parsed the arguments itself has resolved no connection.
    let expected_cluster = match &command {
        Command::Undo(args) if connection::Connection::current().is_none() => args.cluster.clone(),
        _ => None,
    };

    let is_status = matches!(command, Command::Status(_));

    // The client is built on first use, so that a command without a cluster works whatever the endpoints and
    // credentials are.
    let built = LazyLock::new(|| {
        let built = expected_cluster.iter().fold(builder(), Builder::expect_cluster).build();
        if is_status { built.map(Client::for_any_cluster) } else { built }
    });
    let client = || built.as_ref().cloned().map_err(|error| CliError::Usage(error.to_string()));

    if let Command::Backup(args) = &command {
        backup::check(args)?;
    }
    if command.sends_token() {
        connection::login::keep_fresh(timeout).await;
    }
    check_cluster(&command, client, output).await?;

    match command {
        // Some subcommands, such as `balsa lock`, determine their own exit code.
        Command::Lock(args) => return lock_holder::lock(&client()?, output, args).await,
        Command::Elect(args) => return lock_holder::elect(&client()?, output, args).await,
        Command::Exec(args) => return zombies::reap_during(exec::run(&client()?, output, &args)).await,
        Command::Register(args) => {
            return zombies::reap_during(register::run(&client()?, output, &args)).await;
        }
        Command::Diff(args) => return diff::run(&client()?, output, args).await,
        Command::Sync(args) => return sync::run(&client()?, output, args).await,
        Command::Restore { arguments } => return restore::run(&arguments),

        Command::Get(args) => kv::get(&client()?, output, args).await?,
        Command::Put(args) => put::run(&client()?, output, args).await?,
        Command::Increment { key, by, ttl } => kv::increment(&client()?, output, &key, by, ttl).await?,
        Command::Delete(args) => kv::delete(&client()?, output, args).await?,
        Command::Range(args) => range::range(&client()?, output, args).await?,
        Command::Ls(args) => ls::ls(&client()?, output, args).await?,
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
        Command::Rollout(args) => rollout::run(&client()?, output, &args).await?,
        Command::Locks { prefix } => {
            lock_admin::locks(&client()?, output, &prefix.unwrap_or_default()).await?
        }
        Command::Unlock { name } => lock_admin::unlock(&client()?, output, &name).await?,
        Command::Complete { words } => complete::names(&client()?, output, &words).await,
        Command::DeletePrefix(args) => range::delete_prefix(&client()?, output, args).await?,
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
        Command::FeatureLevel { level } => members::raise_feature_level(&client()?, output, level).await?,
        Command::Lease { command } => leases::run(&client()?, output, command).await?,

        Command::Context { command } => {
            context::run(output, command.unwrap_or(ContextCommand::List), &given, timeout).await?
        }
        Command::Login { issuer } => login::log_in(output, issuer, timeout).await?,
        Command::Logout => login::log_out(output).await?,
        Command::Whoami => access::whoami(&client()?, output).await?,
        Command::Principals => principals::list(&client()?, output).await?,
        Command::Role { command } => access::role(&client()?, output, command).await?,
        Command::Token { command } => access::token(client, output, command).await?,
        Command::Status(args) => match identity::mismatch(&client()?).await {
            Some(mismatch) if args.check => return Err(CliError::Failed(mismatch)),
            // Show the other cluster, so that the user can decide whether to accept it.
            Some(mismatch) => {
                output.note(&format!("warning: {mismatch}"));
                let other = builder().for_other_cluster().build().map(Client::for_any_cluster);
                let other = other.map_err(|error| CliError::Usage(error.to_string()))?;
                status::status(&other, output, args).await?;
            }
            None => status::status(&client()?, output, args).await?,
        },
        Command::Members { command } => {
            members::members(&client()?, output, command.unwrap_or(MembersCommand::List)).await?;
        }
        Command::Transfer { to, slot } => members::transfer(&client()?, output, to, slot).await?,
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
            let served = balsa_client::bench::baseline::serve().await;
            served.map_err(|error| CliError::Failed(format!("the baseline server failed: {error}")))?;
        }
        Command::Check { file, html, svg } => check::run(&file, html.as_deref(), svg.as_deref(), output)?,

        Command::Completion { shell } => manual::completion(shell, output)?,
        Command::Man { all: Some(directory), .. } => manual::pages(&directory)?,
        Command::Man { command, all: None } => manual::page(command.as_deref(), output)?,
    }
    Ok(0)
}

/// Fails if the endpoints belong to several clusters or to an unexpected one, as far as the command requires
/// that. Names the cluster before a destructive command.
async fn check_cluster(
    command: &Command,
    client: impl Fn() -> Result<Client, CliError>,
    output: &Output,
) -> Result<(), CliError> {
    if command.needs_one_cluster() {
        identity::check_one_cluster(&client()?).await?;
    }

    // Every request is checked anyway. These commands also promise the exit code 2, or would keep retrying.
    let must_fail_early =
        command.is_destructive() || matches!(command, Command::Diff(_) | Command::Sync(_) | Command::Load(_));
    if must_fail_early && let Some(mismatch) = identity::mismatch(&client()?).await {
        return Err(CliError::Usage(mismatch));
    }

    if command.is_destructive() {
        identity::announce(&client()?, output).await;
    }
    Ok(())
}
