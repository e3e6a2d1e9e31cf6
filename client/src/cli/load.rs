//! `balsa load`: runs a steady load, and then verifies every write.

use super::args::LoadArgs;
use super::error::CliError;
use super::output::Output;
use crate::Client;
use crate::failover::{self, Plan};
use std::time::{Duration, Instant};

/// How often the key given with `--until` is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the load until `--duration`, `--until` or Ctrl-C stops it, and prints the report. Returns an error if the
/// report has violations or failed operations.
pub(super) async fn run(
    endpoints: &[&str],
    client: &Client,
    args: LoadArgs,
    output: &Output,
) -> Result<(), CliError> {
    let prefix = format!("load/{:08x}", crate::transport::random());
    let plan = Plan { prefix, ..args.rate.plan(Plan::new(endpoints.iter().copied())) };
    let report = failover::under_load(&plan, async || {
        let since = Instant::now();
        tokio::select! {
            () = after(args.duration) => {}
            () = key_exists(client, args.until.as_deref()) => {}
            interrupted = tokio::signal::ctrl_c() => interrupted.map_err(|error| failover::Failure(error.to_string()))?,
        }
        Ok(vec![since])
    });
    let report = report.await?;
    output.report(&report);
    Ok(report.judge()?)
}

async fn after(duration: Option<Duration>) {
    match duration {
        Some(duration) => tokio::time::sleep(duration).await,
        None => std::future::pending().await,
    }
}

async fn key_exists(client: &Client, key: Option<&str>) {
    let Some(key) = key else { return std::future::pending().await };
    while !matches!(client.get(key).await, Ok(Some(_))) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
