//! The process table, as far as Linux's `/proc` shows it. On other systems, it is empty.

use rustix::process::{Pid, Signal};
use std::ffi::OsStr;
use std::fs::DirEntry;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh"];
/// The beginnings of the names of the servers that stop gracefully on SIGQUIT.
const STOPPED_BY_QUIT: [&str; 4] = ["nginx", "openresty", "php-fpm", "unicorn"];
/// The bits of a file's flags that are 0 if it is open for reading only.
const ACCESS_MODE_BITS: u64 = 0o3;

pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) parent: i32,
    pub(super) group: i32,
    session: i32,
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
        Some(Process { pid, parent, group, session: fields.next()?.parse().ok()?, is_zombie })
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
    has_signal(pid, "SigIgn:", Signal::QUIT.as_raw()) || (has_no_input(pid) && !has_no_input(shell))
}

/// Returns whether a process has a handler for a signal, or waits for it.
pub(super) fn handles(pid: i32, signal: i32) -> bool {
    has_signal(pid, "SigCgt:", signal) || has_signal(pid, "SigBlk:", signal)
}

/// Returns whether a process is a shell that may pass a signal on: it has a trap, and its script mentions `kill`
/// or cannot be read.
pub(super) fn may_pass_on(pid: i32, signal: i32) -> bool {
    let mentions_kill = |script: Vec<u8>| script.windows(4).any(|word| word == b"kill");
    is_shell(pid) && handles(pid, signal) && script_of(pid).is_none_or(mentions_kill)
}

/// Returns a shell's arguments if they contain its script, and otherwise the script's file.
fn script_of(shell: i32) -> Option<Vec<u8>> {
    let line = std::fs::read(format!("/proc/{shell}/cmdline")).ok()?;
    let arguments = || line.split(|byte| *byte == 0).skip(1);
    let is_option = |argument: &&[u8]| argument.starts_with(b"-");
    if arguments().take_while(is_option).any(|option| !option.starts_with(b"--") && option.contains(&b'c')) {
        return Some(line);
    }

    // The shell started in this process's directory.
    let path = Path::new(OsStr::from_bytes(arguments().find(|argument| !is_option(argument))?));
    path.is_file().then(|| std::fs::read(path).ok()).flatten()
}

/// Returns whether one of a process's sets of signals has this one.
fn has_signal(pid: i32, set: &str, signal: i32) -> bool {
    field(pid, "status", set, 16).is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

/// Returns the file name of a process's first argument, which even other users may read.
fn program_of(pid: i32) -> String {
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let arguments = String::from_utf8_lossy(&arguments);
    let first = arguments.split(['\0', ':']).next().unwrap_or_default();
    first.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns the number in the line of a process's file that starts with `name`.
fn field(pid: i32, file: &str, name: &str, radix: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    u64::from_str_radix(text.lines().find_map(|line| line.strip_prefix(name))?.trim(), radix).ok()
}
