//! Volume snapshots of a node's data directory, for rollbacks and clones.

use crate::binary;
use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually, free_address};
use crate::failure::{Context, Outcome, ensure};
use crate::process::{Process, ProcessSpec};
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// The file in a data directory that records how far the log was synced.
pub const MARK: &str = "log-mark";

impl Cluster {
    /// Takes a crash-consistent copy of a running node's data directory.
    pub async fn snapshot_volume(&mut self, node: usize) -> Outcome<TempDir> {
        let snapshot = tempfile::tempdir_in(binary::scratch()?).context("create a directory")?;
        let process = self.process(node);
        process.signal(Signal::STOP)?;
        let pid = process.pid().unwrap_or_default();
        eventually("all threads to stop", WAIT_TIMEOUT, async || Ok(is_stopped(pid).then_some(()))).await?;
        copy(&process.spec().data, snapshot.path())?;
        process.signal(Signal::CONT)?;
        Ok(snapshot)
    }

    /// Replaces the data of a stopped node with a snapshot.
    pub fn restore_volume(&mut self, node: usize, snapshot: &TempDir) -> Outcome<()> {
        self.wipe(node)?;
        copy(snapshot.path(), &self.process(node).spec().data)
    }

    /// Starts a second process with a node's settings on a snapshot of its volume, at other addresses.
    pub fn start_clone(&mut self, of: usize, snapshot: &TempDir) -> Outcome<Process> {
        let mut clone = self.prepare_clone(of, snapshot)?;
        clone.start()?;
        Ok(clone)
    }

    /// Starts copies of nodes on snapshots of their volumes, at other addresses, with settings that name only
    /// each other.
    pub fn start_copies(&mut self, snapshots: &[(usize, TempDir)]) -> Outcome<Vec<Process>> {
        let mut copies = Vec::new();
        let mut initial_peers = Vec::new();
        for (node, snapshot) in snapshots {
            let copy = self.prepare_clone(*node, snapshot)?;
            if copy.argument("--initial-peers").is_ok() {
                initial_peers.push(format!(
                    "{}={}",
                    copy.argument("--slot")?,
                    copy.argument("--peer-listen")?
                ));
            }
            copies.push(copy);
        }

        let join = format!("http://{}", copies[0].argument("--listen")?);
        for copy in &mut copies {
            let peer_address = copy.argument("--peer-listen")?;
            for (name, value) in [
                ("--initial-peers", &initial_peers.join(",")),
                ("--join", &join),
                ("--peer-advertise", &peer_address),
            ] {
                if copy.argument(name).is_ok() {
                    copy.set_argument(name, value);
                }
            }
            copy.start()?;
        }
        Ok(copies)
    }

    fn prepare_clone(&mut self, of: usize, snapshot: &TempDir) -> Outcome<Process> {
        let (data, log) = (snapshot.path().to_owned(), snapshot.path().join("output"));
        let mut clone = Process::new(ProcessSpec {
            data,
            log,
            environment: Vec::new(),
            ..self.process(of).spec().clone()
        });
        clone.set_argument("--data", binary::text(snapshot.path())?);
        for name in ["--listen", "--peer-listen", "--etcd-listen"] {
            if self.argument(of, name).is_ok() {
                clone.set_argument(name, &free_address()?);
            }
        }
        Ok(clone)
    }
}

fn is_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads
        .flat_map(|thread| std::fs::read_to_string(thread.path().join("stat")))
        .all(|stat| stat.contains(") T "))
}

fn copy(from: &Path, to: &Path) -> Outcome<()> {
    let status = Command::new("cp").arg("-R").arg(from.join(".")).arg(to).status().context("run cp")?;
    ensure(status.success(), || format!("cannot copy {}: {status}", from.display()))
}
