//! `balsa register`: runs a command, and keeps a leased key while the command is healthy.

mod registration;

use crate::args::RegisterArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::process::service::{self, Interruption, Service};
use crate::process::signals::Signals;
use crate::process::{check, holdings};
use balsa_client::Client;
use registration::Registration;
use std::process::Stdio;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// The longest pause after a failed check, so that a starting service is registered promptly.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
/// The longest time by which a slow deletion of the key delays the signal to stop, beyond `--drain`.
const DELETION_WAIT: Duration = Duration::from_secs(1);
/// The longest time by which an outage delays the start of the command.
const REGISTRATION_WAIT: Duration = Duration::from_secs(1);

/// Runs the command, and returns its exit code.
pub(super) async fn run(client: &Client, output: &Output, args: &RegisterArgs) -> Result<u8, CliError> {
    let mut registration = Registration::new(client, output, args)?;
    let mut signals = Signals::for_service(args.service.stop_signal)?;
    let mut command = service::command(&args.service);
    holdings::pass_leased_key(&mut command, &args.key);

    // The command may write its key at once, which needs the key's lease.
    if args.check.is_none() {
        let _ = timeout(REGISTRATION_WAIT, registration.update(true)).await;
    }
    let mut service = match Service::start(command, &args.service, &mut signals) {
        Ok(service) => service,
        Err(error) => {
            registration.close().await;
            return Err(error);
        }
    };

    let (health, is_healthy) = watch::channel(args.check.is_none());
    let advertise =
        async { tokio::join!(check_health(output, args, &health), registration.follow(is_healthy)) };
    let interruption = service.run_until(advertise).await;

    // The deletion continues while the command stops, so an outage takes little of the command's time.
    let was_written = registration.was_written();
    let deleted = Notify::new();
    let delete = async {
        registration.close().await;
        deleted.notify_one();
    };

    let stop = async {
        if let Interruption::Stop(signal) = interruption {
            // Clients need time to notice the deletion. A second signal ends the wait.
            let drain = async {
                let _ = timeout(DELETION_WAIT, deleted.notified()).await;
                sleep(args.drain).await;
            };
            if was_written {
                service.run_until(drain).await;
            }
            service.process.forward(signal);
        }
        service.finish(output).await
    };

    let ((), exit_code) = tokio::join!(delete, stop);
    exit_code
}

/// Repeats the check, if there is one, and publishes its results.
async fn check_health(output: &Output, args: &RegisterArgs, health: &watch::Sender<bool>) {
    let Some(script) = &args.check else { return };
    let mut failures = 0_u32;
    loop {
        // Only the first of several failures is shown.
        let mut command = check::command(script);
        command.stderr(if failures > 0 { Stdio::null() } else { Stdio::inherit() });

        let result = timeout(args.check_interval, check::run(command)).await.unwrap_or_else(|_| {
            Err(CliError::Failed("the check took longer than --check-interval".to_owned()))
        });
        failures = if result.is_ok() { 0 } else { failures.saturating_add(1) };

        // Failures are tolerated only once the check has passed.
        let was_healthy = *health.borrow();
        let is_healthy = failures == 0 || (was_healthy && failures < args.check_failures.get());
        if let Err(error) = &result {
            if is_healthy {
                output.note(&format!(
                    "{error}; the key stays until {} checks in a row fail",
                    args.check_failures
                ));
            } else if was_healthy || failures == 1 {
                output.note(&format!("{error}; the key is absent until the check passes"));
            }
        }

        health.send_if_modified(|healthy| std::mem::replace(healthy, is_healthy) != is_healthy);
        sleep(if is_healthy { args.check_interval } else { args.check_interval.min(RECHECK_PAUSE) }).await;
    }
}
