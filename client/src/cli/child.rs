//! The commands that `balsa lock`, `balsa elect` and `balsa sync` run and stop.

use super::context;
use super::error::CliError;
use rustix::process::{self, Pid, Signal};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::signal::unix::SignalKind;

/// How often to check whether the command's process group has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Shells report a process that was killed by a signal with this exit code plus the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// A running command. It is killed if it is dropped.
pub(super) struct ChildProcess {
    child: Child,
    pid: Option<Pid>,
    has_group: bool,
}

impl ChildProcess {
    /// Starts a command. With a process group of its own, its descendants can be stopped with it, but it loses the terminal's
    /// input and signals.
    pub(super) fn start(mut command: Command, has_group: bool) -> Result<ChildProcess, CliError> {
        command.envs(context::inherited()).kill_on_drop(true);
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| {
            CliError::Usage(format!("cannot run {}: {error}", command.as_std().get_program().display()))
        })?;
        let pid = child.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        Ok(ChildProcess { child, pid, has_group })
    }

    pub(super) async fn wait(&mut self) -> Result<ExitStatus, CliError> {
        let failed = |error| CliError::Failed(format!("cannot wait for the command: {error}"));
        self.child.wait().await.map_err(failed)
    }

    /// Sends `signal`, then SIGKILL if the command has not exited when `kill_deadline` resolves.
    pub(super) async fn end(
        &mut self,
        signal: Signal,
        kill_deadline: impl Future<Output = ()>,
    ) -> Result<ExitStatus, CliError> {
        self.signal(signal);
        let ending = async {
            let status = self.wait().await;
            while self.has_group
                && self.pid.is_some_and(|group| process::test_kill_process_group(group).is_ok())
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            status
        };
        tokio::select! {
            status = ending => return status,
            () = kill_deadline => {}
        }
        self.signal(Signal::KILL);
        self.wait().await
    }

    fn signal(&self, signal: Signal) {
        // The ID of a process that has been waited for may belong to another one by now.
        let Some(pid) = self.pid.filter(|_| self.has_group || self.child.id().is_some()) else { return };
        // Failing to send the signal means that the child process has already exited.
        let _ = if self.has_group {
            process::kill_process_group(pid, signal)
        } else {
            process::kill_process(pid, signal)
        };
    }
}

/// Returns whether this process has a controlling terminal.
pub(super) fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// Converts an exit status to the exit code that a shell would report.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(SIGNAL_EXIT_BASE + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Returns the exit code that a shell would report for a process that a signal has killed.
pub(super) fn by_signal(signal: SignalKind) -> u8 {
    exit_code(ExitStatus::from_raw(signal.as_raw_value()))
}
