//! Real processes on faulty disks: one node's slow disk must not cause an election, unless it is the
//! leader's.

use balsa_harness::cluster::{Cluster, Disks, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;
use balsa_harness::http::Request;
use balsa_wire::cluster::Role;
use balsa_wire::kv::Item;
use rustix::process::Signal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const NODES: usize = 3;
/// An election timeout above the stalls that a busy machine causes by itself, and below those that these
/// tests inject.
const TIMEOUTS: [&str; 4] = ["--election-timeout-ms", "2000", "--request-timeout-ms", "20000"];

/// Puts `/{prefix}-{number}` to each node in turn. All writes must be acknowledged.
async fn write(cluster: &Cluster, at: &[usize], prefix: &str, count: usize) -> Outcome<()> {
    for number in 0..count {
        let (key, body) = (format!("/{prefix}-{number}"), format!("{{\"value\":{number}}}"));
        cluster.request_ok(at[number % at.len()], Request::put(&key, &body)).await?;
    }
    Ok(())
}

async fn verify(cluster: &Cluster, at: &[usize], prefix: &str, count: usize) -> Outcome<()> {
    for number in 0..count {
        let key = format!("/{prefix}-{number}");
        let item: Item = cluster.request_ok(at[number % at.len()], Request::get(&key)).await?.json()?;
        assert_eq!((item.json::<usize>().ok(), item.version), (Some(number), 1), "{key}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_follower_whose_syncs_stall_causes_no_election_and_costs_no_write() -> Outcome<()> {
    let cluster = Cluster::start_on(Disks::Faulty, NODES, &TIMEOUTS).await?;
    let all = [0, 1, 2];
    let leader = cluster.wait_for_leader(&all).await?;
    let term = cluster.status(leader).await?.term;
    let slow = (leader + 1) % NODES;
    // Stall for longer than any election timeout. A node that is waiting for its disk must not conclude that
    // the leader has failed.
    let stall = Duration::from_millis(4_500);
    cluster.disk(slow).stall(stall)?;
    let started = Instant::now();
    write(&cluster, &all, "slow", 60).await?;
    let took = started.elapsed();
    assert!(took < 10 * stall, "60 writes took {took:?}: they waited for the slow disk");
    // Confirm that the disk really stalls: the node does not apply entries that it has not synced.
    let behind = cluster.status(slow).await?.store.applied_index;
    let ahead = cluster.status(leader).await?.store.applied_index;
    assert!(behind < ahead, "the slow node is at {behind}, the leader at {ahead}: its disk is not slow");
    cluster.disk(slow).heal()?;
    cluster.wait_until_digests_agree().await?;
    verify(&cluster, &all, "slow", 60).await?;
    for node in all {
        assert_eq!(cluster.status(node).await?.term, term, "node {node} is in a different term");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn the_slow_request_log_attributes_a_slow_disk_to_commit() -> Outcome<()> {
    let arguments = ["--election-timeout-ms", "10000", "--request-timeout-ms", "20000"];
    let mut cluster = Cluster::start_on(Disks::Faulty, NODES, &arguments).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    for node in 0..NODES {
        cluster.disk(node).stall(Duration::from_millis(1_500))?;
    }
    for (node, stage) in [(leader, "commit"), ((leader + 1) % NODES, "forward")] {
        let response = cluster.request_ok(node, Request::put("/slow", r#"{"value":1}"#)).await?;
        let timing = response.header("server-timing").unwrap_or_default();
        let ms = timing.split(", ").find_map(|entry| entry.strip_prefix(stage)?.strip_prefix(";dur="));
        assert!(ms.is_some_and(|ms| ms.parse().is_ok_and(|ms: f64| ms >= 1_000.0)), "{stage}: {timing}");
        let log = cluster.process(node).log();
        assert!(log.contains(&format!(r#"slowest="{stage}" timing="{timing}""#)), "{log}");
    }
    Ok(())
}

/// The leader must wait for its disk without blocking the engine's event loop.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_leader_serves_reads_while_a_write_waits_for_its_disk() -> Outcome<()> {
    // The engine and the client handlers share a thread, and the test ends before the leader steps down.
    let arguments =
        ["--client-threads", "0", "--election-timeout-ms", "10000", "--request-timeout-ms", "20000"];
    let cluster = Cluster::start_on(Disks::Faulty, NODES, &arguments).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    write(&cluster, &[leader], "quick", 10).await?;
    cluster.disk(leader).stall(Duration::from_secs(600))?;
    let read = async {
        // Wait until a follower has the write, which proves that the write is in progress on the stalled
        // leader.
        eventually("another node to have the write", WAIT_TIMEOUT, async || {
            let late = cluster.request((leader + 1) % NODES, Request::get("/late?consistency=stale")).await;
            Ok(late.is_ok_and(|response| response.is_success()).then_some(()))
        })
        .await?;
        cluster.request_ok(leader, Request::get("/quick-0?consistency=stale")).await
    };
    tokio::select! {
        biased;
        written = cluster.request_ok(leader, Request::put("/late", "{\"value\":1}")) => {
            panic!("the write was answered before the read: {written:?}")
        }
        read = read => read.map(|_| ()),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_leader_whose_syncs_stall_is_replaced_and_nothing_is_lost() -> Outcome<()> {
    let cluster = Cluster::start_on(Disks::Faulty, NODES, &["--request-timeout-ms", "20000"]).await?;
    let all = [0, 1, 2];
    let leader = cluster.wait_for_leader(&all).await?;
    write(&cluster, &all, "before", 20).await?;
    cluster.disk(leader).stall(Duration::from_secs(4))?;
    let rest: Vec<usize> = all.into_iter().filter(|node| *node != leader).collect();
    // The followers receive this write immediately, so it commits without the leader's stalled disk. The
    // response to the client still waits for the leader's disk.
    let late = async { cluster.request(rest[0], Request::put("/while", "{\"value\":1}")).await };
    let replaced = eventually("another leader than the one whose disk stalls", WAIT_TIMEOUT, async || {
        for node in &rest {
            if cluster.cluster_view(*node).await?.is_some_and(|seen| seen.role == Role::Leader) {
                return Ok(Some(()));
            }
        }
        Ok(None)
    });
    let (late, replaced) = tokio::join!(late, replaced);
    replaced?;
    assert!(
        late.as_ref().is_ok_and(|response| response.is_success()),
        "the outcome of a committed write is wrong: {late:?}"
    );
    write(&cluster, &rest, "after", 20).await?;
    cluster.disk(leader).heal()?;
    cluster.wait_until_digests_agree().await?;
    verify(&cluster, &all, "before", 20).await?;
    cluster.request_ok(rest[0], Request::get("/while")).await?;
    verify(&cluster, &all, "after", 20).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_single_voter_keeps_leading_through_a_short_stall() -> Outcome<()> {
    // The disk stall is longer than the base election timeout, but much shorter than the maximum that
    // `--election-stretch-max` allows.
    let cluster = Cluster::start_on(Disks::Faulty, 1, &["--election-stretch-max", "20"]).await?;
    cluster.disk(0).stall(Duration::from_secs(1))?;
    write(&cluster, &[0], "stalled", 1).await?;
    cluster.disk(0).heal()?;
    write(&cluster, &[0], "healed", 1).await?;
    assert_eq!(cluster.metric(0, "balsa_leader_changes_total").await?, 1, "there was an election");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_failed_sync_stops_the_node_and_is_never_retried() -> Outcome<()> {
    let mut cluster = Cluster::start_on(Disks::Faulty, NODES, &[]).await?;
    let all = [0, 1, 2];
    let leader = cluster.wait_for_leader(&all).await?;
    let sick = (leader + 1) % NODES;
    let rest: Vec<usize> = all.into_iter().filter(|node| *node != sick).collect();
    cluster.disk(sick).fail_syncs()?;
    write(&cluster, &rest, "without", 20).await?;
    let status = cluster.process(sick).wait_for_exit(WAIT_TIMEOUT).await?;
    assert!(!status.success(), "it ended without an error: {status}");
    cluster.disk(sick).heal()?;
    cluster.restart(sick)?;
    cluster.wait_until_ready(sick).await?;
    cluster.wait_until_digests_agree().await?;
    verify(&cluster, &all, "without", 20).await
}

/// When a machine hangs, its connections stay open, so only missing heartbeats reveal the failure.
#[tokio::test(flavor = "multi_thread")]
async fn a_hung_leader_is_replaced_and_serves_no_stale_reads() -> Outcome<()> {
    let mut cluster = Cluster::start(NODES, &["--request-timeout-ms", "20000"]).await?;
    let all = [0, 1, 2];
    let leader = cluster.wait_for_leader(&all).await?;
    cluster.request_ok(leader, Request::put("/seen", "{\"value\":1}")).await?;
    let rest: Vec<usize> = all.into_iter().filter(|node| *node != leader).collect();
    cluster.process(leader).signal(Signal::STOP)?;
    // The write was sent to the silent leader. With an idempotency key, it can be sent again to the next
    // leader, and succeeds.
    let headers = [("content-type", "application/json"), ("idempotency-key", "after")];
    let put = Request { headers: &headers, ..Request::put("/after", "{\"value\":1}") };
    cluster.request_ok(rest[0], put).await?;
    cluster.request_ok(rest[0], Request::put("/seen", "{\"value\":2}")).await?;
    cluster.process(leader).signal(Signal::CONT)?;
    let item: Item = cluster.request_ok(leader, Request::get("/seen")).await?.json()?;
    assert_eq!(item.json::<u64>().ok(), Some(2), "it still considered itself the leader");
    cluster.wait_until_digests_agree().await.map(|_| ())
}

/// Large values and CPU contention must not cause an election.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn large_values_slow_disks_and_busy_cpus_cause_no_election() -> Outcome<()> {
    let cluster = Cluster::start_on(Disks::Faulty, NODES, &TIMEOUTS).await?;
    let all = [0, 1, 2];
    let leader = cluster.wait_for_leader(&all).await?;
    let term = cluster.status(leader).await?.term;
    for node in all {
        cluster.disk(node).stall(Duration::from_millis(400))?;
    }
    let busy = Arc::new(AtomicBool::new(true));
    let hogs: Vec<_> = (0..std::thread::available_parallelism().map_or(1, usize::from))
        .map(|_| {
            let busy = busy.clone();
            std::thread::spawn(move || while busy.load(Ordering::Relaxed) {})
        })
        .collect();
    let value = format!("{{\"value\":\"{}\"}}", "x".repeat((1 << 20) - 16));
    let written = async {
        for number in 0..8 {
            let paths = all.map(|node| format!("/large-{number}-{node}"));
            let puts = all.map(|node| cluster.request_ok(node, Request::put(&paths[node], &value)));
            let [a, b, c] = puts;
            let (a, b, c) = tokio::join!(a, b, c);
            a.and(b).and(c)?;
        }
        Ok(())
    };
    let written = written.await;
    busy.store(false, Ordering::Relaxed);
    hogs.into_iter().for_each(|hog| hog.join().expect("a loop that ends"));
    written?;
    for node in all {
        cluster.disk(node).heal()?;
    }
    cluster.wait_until_digests_agree().await?;
    for node in all {
        assert_eq!(cluster.status(node).await?.term, term, "node {node} is in a different term");
    }
    Ok(())
}

/// No client writes in this test, so only a node's own disk probe can detect the slow and hung disks.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn slow_and_hung_disks_show_in_status_readiness_and_the_log() -> Outcome<()> {
    let mut cluster = Cluster::start_on(Disks::Faulty, NODES, &TIMEOUTS).await?;
    cluster.wait_until_all_are_ready().await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let (slow, hung) = ((leader + 1) % NODES, (leader + 2) % NODES);
    cluster.disk(slow).stall(Duration::from_millis(300))?;
    cluster.disk(hung).stall(Duration::from_secs(600))?;
    let faults = [format!("slot {slow} at "), format!("slot {hung} at ")];
    eventually("one warning for each disk", 3 * WAIT_TIMEOUT, async || {
        let log = cluster.process(leader).log();
        let warnings =
            |fault: &String| log.lines().filter(|it| it.contains("WARN") && it.contains(fault)).count();
        Ok(faults.iter().all(|fault| warnings(fault) == 1).then_some(()))
    })
    .await?;
    let status = cluster.request_ok(leader, Request::get("/v1/cluster")).await?.text();
    for expected in [
        format!("Slot {slow} has a slow disk"),
        format!("Slot {hung} has a stalled disk"),
        format!("Until slot {hung} is healthy, the cluster cannot tolerate another failure."),
    ] {
        assert!(status.contains(&expected), "no `{expected}` in {status}");
    }
    cluster.request_ok(slow, Request::get("/readyz")).await?;
    assert_eq!(
        cluster.request(hung, Request::get("/readyz")).await.ok().map(|response| response.status),
        Some(503)
    );
    Ok(())
}
