//! The `k8s-quorum-loss` test: two of three members and their volumes are lost. Readiness, status and an
//! alert must report it in time, and `recover` must restore service with all data that the survivor had. Then
//! the manual's restore [`drill`] runs beside a cluster.

mod drill;

use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Failure, Outcome, ensure};
use balsa_harness::k8s::{Load, NAME, Namespace, Prometheus, Release, Steady, deploy};
use std::time::{Duration, Instant};

/// How soon readiness and status must report that there is no quorum.
const DETECTION_LIMIT: Duration = Duration::from_secs(15);
/// How soon the Prometheus alert must fire after the loss of quorum.
const ALERT_LIMIT: Duration = Duration::from_secs(60);
const SCRAPE_INTERVAL_S: u32 = 5;
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const MEMBERS: u32 = 3;
/// The number of writes before and after the loss of quorum.
const WRITES: u64 = 400;
const ALERT: &str = "BalsaNoLeader";

/// Runs the `k8s-quorum-loss` test, and returns its measurements. With `quick`, the alert is not checked.
pub(crate) async fn run(quick: bool) -> Outcome<String> {
    let recovered =
        Namespace::with("balsa-quorum", async |namespace| lose_and_recover(namespace, quick).await).await?;
    let drilled = Namespace::with("balsa-original", async |original| {
        Namespace::with("balsa-drill", async |copy| drill::run(original, copy).await).await
    });
    Ok(format!("{recovered}; {}", drilled.await?))
}

async fn lose_and_recover(namespace: &Namespace, quick: bool) -> Outcome<String> {
    let release = Release::install(namespace, &[]).await?;
    release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    let load = Load::start(namespace, "load", &Steady::default()).await?;
    release.wait_for_writes(WRITES, WAIT_TIMEOUT).await?; // Make sure that there is data to recover.
    load.finish().await?.ensure_no_failures()?;
    release.wait_until_digests_agree(WAIT_TIMEOUT).await?;
    let survivor = format!("{NAME}-0");
    let before = release.cluster_view(&survivor).await?;
    let rules = balsa_harness::workspace().join("charts/balsa/files/alerts.yaml");
    let prometheus = match quick {
        true => None,
        false => Some(Prometheus::start(&release, &rules, SCRAPE_INTERVAL_S).await?),
    };

    // Force the cluster from three nodes to one: the Pods and volumes are deleted, but their members stay in
    // the configuration.
    for slot in [1, 2] {
        let claim = format!("persistentvolumeclaim/data-{NAME}-{slot}");
        namespace.kubectl(&["delete", &claim, "--wait=false"]).await?;
    }
    let lost = [format!("{NAME}-1"), format!("{NAME}-2")];
    namespace.kubectl(&["delete", "pod", &lost[0], &lost[1], "--grace-period=0", "--force"]).await?;
    let started = Instant::now();
    let output = eventually("readiness and status to report the lost quorum", DETECTION_LIMIT, async || {
        let ready = release.pods().await?.iter().any(|pod| pod.ready);
        let status = deploy(namespace, &["status"]).await;
        let critical = matches!(&status, Err(Failure(why)) if why.contains("There is no leader"));
        Ok((!ready && critical).then(|| started.elapsed()))
    })
    .await?;
    println!("no Pod is ready, and status reports the lost quorum, after {:.1} s", output.as_secs_f64());
    let alerted = match &prometheus {
        None => "alert not tested".to_string(),
        Some(prometheus) => {
            let limit = ALERT_LIMIT.saturating_sub(started.elapsed());
            eventually(&format!("{ALERT} to fire"), limit, async || {
                let alerts = prometheus.alerts().await?;
                Ok(alerts.iter().any(|(name, state)| name == ALERT && state == "firing").then_some(()))
            })
            .await?;
            format!("{ALERT} after {:.0} s", started.elapsed().as_secs_f64())
        }
    };
    println!("{alerted}");

    let told = deploy(namespace, &["recover"]).await?;
    ensure(told.contains("again with --yes"), || format!("recover prints: {told}"))?;
    let recovering = Instant::now();
    deploy(namespace, &["recover", "--yes"]).await?;
    release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    let recovered = recovering.elapsed();
    let after = release.cluster_view(&survivor).await?;
    ensure(after.cluster != before.cluster, || "the recovered cluster has the old one's id".into())?;
    ensure(after.store.revision >= before.store.revision + 1_000_000_000_000, || {
        format!("revision {} became {}", before.store.revision, after.store.revision)
    })?;
    let load = Load::start(namespace, "load-after", &Steady::default()).await?;
    release.wait_for_writes(WRITES, WAIT_TIMEOUT).await?; // The recovered cluster must keep accepting writes.
    load.finish().await?.ensure_no_failures()?;
    release.wait_until_digests_agree(WAIT_TIMEOUT).await?;

    // The procedure for restored volumes, which form a quorum.
    let before = release.cluster_view(&survivor).await?;
    deploy(namespace, &["scale", "0"]).await?;
    deploy(namespace, &["recover", "--rolled-back", "--yes"]).await?;
    release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    let after = release.cluster_view(&survivor).await?;
    ensure(
        after.cluster != before.cluster && after.store.revision > before.store.revision + 1_000_000,
        || format!("recover --rolled-back turned {before:?} into {after:?}"),
    )?;
    Ok(format!(
        "reported by readiness and status after {:.1} s, {alerted}, recovered in {:.0} s",
        output.as_secs_f64(),
        recovered.as_secs_f64()
    ))
}
