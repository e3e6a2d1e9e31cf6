//! The order in which a command's descendants get a stop signal.
//!
//! A server stops its own workers, so each process is left to its parent for as long as that runs. A shell is
//! the exception: it runs no trap while it waits for a foreground program, so that program gets the signal too.
//! A trap usually passes the signal on to background jobs, and a second one would abort many servers. So those
//! get it only when their time is over, in place of SIGKILL.

use super::table::{Process, is_background_job, is_shell, processes};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The time that a shell has to pass a signal on to a program that seems to be in the foreground.
const FOREGROUND_DELAY: Duration = Duration::from_secs(2);
/// The longest time that background jobs get to stop, once their shell has failed to stop them.
const LAST_CHANCE: Duration = Duration::from_secs(5);

/// The descendants of a command that has its own process group, and is stopping.
pub(super) struct Descendants {
    group: i32,
    /// The processes that ran when the stop began. Later ones may be a shell's cleanup.
    initial: BTreeSet<i32>,
    /// The last signal that each process has had.
    signalled: BTreeMap<i32, i32>,
    began: Instant,
    time_limit: Duration,
    /// When the first background job was signalled.
    jobs_signalled_at: Option<Instant>,
}

impl Descendants {
    /// Begins a stop that may take `time_limit`. The group's leader is about to get `signal`, or has exited.
    pub(super) fn new(group: i32, signal: i32, time_limit: Duration) -> Descendants {
        Descendants {
            group,
            initial: members(group).iter().map(|process| process.pid.as_raw_pid()).collect(),
            signalled: BTreeMap::from([(group, signal)]),
            began: Instant::now(),
            time_limit,
            jobs_signalled_at: None,
        }
    }

    /// Signals the processes that are due. Call this repeatedly until the group is gone.
    pub(super) fn signal_next(&mut self, has_leader_exited: bool) {
        let are_shells_due = self.began.elapsed() >= FOREGROUND_DELAY.min(self.time_limit / 2);
        let are_jobs_due = self.began.elapsed() >= self.time_limit;
        if !has_leader_exited && !are_shells_due {
            return;
        }

        // Without a process table, only the whole group can be signalled.
        if has_leader_exited && processes().next().is_none() {
            return self.send(-self.group, Signal::TERM.as_raw());
        }

        let members = members(self.group);
        for process in &members {
            let pid = process.pid.as_raw_pid();
            let has_parent = members.iter().any(|other| other.pid.as_raw_pid() == process.parent);

            if has_leader_exited && !has_parent {
                // A shell's background jobs ignore SIGINT and SIGQUIT.
                self.send(pid, Signal::TERM.as_raw());
            } else if are_shells_due
                && self.initial.contains(&pid)
                && is_shell(process.parent)
                && let Some(&signal) = self.signalled.get(&process.parent)
            {
                if !is_background_job(pid, process.parent) {
                    self.send(pid, signal);
                } else if are_jobs_due {
                    self.jobs_signalled_at.get_or_insert_with(Instant::now);
                    self.send(pid, signal);
                }
            }
        }
    }

    /// Returns the time that is left to the background jobs that were signalled at the time limit.
    pub(super) fn last_chance(&self) -> Option<Duration> {
        LAST_CHANCE.min(self.time_limit).checked_sub(self.jobs_signalled_at?.elapsed())
    }

    fn send(&mut self, target: i32, signal: i32) {
        if self.signalled.insert(target, signal) != Some(signal) {
            balsa_sys::send_signal(target, signal);
        }
    }
}

fn members(group: i32) -> Vec<Process> {
    processes().filter(|process| process.group == group && !process.is_zombie).collect()
}
