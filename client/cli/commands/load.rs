//! `balsa load`: runs a steady load, and then verifies every write.

use crate::args::LoadArgs;
use crate::error::CliError;
use crate::output::{Output, hints};
use crate::process::signals::Signals;
use balsa_client::Client;
use balsa_client::failover::{self, Measurement, Plan};
use std::time::Duration;

/// How often the key given with `--until` is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the load until `--duration`, `--until` or Ctrl-C stops it, and prints the report. Returns an error if
/// the report has violations or failed operations.
pub(super) async fn run(
    endpoints: &[&str],
    client: &Client,
    args: LoadArgs,
    output: &Output,
) -> Result<(), CliError> {
    let prefix = format!("load/{:08x}", balsa_client::internal::random());
    let plan = Plan { prefix, ..args.rate.plan(Plan::new(endpoints.iter().copied())) };
    let keys = LoadKeys::announce(&plan, args.rate.clean, output);

    let stopped = keys.shutdown_signal()?;
    let measured = failover::measure_under_load(&plan, async || {
        tokio::select! {
            () = after(args.duration) => {}
            () = key_exists(client, args.until.as_deref()) => {}
            () = stopped => {}
            interrupted = tokio::signal::ctrl_c() => interrupted.map_err(|error| failover::Failure(error.to_string()))?,
        }
        Ok(Vec::new())
    });
    keys.finish(client, measured.await.map_err(CliError::from)).await
}

/// The keys that a load writes. They are either deleted, or the user is told how to delete them.
pub(super) struct LoadKeys<'a> {
    prefix: String,
    clean: bool,
    output: &'a Output,
}

impl<'a> LoadKeys<'a> {
    /// Prints how to delete the keys if they are to stay. That comes before the load, because any signal may
    /// end it.
    pub(super) fn announce(plan: &Plan, clean: bool, output: &'a Output) -> LoadKeys<'a> {
        let keys = LoadKeys { prefix: format!("{}/", plan.prefix), clean, output };
        if !clean {
            keys.suggest_deletion("to delete the load's keys afterwards");
        }
        keys
    }

    /// With `--clean`, catches the signals that would end the process, and returns a future that waits for
    /// one.
    pub(super) fn shutdown_signal(&self) -> Result<impl Future<Output = ()>, CliError> {
        let signals = self.clean.then(Signals::for_shutdown).transpose()?;
        Ok(async {
            let Some(mut signals) = signals else { return std::future::pending().await };
            signals.stopped().await;
        })
    }

    /// Prints the report, deletes the keys if requested, and returns the result of the test.
    pub(super) async fn finish(
        &self,
        client: &Client,
        measured: Result<Measurement, CliError>,
    ) -> Result<(), CliError> {
        let measurement = measured.inspect_err(|_| self.report_not_cleaned())?;
        self.output.report(&measurement);

        if !measurement.report.violations().is_empty() {
            // The keys are the evidence.
            self.report_not_cleaned();
        } else if self.clean {
            client.delete_prefix(&self.prefix).await.inspect_err(|_| self.report_not_cleaned())?;
        }
        Ok(measurement.report.judge()?)
    }

    fn report_not_cleaned(&self) {
        if self.clean {
            self.suggest_deletion("the load's keys were not deleted; to delete them");
        }
    }

    fn suggest_deletion(&self, purpose: &str) {
        hints::suggest(self.output, purpose, &format!("delete-prefix {}", self.prefix));
    }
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
