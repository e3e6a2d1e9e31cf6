//! Part of `k8s-heal`: runs `kubectl scale` up and down under load, including onto retained volumes and to
//! zero and back.
//!
//! No acknowledged write may be lost, no operation may fail within its deadline, and the membership must
//! match the StatefulSet's replicas. Scaling to zero must not remove members or change any data.

use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Outcome, ensure};
use balsa_harness::k8s::{Load, NAME, Namespace, Release, Steady};
use balsa_wire::cluster::StoreState;
use std::time::{Duration, Instant};

/// The timeout for scaling the cluster to a new size.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of undisturbed writes before and after scaling.
const CALM_WRITES: u64 = 200;
/// The initial number of members.
const INITIAL_MEMBERS: u32 = 3;
/// The largest number of members that the test scales to.
const MOST: u32 = 5;

/// Scales a healthy release, and leaves it at its initial size. Returns the measurements.
pub(super) async fn run(release: &Release<'_>, quick: bool) -> Outcome<String> {
    let namespace = release.namespace();
    // Scaling from 5 to 1 removes a majority, possibly including the leader. Later scale-ups reuse the
    // retained volumes.
    let sizes: &[u32] = if quick { &[5, 1, 3] } else { &[5, 1, 3, 5, 3, 5, 3] };
    let load = Load::start(namespace, "load", &Steady { members: MOST, ..Steady::default() }).await?;
    release.wait_for_writes(CALM_WRITES, WAIT_TIMEOUT).await?;
    let mut walked = INITIAL_MEMBERS.to_string();
    for size in sizes {
        let started = Instant::now();
        scale(namespace, *size).await?;
        release.wait_until_healthy(*size, WAIT_TIMEOUT).await?;
        println!("to {size} members: {:.1} s", started.elapsed().as_secs_f64());
        walked.push_str(&format!("-{size}"));
    }
    release.wait_for_writes(CALM_WRITES, WAIT_TIMEOUT).await?;
    let report = load.finish().await?;
    println!(
        "longest gap {} ms, longest operation {} ms, pauses {:?}",
        report.gap_longest_ms,
        report.operation_longest_ms,
        report.pauses.iter().map(|pause| pause.ms).collect::<Vec<_>>()
    );
    report.ensure_no_failures()?;
    let slept = scale_to_zero_and_back(release).await?;
    Ok(format!(
        "{walked}, {} writes, 0 lost, 0 twice, 0 errors, longest gap {} ms; 0 and back in {:.0} s with all data and members",
        report.writes.ok,
        report.gap_longest_ms,
        slept.as_secs_f64()
    ))
}

async fn scale(namespace: &Namespace, size: u32) -> Outcome<()> {
    let replicas = format!("--replicas={size}");
    namespace.kubectl(&["scale", &format!("statefulset/{NAME}"), &replicas]).await.map(|_| ())
}

/// Scales to zero, and back to the previous size.
async fn scale_to_zero_and_back(release: &Release<'_>) -> Outcome<Duration> {
    let namespace = release.namespace();
    let started = Instant::now();
    let before = state(release).await?;
    scale(namespace, 0).await?;
    eventually("all Pods to stop", WAIT_TIMEOUT, async || Ok(release.pods().await?.is_empty().then_some(())))
        .await?;
    let size = before.0.len() as u32;
    scale(namespace, size).await?;
    release.wait_until_healthy(size, WAIT_TIMEOUT).await?;
    let after = state(release).await?;
    ensure(after == before, || format!("before scaling to zero: {before:?}; afterwards: {after:?}"))?;
    Ok(started.elapsed())
}

/// Returns the members' IDs, and the revision and digest of their data. No client is writing during the call.
async fn state(release: &Release<'_>) -> Outcome<(Vec<String>, u64, String)> {
    release.wait_until_digests_agree(WAIT_TIMEOUT).await?;
    let seen = release.wait_for_leader(WAIT_TIMEOUT).await?;
    let ids = seen.members.iter().map(|member| member.id.clone()).collect();
    let StoreState { revision, digest, .. } = seen.store;
    Ok((ids, revision, digest))
}
