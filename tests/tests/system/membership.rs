//! Real processes that join and leave: scaling under load, removed nodes, and disks that return or are lost.

use balsa_tests::acceptance::membership::{Load, Options, run};
use balsa_tests::cluster::{Cluster, LONG_TIMEOUTS, PATIENCE, eventually};
use balsa_tests::failure::Outcome;
use balsa_tests::http::Ask;
use balsa_wire::cluster::Phase;
use balsa_wire::problem::{Code, Outcome as Truth, Problem};
use rustix::process::Signal;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn from_one_to_five_and_back_and_no_client_notices() -> Outcome<()> {
    let said = run(&Options { rounds: 1, load: Load { per_second: 40, clients: 4 } }).await?;
    println!("{said}");
    Ok(())
}

#[tokio::test]
async fn a_node_that_was_removed_while_it_was_away_joins_again_under_another_identity() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    cluster.ask_well(0, Ask::put("/a", "{\"value\":1}")).await?;
    let old = cluster.identity(2).await?;
    cluster.kill(2)?;
    cluster.remove(0, &old).await?;
    cluster.wait_for_voters(0, 2).await?;
    cluster.ask_well(0, Ask::put("/a", "{\"value\":2}")).await?;

    cluster.restart(2)?;
    let joined = cluster.wait_for_voters(0, 3).await;
    cluster.explain(joined)?;
    let new = cluster.identity(2).await?;
    assert_ne!(new, old);
    assert_eq!(cluster.set_aside(2)?, [format!("removed-{old:0>16}")]);
    cluster.wait_until_digests_agree().await?;

    // It keeps this identity.
    cluster.kill(2)?;
    cluster.restart(2)?;
    cluster.wait_until_ready(2).await?;
    assert_eq!(cluster.identity(2).await?, new);
    Ok(())
}

#[tokio::test]
async fn a_node_that_is_removed_while_it_runs_serves_nothing_and_says_who_does() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &LONG_TIMEOUTS).await?;
    cluster.ask_well(0, Ask::put("/a", "{\"value\":1}")).await?;
    let old = cluster.identity(2).await?;
    // The node that is removed receives the request itself.
    cluster.remove(2, &old).await?;
    let seen = cluster.wait_for_phase(2, Phase::Removed).await?;
    assert!(seen.waiting_for.is_some_and(|waits| waits.contains("removed from the cluster")));
    assert_eq!(seen.leader, None);
    let put = Ask::put("/a", "{\"value\":2}");
    for ask in [put, Ask::get("/a"), Ask::get("/a?consistency=stale")] {
        let is_write = ask.method == "PUT";
        let answer = cluster.ask(2, ask).await.unwrap();
        let problem: Problem = answer.json()?;
        assert_eq!((answer.status, problem.code), (503, Code::Removed));
        assert_eq!(problem.outcome, is_write.then_some(Truth::NotApplied));
        assert!(problem.detail.contains(cluster.address(0)), "{}", problem.detail);
    }
    let ready = cluster.ask(2, Ask::get("/readyz")).await.unwrap();
    assert_eq!(ready.status, 503);
    assert!(ready.text().contains("was removed from the cluster"), "{}", ready.text());
    assert_eq!(cluster.ask(2, Ask::get("/livez")).await.map_or(0, |answer| answer.status), 200);
    cluster.wait_for_voters(1, 2).await?;

    // After a restart, it joins. The others were not disturbed.
    let term = cluster.look(0).await?.map(|seen| seen.term);
    cluster.process(2).signal(Signal::TERM)?;
    assert!(cluster.process(2).wait_for_end(PATIENCE).await?.success());
    cluster.restart(2)?;
    cluster.wait_for_voters(0, 3).await?;
    assert_ne!(cluster.identity(2).await?, old);
    assert_eq!(cluster.look(0).await?.map(|seen| seen.term), term);
    cluster.wait_until_digests_agree().await.map(|_| ())
}

#[tokio::test]
async fn any_node_tells_of_all_members() -> Outcome<()> {
    let cluster = Cluster::start(3, &[]).await?;
    for node in 0..3 {
        let seen = cluster.wait_for_voters(node, 3).await?;
        let slots: Vec<u32> = seen.members.iter().map(|member| member.slot).collect();
        assert_eq!(slots, [0, 1, 2]);
        assert_eq!(seen.members.iter().filter(|member| member.leader).count(), 1);
        eventually("all versions", PATIENCE, async || {
            let seen = cluster.look(node).await?;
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
    // Node 1 of the other cluster, with the peers of the first.
    let initial = cluster_peers(&cluster).await?;
    other.process(1).set_argument("--initial-peers", &initial);
    other.restart(1)?;
    let status = other.process(1).wait_for_end(PATIENCE).await?;
    assert!(!status.success());
    let said = other.process(1).last_words(3);
    assert!(said.contains("belongs to cluster") && said.contains("use another data directory"), "{said}");

    // A node that needs no other reports it, and serves data that no other has.
    let mut alone = Cluster::start(1, &[]).await?;
    alone.ask_well(0, Ask::put("/a", "{\"value\":1}")).await?;
    alone.kill(0)?;
    alone.process(0).set_argument("--initial-peers", &initial);
    alone.restart(0)?;
    eventually("a message about it", PATIENCE, async || {
        Ok(alone.last_words().contains("but its peers are members of").then_some(()))
    })
    .await?;
    alone.ask_well(0, Ask::get("/a")).await.map(|_| ())
}

async fn cluster_peers(cluster: &Cluster) -> Outcome<String> {
    let seen = cluster.wait_for_voters(0, 2).await?;
    let peers = seen.members.iter().map(|member| format!("{}={}", member.slot, member.peer_address));
    Ok(peers.collect::<Vec<_>>().join(","))
}

/// Waits until there are three voters, one of them at `address`, and old members no longer count. A membership is visible as
/// soon as it is in the log, but earlier ones count until its last entry has committed, which is before any later write.
/// Writes `/a`.
async fn wait_until_settled(cluster: &Cluster, address: &str) -> Outcome<()> {
    eventually("the change of members to be over", PATIENCE, async || {
        let seen = cluster.wait_for_voters(0, 3).await?;
        let is_there = seen.members.iter().any(|member| member.client_address == address);
        Ok((is_there && seen.commit_index == seen.last_index).then_some(()))
    })
    .await?;
    cluster.ask_well(0, Ask::put("/a", "{\"value\":1}")).await.map(|_| ())
}

/// Hazard 20: a single founder has no other founder to ask whether a cluster exists. But the members contact it.
#[tokio::test]
async fn the_only_founder_that_lost_its_disk_founds_no_second_cluster() -> Outcome<()> {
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
    cluster.ask_well(0, Ask::get("/a")).await?;
    assert_ne!(cluster.identity(0).await?, old);
    cluster.wait_for_voters(1, 3).await?;
    cluster.wait_until_digests_agree().await.map(|_| ())
}

#[tokio::test]
async fn a_lost_disk_heals_though_a_founder_is_where_nobody_answers() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    cluster.wait_until_all_are_ready().await?;
    // By now, slot 1 has another address.
    cluster.kill(1)?;
    let moved = balsa_tests::cluster::free_address()?;
    let replacement = cluster.join_as(0, 1, &moved)?;
    cluster.wait_until_ready(replacement).await?;
    wait_until_settled(&cluster, &moved).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await
}

#[tokio::test]
async fn a_leader_that_gives_up_by_itself_has_handed_over_to_nobody() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    for node in &others {
        cluster.process(*node).signal(Signal::STOP)?;
    }
    let ask = Ask { method: "POST", path: "/v1/cluster/transfer-leadership", headers: &[], body: "{}" };
    let mut told = vec![cluster.ask(leader, ask).await.map(|answer| answer.status).ok()];
    while cluster.look(leader).await?.is_some_and(|seen| seen.leader.is_some()) {
        told.push(cluster.ask(leader, ask).await.map(|answer| answer.status).ok());
    }
    for node in &others {
        cluster.process(*node).signal(Signal::CONT)?;
    }
    assert!(!told.contains(&Some(200)), "{told:?}");
    Ok(())
}

/// The membership has its old address, and the leader can only record the new one after reaching it.
#[tokio::test]
async fn a_member_that_comes_back_at_another_address_is_reached_there() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let (moves, stays) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(moves)?;
    let moved = balsa_tests::cluster::free_address()?;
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
    cluster.ask_well(stays, Ask::put("/a", "{\"value\":1}")).await.map(|_| ())
}

/// Its own settings name no other node.
#[tokio::test]
async fn the_only_founder_joins_again_though_it_was_removed_long_ago() -> Outcome<()> {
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
        let metrics = cluster.ask_well(1, Ask::get("/metrics")).await?.text();
        Ok(metrics.lines().find(|line| line.starts_with("balsa_peer_dial_failures_total")).map(str::to_owned))
    };
    eventually("nobody to look for it any more", PATIENCE, async || {
        let before = failed_dials().await?;
        tokio::time::sleep(Duration::from_secs(2)).await; // longer than the longest pause between two dials
        Ok((before.is_some() && before == failed_dials().await?).then_some(()))
    })
    .await?;
    cluster.restart(0)?;
    cluster.wait_for_voters(1, 3).await?;
    assert_ne!(cluster.identity(0).await?, old);
    Ok(())
}
