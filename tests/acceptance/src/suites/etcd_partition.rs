//! The acceptance test `etcd-partition`: etcd's Go client keeps working while one follower is partitioned.
//!
//! The program in `tests/acceptance/etcd/go/partition` makes the calls and checks their results. This module
//! runs the cluster, and cuts and heals the follower's links when the program requests it.

use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, Disks};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::nemesis::network::Network;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

/// Runs the test, and returns its figures.
pub(crate) async fn run() -> Outcome<String> {
    let program = binary::scratch()?.join("etcd-partition");
    let mut build = Command::new("go");
    build.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("etcd/go"));
    build.args(["build", "-buildvcs=false", "-o"]).arg(&program).arg("./partition");
    let built = build.status().await.context("run `go build`")?;
    ensure(built.success(), || "the Go client does not build".to_owned())?;

    let cluster = Cluster::start_in(Network::make(3).await?, Disks::Normal, 3, &[]).await?;
    cluster.explain(run_clients(&cluster, &program).await)
}

async fn run_clients(cluster: &Cluster, program: &Path) -> Outcome<String> {
    let network = cluster.network()?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let (isolated, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let links = [(isolated, leader), (leader, isolated), (isolated, other), (other, isolated)]
        .map(|(from, to)| network.link(from, to));
    let mut clients = Command::new(program)
        .args([isolated, other, leader].map(|node| network.etcd_address(node)))
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("start the Go clients")?;
    let mut lines = BufReader::new(clients.stdout.take().expect("standard output is piped")).lines();
    let mut figures = String::new();
    while let Some(line) = lines.next_line().await.context("read the output of the Go clients")? {
        match line.as_str() {
            "cut" => links.iter().for_each(|link| link.cut()),
            "heal" => links.iter().for_each(|link| link.heal()),
            _ => figures = line,
        }
    }
    let status = clients.wait().await.context("wait for the Go clients")?;
    ensure(status.success(), || format!("the Go clients failed ({status}); their error is printed above"))?;
    Ok(figures)
}
