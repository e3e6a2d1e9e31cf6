//! The order in which a command's descendants get a stop signal.
//!
//! A server stops its own workers, so each process is left to its parent for as long as that runs. A shell is
//! the exception: it runs no trap while it waits for a foreground program, so that program gets the signal too.
//! A second signal would abort many servers. So a process that a script may have signalled or stopped gets it
//! only when its time is over, in place of SIGKILL.

use super::family::Family;
use super::script::Script;
use super::table::{Process, handles, is_background_job, is_shell, processes, reads_output_of};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The time that a shell has to pass a signal on to a program that seems to be in the foreground.
const FOREGROUND_DELAY: Duration = Duration::from_secs(2);
/// The longest time that processes get to stop, once their script has failed to stop them.
const LAST_CHANCE: Duration = Duration::from_secs(5);

/// The descendants of a command that is stopping.
pub(super) struct Descendants {
    /// The command's own ID.
    leader: i32,
    /// The signal for the processes that have lost their parent, if they handle it. Otherwise they get SIGTERM.
    stop_signal: i32,
    /// The processes that ran when the stop began. Later ones may be a shell's cleanup.
    initial: BTreeSet<i32>,
    /// The initial processes that handle the signal, and may get it from their script.
    left_to_script: BTreeSet<i32>,
    /// The last signal that each process has had.
    signalled: BTreeMap<i32, i32>,
    began: Instant,
    time_limit: Duration,
    /// When the first process was signalled at the time limit.
    last_chance_began: Option<Instant>,
}

impl Descendants {
    /// Begins a stop that may take `time_limit`. The command is about to get `signal`, or has exited.
    pub(super) fn new(
        leader: i32,
        family: &mut Family,
        signal: i32,
        stop_signal: Signal,
        time_limit: Duration,
    ) -> Descendants {
        let members = family.members();
        let pid = |process: &Process| process.pid.as_raw_pid();
        let is_left_to_script = |process: &&Process| may_get_it_from_script(process, &members, signal);

        Descendants {
            leader,
            stop_signal: stop_signal.as_raw(),
            initial: members.iter().map(pid).collect(),
            left_to_script: members.iter().filter(is_left_to_script).map(pid).collect(),
            signalled: BTreeMap::from([(leader, signal)]),
            began: Instant::now(),
            time_limit,
            last_chance_began: None,
        }
    }

    /// Signals the processes that are due. Call this repeatedly until the group is gone.
    pub(super) fn signal_next(&mut self, family: &mut Family, has_leader_exited: bool) {
        let are_shells_due = self.began.elapsed() >= FOREGROUND_DELAY.min(self.time_limit / 2);
        let is_time_over = self.began.elapsed() >= self.time_limit;
        if !has_leader_exited && !are_shells_due {
            return;
        }

        // Without a process table, only the whole group can be signalled.
        if has_leader_exited && processes().next().is_none() {
            return self.send(-self.leader, Signal::TERM.as_raw());
        }

        let members = family.members();
        for process in &members {
            let pid = process.pid.as_raw_pid();
            let has_parent = members.iter().any(|other| other.pid.as_raw_pid() == process.parent);

            // A filter such as `tee` ends with its input, and the server needs it until then.
            let mut must_wait = self.left_to_script.contains(&pid) || reads_output_of(pid, &members);

            let signal = if has_leader_exited && !has_parent {
                self.signal_for_orphan(pid)
            } else if are_shells_due
                && self.initial.contains(&pid)
                && is_shell(process.parent)
                && let Some(&signal) = self.signalled.get(&process.parent)
            {
                must_wait |= is_background_job(pid, process.parent);
                signal
            } else {
                continue;
            };

            if must_wait && is_time_over {
                self.last_chance_began.get_or_insert_with(Instant::now);
            }
            if !must_wait || is_time_over {
                self.send(pid, signal);
            }
        }
    }

    /// Returns the time that is left to the processes that were signalled at the time limit.
    pub(super) fn last_chance(&self) -> Option<Duration> {
        LAST_CHANCE.min(self.time_limit).checked_sub(self.last_chance_began?.elapsed())
    }

    fn signal_for_orphan(&self, pid: i32) -> i32 {
        // A server may remove its handler once it has had the signal.
        let has_had_it = self.signalled.get(&pid) == Some(&self.stop_signal);
        if has_had_it || handles(pid, self.stop_signal) { self.stop_signal } else { Signal::TERM.as_raw() }
    }

    fn send(&mut self, target: i32, signal: i32) {
        if self.signalled.insert(target, signal) != Some(signal) {
            balsa_sys::send_signal(target, signal);
        }
    }
}

/// Returns whether a process handles a signal, and its parent is a shell whose trap may pass that on.
fn may_get_it_from_script(process: &Process, members: &[Process], signal: i32) -> bool {
    let (pid, shell) = (process.pid.as_raw_pid(), process.parent);
    if !handles(pid, signal) || !is_shell(shell) || !handles(shell, signal) {
        return false;
    }
    let Some(script) = Script::of(shell) else { return true };

    // The foreground program is the shell's newest child.
    let order = |process: &Process| (process.started, process.pid.as_raw_pid());
    let is_newest = members.iter().all(|other| other.parent != shell || order(other) <= order(process));
    let is_in_foreground = is_newest && !script.waits_for_jobs();
    script.sends_signals() && !is_in_foreground
}
