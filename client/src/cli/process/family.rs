//! The processes that belong to a command: itself, and its descendants that have not left its process group.
//!
//! On a terminal, a command shares the group with this process and the rest of a pipeline. Its processes are then
//! found by their ancestry, or, if they have lost their parent, by a mark in their environment.

use super::table::{Process, has_variable, processes};
use super::zombies::has_only_zombies;
use rustix::process::{self, Pid};
use std::collections::BTreeSet;

/// The variable that marks a command without a group of its own. Its value is the ID of this process.
pub(super) const MARK_VARIABLE: &str = "BALSA_SUPERVISOR";

/// The processes of a command.
pub(super) enum Family {
    /// The command has a process group of its own, with this ID.
    Group(Pid),
    /// The command is in the group of this process.
    Marked {
        /// The ID and the start time of each process that was found so far.
        known: BTreeSet<(i32, u64)>,
    },
}

impl Family {
    /// Returns the family of a command that was started with the [mark].
    pub(super) fn marked(command: Pid) -> Family {
        let own = processes().filter(|process| process.pid == command);
        Family::Marked { known: own.map(|process| identity(&process)).collect() }
    }

    /// Returns the running processes, as far as the process table shows them.
    pub(super) fn members(&mut self) -> Vec<Process> {
        let group = match self {
            Family::Group(group) => *group,
            Family::Marked { .. } => process::getpgrp(),
        };
        let in_group =
            processes().filter(|process| process.group == group.as_raw_pid() && !process.is_zombie);
        let Family::Marked { known } = self else { return in_group.collect() };

        let mark = format!("{MARK_VARIABLE}={}", mark());
        let (mut members, mut others): (Vec<Process>, Vec<Process>) = in_group.partition(|process| {
            known.contains(&identity(process)) || has_variable(process.pid.as_raw_pid(), &mark)
        });

        // A program may start its children with another environment.
        let mut next = 0;
        while let Some(parent) = members.get(next).map(|member| member.pid.as_raw_pid()) {
            members.extend(others.extract_if(.., |other| other.parent == parent));
            next += 1;
        }

        *known = members.iter().map(identity).collect();
        members
    }

    /// Returns whether any process is still running.
    pub(super) fn is_alive(&mut self) -> bool {
        match self {
            Family::Group(group) => {
                process::test_kill_process_group(*group).is_ok() && !has_only_zombies(*group)
            }
            Family::Marked { .. } => !self.members().is_empty(),
        }
    }

    /// Sends a signal to all processes, and returns whether it has found any.
    pub(super) fn signal(&mut self, signal: i32) -> bool {
        let targets = match self {
            Family::Group(group) => vec![-group.as_raw_pid()],
            Family::Marked { .. } => self.members().iter().map(|member| member.pid.as_raw_pid()).collect(),
        };
        for target in &targets {
            balsa_sys::send_signal(*target, signal);
        }
        !targets.is_empty()
    }
}

/// Returns the value of [`MARK_VARIABLE`].
pub(super) fn mark() -> String {
    std::process::id().to_string()
}

/// Returns what tells a process from a later one with the same ID.
fn identity(process: &Process) -> (i32, u64) {
    (process.pid.as_raw_pid(), process.started)
}
