//! `balsa register`: runs a command, and keeps a leased key while the command is healthy.

mod registration;

use crate::Client;
use crate::cli::args::RegisterArgs;
use crate::cli::error::CliError;
use crate::cli::output::Output;
use crate::cli::process::child::ChildProcess;
use crate::cli::process::service::{self, Interruption, Service};
use crate::cli::process::signals::Signals;
use registration::Registration;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The longest pause after a failed check, so that a starting service is registered promptly.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);

/// Runs the command, and returns its exit code.
pub(super) async fn run(client: &Client, output: &Output, args: &RegisterArgs) -> Result<u8, CliError> {
    let mut registration = Registration::new(client, output, args)?;
    let mut signals = Signals::for_service()?;
    let mut service = Service::start(service::command(&args.service), &args.service, &mut signals)?;

    let (health, is_healthy) = watch::channel(args.check.is_none());
    let advertise =
        async { tokio::join!(check_health(output, args, &health), registration.follow(is_healthy)) };
    if let Interruption::Stop(signal) = service.run_until(advertise).await {
        // Clients need time to notice the deletion. A second signal ends the wait.
        let drain = async {
            registration.close().await;
            if registration.was_written() {
                sleep(args.drain).await;
            }
        };
        service.run_until(drain).await;
        service.process.forward(signal);
    }

    let ((), exit_code) = tokio::join!(registration.close(), service.finish(output));
    exit_code
}

/// Repeats the check, if there is one, and publishes its results.
async fn check_health(output: &Output, args: &RegisterArgs, health: &watch::Sender<bool>) {
    let Some(script) = &args.check else { return };
    let mut was_failing = false;
    loop {
        // Only the first of several failures is shown.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(if was_failing { Stdio::null() } else { Stdio::inherit() });

        let result = check(command, args.check_interval).await;
        if let Err(error) = &result
            && !was_failing
        {
            output.note(&format!("{error}; the key is absent until the check passes"));
        }

        let passes = result.is_ok();
        health.send_if_modified(|passed| std::mem::replace(passed, passes) != passes);
        was_failing = !passes;
        sleep(if passes { args.check_interval } else { args.check_interval.min(RECHECK_PAUSE) }).await;
    }
}

async fn check(command: Command, time_limit: Duration) -> Result<(), CliError> {
    let mut check = RunningCheck(ChildProcess::start(command, true, Duration::ZERO)?);
    let timed_out = |_| CliError::Failed("the check took longer than --check-interval".to_owned());
    let status = timeout(time_limit, check.0.wait()).await.map_err(timed_out)??;
    if status.success() { Ok(()) } else { Err(CliError::Failed(format!("the check failed with {status}"))) }
}

/// A check whose descendants end with it, because each repetition would leave more of them.
struct RunningCheck(ChildProcess);

impl Drop for RunningCheck {
    fn drop(&mut self) {
        self.0.kill();
    }
}
