//! The command line: `balsa-deploy status`, or `kubectl balsa status`.

use crate::context::{Context, DEFAULT_NAME};
use crate::progress::Progress;
use crate::status::{Severity, diagnose};
use crate::{Failure, Outcome, backup, failover, recover, render, restore, scale, upgrade};
use balsa_wire::backup::BackupAnswer;
use balsa_wire::duration::parse_ms;
use clap::{Parser, Subcommand};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Looks after a Balsa cluster on Kubernetes
#[derive(Parser, Debug)]
#[command(version, about, name = "balsa-deploy")]
pub struct Args {
    /// The kubeconfig context; default: the current one, or this Pod's service account
    #[arg(long, global = true)]
    pub context: Option<String>,
    /// The namespace; default: the context's
    #[arg(long, short, global = true)]
    pub namespace: Option<String>,
    /// The name of the StatefulSet [default: balsa]. If the default does not exist, the namespace's only installation is used
    #[arg(long, global = true, value_parser = name)]
    pub name: Option<String>,
    /// The port on which the nodes serve clients
    #[arg(long, global = true, default_value_t = 3000)]
    pub port: u16,
    /// How long to wait for each step, in seconds, or as in 5m
    #[arg(long, global = true, default_value = "300", value_name = "SECONDS", value_parser = patience)]
    pub timeout: Duration,
    /// What to do
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Print the chart's objects, for `kubectl apply -f -`
    Render(render::Args),
    /// Show members, roles, lag, versions and volumes; list problems and what to do. Exit code 1: something is critical
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Change the number of replicas, and wait until the members have followed
    Scale {
        /// How many replicas
        replicas: u32,
    },
    /// Change the nodes' image: one Pod at a time, the leader last
    Upgrade {
        /// The new image, as REPOSITORY:TAG
        image: String,
        /// Update even if a member is down. Writes may stop until it is back
        #[arg(long)]
        allow_degraded: bool,
    },
    /// Delete the leader's Pod under load, and check that no write is lost and clients see no errors
    FailoverTest {
        /// Where the nodes serve clients, separated by commas; default: the addresses that the members report
        #[arg(long, value_delimiter = ',', value_name = "URLS")]
        endpoints: Vec<String>,
        /// How many times to delete the leader's Pod
        #[arg(long, default_value_t = 1)]
        kills: u32,
        /// Delete every Pod without a grace period; default: only the last one
        #[arg(long)]
        force: bool,
        /// Delete every Pod with its grace period
        #[arg(long, conflicts_with = "force")]
        graceful: bool,
        /// Writes per second, and as many reads
        #[arg(long, default_value_t = 200)]
        per_second: u32,
    },
    /// Stream a backup of the whole cluster to a file, which appears only when it is complete
    Backup {
        /// Where to write it; `-`: to standard output
        file: PathBuf,
    },
    /// Create a new cluster from a backup, in an installation that is scaled to zero and whose volumes are empty
    Restore {
        /// A file written by `backup` or `balsa backup`
        file: PathBuf,
        /// Do it; without this, only check the backup and show the plan
        #[arg(long)]
        yes: bool,
        /// How many replicas to start; default: the chart's initial size
        #[arg(long)]
        replicas: Option<u32>,
        /// Leave out the tokens in the backup: some may have been revoked since
        #[arg(long)]
        without_tokens: bool,
    },
    /// If the quorum is lost for good: show what can be saved, and save it with --yes
    Recover {
        /// Do it: stop all Pods, and give up what only the lost members had
        #[arg(long)]
        yes: bool,
        /// How many replicas to start; default: as many as now
        #[arg(long)]
        replicas: Option<u32>,
        /// Slots whose volumes are lost or damaged, separated by commas: continue without their data
        #[arg(long, value_delimiter = ',', value_name = "SLOTS")]
        give_up: Vec<u32>,
    },
}

/// A name as people have it: kubectl prints `statefulset.apps/balsa`.
fn name(text: &str) -> Result<String, String> {
    match text.rsplit_once('/') {
        None => Ok(text.to_owned()),
        Some((kind, name)) if kind.starts_with("statefulset") || kind == "sts" => Ok(name.to_owned()),
        Some((kind, _)) => Err(format!("it must name a StatefulSet, not a {kind}")),
    }
}

fn patience(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    let time = seconds.or_else(|| parse_ms(text).map(Duration::from_millis));
    time.ok_or_else(|| "use seconds, or a number with s, m or h, as in 5m".to_owned())
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome<()> {
    let name = args.name.as_deref().unwrap_or(DEFAULT_NAME);
    if let Command::Render(render) = &args.command {
        print!("{}", render::render(render, name, args.namespace.as_deref())?);
        return Ok(());
    }
    let patience = args.timeout;
    let mut context = Context::connect(args.context, args.namespace, name.to_owned(), args.port).await?;
    if args.name.is_none() {
        context = context.discover().await?;
    }
    match args.command {
        Command::Render(_) => Ok(()), // done above, because it needs no cluster
        Command::Status { json } => status(&context, json).await,
        Command::Scale { replicas } => {
            let plan = scale::plan(&context.observe().await?, replicas)?;
            scale::execute(&context, &plan, patience).await
        }
        Command::Upgrade { image, allow_degraded } => {
            upgrade::execute(&context, &image, allow_degraded, patience).await
        }
        Command::FailoverTest { endpoints, kills, force, graceful, per_second } => {
            let forced = match (force, graceful) {
                (true, _) => failover::Forced::All,
                (_, true) => failover::Forced::None,
                _ => failover::Forced::Last,
            };
            let options = failover::Options { endpoints, kills, forced, per_second, timeout: patience };
            failover::run(&context, &options).await
        }
        Command::Backup { file } => {
            let ordinal = backup::plan(&context.observe().await?)?;
            let whole = backup::execute(&context, ordinal, &file, &mut Progress::start()).await?;
            match balsa_client::is_stdout(&file) {
                true => eprintln!("{}", about(&file, &whole)),
                false => println!("{}", about(&file, &whole)),
            }
            Ok(())
        }
        Command::Restore { file, yes, replicas, without_tokens } => {
            let whole = restore::check(&file)?;
            println!("{}", about(&file, &whole));
            let plan = restore::plan(
                &context.observe().await?,
                whole.backup.feature_level,
                replicas,
                without_tokens,
            )?;
            match yes {
                true => restore::execute(&context, &plan, &file, patience, &mut Progress::start()).await,
                false => {
                    println!("{plan}");
                    Ok(())
                }
            }
        }
        Command::Recover { yes, replicas, give_up } => {
            let plan = recover::plan(&context.observe().await?, replicas, &give_up)?;
            println!("{plan}");
            match yes {
                true => recover::execute(&context, &plan, patience, &mut Progress::start()).await,
                false => Ok(()),
            }
        }
    }
}

fn about(file: &Path, BackupAnswer { backup, bytes }: &BackupAnswer) -> String {
    format!(
        "{}: revision {}, {} keys, {bytes} bytes, cluster {}",
        file.display(),
        backup.revision,
        backup.keys,
        backup.cluster
    )
}

async fn status(context: &Context, json: bool) -> Outcome<()> {
    let report = diagnose(&context.observe().await?);
    if json {
        let text = serde_json::to_string_pretty(&report).map_err(|error| Failure(error.to_string()))?;
        println!("{text}");
    } else {
        println!("{report}");
    }
    match report.severity() {
        Severity::Critical => Err(Failure("at least one problem is critical".into())),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_arguments_are_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn arguments_are_taken_as_people_write_them() {
        let read = |arguments: &str| Args::try_parse_from(arguments.split(' '));
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        for (arguments, name, timeout) in [
            ("balsa-deploy status", None, minutes(5)),
            ("balsa-deploy status --name kv --timeout 60", Some("kv"), minutes(1)),
            ("balsa-deploy --name=statefulset.apps/kv status --timeout=10m", Some("kv"), minutes(10)),
            ("balsa-deploy --name sts/kv -n ns status --timeout 120s", Some("kv"), minutes(2)),
        ] {
            let read = read(arguments).unwrap();
            assert_eq!((read.name.as_deref(), read.timeout), (name, timeout), "{arguments}");
        }
        for (arguments, words) in [
            ("balsa-deploy status --timeout soon", "as in 5m"),
            ("balsa-deploy status --name pod/kv-0", "not a pod"),
        ] {
            let why = read(arguments).unwrap_err().to_string();
            assert!(why.contains(words), "{why}");
        }
    }
}
