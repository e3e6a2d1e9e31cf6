//! A node as a real process, which can be started, killed, stopped and paused, and is never left behind.

use crate::failure::{Context, Failure, Outcome};
use rustix::process::{Pid, Signal, kill_process};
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

/// How to start a node's process, each time in the same way.
#[derive(Clone, Debug)]
pub struct Recipe {
    /// The binary `balsa-node`.
    pub binary: PathBuf,
    /// Its data directory.
    pub data: PathBuf,
    /// The file to which its output is appended.
    pub log: PathBuf,
    /// A command with arguments that runs the binary, which is appended to it; empty: run it directly.
    pub runner: Vec<String>,
    /// The binary's arguments.
    pub arguments: Vec<String>,
    /// Environment variables in addition to this process's own.
    pub environment: Vec<(String, PathBuf)>,
}

/// A process that is running or has ended. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    recipe: Recipe,
    child: Option<Child>,
}

impl Process {
    /// A process that has not been started yet.
    pub fn new(recipe: Recipe) -> Process {
        Process { recipe, child: None }
    }

    /// How it is started.
    pub fn recipe(&self) -> &Recipe {
        &self.recipe
    }

    /// Changes how it is started from now on.
    pub fn recipe_mut(&mut self) -> &mut Recipe {
        &mut self.recipe
    }

    /// Changes the value of an existing argument, from the next start on.
    pub fn set_argument(&mut self, name: &str, value: &str) {
        let arguments = &mut self.recipe.arguments;
        let at = arguments.iter().position(|argument| argument == name);
        let at = at.unwrap_or_else(|| panic!("it has no argument {name}: {arguments:?}"));
        arguments[at + 1] = value.to_owned();
    }

    /// Starts the process, which must not be running.
    pub fn start(&mut self) -> Outcome<()> {
        assert!(self.child.is_none(), "started twice: {:?}", self.recipe);
        let log = File::options().create(true).append(true).open(&self.recipe.log);
        let log = log.context(format!("write {}", self.recipe.log.display()))?;
        let binary = &self.recipe.binary;
        let mut words = self.recipe.runner.iter().map(OsStr::new).chain([binary.as_os_str()]);
        let program = words.next().unwrap_or_default();
        let child = Command::new(program)
            .args(words)
            .args(&self.recipe.arguments)
            .envs(self.recipe.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("duplicate the log's handle")?)
            .stderr(log)
            .spawn()
            .context(format!("start {}", binary.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Its process id, while it is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Kills it with -9, and waits for its end.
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

    /// Its exit status, if it has ended.
    pub fn ended(&mut self) -> Outcome<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait().context("check a node's process")?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Waits for its end.
    pub async fn wait_for_end(&mut self, patience: Duration) -> Outcome<ExitStatus> {
        let started = Instant::now();
        while started.elapsed() < patience {
            if let Some(status) = self.ended()? {
                return Ok(status);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Err(Failure(format!("the node did not end within {patience:?}")))
    }

    /// Its resident memory, in bytes.
    pub fn resident_bytes(&self) -> Outcome<u64> {
        self.status_bytes("VmRSS:")
    }

    /// Its peak resident memory, in bytes.
    pub fn resident_bytes_peak(&self) -> Outcome<u64> {
        self.status_bytes("VmHWM:")
    }

    /// Returns the resident memory that is not backed by a file, in bytes.
    pub fn anonymous_bytes(&self) -> Outcome<u64> {
        self.status_bytes("RssAnon:")
    }

    fn status_bytes(&self, name: &str) -> Outcome<u64> {
        let pid = self.pid().ok_or_else(|| Failure("there is no process to measure".to_string()))?;
        let status =
            std::fs::read_to_string(format!("/proc/{pid}/status")).context("read a process's status")?;
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kib = line
            .and_then(|line| line.trim().strip_suffix("kB"))
            .and_then(|kib| kib.trim().parse::<u64>().ok());
        kib.map(|kib| kib * 1024).ok_or_else(|| Failure(format!("the process's status has no {name}")))
    }

    /// Its whole log.
    pub fn said(&self) -> String {
        std::fs::read(&self.recipe.log)
            .map_or_else(|error| error.to_string(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The last lines of its log.
    pub fn last_words(&self, lines: usize) -> String {
        let said = self.said();
        let all: Vec<&str> = said.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill(); // errors cannot be handled here
    }
}

/// An exit status as text.
pub fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// The path of a node's log, next to its data directory.
pub fn log_beside(data: &Path) -> PathBuf {
    data.with_extension("log")
}
