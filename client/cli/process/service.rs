//! A service: the long-running command of `balsa exec` or `balsa register`, which knows nothing of Balsa.

use super::child::{ChildProcess, exit_code};
use super::signals::{Received, Signals};
use crate::args::ServiceArgs;
use crate::connection;
use crate::error::CliError;
use crate::output::Output;
use std::fs::File;
use std::future::pending;
use std::path::Path;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::sleep;

/// The variables that contain a secret of Balsa, or lead to one.
const CREDENTIALS: [&str; 6] = [
    "BALSA_TOKEN",
    "BALSA_TOKEN_FILE",
    "BALSA_CONTEXT",
    "BALSA_CONTEXTS_FILE",
    "BALSA_CLUSTER_KEY",
    "BALSA_BACKUP_KEY",
];
const NULL: &str = "/dev/null";
/// The time that killed descendants get to release their ports. Those of a nested supervisor are in another
/// process group, so they cannot be waited for.
const KILL_PAUSE: Duration = Duration::from_millis(500);

/// Returns the command of a service, with this process's endpoints.
pub(crate) fn command(args: &ServiceArgs) -> Command {
    let mut command = Command::new(&args.command[0]);
    command.args(&args.command[1..]);
    if !args.pass_credentials {
        for name in CREDENTIALS {
            command.env_remove(name);
        }
    }
    connection::pass_to(&mut command);
    command
}

/// If this process's input is `/dev/null`, gives the command one that is open for writing too. That tells a
/// script's input from that of its background jobs, which get their signals later.
pub(crate) fn reopen_null_input(command: &mut Command) {
    if std::fs::read_link("/proc/self/fd/0").is_ok_and(|input| input == Path::new(NULL)) {
        command.stdin(null_input());
    }
}

fn null_input() -> Stdio {
    File::options().read(true).write(true).open(NULL).map_or_else(|_| Stdio::null(), Stdio::from)
}

/// A running service with its descendants.
pub(crate) struct Service<'a> {
    pub(crate) process: ChildProcess,
    signals: &'a mut Signals,
    kill_after: Duration,
}

/// The reason why [`Service::run_until`] has returned.
pub(crate) enum Interruption<T> {
    Exited,
    /// A signal asks to stop. It has not been forwarded yet.
    Stop(Received),
    Done(T),
}

impl<'a> Service<'a> {
    pub(crate) fn start(
        mut command: Command,
        args: &ServiceArgs,
        signals: &'a mut Signals,
    ) -> Result<Self, CliError> {
        // Outside the terminal's session, nothing keeps a background job from taking the shell's input.
        if balsa_sys::is_background_job() {
            command.stdin(null_input());
        }
        reopen_null_input(&mut command);

        // The service dies at once with this process, whose own supervisor may start a replacement.
        signals.pass_ignored_to(&mut command);
        let mut process = ChildProcess::start_session(command.into(), Duration::ZERO)?;
        process.set_kill_mode(args.kill_mode, args.kill_after);
        if let Some(signal) = args.stop_signal {
            process.set_stop_signal(signal);
        }
        Ok(Service { process, signals, kill_after: args.kill_after })
    }

    /// Runs `work` beside the service, and forwards the signals that do not ask to stop.
    pub(crate) async fn run_until<T>(&mut self, work: impl Future<Output = T>) -> Interruption<T> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                _ = self.process.wait() => return Interruption::Exited,
                signal = self.signals.recv() => {
                    if signal.asks_to_stop() && !self.process.decides_about(signal) {
                        return Interruption::Stop(signal);
                    }
                    self.process.pass_on(signal);
                }
                done = &mut work => return Interruption::Done(done),
            }
        }
    }

    /// Waits until the service and its descendants have exited or were killed, and returns its exit code.
    pub(crate) async fn finish(&mut self, output: &Output) -> Result<u8, CliError> {
        let (status, was_killed) = self.process.finish(self.signals, self.kill_after, pending()).await?;
        if was_killed {
            output.note("the command did not stop in time, so it was killed; --kill-after gives it longer");
            sleep(KILL_PAUSE).await;
        }
        Ok(exit_code(status))
    }
}

/// Reports the state of a repeated task whenever it changes.
#[derive(Default)]
pub(crate) struct StateLog {
    /// The kind of the last reported state.
    last: String,
}

impl StateLog {
    pub(crate) fn state(&mut self, output: &Output, text: &str) {
        self.report(output, text, text);
    }

    pub(crate) fn failure(&mut self, output: &Output, consequence: &str, error: &CliError) {
        // The errors of one outage differ in their endpoints and causes, and those of lost access in their times.
        let text = format!("warning: {consequence}: {error}");
        let kind = if error.is_denial() {
            "denial"
        } else if error.suggests_outage() {
            "outage"
        } else {
            &text
        };
        self.report(output, kind, &text);
    }

    /// Reports the end of the last reported state, if there is one.
    pub(crate) fn recovery(&mut self, output: &Output, text: &str) {
        self.report(output, "", text);
    }

    fn report(&mut self, output: &Output, kind: &str, text: &str) {
        if self.last != kind {
            kind.clone_into(&mut self.last);
            output.note(&output.escaped(text));
        }
    }
}
