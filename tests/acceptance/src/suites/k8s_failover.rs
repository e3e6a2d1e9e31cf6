//! Part of `k8s-heal`: under load, repeatedly kills the leader's process with SIGKILL and then repeatedly
//! force-deletes its Pod. No acknowledged write may be lost, the median write outage must stay within its
//! limit, and two processes must never write to the same data directory.

use crate::verdict::median;
use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Failure, Outcome, ensure};
use balsa_harness::k8s::{Load, LoadReport, Pod, Release, Steady, process};
use balsa_wire::cluster::ClusterAnswer;
use rustix::process::Signal;
use std::time::{Duration, SystemTime};

/// The arguments of `k8s-heal`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of kills [default: 10, quick: 3]
    #[arg(long)]
    kills: Option<u32>,
    /// The number of Pod deletions [default: 10, quick: 2]
    #[arg(long)]
    deletions: Option<u32>,
}

/// The numbers of strikes.
#[derive(Debug, Clone)]
struct Options {
    /// How many times to kill the leader's process.
    kills: u32,
    /// The number of times to force-delete the leader's Pod.
    deletions: u32,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            kills: arguments.kills.unwrap_or(if quick { 3 } else { 10 }),
            deletions: arguments.deletions.unwrap_or(if quick { 2 } else { 10 }),
        }
    }
}

/// The limit for the median write outage after SIGKILL.
const GAP_MEDIAN_MAX_MS: u64 = 600;
/// How long the cluster may take to be healthy again. Kubernetes delays the restart of a container that keeps
/// being killed.
const HEAL_LIMIT: Duration = Duration::from_secs(240);
/// The timeout for electing a new leader.
const REPLACED_LIMIT: Duration = Duration::from_secs(30);
/// The number of writes to wait for before each fault and at the end of the test.
const CALM_WRITES: u64 = 200;
const MEMBERS: u32 = 3;

/// Strikes the leaders of a healthy release, and returns the measurements.
pub(super) async fn run(release: &Release<'_>, arguments: &Arguments, quick: bool) -> Outcome<String> {
    let (namespace, options) = (release.namespace(), Options::new(arguments, quick));
    let load = Load::start(namespace, "load-kill", &Steady::default()).await?;
    let mut strikes = Vec::new();
    for _ in 0..options.kills {
        strikes.push(kill(release).await?);
    }
    release.wait_for_writes(CALM_WRITES, REPLACED_LIMIT).await?;
    let killed = load.finish().await?;
    let gaps = gaps(&killed, &strikes);
    println!(
        "kill -9 of the leader: gaps in ms {gaps:?}, longest operation {} ms",
        killed.operation_longest_ms
    );
    killed.ensure_no_failures()?;
    let gap_median = median(gaps.iter().copied());
    ensure(gaps.is_empty() || gap_median <= GAP_MEDIAN_MAX_MS, || {
        format!("the median gap after kill -9 is {gap_median} ms, more than {GAP_MEDIAN_MAX_MS} ms")
    })?;

    let load = Load::start(namespace, "load-delete", &Steady::default()).await?;
    let mut strikes = Vec::new();
    for _ in 0..options.deletions {
        strikes.push(delete(release).await?);
    }
    release.wait_for_writes(CALM_WRITES, REPLACED_LIMIT).await?;
    let deleted = load.finish().await?;
    let delete_gaps = self::gaps(&deleted, &strikes);
    println!(
        "its Pod deleted by force: gaps in ms {delete_gaps:?}, longest operation {} ms",
        deleted.operation_longest_ms
    );
    deleted.ensure_no_failures()?;

    let index = release.wait_until_digests_agree(HEAL_LIMIT).await?;
    println!("all members are at index {index} with the same digest");
    Ok(format!(
        "{} kills, gap median {gap_median} ms, longest {} ms; {} Pods deleted by force, gap median {} ms, longest {} ms; \
         {} writes, 0 lost, 0 twice, 0 errors, no folder with two writers",
        gaps.len(),
        gaps.iter().max().unwrap_or(&0),
        delete_gaps.len(),
        median(delete_gaps.iter().copied()),
        delete_gaps.iter().max().unwrap_or(&0),
        killed.writes.ok + deleted.writes.ok,
    ))
}

/// Kills the leader's process, and returns the time of the kill.
async fn kill(release: &Release<'_>) -> Outcome<SystemTime> {
    let (leader, seen) = calm_leader(release).await?;
    let container = leader.container.clone().unwrap_or_default();
    let pid = process::of_container(&container)?;
    let at = SystemTime::now();
    balsa_harness::process::signal(pid, Signal::KILL)?;
    wait_until_elected(release, &leader, seen.term, at).await?;
    wait_until_back(release, &leader).await?;
    Ok(at)
}

/// Force-deletes the leader's Pod, and returns the time of the deletion.
async fn delete(release: &Release<'_>) -> Outcome<SystemTime> {
    let (leader, seen) = calm_leader(release).await?;
    let at = SystemTime::now();
    let arguments = ["delete", "pod", &leader.name, "--force", "--grace-period=0", "--wait=false"];
    release.namespace().kubectl(&arguments).await?;
    wait_until_elected(release, &leader, seen.term, at).await?;
    wait_until_back(release, &leader).await?;
    Ok(at)
}

/// Waits until the Pod is ready with a new container; for a second, Kubernetes may still report the old one
/// as ready. Meanwhile, checks that no two processes write to the same data directory.
async fn wait_until_back(release: &Release<'_>, struck: &Pod) -> Outcome<()> {
    let back = eventually("the Pod to be back", HEAL_LIMIT, async || {
        one_writer_each()?;
        let is_back = |pod: &Pod| pod.name == struck.name && pod.container != struck.container && pod.ready;
        Ok(release.pods().await?.into_iter().find(is_back))
    });
    back.await.map(|_| ())
}

fn one_writer_each() -> Outcome<()> {
    let shared = process::shared_folders()?;
    ensure(shared.is_empty(), || format!("two processes have the same log open: {shared:?}"))
}

async fn calm_leader(release: &Release<'_>) -> Outcome<(Pod, ClusterAnswer)> {
    let leader = release.wait_until_healthy(MEMBERS, HEAL_LIMIT).await?;
    release.wait_for_writes(CALM_WRITES, REPLACED_LIMIT).await?;
    let now = release.leader().await?;
    now.ok_or_else(|| {
        Failure(format!("{} was the leader, but now there is none, although nothing is wrong", leader.name))
    })
}

/// Waits for a leader in a later term. The old leader may be re-elected if it restarted quickly.
async fn wait_until_elected(release: &Release<'_>, old: &Pod, term: u64, at: SystemTime) -> Outcome<()> {
    let elected = eventually("another leader", REPLACED_LIMIT, async || {
        one_writer_each()?;
        let leader = release.leader().await?;
        Ok(leader.filter(|(_, seen)| seen.term > term).map(|(pod, _)| pod.name))
    });
    let new = elected.await?;
    let took = at.elapsed().unwrap_or_default();
    println!("  {} stopped; {new} is the leader {:.1} s later", old.name, took.as_secs_f64());
    Ok(())
}

/// Returns the longest time without writes after each fault, in ms.
fn gaps(report: &LoadReport, strikes: &[SystemTime]) -> Vec<u64> {
    let ends = strikes.iter().skip(1).copied().chain([SystemTime::now()]);
    strikes.iter().zip(ends).map(|(from, to)| report.pause_between(*from, to)).collect()
}
