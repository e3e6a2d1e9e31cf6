//! Health checks: shell commands that succeed while a service works.

use super::child::ChildProcess;
use crate::error::CliError;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Returns the command for a check, which discards its standard output.
pub(crate) fn command(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]).stdin(Stdio::null()).stdout(Stdio::null());
    command
}

/// Runs a check once. Cancel-safe.
pub(crate) async fn run(command: Command) -> Result<(), CliError> {
    let mut check = RunningCheck(ChildProcess::start(command.into(), true, Duration::ZERO)?);
    let status = check.0.wait().await?;
    if status.success() { Ok(()) } else { Err(CliError::Failed(format!("the check failed with {status}"))) }
}

/// A check whose descendants end with it, because each repetition would leave more of them.
struct RunningCheck(ChildProcess);

impl Drop for RunningCheck {
    fn drop(&mut self) {
        self.0.kill();
    }
}
