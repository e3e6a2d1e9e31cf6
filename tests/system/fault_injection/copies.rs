//! Copies of a cluster's volumes leave the original alone, while members that have really moved find their
//! cluster.

use crate::advice::{shell, wait_until_healthy};
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually, free_address};
use balsa_harness::failure::Outcome;
use balsa_harness::http::{Request, send};
use balsa_harness::process::{Process, ProcessSpec};
use std::time::Duration;
use tempfile::TempDir;

const SETTINGS: [&str; 4] = ["--log-segment-bytes", "9MiB", "--voter-wait-ms", "500"];
const VALUE: &str = r#"{"value":1}"#;

async fn snapshot_all(cluster: &mut Cluster) -> Outcome<Vec<(usize, TempDir)>> {
    cluster.wait_until_digests_agree().await?;
    let mut snapshots = Vec::new();
    for node in cluster.running() {
        snapshots.push((node, cluster.snapshot_volume(node).await?));
    }
    Ok(snapshots)
}

async fn write_through(node: &Process, path: &str) -> Outcome<()> {
    let address = node.argument("--listen")?;
    let what = format!("a write through {address}");
    let written = eventually(&what, 2 * WAIT_TIMEOUT, async || {
        let response = send(&address, Request::put(path, VALUE), Duration::from_secs(10)).await;
        Ok(response.ok().filter(|response| response.is_success()).map(drop))
    });
    written.await.inspect_err(|_| eprintln!("{}", node.log_tail(30)))
}

/// Starts a node with an empty volume and the other settings of `template`, which joins through `member`.
fn join_empty_node(template: &Process, member: &Process, slot: u32) -> Outcome<(Process, TempDir)> {
    let volume = tempfile::tempdir().unwrap();
    let (data, log) = (volume.path().join("data"), volume.path().join("output"));
    let mut node = Process::new(ProcessSpec { data: data.clone(), log, ..template.spec().clone() });

    let peer_address = free_address()?;
    for (name, value) in [
        ("--data", data.to_str().unwrap().to_owned()),
        ("--slot", slot.to_string()),
        ("--join", format!("http://{}", member.argument("--listen")?)),
        ("--listen", free_address()?),
        ("--etcd-listen", free_address()?),
        ("--peer-listen", peer_address.clone()),
        ("--peer-advertise", peer_address),
    ] {
        if node.argument(name).is_ok() {
            node.set_argument(name, &value);
        }
    }
    node.start()?;
    Ok((node, volume))
}

/// Waits until every node serves writes, and has recorded the current address of every other.
async fn wait_until_recorded(cluster: &mut Cluster) -> Outcome<()> {
    let nodes = cluster.running();
    let addresses =
        nodes.iter().map(|node| cluster.argument(*node, "--peer-listen")).collect::<Outcome<Vec<_>>>()?;
    for node in nodes {
        write_through(cluster.process(node), "/original").await?;
        let is_recorded = async || {
            let members = cluster.status(node).await?.members;
            Ok(members.iter().map(|member| &member.peer_address).eq(&addresses).then_some(()))
        };
        cluster.explain(eventually("the addresses to be recorded", WAIT_TIMEOUT, is_recorded).await)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_of_running_members_stop_until_they_are_recovered() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    let snapshots = snapshot_all(&mut cluster).await?;
    let mut copies = cluster.start_copies(&snapshots)?;
    for copy in &mut copies {
        assert!(!copy.wait_for_exit(WAIT_TIMEOUT).await?.success());
        assert!(copy.log().contains("this data directory is a copy"), "{}", copy.log());
    }

    // A supervisor restarts a copy just while its original is down.
    cluster.kill(0)?;
    copies[0].start()?;
    assert!(!copies[0].wait_for_exit(WAIT_TIMEOUT).await?.success());
    cluster.restart(0)?;

    for (copy, command) in copies.iter_mut().zip(["recover", "set-aside", "set-aside"]) {
        let mut repair = tokio::process::Command::new(&copy.spec().binary);
        let output = repair.args([command, "--yes", "--data"]).arg(&copy.spec().data).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        copy.start()?;
    }
    for copy in &copies {
        write_through(copy, "/copy").await?;
    }

    wait_until_recorded(&mut cluster).await?;
    assert_eq!(cluster.request(0, Request::get("/copy")).await.unwrap().status, 404);
    wait_until_healthy(&cluster, 0).await
}

/// While the originals are down, the copies cannot tell that they are not a cluster that has moved.
#[tokio::test(flavor = "multi_thread")]
async fn copies_of_a_grown_cluster_never_dial_originals_that_start_later() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    for voters in [4, 5] {
        cluster.join(0)?;
        cluster.wait_for_voters(0, voters).await?;
    }
    let snapshots = snapshot_all(&mut cluster).await?;
    cluster.kill_all()?;

    // The fifth member has no copy, so its address stays in the copies' membership.
    let mut copies = cluster.start_copies(&snapshots[..4])?;
    for copy in &copies {
        write_through(copy, "/copy").await?;
    }

    let fifth = std::net::TcpListener::bind(cluster.argument(4, "--peer-listen")?).unwrap();
    fifth.set_nonblocking(true).unwrap();
    for copy in &mut copies {
        copy.kill()?;
        copy.start()?;
    }
    for copy in &copies {
        write_through(copy, "/copy").await?;
    }

    // A new node replays the original's memberships, and has no data that it could recognize as a copy.
    let newcomer = join_empty_node(&copies[3], &copies[0], 5)?;
    write_through(&newcomer.0, "/copy").await?;
    assert!(fifth.accept().is_err(), "a copy has dialled an original");
    drop(fifth);

    (0..5).try_for_each(|node| cluster.restart(node))?;
    wait_until_recorded(&mut cluster).await?;
    assert_eq!(cluster.request(0, Request::get("/copy")).await.unwrap().status, 404);
    wait_until_healthy(&cluster, 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_takes_over_only_after_its_original_has_stopped() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    let snapshot = cluster.snapshot_volume(2).await?;
    wait_until_healthy(&cluster, 0).await?;
    let clone = cluster.start_clone(2, &snapshot)?;
    let is_rejected = async || Ok(clone.log().contains("is a copy of a member").then_some(()));
    eventually("the clone to be rejected", WAIT_TIMEOUT, is_rejected).await?;

    // A restarted peer has no stream from the original yet.
    cluster.kill(0)?;
    cluster.restart(0)?;
    wait_until_recorded(&mut cluster).await?;

    cluster.kill(2)?;
    write_through(&clone, "/moved").await
}

#[tokio::test(flavor = "multi_thread")]
async fn members_move_one_by_one_with_stale_settings_and_then_swap_addresses() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    for node in [0, 1, 2, 0] {
        cluster.kill(node)?;
        cluster.process(node).set_argument("--peer-listen", &free_address()?);
        cluster.restart(node)?;
        wait_until_recorded(&mut cluster).await?;
    }

    cluster.kill_all()?;
    let swapped = [1, 2, 0].map(|node| cluster.argument(node, "--peer-listen").unwrap());
    let initial_peers = format!("0={},1={},2={}", swapped[0], swapped[1], swapped[2]);
    for (node, address) in swapped.iter().enumerate() {
        cluster.process(node).set_argument("--peer-listen", address);
        cluster.process(node).set_argument("--initial-peers", &initial_peers);
        cluster.restart(node)?;
    }
    wait_until_recorded(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_move_at_once_and_return_one_by_one() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    let home = [0, 1, 2].map(|node| cluster.argument(node, "--peer-listen").unwrap());
    let away = [free_address()?, free_address()?, free_address()?];
    let initial_peers = format!("0={},1={},2={}", away[0], away[1], away[2]);
    cluster.kill_all()?;
    for (node, address) in away.iter().enumerate() {
        cluster.process(node).set_argument("--peer-listen", address);
        cluster.process(node).set_argument("--initial-peers", &initial_peers);
        cluster.restart(node)?;
    }
    wait_until_recorded(&mut cluster).await?;

    for (node, address) in home.iter().enumerate() {
        cluster.kill(node)?;
        cluster.process(node).set_argument("--peer-listen", address);
        cluster.restart(node)?;
        wait_until_recorded(&mut cluster).await?;
    }

    cluster.kill_all()?;
    (0..3).try_for_each(|node| cluster.restart(node))?;
    wait_until_recorded(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_displaced_at_its_own_address_is_not_ready() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    let address = cluster.argument(2, "--peer-listen")?;
    cluster.process(2).spec_mut().arguments.extend(["--peer-advertise".to_owned(), address]);
    let snapshot = cluster.snapshot_volume(2).await?;
    let _clone = cluster.start_clone(2, &snapshot)?;

    let is_not_ready = async || {
        let response = cluster.request(2, Request::get("/readyz")).await.unwrap();
        Ok((response.status == 503 && response.text().contains("does not accept")).then_some(()))
    };
    cluster.explain(eventually("the member to notice", WAIT_TIMEOUT, is_not_ready).await)
}

async fn grown_from_one() -> Outcome<Cluster> {
    let mut cluster = Cluster::start(1, &SETTINGS).await?;
    for voters in [2, 3] {
        cluster.join(0)?;
        cluster.wait_for_voters(0, voters).await?;
    }
    cluster.wait_until_digests_agree().await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_names_only_itself_does_not_replace_a_stopped_first_node() -> Outcome<()> {
    let mut cluster = grown_from_one().await?;
    let snapshots = snapshot_all(&mut cluster).await?;
    cluster.kill(0)?;
    let copies = cluster.start_copies(&snapshots[..1])?;

    let address = copies[0].argument("--listen")?;
    let says_why = async || {
        let status = shell(&cluster, 1, &format!("balsa status --endpoints {address} 2>&1"), &[])?
            .output()
            .await
            .unwrap();
        Ok(String::from_utf8_lossy(&status.stdout).contains("has a new address").then_some(()))
    };
    eventually("the copy to wait for its own peers", WAIT_TIMEOUT, says_why).await?;

    cluster.restart(0)?;
    wait_until_recorded(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_moves_and_joins_by_another_name_of_the_remaining_member() -> Outcome<()> {
    let mut cluster = grown_from_one().await?;
    let other_name = cluster.address(0).replace("127.0.0.1", "localhost");
    (1..3).try_for_each(|node| cluster.kill(node))?;
    for node in 1..3 {
        cluster.process(node).set_argument("--peer-listen", &free_address()?);
        cluster.process(node).set_argument("--join", &other_name);
        cluster.restart(node)?;
    }
    wait_until_recorded(&mut cluster).await?;

    // The second move changes no setting but the address.
    cluster.kill(2)?;
    cluster.process(2).set_argument("--peer-listen", &free_address()?);
    cluster.restart(2)?;
    wait_until_recorded(&mut cluster).await
}
