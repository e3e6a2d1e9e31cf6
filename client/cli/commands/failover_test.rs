//! `balsa failover-test`: kills the leader under load, with a shell command or in a local cluster.

use super::load::LoadKeys;
use crate::args::FailoverArgs;
use crate::error::CliError;
use crate::output::Output;
use balsa_client::Client;
use balsa_client::failover::{self, Command, Plan, Processes};

/// Runs the failover test on a running cluster, and prints its report. Fails for a violation or a failed
/// operation.
pub(super) async fn run(
    endpoints: &[&str],
    client: &Client,
    args: FailoverArgs,
    output: &Output,
) -> Result<(), CliError> {
    let plan = Plan { strikes: args.kills, ..args.rate.plan(Plan::new(endpoints.iter().copied())) };
    let mut striker = Command::new(args.kill_command.unwrap_or_default());
    striker.prepare = crate::connection::pass_to;
    if let Some(heal) = args.heal_command {
        striker = striker.heal_by(heal);
    }

    let keys = LoadKeys::announce(&plan, args.rate.clean, output);
    let stopped = keys.shutdown_signal()?;
    let measured = tokio::select! {
        measured = failover::measure(&plan, &mut striker) => measured.map_err(CliError::from),
        () = stopped => Err(CliError::Failed("interrupted; `balsa status` shows whether a node is still down".into())),
    };
    keys.finish(client, measured).await
}

/// Runs the failover test like [`run`], but on three temporary local nodes.
pub(super) async fn run_on_processes(args: FailoverArgs, output: &Output) -> Result<(), CliError> {
    let binary = args.node_binary.unwrap_or_else(super::restore::node_binary);
    let mut processes = Processes::start(&binary, &args.data)?;
    let plan = Plan { strikes: args.kills, ..args.rate.plan(Plan::new(processes.endpoints())) };

    let measurement = failover::measure(&plan, &mut processes).await?;
    output.report(&measurement);
    Ok(measurement.report.judge()?)
}
