//! Real processes that join and leave: scaling under load, removed nodes, and disks that return or are lost.

use balsa_harness::cluster::{Cluster, LONG_TIMEOUTS, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;
use balsa_harness::http::Request;
use balsa_harness::membership::{Load, Options, run};
use balsa_wire::cluster::Phase;
use balsa_wire::problem::{Code, Outcome as Truth, Problem};
use rustix::process::Signal;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn from_one_to_five_and_back_and_no_client_notices() -> Outcome<()> {
    let output =
        run(&Options { rounds: 1, load: Load { per_second: 40, clients: 4, timeout: WAIT_TIMEOUT } }).await?;
    println!("{output}");
    Ok(())
}

#[tokio::test]
async fn a_node_removed_while_down_rejoins_with_a_new_identity() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    cluster.request_ok(0, Request::put("/a", "{\"value\":1}")).await?;
    let old = cluster.identity(2).await?;
    cluster.kill(2)?;
    cluster.remove(0, &old).await?;
    cluster.wait_for_voters(0, 2).await?;
    cluster.request_ok(0, Request::put("/a", "{\"value\":2}")).await?;

    cluster.restart(2)?;
    let joined = cluster.wait_for_voters(0, 3).await;
    cluster.explain(joined)?;
    let new = cluster.identity(2).await?;
    assert_ne!(new, old);
    assert_eq!(cluster.set_aside(2)?, [format!("removed-{old:0>16}")]);
    cluster.wait_until_digests_agree().await?;

    // The rejoined node keeps its new member identity across a restart.
    cluster.kill(2)?;
    cluster.restart(2)?;
    cluster.wait_until_ready(2).await?;
    assert_eq!(cluster.identity(2).await?, new);
    Ok(())
}

#[tokio::test]
async fn a_removed_node_rejects_requests_and_names_the_members() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &LONG_TIMEOUTS).await?;
    cluster.request_ok(0, Request::put("/a", "{\"value\":1}")).await?;
    let old = cluster.identity(2).await?;
    // Send the removal request to the node that is being removed.
    cluster.remove(2, &old).await?;
    let seen = cluster.wait_for_phase(2, Phase::Removed).await?;
    assert!(seen.waiting_for.is_some_and(|waits| waits.contains("removed from the cluster")));
    assert_eq!(seen.leader, None);
    let put = Request::put("/a", "{\"value\":2}");
    for request in [put, Request::get("/a"), Request::get("/a?consistency=stale")] {
        let is_write = request.method == "PUT";
        let response = cluster.request(2, request).await.unwrap();
        let problem: Problem = response.json()?;
        assert_eq!((response.status, problem.code), (503, Code::Removed));
        assert_eq!(problem.outcome, is_write.then_some(Truth::NotApplied));
        assert!(problem.detail.contains(cluster.address(0)), "{}", problem.detail);
    }
    let ready = cluster.request(2, Request::get("/readyz")).await.unwrap();
    assert_eq!(ready.status, 503);
    assert!(ready.text().contains("was removed from the cluster"), "{}", ready.text());
    assert_eq!(cluster.request(2, Request::get("/livez")).await.map_or(0, |response| response.status), 200);
    cluster.wait_for_voters(1, 2).await?;

    // After a restart, the removed node rejoins without causing an election among the other nodes.
    let term = cluster.status(0).await?.term;
    cluster.process(2).signal(Signal::TERM)?;
    assert!(cluster.process(2).wait_for_exit(WAIT_TIMEOUT).await?.success());
    cluster.restart(2)?;
    cluster.wait_for_voters(0, 3).await?;
    assert_ne!(cluster.identity(2).await?, old);
    assert_eq!(cluster.status(0).await?.term, term);
    cluster.wait_until_digests_agree().await.map(|_| ())
}

#[tokio::test]
async fn any_node_reports_all_members() -> Outcome<()> {
    let cluster = Cluster::start(3, &[]).await?;
    for node in 0..3 {
        let seen = cluster.wait_for_voters(node, 3).await?;
        let slots: Vec<u32> = seen.members.iter().map(|member| member.slot).collect();
        assert_eq!(slots, [0, 1, 2]);
        assert_eq!(seen.members.iter().filter(|member| member.leader).count(), 1);
        eventually("all versions", WAIT_TIMEOUT, async || {
            let seen = cluster.cluster_view(node).await?;
            let own = seen.as_ref().map(|seen| seen.version.clone());
            Ok(seen.filter(|seen| seen.members.iter().all(|member| member.version == own)).map(|_| ()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_disk_of_another_cluster_stops_the_node() -> Outcome<()> {
    let cluster = Cluster::start(2, &[]).await?;
    let mut other = Cluster::start(2, &[]).await?;
    other.kill(0)?;
    other.kill(1)?;
    // Restart a node of the second cluster with the first cluster's `--initial-peers`.
    let initial = cluster_peers(&cluster).await?;
    other.process(1).set_argument("--initial-peers", &initial);
    other.restart(1)?;
    let status = other.process(1).wait_for_exit(WAIT_TIMEOUT).await?;
    assert!(!status.success());
    let output = other.process(1).log_tail(3);
    assert!(
        output.contains("belongs to cluster") && output.contains("use another data directory"),
        "{output}"
    );

    // A node that is a quorum by itself only logs that its peers belong to another cluster. It keeps serving
    // its data, which no other node has.
    let mut alone = Cluster::start(1, &[]).await?;
    alone.request_ok(0, Request::put("/a", "{\"value\":1}")).await?;
    alone.kill(0)?;
    alone.process(0).set_argument("--initial-peers", &initial);
    alone.restart(0)?;
    eventually("a message about it", WAIT_TIMEOUT, async || {
        Ok(alone.process(0).log().contains("its setting initial_peers names").then_some(()))
    })
    .await?;
    alone.request_ok(0, Request::get("/a")).await.map(|_| ())
}

async fn cluster_peers(cluster: &Cluster) -> Outcome<String> {
    let seen = cluster.wait_for_voters(0, 2).await?;
    let peers = seen.members.iter().map(|member| format!("{}={}", member.slot, member.peer_address));
    Ok(peers.collect::<Vec<_>>().join(","))
}

/// Waits until there are three voters, one of them at `address`, and the membership change has committed. A
/// new membership is visible as soon as it is appended, but the old one counts until the change commits.
/// Writing the key `/a` ensures that the change has committed.
async fn wait_until_settled(cluster: &Cluster, address: &str) -> Outcome<()> {
    eventually("the change of members to be over", WAIT_TIMEOUT, async || {
        let seen = cluster.wait_for_voters(0, 3).await?;
        let is_there = seen.members.iter().any(|member| member.client_address == address);
        Ok((is_there && seen.commit_index == seen.last_index).then_some(()))
    })
    .await?;
    cluster.request_ok(0, Request::put("/a", "{\"value\":1}")).await.map(|_| ())
}

/// A sole initial member with a wiped disk has no peer to ask whether a cluster exists, so it relies on the
/// existing members contacting it.
#[tokio::test]
async fn a_wiped_sole_initial_member_does_not_bootstrap_again() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &["--founding-wait-ms", "2500"]).await?;
    cluster.wait_until_ready(0).await?;
    for _ in 1..3 {
        cluster.join(0)?;
    }
    wait_until_settled(&cluster, cluster.address(2)).await?;
    let old = cluster.identity(0).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    cluster.request_ok(0, Request::get("/a")).await?;
    assert_ne!(cluster.identity(0).await?, old);
    cluster.wait_for_voters(1, 3).await?;
    cluster.wait_until_digests_agree().await.map(|_| ())
}

#[tokio::test]
async fn a_wiped_node_rejoins_while_an_initial_peer_is_unreachable() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    cluster.wait_until_all_are_ready().await?;
    // Replace the member in slot 1 with a node at another address, so that one initial peer address is
    // unreachable.
    cluster.kill(1)?;
    let moved = balsa_harness::cluster::free_address()?;
    let replacement = cluster.join_as(0, 1, &moved)?;
    cluster.wait_until_ready(replacement).await?;
    wait_until_settled(&cluster, &moved).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await
}

#[tokio::test]
async fn stepping_down_does_not_count_as_a_leadership_transfer() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    for node in &others {
        cluster.process(*node).signal(Signal::STOP)?;
    }
    let request =
        Request { method: "POST", path: "/v1/cluster/transfer-leadership", headers: &[], body: "{}" };
    let mut told = vec![cluster.request(leader, request).await.map(|response| response.status).ok()];
    while cluster.cluster_view(leader).await?.is_some_and(|seen| seen.leader.is_some()) {
        told.push(cluster.request(leader, request).await.map(|response| response.status).ok());
    }
    for node in &others {
        cluster.process(*node).signal(Signal::CONT)?;
    }
    assert!(!told.contains(&Some(200)), "{told:?}");
    Ok(())
}

/// The membership still has the node's old address, and the leader can only record the new one after reaching
/// the node.
#[tokio::test]
async fn a_member_that_comes_back_at_another_address_is_reached_there() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let (moves, stays) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(moves)?;
    let moved = balsa_harness::cluster::free_address()?;
    cluster.process(moves).set_argument("--peer-listen", &moved);
    let initial = cluster.argument(moves, "--initial-peers")?;
    let initial = initial.split(',').filter(|peer| !peer.starts_with(&format!("{moves}=")));
    let own = format!("{moves}={moved}");
    let initial = initial.chain([own.as_str()]).collect::<Vec<_>>().join(",");
    cluster.process(moves).set_argument("--initial-peers", &initial);
    cluster.restart(moves)?;
    cluster.wait_until_ready(moves).await?;
    cluster.kill(leader)?;
    cluster.wait_for_leader(&[moves, stays]).await?;
    cluster.request_ok(stays, Request::put("/a", "{\"value\":1}")).await.map(|_| ())
}

/// A removed sole initial member must be able to rejoin, although its settings list no other node to contact.
#[tokio::test]
async fn a_sole_initial_member_rejoins_long_after_its_removal() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &[]).await?;
    for _ in 1..3 {
        cluster.join(0)?;
    }
    wait_until_settled(&cluster, cluster.address(2)).await?;
    let old = cluster.identity(0).await?;
    cluster.remove(1, &old).await?;
    cluster.wait_for_phase(0, Phase::Removed).await?;
    cluster.wait_for_voters(1, 2).await?;
    cluster.kill(0)?;
    let failed_dials = async || -> Outcome<Option<String>> {
        let metrics = cluster.request_ok(1, Request::get("/metrics")).await?.text();
        Ok(metrics.lines().find(|line| line.starts_with("balsa_peer_dial_failures_total")).map(str::to_owned))
    };
    eventually("nobody to look for it any more", WAIT_TIMEOUT, async || {
        let before = failed_dials().await?;
        // Sleep longer than the maximum backoff between two attempts to connect to a peer.
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok((before.is_some() && before == failed_dials().await?).then_some(()))
    })
    .await?;
    cluster.restart(0)?;
    cluster.wait_for_voters(1, 3).await?;
    assert_ne!(cluster.identity(0).await?, old);
    Ok(())
}
