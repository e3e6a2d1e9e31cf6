//! `balsa failover-test`: kills the leader under load, with a shell command or in a local cluster.

use super::args::FailoverArgs;
use super::error::CliError;
use super::output::Output;
use crate::failover::{self, Command, Failure, Plan, Processes};

/// Runs the failover test and prints its report. Returns an error if the report has violations or failed operations.
pub(super) async fn run(endpoints: &[&str], args: FailoverArgs, output: &Output) -> Result<(), CliError> {
    let mut processes = if args.processes { Some(start(&args)?) } else { None };
    let endpoints = match &processes {
        Some(processes) => processes.endpoints(),
        None => endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect(),
    };
    let plan = Plan { strikes: args.kills, ..args.rate.plan(Plan::new(endpoints)) };
    let report = match &mut processes {
        Some(processes) => failover::run(&plan, processes).await?,
        None => {
            let mut striker = Command::new(args.kill_command.unwrap_or_default());
            striker.prepare = super::connection::pass_to;
            if let Some(heal) = args.heal_command {
                striker = striker.heal_by(heal);
            }
            failover::run(&plan, &mut striker).await?
        }
    };
    output.report(&report);
    Ok(report.judge()?)
}

/// Starts the local three-node cluster for `--processes`.
fn start(args: &FailoverArgs) -> Result<Processes, Failure> {
    let binary = args.node_binary.clone().unwrap_or_else(super::restore::node_binary);
    Processes::start(&binary, &args.data)
}
