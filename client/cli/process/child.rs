//! The supervisor of the commands that `lock`, `elect`, `sync`, `exec` and `register` run.
//!
//! A command inherits the connection of this process, gets the signals that this process gets, and does not
//! outlive it.

use super::descendants::Descendants;
use super::family::{Family, Mark};
use super::signals::{Received, Signals};
use super::table::is_stopped_by_quit;
use super::zombies::Awaited;
use crate::args::KillMode;
use crate::connection;
use crate::error::CliError;
use rustix::process::{Pid, Signal};
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::sleep;

/// The environment variable that passes the fencing token to the child command.
pub(crate) const TOKEN_VARIABLE: &str = "BALSA_LOCK_TOKEN";
/// How often to check whether the command's process group has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Shells report a process that was killed by a signal with this exit code plus the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;
/// A script that waits for the end of its input, and then stops the process or group `$1` within `$2`
/// seconds. It also stops the other processes of its session that have the variable `$3`, if that is given.
/// BusyBox's `kill` fails on `--`, and dash's `kill -s` needs it.
const GUARD: &str = r#"trap '' HUP INT QUIT TERM; read _
command=$1 grace=$2 mark=$3
describe() { read -r stat <"/proc/$1/stat" && set -- ${stat##*) } && group=$3 session=$4; }
marked() {
  [ -n "$mark" ] && describe $$ && own=$session || return
  for process in /proc/[0-9]*; do
    pid=${process#/proc/}
    describe "$pid" && [ "$session" = "$own" ] && [ "$pid" != "$command" ] && [ "-$group" != "$command" ] &&
      tr '\0' '\n' <"$process/environ" | grep -qxF "$mark" && echo "$pid"
  done
}
found=
for target in "$command" $(marked); do kill -TERM "$target" && found=yes; done
[ -z "$found" ] || sleep "$grace"
for target in "$command" $(marked); do kill -KILL "$target"; done"#;

/// A running command. It is killed if it is dropped.
pub(crate) struct ChildProcess {
    child: Child,
    pid: Pid,
    family: Family,
    kill_mode: KillMode,
    /// The time that a shell has to stop its background jobs.
    stop_time: Duration,
    /// The signal that stops the command gracefully.
    stop_signal: Signal,
    /// Present once the command alone has had a stop signal.
    descendants: Option<Descendants>,
    /// Whether it was sent a signal that ends a process by default.
    was_signalled: bool,
    /// The last signal that was passed on, other than a stop signal.
    last_passed: Option<Received>,
    was_terminated: bool,
    was_asked_to_stop: bool,
    _awaited: Awaited,
    /// A shell that stops the command with its descendants if this process is killed. Without a shell, the
    /// kernel sends SIGTERM to the command alone.
    _guard: Option<Child>,
}

impl ChildProcess {
    /// Starts a command. With a process group of its own, it loses the terminal's input and signals. Its
    /// descendants outside such a group are found only on Linux. If this process is killed, the command has
    /// `orphan_grace` to exit.
    pub(crate) fn start(
        mut command: Command,
        has_group: bool,
        orphan_grace: Duration,
    ) -> Result<ChildProcess, CliError> {
        if has_group {
            command.process_group(0);
        }
        let mark = Mark::put_on(command.as_std_mut());
        ChildProcess::spawn(command, has_group, Some(mark), orphan_grace)
    }

    /// Starts a command in a session of its own. It has a process group, and can still read a terminal.
    pub(crate) fn start_session(
        mut command: Command,
        orphan_grace: Duration,
    ) -> Result<ChildProcess, CliError> {
        balsa_sys::start_session(command.as_std_mut());
        ChildProcess::spawn(command, true, None, orphan_grace)
    }

    fn spawn(
        mut command: Command,
        has_group: bool,
        mark: Option<Mark>,
        orphan_grace: Duration,
    ) -> Result<ChildProcess, CliError> {
        connection::pass_to(command.as_std_mut());
        balsa_sys::tie_to_parent(command.as_std_mut());

        let program = command.as_std().get_program().display().to_string();
        let failed = |why: &dyn std::fmt::Display| CliError::Usage(format!("cannot run {program}: {why}"));
        let child = command.kill_on_drop(true).spawn().map_err(|error| failed(&error))?;
        let pid = child
            .id()
            .and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?))
            .ok_or_else(|| failed(&"it has no ID"))?;

        let guard = start_guard(pid, has_group, mark.as_ref(), orphan_grace);

        Ok(ChildProcess {
            _awaited: Awaited::new(guard.iter().chain([&child]).filter_map(Child::id).collect()),
            child,
            pid,
            family: Family::new(pid, has_group, mark),
            kill_mode: KillMode::Group,
            stop_time: Duration::ZERO,
            stop_signal: Signal::TERM,
            descendants: None,
            was_signalled: false,
            last_passed: None,
            was_terminated: false,
            was_asked_to_stop: false,
            _guard: guard,
        })
    }

    /// Chooses which processes get a stop signal, and says how long they will have. By default, all do.
    pub(crate) fn set_kill_mode(&mut self, kill_mode: KillMode, stop_time: Duration) {
        self.kill_mode = kill_mode;
        self.stop_time = stop_time;
    }

    /// Replaces SIGTERM as the signal that stops the command.
    pub(crate) fn set_stop_signal(&mut self, signal: Signal) {
        self.stop_signal = signal;
    }

    /// Returns whether only the command knows the meaning of a signal. SIGQUIT stops nginx, but only makes a JVM
    /// print its threads.
    pub(crate) fn decides_about(&self, received: Received) -> bool {
        received.is(Signal::QUIT)
            && !received.is_declared_stop
            && !self.reaches_group(received)
            && !is_stopped_by_quit(self.pid.as_raw_pid())
    }

    pub(crate) async fn wait(&mut self) -> Result<ExitStatus, CliError> {
        let failed = |error| CliError::Failed(format!("cannot wait for the command: {error}"));
        self.child.wait().await.map_err(failed)
    }

    /// Returns whether the command's exit is due to a signal, so that the processes that it leaves are not
    /// meant to stay.
    pub(crate) fn was_cut_short(&self, status: ExitStatus) -> bool {
        self.was_signalled || status.signal().is_some()
    }

    /// Returns whether the command's exit is the likely result of the last signal that was passed on.
    pub(crate) fn has_obeyed_signal(&self, exit_code: u8) -> bool {
        self.last_passed.is_some_and(|received| received.is(Signal::QUIT) || exit_code == by_signal(received))
    }

    /// Returns whether a signal that means "stop" was forwarded.
    pub(crate) fn was_asked_to_stop(&self) -> bool {
        self.was_asked_to_stop
    }

    /// Forwards a signal. A stop signal also concerns the command's descendants.
    pub(crate) fn forward(&mut self, received: Received) {
        if !received.asks_to_stop() {
            return self.pass_on(received);
        }
        self.was_signalled = true;

        // If the command is already stopping for a restart, the first request adds nothing.
        let is_first_request = !std::mem::replace(&mut self.was_asked_to_stop, true);
        if received.is(self.stop_signal)
            && std::mem::replace(&mut self.was_terminated, true)
            && is_first_request
        {
            return;
        }

        // The terminal signals all processes of this group, and a second Ctrl-C makes many programs skip
        // their cleanup.
        if self.family.has_group() || !received.is_from_terminal {
            self.ask_to_stop(received.number, self.reaches_group(received));
        }
    }

    /// Sends a signal to the command alone, whatever it means.
    pub(crate) fn pass_on(&mut self, received: Received) {
        self.was_signalled |= received.is_fatal();
        self.last_passed = Some(received);
        self.send(received.number, false);
    }

    /// Sends the command its stop signal, unless it has had that.
    pub(crate) fn terminate(&mut self) {
        if !std::mem::replace(&mut self.was_terminated, true) {
            self.ask_to_stop(self.stop_signal.as_raw(), self.kill_mode == KillMode::Group);
        }
    }

    /// Waits until the command and its descendants have exited, and forwards signals meanwhile. Kills them
    /// after `time_limit`, or as soon as `cut_off` resolves, and then also returns `true`.
    pub(crate) async fn finish(
        &mut self,
        signals: &mut Signals,
        time_limit: Duration,
        cut_off: impl Future<Output = ()>,
    ) -> Result<(ExitStatus, bool), CliError> {
        let mut cut_off = pin!(cut_off);
        let mut limit = pin!(sleep(time_limit));
        let mut exited = None;
        loop {
            match exited {
                Some(status) if !self.family.is_alive() => return Ok((status, false)),
                // A shell's background jobs ignore SIGINT and SIGQUIT.
                Some(_) => {
                    self.terminate();
                    self.family.terminate_orphans();
                }
                None => {}
            }
            if let Some(descendants) = &mut self.descendants {
                descendants.signal_next(&mut self.family, exited.is_some());
            }

            if limit.is_elapsed() {
                match self.descendants.as_ref().and_then(Descendants::last_chance) {
                    Some(rest) => limit.set(sleep(rest)),
                    None => break,
                }
            }

            let is_polling = exited.is_some() || self.descendants.is_some();
            tokio::select! {
                status = self.wait(), if exited.is_none() => exited = Some(status?),
                () = sleep(POLL_INTERVAL), if is_polling => {}
                received = signals.recv() => self.forward(received),
                () = &mut limit => {}
                () = &mut cut_off => break,
            }
        }

        self.kill();
        Ok((self.wait().await?, true))
    }

    /// Sends SIGKILL to the command and its descendants.
    pub(crate) fn kill(&mut self) {
        self.family.kill();
        self.send(Signal::KILL.as_raw(), false);
    }

    /// Returns whether a signal goes to all descendants at once, as a terminal's would without this process.
    fn reaches_group(&self, received: Received) -> bool {
        self.kill_mode == KillMode::Group || received.is_from_terminal || received.is_hangup()
    }

    fn ask_to_stop(&mut self, signal: i32, to_group: bool) {
        if !to_group && self.descendants.is_none() {
            self.descendants = Some(Descendants::new(
                self.pid.as_raw_pid(),
                &mut self.family,
                signal,
                self.stop_signal,
                self.stop_time,
            ));
        }
        self.send(signal, to_group);
    }

    fn send(&mut self, signal: i32, to_descendants: bool) {
        let is_sent = to_descendants && self.family.signal(signal);
        // The ID of a process that has been waited for may belong to another one by now.
        if !is_sent && self.child.id().is_some() {
            balsa_sys::send_signal(self.pid.as_raw_pid(), signal);
        }
    }
}

/// Starts the [`GUARD`] of a command. Its input is a pipe that only this process holds, so the input ends
/// however this process dies.
fn start_guard(command: Pid, has_group: bool, mark: Option<&Mark>, orphan_grace: Duration) -> Option<Child> {
    // Under another lock, this process is killed only when that lock has no time left.
    let grace = if std::env::var_os(TOKEN_VARIABLE).is_some() { Duration::ZERO } else { orphan_grace };
    let target = if has_group { -command.as_raw_pid() } else { command.as_raw_pid() };

    let mut guard = Command::new("/bin/sh");
    guard.args(["-c", GUARD, "balsa-guard", &target.to_string(), &grace.as_secs_f32().to_string()]);
    guard.args(mark.map(|Mark(variable)| variable));
    guard.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());

    // The guard must survive a signal to this process's group.
    guard.process_group(0).kill_on_drop(true).spawn().ok()
}

/// Converts an exit status to the exit code that a shell would report.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(SIGNAL_EXIT_BASE + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Returns the exit code that a shell would report for a process that a signal has killed.
pub(crate) fn by_signal(signal: Received) -> u8 {
    exit_code(ExitStatus::from_raw(signal.number))
}
