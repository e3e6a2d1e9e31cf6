//! Runs `balsa-node dev`, for tests that follow the documentation.

use crate::binary;
use crate::cluster::{WAIT_TIMEOUT, eventually};
use crate::failure::{Failure, Outcome};
use crate::http::{Request, send};
use crate::members::is_healthy_voter;
use crate::process::{Process, ProcessSpec};
use balsa_wire::cluster::{ClusterAnswer, Member};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;

/// The number of nodes.
pub const NODES: u16 = 3;

/// Prepares the command, with its data and its log in `directory`.
pub fn prepare(directory: &Path, base_port: u16) -> Outcome<Process> {
    let data = directory.join("balsa-data");
    let arguments = [
        "dev",
        "--nodes",
        &NODES.to_string(),
        "--base-port",
        &base_port.to_string(),
        "--data",
        binary::text(&data)?,
    ];
    Ok(Process::new(ProcessSpec {
        binary: binary::node()?,
        arguments: arguments.map(str::to_string).into(),
        data,
        log: directory.join("dev.log"),
        runner: Vec::new(),
        environment: Vec::new(),
    }))
}

/// Starts the command, and waits until all nodes are ready.
pub async fn start(dev: &mut Process, base_port: u16) -> Outcome<()> {
    dev.start()?;
    for node in 0..NODES {
        wait_until_ready(dev, base_port + node).await?;
    }
    Ok(())
}

/// Waits until every node reports all members as healthy voters, and knows their versions.
///
/// Readiness does not imply this: followers repeat the leader's last periodic report, which may predate a
/// member's start.
pub async fn wait_until_healthy(base_port: u16) -> Outcome<()> {
    let is_healthy = |member: &&Member| is_healthy_voter(member) && member.version.is_some();
    for port in base_port..base_port + NODES {
        eventually(&format!("port {port} to report a healthy cluster"), WAIT_TIMEOUT, async || {
            let response =
                send(&format!("127.0.0.1:{port}"), Request::get("/v1/cluster"), Duration::from_secs(1)).await;
            let Ok(response) = response else { return Ok(None) };
            let cluster: ClusterAnswer = response.ensure_success("read the cluster's status")?.json()?;
            Ok((cluster.members.iter().filter(is_healthy).count() == usize::from(NODES)).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// Stops the command if it still runs, with SIGINT, so that it waits for its nodes.
pub async fn stop(dev: &mut Process) {
    if dev.pid().is_some() {
        let _ = dev.signal(Signal::INT);
        let _ = dev.wait_for_exit(WAIT_TIMEOUT).await;
    }
}

/// Waits until the node of a `dev` cluster at this port is ready.
async fn wait_until_ready(dev: &mut Process, port: u16) -> Outcome<()> {
    eventually("a node of the dev cluster to be ready", WAIT_TIMEOUT, async || {
        if let Some(status) = dev.ended()? {
            return Err(Failure(format!("dev ended ({status})")));
        }
        let response =
            send(&format!("127.0.0.1:{port}"), Request::get("/readyz"), Duration::from_secs(1)).await;
        Ok(response.is_ok_and(|response| response.is_success()).then_some(()))
    })
    .await
}
