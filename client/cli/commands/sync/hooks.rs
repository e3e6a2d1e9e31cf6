//! The render command, the checks and the reload action of `balsa sync`. At most one runs at a time.

use crate::args::SyncArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::process::child::ChildProcess;
use crate::process::reload;
use crate::process::signals::{Received, Signals};
use balsa_client::AtomicFile;
use balsa_wire::duration::format_ms;
use rustix::process::{Pid, Signal};
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::future::pending;
use std::io::{self, IsTerminal as _, Read as _, Seek as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;
use tempfile::TempPath;
use tokio::process::Command;
use tokio::time::{Instant, timeout_at};

/// The running time of the first warning about a slow command. The next ones follow each time that it has
/// doubled.
const SLOW: Duration = Duration::from_secs(10);
/// How long a command may take to exit after a signal before it gets SIGKILL.
const GRACE: Duration = Duration::from_secs(5);
/// The default timeout of a reload request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Hooks<'a> {
    output: &'a Output,
    args: &'a SyncArgs,
    /// The running process. It is kept here so that it can still be stopped after its future was dropped.
    running: Option<ChildProcess>,
}

impl<'a> Hooks<'a> {
    pub(super) fn new(output: &'a Output, args: &'a SyncArgs) -> Result<Hooks<'a>, CliError> {
        // A check that ignores the new file would test the old one, and so accept anything.
        if let Some(check) = &args.check
            && !["$1", "${1", "$@"].iter().any(|name| check.contains(name))
        {
            let why = r#"--check must use the new file, which is "$1"; in a shell, put the command in single quotes"#;
            return Err(CliError::Usage(format!("{why}, or use --check-in-place")));
        }
        Ok(Hooks { output, args, running: None })
    }

    /// Runs the render command on the keys, and returns its output.
    pub(super) async fn render(&mut self, script: &str, json: &[u8]) -> Result<Vec<u8>, CliError> {
        let failed = |error| CliError::Failed(format!("cannot use a temporary file for --render: {error}"));

        // Unlike pipes, files let the command ignore its input, or leave a process that holds its output
        // open.
        let mut input = self.anonymous_file().map_err(failed)?;
        input.write_all(json).and_then(|()| input.rewind()).map_err(failed)?;
        let mut output = self.anonymous_file().map_err(failed)?;

        let mut command = shell(script);
        command.stdin(input).stdout(output.try_clone().map_err(failed)?);
        self.run("the render command", command).await?;

        let mut contents = Vec::new();
        output.rewind().and_then(|()| output.read_to_end(&mut contents)).map_err(failed)?;

        // A pipeline succeeds without output when its first command fails.
        if contents.is_empty() && json.trim_ascii() != b"{}" {
            let why = "the render command printed nothing, although there are keys; if it may leave out all \
                       of them, let it print a comment or an empty line too";
            return Err(CliError::Failed(why.to_owned()));
        }
        Ok(contents)
    }

    /// Creates a file without a name. In a container, only the synced file's directory may be writable.
    fn anonymous_file(&self) -> io::Result<File> {
        tempfile::tempfile().or_else(|_| tempfile::tempfile_in(self.args.file.with_file_name(".")))
    }

    /// Runs the check on a private copy of the new file. The copy is next to the file, so that relative
    /// includes work.
    pub(super) async fn check(&mut self, contents: &[u8]) -> Result<(), CliError> {
        if self.args.check.is_none() {
            return Ok(());
        }

        let copy = self.write_copy(contents);
        let copy =
            copy.map_err(|error| CliError::Failed(format!("cannot write the file to check: {error}")))?;
        self.check_path(&copy).await
    }

    /// Writes the copy to check, which is deleted on drop. It is executable if the synced file will be.
    fn write_copy(&self, contents: &[u8]) -> io::Result<TempPath> {
        let mut name = OsString::from(".new.");
        name.extend(self.args.file.file_name());
        let path = std::path::absolute(self.args.file.with_file_name(name))?;

        // A link with this name must not redirect the write.
        let _ = std::fs::remove_file(&path);
        let mut copy = AtomicFile::create_private(&path)?;
        copy.write_all(contents)?;
        copy.finish()?;

        let old_mode = self.args.file.metadata().ok().map(|old| old.permissions().mode());
        if self.args.mode.or(old_mode).is_some_and(|mode| mode & 0o100 != 0) {
            std::fs::set_permissions(&path, Permissions::from_mode(0o700))?;
        }
        TempPath::try_from_path(path)
    }

    /// Runs the check on a new file or directory.
    pub(super) async fn check_path(&mut self, path: &Path) -> Result<(), CliError> {
        let Some(check) = &self.args.check else { return Ok(()) };
        let mut command = shell(check);
        command.arg(path);
        self.run("the check of the new file", command).await
    }

    /// Runs the check of a new file or directory that is already in place.
    pub(super) async fn check_in_place(&mut self, script: &str) -> Result<(), CliError> {
        let file = &self.args.file;
        let mut command = shell(script);
        command.arg(std::path::absolute(file).unwrap_or_else(|_| file.clone()));
        self.run("the check of the new file", command).await
    }

    pub(super) async fn reload(&mut self) -> Result<(), CliError> {
        if let Some(url) = &self.args.reload_url {
            return reload::post(url, self.args.command_timeout.unwrap_or(REQUEST_TIMEOUT)).await;
        }
        if let Some(name) = &self.args.reload_process {
            return self.signal(&reload::named(name)?, &format!("is named {name}"));
        }
        if let Some(path) = &self.args.reload_pid_file {
            return self.signal(&reload::in_pid_file(path)?, &format!("has its ID in {}", path.display()));
        }

        let Some((program, arguments)) = self.args.command.split_first() else { return Ok(()) };
        let mut command = Command::new(program);
        command.args(arguments);
        self.run(&program.to_string_lossy(), command).await
    }

    /// Sends the reload signal. A program that is not running needs none later, because it reads the file
    /// when it starts.
    fn signal(&self, pids: &[Pid], description: &str) -> Result<(), CliError> {
        if !reload::signal(pids, self.args.reload_signal.unwrap_or(Signal::HUP))? {
            let why = format!("no running process {description}, so none was signalled");
            if self.args.once {
                return Err(CliError::Failed(why));
            }
            self.output.note(&format!("warning: {}", self.output.escaped(&why)));
        }
        Ok(())
    }

    /// Forwards a signal to the running process, and waits until it has ended.
    pub(super) async fn stop(&mut self, signal: Received, signals: &mut Signals) {
        if let Some(mut running) = self.running.take() {
            running.forward(signal);
            let _ = running.finish(signals, GRACE, pending()).await; // its result no longer matters
        }
    }

    /// Runs a command to its end or to `--command-timeout`, and warns while it is slow.
    async fn run(&mut self, name: &str, command: Command) -> Result<(), CliError> {
        let limit = self.args.command_timeout;
        let mut signals = Signals::for_child()?;

        // A command in a process group of its own could not read from the terminal.
        let may_prompt = limit.is_none() && io::stdin().is_terminal();
        let running = self.running.insert(ChildProcess::start(command, !may_prompt, GRACE)?);

        let started = Instant::now();
        let mut slow = SLOW;
        let failure = loop {
            let waited = limit.map_or(slow, |limit| limit.min(slow));
            let time = format_ms(waited.as_millis().try_into().unwrap_or(u64::MAX));
            match timeout_at(started + waited, wait_for_exit(running, &mut signals)).await {
                Ok(status) => {
                    let status = status?;
                    break (!status.success()).then(|| format!("failed with {status}"));
                }
                Err(_) if Some(waited) == limit => break Some(format!("timed out after {time}")),
                Err(_) => self.output.note(&format!(
                    "warning: {name} has been running for {time}, and updates wait for it; --command-timeout sets a limit"
                )),
            }
            slow *= 2;
        };

        // A successful command may have started a daemon, but each retry of a failed one would leave more
        // processes behind.
        if failure.is_some() {
            running.terminate();
            running.finish(&mut signals, GRACE, pending()).await?;
        }
        self.running = None;
        failure.map_or(Ok(()), |why| Err(CliError::Failed(format!("{name} {why}"))))
    }
}

/// Waits for a command, and forwards signals to it, except for those that `balsa sync` itself reacts to.
async fn wait_for_exit(running: &mut ChildProcess, signals: &mut Signals) -> Result<ExitStatus, CliError> {
    loop {
        tokio::select! {
            status = running.wait() => return status,
            signal = signals.recv() => {
                if !signal.asks_to_stop() && !signal.is(Signal::HUP) {
                    running.forward(signal);
                }
            }
        }
    }
}

/// Returns a shell command whose next argument becomes `$1`.
fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh"]);
    command
}
