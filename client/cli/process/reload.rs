//! The reload actions of `balsa sync` that need no other program: a signal and an HTTP request.

use crate::args::RELOAD_SIGNALS;
use crate::error::CliError;
use balsa_client::internal::{describe, direct_client};
use reqwest::Url;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

/// Sends a POST request, and fails unless its status is 2xx.
pub(crate) async fn post(url: &Url, timeout: Duration) -> Result<(), CliError> {
    let failed =
        |why: String| CliError::Failed(format!("the reload request to {} failed: {why}", url.path()));
    let client = direct_client().map_err(|error| failed(error.to_string()))?;
    let client = client.build().map_err(|error| failed(describe(&error)))?;

    let request = client.post(url.clone()).header("content-length", 0).timeout(timeout);
    let status = request.send().await.map_err(|error| failed(describe(&error)))?.status();
    if status.is_success() { Ok(()) } else { Err(failed(format!("status {status}"))) }
}

/// Returns the process in a PID file, or none if the file does not exist.
pub(crate) fn in_pid_file(path: &Path) -> Result<Vec<Pid>, CliError> {
    let failed =
        |why: &dyn std::fmt::Display| CliError::Failed(format!("cannot read {}: {why}", path.display()));
    match std::fs::read_to_string(path) {
        Ok(text) => {
            let pid = text.lines().next().and_then(parse_pid);
            Ok(vec![pid.ok_or_else(|| failed(&"it has no process ID"))?])
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(failed(&error)),
    }
}

/// Returns the processes with this name, except for their own workers.
pub(crate) fn named(name: &str) -> Result<Vec<Pid>, CliError> {
    let entries = std::fs::read_dir("/proc").map_err(|error| {
        CliError::Usage(format!("cannot list the processes: {error}; use --reload-pid-file"))
    })?;
    let pids = entries.flatten().filter_map(|entry| parse_pid(entry.file_name().to_str()?));
    let found: Vec<Pid> = pids.filter(|pid| *pid != getpid() && has_name(*pid, name)).collect();

    let is_worker = |pid: &Pid| {
        let parent = status(*pid).get("PPid").and_then(|text| parse_pid(text));
        parent.is_some_and(|parent| found.contains(&parent))
    };
    Ok(found.iter().copied().filter(|pid| !is_worker(pid)).collect())
}

/// Returns whether a process is running and has this name.
fn has_name(pid: Pid, name: &str) -> bool {
    // The kernel shortens a name to 15 bytes, so a longer one is only in the command line.
    let command = std::fs::read_to_string(format!("/proc/{}/cmdline", pid.as_raw_pid())).unwrap_or_default();
    let program = Path::new(command.split('\0').next().unwrap_or_default());
    let is_running = !command.is_empty();
    is_running && (program.ends_with(name) || status(pid).get("Name").is_some_and(|own| own == name))
}

/// Sends `signal` to the processes, and returns whether any of them is running.
pub(crate) fn signal(pids: &[Pid], signal: Signal) -> Result<bool, CliError> {
    let reload = RELOAD_SIGNALS.iter().find(|(_, it)| *it == signal);

    // A program that has only just started may have no handler yet, so the signal would kill it. Beside one
    // that has, it is taken for a namesake.
    let (ready, others): (Vec<Pid>, Vec<Pid>) =
        pids.iter().partition(|pid| reload.is_none() || handles(**pid, signal));
    if let (Some((name, _)), [], [pid, ..]) = (reload, &ready[..], &others[..]) {
        let number = pid.as_raw_pid();
        return Err(CliError::Failed(format!(
            "process {number} has no handler for SIG{name}, so it was not signalled"
        )));
    }

    let mut is_running = false;
    for pid in ready {
        let number = pid.as_raw_pid();
        match kill_process(pid, signal) {
            Ok(()) => is_running = true,
            Err(Errno::SRCH) => {}
            Err(error) => {
                return Err(CliError::Failed(format!(
                    "cannot signal process {number}: {error}; run both as one user"
                )));
            }
        }
    }
    Ok(is_running)
}

/// Returns whether a process catches `signal`, or blocks it in order to wait for it. Without `/proc`, that is
/// assumed.
fn handles(pid: Pid, signal: Signal) -> bool {
    let status = status(pid);
    let mask = |field: &str| status.get(field).and_then(|mask| u64::from_str_radix(mask, 16).ok());
    let masks = mask("SigCgt").zip(mask("SigBlk"));
    let bit = 1_u64 << (signal.as_raw() - 1);

    // While a thread waits in `sigwait`, the kernel shows the signal as unblocked.
    let is_waiting = std::fs::read_to_string(format!("/proc/{}/wchan", pid.as_raw_pid()))
        .is_ok_and(|function| function.contains("sigtimedwait"));
    is_waiting || masks.is_none_or(|(caught, blocked)| (caught | blocked) & bit != 0)
}

/// Returns the fields of `/proc/PID/status`, or none if the process has exited.
fn status(pid: Pid) -> BTreeMap<String, String> {
    let text = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_pid())).unwrap_or_default();
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect()
}

/// Parses a positive process ID. Other numbers would address whole process groups.
fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.trim().parse().ok().filter(|number| *number > 0)?)
}
