//! Helpers that take, verify and restore backups with the command line tools, as users do.

use crate::binary;
use crate::cluster::Cluster;
use crate::failure::{Context, Outcome, ensure};
use balsa_wire::backup::BackupAnswer;
use std::path::Path;
use std::process::Output;
use tokio::process::Command;

/// Takes a backup from the node at `address` (`host:port`).
pub async fn take(address: &str, file: &Path) -> Outcome<BackupAnswer> {
    let done = run(&["--endpoints", &format!("http://{address}")], file).await?;
    whole(&done)
}

/// Verifies the backup in a file.
pub async fn verify(file: &Path) -> Outcome<BackupAnswer> {
    whole(&run(&["--verify"], file).await?)
}

/// Runs `balsa backup` with these arguments and the file.
pub async fn run(arguments: &[&str], file: &Path) -> Outcome<Output> {
    let mut command = Command::new(binary::cli()?);
    command.args(["--output", "json", "backup"]).args(arguments).arg(file).kill_on_drop(true);
    command.output().await.context("run balsa backup")
}

/// Returns a cluster of one stopped node with an empty data directory, ready for a restore.
pub async fn blank() -> Outcome<Cluster> {
    let mut cluster = Cluster::start(1, &[]).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    Ok(cluster)
}

/// Runs `balsa-node restore` for a stopped node with its addresses, and returns the output.
pub async fn restore(cluster: &mut Cluster, node: usize, file: &Path, really: bool) -> Outcome<String> {
    let (clients, peers) = (cluster.argument(node, "--listen")?, cluster.argument(node, "--peer-listen")?);
    let mut arguments =
        vec![binary::text(file)?, "--advertise", clients.as_str(), "--peer-advertise", peers.as_str()];
    if really {
        arguments.push("--yes");
    }
    cluster.repair(node, "restore", &arguments).await
}

fn whole(done: &Output) -> Outcome<BackupAnswer> {
    ensure(done.status.success(), || {
        format!("balsa backup ended with {}: {}", done.status, String::from_utf8_lossy(&done.stderr))
    })?;
    serde_json::from_slice(&done.stdout).context("parse the output of balsa backup")
}
