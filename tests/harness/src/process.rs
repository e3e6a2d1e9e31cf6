//! A handle to a node process that can start, signal and kill it. The process is killed when the handle is
//! dropped.

use crate::failure::{Context, Failure, Outcome};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Sends a signal to any process.
pub fn signal(pid: u32, signal: Signal) -> Outcome<()> {
    let known = i32::try_from(pid).ok().and_then(Pid::from_raw);
    kill_process(known.ok_or_else(|| Failure(format!("{pid} is no process")))?, signal)
        .context(format!("send {signal:?}"))
}

/// The binary, arguments and environment with which a node process is started and restarted.
#[derive(Clone, Debug)]
pub struct ProcessSpec {
    /// The binary `balsa-node`.
    pub binary: PathBuf,
    /// The node's data directory.
    pub data: PathBuf,
    /// The file that the node's output is appended to.
    pub log: PathBuf,
    /// A wrapper command that the binary and its arguments are appended to. If empty, the binary runs
    /// directly.
    pub runner: Vec<String>,
    /// The binary's arguments.
    pub arguments: Vec<String>,
    /// Environment variables in addition to this process's own.
    pub environment: Vec<(String, PathBuf)>,
}

/// A node process that may or may not be running. Dropping the handle kills the process.
#[derive(Debug)]
pub struct Process {
    spec: ProcessSpec,
    child: Option<Child>,
}

impl Process {
    /// Returns a process that has not been started yet.
    pub fn new(spec: ProcessSpec) -> Process {
        Process { spec, child: None }
    }

    /// Returns the specification that the process is started with.
    pub fn spec(&self) -> &ProcessSpec {
        &self.spec
    }

    /// Returns the specification for modification. Changes take effect at the next start.
    pub fn spec_mut(&mut self) -> &mut ProcessSpec {
        &mut self.spec
    }

    /// Returns the value of an argument.
    pub fn argument(&self, name: &str) -> Outcome<String> {
        let arguments = &self.spec.arguments;
        let at = arguments.iter().position(|argument| argument == name);
        let value = at.and_then(|at| arguments.get(at + 1)).cloned();
        value.ok_or_else(|| Failure(format!("the arguments have no {name}")))
    }

    /// Changes the value of an existing argument, from the next start on.
    pub fn set_argument(&mut self, name: &str, value: &str) {
        let arguments = &mut self.spec.arguments;
        let at = arguments.iter().position(|argument| argument == name);
        let at = at.unwrap_or_else(|| panic!("it has no argument {name}: {arguments:?}"));
        arguments[at + 1] = value.to_owned();
    }

    /// Starts the process, which must not be running.
    pub fn start(&mut self) -> Outcome<()> {
        assert!(self.child.is_none(), "started twice: {:?}", self.spec);
        if cfg!(target_os = "macos") {
            raise_open_files_limit()?;
        }

        let log = File::options().create(true).append(true).open(&self.spec.log);
        let log = log.context(format!("write {}", self.spec.log.display()))?;
        let binary = &self.spec.binary;
        let mut words = self.spec.runner.iter().map(OsStr::new).chain([binary.as_os_str()]);
        let program = words.next().unwrap_or_default();
        let child = Command::new(program)
            .args(words)
            .args(&self.spec.arguments)
            .envs(self.spec.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("duplicate the log's handle")?)
            .stderr(log)
            .spawn()
            .context(format!("start {}", binary.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Returns the process ID, if the process is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Kills the process with SIGKILL, and waits for it to exit.
    pub fn kill(&mut self) -> Outcome<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        child.kill().context("kill a node")?;
        child.wait().context("wait for a killed node")?;
        Ok(())
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Outcome<()> {
        self::signal(self.pid().ok_or_else(|| Failure("there is no process to signal".to_string()))?, signal)
    }

    /// Returns the exit status if the process has exited, without blocking.
    pub fn ended(&mut self) -> Outcome<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait().context("check a node's process")?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Waits for the process to exit, and fails after `timeout`.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> Outcome<ExitStatus> {
        let started = Instant::now();
        while started.elapsed() < timeout {
            if let Some(status) = self.ended()? {
                return Ok(status);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Err(Failure(format!("the node did not end within {timeout:?}")))
    }

    /// Returns the process's resident memory, in bytes.
    pub fn resident_bytes(&self) -> Outcome<u64> {
        self.status_bytes("VmRSS:")
    }

    /// Returns the process's peak resident memory, in bytes.
    pub fn resident_bytes_peak(&self) -> Outcome<u64> {
        self.status_bytes("VmHWM:")
    }

    /// Returns the resident memory that is not backed by a file, in bytes.
    pub fn anonymous_bytes(&self) -> Outcome<u64> {
        self.status_bytes("RssAnon:")
    }

    fn status_bytes(&self, name: &str) -> Outcome<u64> {
        let pid = self.pid().ok_or_else(|| Failure("there is no process to measure".to_string()))?;
        status_bytes(pid, name)
    }

    /// Returns the contents of the process's log file.
    pub fn log(&self) -> String {
        std::fs::read(&self.spec.log)
            .map_or_else(|error| error.to_string(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns the last `lines` lines of the process's log.
    pub fn log_tail(&self, lines: usize) -> String {
        let output = self.log();
        let all: Vec<&str> = output.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill(); // Ignore errors, because `drop` cannot report them.
    }
}

/// Returns a memory figure of any process in bytes. `name` is a label in `/proc/PID/status`, such as
/// `VmRSS:`.
pub fn status_bytes(pid: u32, name: &str) -> Outcome<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).context("read a process's status")?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib =
        line.and_then(|line| line.trim().strip_suffix("kB")).and_then(|kib| kib.trim().parse::<u64>().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| Failure(format!("the process's status has no {name}")))
}

/// Returns an exit status as text.
pub fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// Returns the path of a node's log, next to its data directory.
pub fn log_beside(data: &Path) -> PathBuf {
    data.with_extension("log")
}

/// Raises this process's limit on open files. The default on macOS, 256, is too low for tests with many
/// clients.
fn raise_open_files_limit() -> Outcome<()> {
    /// macOS may reject a higher limit.
    const OPEN_MAX: u64 = 10_240;

    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(OPEN_MAX).min(OPEN_MAX);
    if limit.current.is_none_or(|current| current >= wanted) {
        return Ok(());
    }
    setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit })
        .context("raise the limit on open files")
}
