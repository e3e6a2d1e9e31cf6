//! The processes that belong to a command: itself and its descendants.
//!
//! Those in the command's process group get its signals. A *stray* is in another group, as under `timeout`. It is
//! left to its parent for as long as that runs, and is killed with the rest.
//!
//! Descendants are found by their ancestry, or, if they have lost their parent, by a mark in their environment. A
//! daemon, which has left both its parent and the session, no longer belongs to the command.

use super::table::{Process, has_variable, processes};
use super::zombies::has_only_zombies;
use rustix::process::{self, Pid, Signal};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

const MARK_VARIABLE: &str = "BALSA_SUPERVISOR";

/// The processes of a command.
pub(super) struct Family {
    /// The command's own process group. On a terminal, it shares that of this process and its pipeline instead.
    group: Option<Pid>,
    /// Without a mark, only the group counts.
    mark: Option<Mark>,
    /// The ID and the start time of each process that was found so far.
    known: BTreeSet<(i32, u64)>,
    /// The strays that have had SIGTERM.
    terminated: BTreeSet<(i32, u64)>,
}

/// A variable that only one command and its descendants have, as `NAME=VALUE`.
pub(super) struct Mark(pub(super) String);

impl Mark {
    /// Gives a command a new mark.
    pub(super) fn put_on(command: &mut std::process::Command) -> Mark {
        static COMMANDS: AtomicU64 = AtomicU64::new(0);
        let value = format!("{}-{}", std::process::id(), COMMANDS.fetch_add(1, Ordering::Relaxed));
        command.env(MARK_VARIABLE, &value);
        Mark(format!("{MARK_VARIABLE}={value}"))
    }
}

impl Family {
    /// Returns the family of a command that has just started.
    pub(super) fn new(command: Pid, has_group: bool, mark: Option<Mark>) -> Family {
        let mut known = BTreeSet::new();
        if !has_group {
            known.extend(processes().find(|process| process.pid == command).as_ref().map(identity));
        }
        Family { group: has_group.then_some(command), mark, known, terminated: BTreeSet::new() }
    }

    pub(super) fn has_group(&self) -> bool {
        self.group.is_some()
    }

    /// Returns the running processes in the command's group, as far as the process table shows them.
    pub(super) fn members(&mut self) -> Vec<Process> {
        let mut all = self.find_all();
        all.retain(|process| !self.is_stray(process));
        all
    }

    /// Returns whether any process is still running.
    pub(super) fn is_alive(&mut self) -> bool {
        let has_members = |group| process::test_kill_process_group(group).is_ok() && !has_only_zombies(group);
        self.group.is_some_and(has_members) || !self.find_all().is_empty()
    }

    /// Sends a signal to the members, and returns whether it has found any.
    pub(super) fn signal(&mut self, signal: i32) -> bool {
        // The strays must be found before the signal ends their parents.
        let members = self.members();
        let targets = match self.group {
            Some(group) => vec![-group.as_raw_pid()],
            None => members.iter().map(|member| member.pid.as_raw_pid()).collect(),
        };
        for target in &targets {
            balsa_sys::send_signal(*target, signal);
        }
        !targets.is_empty()
    }

    /// Sends SIGTERM once to each stray that has lost its parent.
    pub(super) fn terminate_orphans(&mut self) {
        let all = self.find_all();
        for process in &all {
            let has_parent = all.iter().any(|other| other.pid.as_raw_pid() == process.parent);
            if self.is_stray(process) && !has_parent && self.terminated.insert(identity(process)) {
                balsa_sys::send_signal(process.pid.as_raw_pid(), Signal::TERM.as_raw());
            }
        }
    }

    /// Kills all processes. They get their signals one by one, so they are first stopped from starting others.
    pub(super) fn kill(&mut self) {
        for signal in [Signal::STOP, Signal::KILL] {
            for process in self.find_all() {
                balsa_sys::send_signal(process.pid.as_raw_pid(), signal.as_raw());
            }
        }
        if let Some(group) = self.group {
            balsa_sys::send_signal(-group.as_raw_pid(), Signal::KILL.as_raw());
        }
    }

    fn is_stray(&self, process: &Process) -> bool {
        process.group != self.group.unwrap_or_else(process::getpgrp).as_raw_pid()
    }

    /// Returns the running members and strays.
    fn find_all(&mut self) -> Vec<Process> {
        let mut running = Vec::from_iter(processes().filter(|process| !process.is_zombie));
        let is_in_own_group = |process: &Process| self.group.map(Pid::as_raw_pid) == Some(process.group);
        let Some(Mark(mark)) = &self.mark else {
            running.retain(is_in_own_group);
            return running;
        };

        let own = process::getpid();
        let session = running.iter().find(|process| process.pid == own).map(|own| own.session);
        let (mut all, mut others): (Vec<Process>, Vec<Process>) = running.into_iter().partition(|process| {
            is_in_own_group(process)
                || self.known.contains(&identity(process))
                || (Some(process.session) == session && has_variable(process.pid.as_raw_pid(), mark))
        });

        // A program may start its children with another environment, or in another session.
        let mut next = 0;
        while let Some(parent) = all.get(next).map(|member| member.pid.as_raw_pid()) {
            all.extend(others.extract_if(.., |other| other.parent == parent));
            next += 1;
        }

        self.known = all.iter().map(identity).collect();
        all
    }
}

/// Returns what tells a process from a later one with the same ID.
fn identity(process: &Process) -> (i32, u64) {
    (process.pid.as_raw_pid(), process.started)
}
