//! Argument parsing and command dispatch for `balsa-deploy` (also installed as `kubectl balsa`).

use crate::context::{Context, DEFAULT_NAME};
use crate::progress::Progress;
use crate::restore::Source;
use crate::status::{Severity, diagnose};
use crate::{
    Failure, Outcome, backup, failover, operator, recover, render, replace, restore, scale, upgrade,
};
use balsa_wire::duration::parse_ms;
use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

/// Manage a Balsa cluster on Kubernetes
#[derive(Parser, Debug)]
#[command(version, about, name = "balsa-deploy")]
#[command(mut_args = |flag| flag.help_heading("Global options"))]
pub struct Args {
    /// Kubeconfig context to use. Defaults to the current context, or to the service account inside a Pod
    #[arg(long, global = true)]
    pub context: Option<String>,
    /// Namespace of the installation. Defaults to the namespace of the kubeconfig context
    #[arg(long, short, global = true)]
    pub namespace: Option<String>,
    /// Name of the StatefulSet [default: balsa]. If no StatefulSet has the default name, the only Balsa
    /// installation in the namespace is used
    #[arg(long, global = true, value_parser = parse_name)]
    pub name: Option<String>,
    /// Client port of the nodes
    #[arg(long, global = true, default_value_t = 3000)]
    pub port: u16,
    /// Timeout for each step, in seconds or with a unit, such as 5m
    #[arg(long, global = true, default_value = "300", value_name = "SECONDS", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands of `balsa-deploy`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Print the Helm chart's manifests for `kubectl apply -f -`, without using Helm
    Render(render::Args),
    /// Run the operator, which manages BalsaCluster resources. The chart balsa-operator starts this command
    Operator(operator::Args),
    /// Show members, replication lag, versions, volumes, backups and problems. Exits with code 1 if a problem
    /// is critical
    Status {
        /// Print the report as JSON
        #[arg(long)]
        json: bool,
    },
    /// Change the number of replicas and wait until the cluster membership matches it
    Scale {
        /// New number of replicas
        replicas: u32,
    },
    /// Replace a member after a volume or host failure. Deletes its volume, but only if the others are a
    /// healthy majority
    Replace {
        /// Slot of the member, which is its Pod's ordinal. The Pod's name works too
        slot: String,
        /// Replace the member although it is healthy, so that Kubernetes can schedule it on another host
        #[arg(long = "move")]
        is_moved: bool,
    },
    /// Delete the failed Pods that block a rolling update. The chart runs this if an upgrade finds no ready
    /// Pod
    #[command(hide = true)]
    RestartFailed,
    /// Roll out a new node image one Pod at a time, moving leadership away from each Pod first
    Upgrade {
        /// New image, as REPOSITORY:TAG
        image: String,
        /// Upgrade even if a member is down. The cluster may reject writes until that member is back
        #[arg(long)]
        allow_degraded: bool,
    },
    /// Delete the leader's Pod under load, and check that no write is lost and no request fails
    FailoverTest {
        /// Comma-separated client URLs of the nodes. Defaults to the addresses that the members advertise
        #[arg(long, value_delimiter = ',', value_name = "URLS")]
        endpoints: Vec<String>,
        /// Number of times to delete the leader's Pod
        #[arg(long, default_value_t = 1)]
        kills: u32,
        /// Skip the grace period for every Pod deletion. By default, only the last deletion skips it
        #[arg(long)]
        force: bool,
        /// Use the normal grace period for every Pod deletion
        #[arg(long, conflicts_with = "force")]
        graceful: bool,
        /// Add a last round that kills the leader's process, so that it cannot hand over. This needs
        /// permission to exec in the Pods, and shareProcessNamespace; the chart's value failoverTest.crash
        /// sets both
        #[arg(long)]
        crash: bool,
        /// Number of writes per second during the test. Reads are sent at the same rate
        #[arg(long, default_value_t = 200)]
        per_second: u32,
    },
    /// Save a backup of the whole cluster to a file. The file is only created if the backup completes
    Backup {
        /// File to write the backup to, or `-` for standard output
        file: PathBuf,
    },
    /// Create a new cluster from a backup or an etcd snapshot. The installation must be scaled to zero and
    /// its volumes must be empty
    Restore {
        /// The source of the restore.
        #[command(flatten)]
        source: restore::SourceArgs,
        /// Perform the restore. Without this flag, the command only verifies the backup and prints the plan
        #[arg(long)]
        yes: bool,
        /// The options for the restored cluster.
        #[command(flatten)]
        options: restore::Options,
    },
    /// Rebuild a cluster that has permanently lost its quorum. Only prints the plan unless you pass --yes
    Recover {
        /// Perform the recovery. This stops all Pods and discards any writes that only the lost members had
        #[arg(long)]
        yes: bool,
        /// Number of replicas to start after the recovery. Defaults to the current number
        #[arg(long)]
        replicas: Option<u32>,
        /// Comma-separated slots (Pod ordinals) whose volumes are lost or damaged. The recovery continues
        /// without their data
        #[arg(long, value_delimiter = ',', value_name = "SLOTS")]
        give_up: Vec<u32>,
        /// The volumes were restored from snapshots, or have lost writes. Create a new cluster even if they
        /// form a quorum, so that no revision or fencing token is issued twice
        #[arg(long)]
        rolled_back: bool,
    },
}

/// Parses a StatefulSet name. Also accepts the form that kubectl prints, such as `statefulset.apps/balsa`.
fn parse_name(text: &str) -> Result<String, String> {
    match text.rsplit_once('/') {
        None => Ok(text.to_owned()),
        Some((kind, name))
            if kind.starts_with("statefulset") || kind.starts_with("balsacluster") || kind == "sts" =>
        {
            Ok(name.to_owned())
        }
        Some((kind, _)) => Err(format!("it must name a StatefulSet, not a {kind}")),
    }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    let time = seconds.or_else(|| parse_ms(text).map(Duration::from_millis));
    time.ok_or_else(|| "use seconds, or a number with s, m or h, as in 5m".to_owned())
}

/// Runs the subcommand that `args` selects.
pub async fn run(args: Args) -> Outcome<()> {
    let name = args.name.as_deref().unwrap_or(DEFAULT_NAME);
    if let Command::Render(render) = &args.command {
        print!("{}", render::render(render, name, args.namespace.as_deref())?);
        return Ok(());
    }

    let timeout = args.timeout;
    let mut context = Context::connect(args.context, args.namespace, name.to_owned(), args.port).await?;
    if args.name.is_none() && !matches!(args.command, Command::Operator(_)) {
        context = context.discover().await?;
    }

    match args.command {
        // `render` is handled before connecting to Kubernetes, because it needs no cluster.
        Command::Render(_) => Ok(()),
        Command::Operator(options) => operator::run(context, options).await,
        Command::Status { json } => status(&context, json).await,
        Command::Scale { replicas } => {
            let plan = scale::plan(&context.observe().await?, replicas)?;
            scale::execute(&context, &plan, timeout).await
        }
        Command::Replace { slot, is_moved } => {
            let ordinal = slot.parse().ok().or_else(|| context.ordinal(slot.trim_start_matches("pod/")));
            let unknown = || Failure(format!("{slot} is neither a slot nor a Pod of {}", context.name));
            replace::execute(&context, ordinal.ok_or_else(unknown)?, is_moved, timeout).await
        }
        Command::RestartFailed => upgrade::stuck::run(&context, timeout).await,
        Command::Upgrade { image, allow_degraded } => {
            upgrade::execute(&context, &image, allow_degraded, timeout).await
        }
        Command::FailoverTest { endpoints, kills, force, graceful, crash, per_second } => {
            let forced = if force {
                failover::Forced::All
            } else if graceful {
                failover::Forced::None
            } else {
                failover::Forced::Last
            };
            let options = failover::Options { endpoints, kills, forced, crash, per_second, timeout };
            failover::run(&context, &options).await
        }
        Command::Backup { file } => backup::run(&context, &file).await,
        Command::Restore { source, yes, options } => {
            let mut progress = Progress::start();
            let settings = context.observe().await?.set.map(|set| set.backups).unwrap_or_default();
            let source = Source::verify(&context, &settings, &source, timeout, &mut progress).await?;
            println!("{source}");

            // The download may have taken long, so the plan needs a new snapshot.
            let plan = restore::plan(&context.observe().await?, &source.contents, options)?;
            if !yes {
                println!("{plan}");
                return Ok(());
            }
            restore::execute(&context, &plan, &source, timeout, &mut progress).await
        }
        Command::Recover { yes, replicas, give_up, rolled_back } => {
            let cause = if rolled_back { recover::Cause::Rollback } else { recover::Cause::QuorumLoss };
            let plan = recover::plan(&context.observe().await?, replicas, &give_up, cause)?;
            println!("{plan}");
            if !yes {
                println!("To proceed, run this command again with --yes.");
                return Ok(());
            }
            recover::execute(&context, &plan, timeout, &mut Progress::start()).await
        }
    }
}

async fn status(context: &Context, json: bool) -> Outcome<()> {
    let mut observed = context.observe().await?;
    if let Some(leader) = observed.leader() {
        // The rest of the report does not need the permission to read roles.
        observed.roles = context.roles(leader.slot).await.ok();
    }

    let report = diagnose(&observed);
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
    fn parses_names_and_timeouts_in_common_forms() {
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
