//! The process table, as far as Linux's `/proc` shows it. On other systems, it is empty.

use rustix::process::{Pid, Signal};
use std::fs::DirEntry;
use std::path::Path;

const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh"];
/// The beginnings of the names of the servers that stop gracefully on SIGQUIT.
const STOPPED_BY_QUIT: [&str; 4] = ["nginx", "openresty", "php-fpm", "unicorn"];
/// The number of fields between the session and the start time in a process's `stat`.
const FIELDS_BEFORE_START: usize = 15;
/// The bits of a file's flags that are 0 if it is open for reading only.
const ACCESS_MODE_BITS: u64 = 0o3;

pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    /// The time of its start, in clock ticks since the boot.
    pub(super) started: u64,
    pub(super) is_zombie: bool,
}

pub(super) fn processes() -> impl Iterator<Item = Process> {
    let parse = |entry: DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;

        // The state, the parent, the group and the session follow the name, which is in parentheses.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let is_zombie = fields.next()? == "Z";
        let parent = fields.next()?.parse().ok()?;
        let group = fields.next()?.parse().ok()?;
        let session = fields.next()?.parse().ok()?;
        let started = fields.nth(FIELDS_BEFORE_START)?.parse().ok()?;
        Some(Process { pid, parent, group, session, started, is_zombie })
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(parse)
}

/// Returns whether a process is a shell, regardless of its script's name.
pub(super) fn is_shell(pid: i32) -> bool {
    SHELLS.contains(&program_of(pid).as_str())
}

/// Returns whether SIGQUIT is known to stop a process. A shell does nothing with it, so its sender must
/// mean that too.
pub(super) fn is_stopped_by_quit(pid: i32) -> bool {
    let program = program_of(pid);
    if program == "balsa" {
        let mut services =
            processes().filter(|child| child.parent == pid && child.session == child.pid.as_raw_pid());
        return services.any(|service| is_stopped_by_quit(service.pid.as_raw_pid()));
    }
    is_shell(pid) || STOPPED_BY_QUIT.iter().any(|name| program.starts_with(name))
}

/// Returns whether a shell has started a process with `&`. Such a job ignores SIGQUIT unless it has changed that,
/// and has `/dev/null` as its input, opened for reading only.
pub(super) fn is_background_job(pid: i32, shell: i32) -> bool {
    let has_no_input = |pid| {
        let is_null = std::fs::read_link(format!("/proc/{pid}/fd/0"))
            .is_ok_and(|input| input == Path::new("/dev/null"));
        is_null && field(pid, "fdinfo/0", "flags:", 8).is_some_and(|flags| flags & ACCESS_MODE_BITS == 0)
    };

    // Bash ignores SIGQUIT in the foreground too, but not SIGINT.
    let telltale = if is_shell(pid) { Signal::INT } else { Signal::QUIT };
    has_signal(pid, "SigIgn:", telltale.as_raw()) || (has_no_input(pid) && !has_no_input(shell))
}

/// Returns whether a process's input is a pipe to which one of the `others` writes its output.
pub(super) fn reads_output_of(pid: i32, others: &[Process]) -> bool {
    let file = |pid: i32, descriptor: u8| std::fs::read_link(format!("/proc/{pid}/fd/{descriptor}")).ok();
    let pipe = file(pid, 0).filter(|input| input.to_string_lossy().starts_with("pipe:"));
    let writes_to_it =
        |other: &Process| [1, 2].map(|output| file(other.pid.as_raw_pid(), output)).contains(&pipe);
    pipe.is_some() && others.iter().any(writes_to_it)
}

/// Returns whether a process has a handler for a signal, or waits for it.
pub(super) fn handles(pid: i32, signal: i32) -> bool {
    has_signal(pid, "SigCgt:", signal) || has_signal(pid, "SigBlk:", signal)
}

/// Returns whether one of a process's sets of signals has this one.
fn has_signal(pid: i32, set: &str, signal: i32) -> bool {
    field(pid, "status", set, 16).is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

/// Returns a process's arguments, which even other users may read.
pub(super) fn arguments_of(pid: i32) -> Vec<String> {
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&arguments).split_terminator('\0').map(str::to_owned).collect()
}

/// Returns whether a process was started with an entry `NAME=VALUE` in its environment.
pub(super) fn has_variable(pid: i32, entry: &str) -> bool {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|own| own == entry.as_bytes())
}

/// Returns the file name of a process's program, or the name of BusyBox's applet.
fn program_of(pid: i32) -> String {
    let file_name = |argument: &String| {
        let path = argument.split(':').next().unwrap_or_default();
        path.rsplit('/').next().unwrap_or_default().to_owned()
    };
    arguments_of(pid).iter().map(file_name).find(|name| name != "busybox").unwrap_or_default()
}

/// Returns the number in the line of a process's file that starts with `name`.
fn field(pid: i32, file: &str, name: &str, radix: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    u64::from_str_radix(text.lines().find_map(|line| line.strip_prefix(name))?.trim(), radix).ok()
}
