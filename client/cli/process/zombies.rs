//! Zombies: processes that have exited, and that nobody has waited for. Only Linux's `/proc` lists them.
//!
//! PID 1 of a container adopts all orphans, and must wait for them, or they fill the process table.

use super::table::processes;
use parking_lot::Mutex;
use rustix::process::{self, Pid, WaitOptions};
use tokio::signal::unix::{SignalKind, signal};

/// The IDs of the children that tokio waits for.
static AWAITED: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// Protects children from [`reap_during`], which would take their exit status.
pub(super) struct Awaited(Vec<u32>);

impl Awaited {
    pub(super) fn new(pids: Vec<u32>) -> Awaited {
        AWAITED.lock().extend(&pids);
        Awaited(pids)
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        AWAITED.lock().retain(|pid| !self.0.contains(pid));
    }
}

/// Runs `work`, and reaps orphans meanwhile if this process is PID 1.
pub(crate) async fn reap_during<T>(work: impl Future<Output = T>) -> T {
    let exits = process::getpid().is_init().then(|| signal(SignalKind::child()));
    let Some(Ok(mut exits)) = exits else { return work.await };

    // Both run in one task, so no child is reaped between its start and its protection.
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done,
            _ = exits.recv() => reap_orphans(),
        }
    }
}

/// Returns whether all processes of a group have exited. In a container, zombies may never be reaped.
pub(super) fn has_only_zombies(group: Pid) -> bool {
    let mut members = processes().filter(|process| process.group == group.as_raw_pid()).peekable();
    members.peek().is_some() && members.all(|process| process.is_zombie)
}

fn reap_orphans() {
    for zombie in processes().filter(|process| process.is_zombie) {
        if !AWAITED.lock().contains(&zombie.pid.as_raw_pid().cast_unsigned()) {
            let _ = process::waitpid(Some(zombie.pid), WaitOptions::NOHANG); // it may have another parent
        }
    }
}
