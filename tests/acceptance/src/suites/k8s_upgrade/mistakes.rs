//! Makes mistakes in a release's values, and repairs them as the manual says.

use super::degraded::ensure_rejected;
use super::{MEMBERS, ROLLOUT_LIMIT};
use balsa_harness::failure::{Outcome, ensure};
use balsa_harness::k8s::{NAME, Namespace, Release, paste};

const INVALID: &str = "config.election_timeout_ms=fast";
const MISSPELLED: &str = "config.election_timout_ms=1000";
const HUGE: &str = "resources.requests.memory=256Gi,resources.limits.memory=256Gi";

pub(super) async fn run(namespace: &Namespace) -> Outcome<String> {
    let release = Release::existing(namespace);
    let helm =
        async |arguments: &str| paste(namespace, &format!("helm -n {} {arguments}", namespace.name())).await;
    let image = namespace.lab().image();
    let values =
        format!("--set image.repository={image},image.pullPolicy=Never,security.allowAnonymous=true");

    // Revisions 1 and 2: a first installation whose Pods crash, and its correction.
    ensure_rejected(Release::install(namespace, &[INVALID]).await.map(drop), "fast")?;
    helm(&format!("upgrade {NAME} charts/balsa --reset-values {values}")).await?;
    release.wait_until_healthy(MEMBERS, ROLLOUT_LIMIT).await?;

    // Revision 3 is rejected, and revision 4 breaks a Pod.
    let before = release.pods().await?;
    ensure_rejected(release.upgrade(&[INVALID]).await, "fast")?;
    release.upgrade(&[HUGE]).await?;
    let updated = ["wait", &format!("statefulset/{NAME}"), "--for=jsonpath={.status.updatedReplicas}=1"];
    namespace.kubectl(&updated).await?;

    // The rollback needs no further Pod.
    namespace.kubectl(&["create", "quota", "full", "--hard=count/pods=3"]).await?;
    helm(&format!("rollback {NAME} 2")).await?;
    namespace.kubectl(&["delete", "quota", "full"]).await?;
    release.wait_until_healthy(MEMBERS, ROLLOUT_LIMIT).await?;
    let kept = release.pods().await?.iter().filter(|pod| before.contains(pod)).count();
    ensure(kept == 2, || format!("{kept} Pods were left alone"))?;

    roll_back_after_scaling(namespace, &release).await?;

    // A misspelled setting fails every attempt at an installation, but blocks no change once a release has
    // it.
    helm(&format!("uninstall {NAME} --wait --cascade foreground")).await?;
    let install = format!("upgrade --install {NAME} charts/balsa {values} --set {MISSPELLED}");
    for _ in 0..3 {
        ensure_rejected(helm(&install).await.map(drop), "--election-timout-ms")?;
    }
    release.wait_until_healthy(MEMBERS, ROLLOUT_LIMIT).await?;
    helm(&format!("{install} --set upgrade.checkSettings=false")).await?;
    helm(&format!("{install} --set config.log_filter=warn")).await?;
    Ok("a corrected installation started, and rollbacks kept the size".to_owned())
}

/// Scales without Helm, and undoes a bad upgrade before and after recording the size as status advises.
async fn roll_back_after_scaling(namespace: &Namespace, release: &Release<'_>) -> Outcome<()> {
    const SIZE: u32 = 4;
    let name = namespace.name();
    namespace.kubectl(&["scale", &format!("statefulset/{NAME}"), &format!("--replicas={SIZE}")]).await?;
    release.wait_until_healthy(SIZE, ROLLOUT_LIMIT).await?;

    release.upgrade(&[HUGE]).await?;
    let updated = ["wait", &format!("statefulset/{NAME}"), "--for=jsonpath={.status.updatedReplicas}=1"];
    namespace.kubectl(&updated).await?;
    paste(namespace, &format!("kubectl -n {name} rollout undo statefulset/{NAME}")).await?;
    release.wait_until_healthy(SIZE, ROLLOUT_LIMIT).await?;

    let status = paste(namespace, &format!("kubectl balsa --namespace {name} status")).await?;
    let advice = status.split('`').find(|part| part.starts_with("helm ")).unwrap_or_default();
    ensure(advice.ends_with(&format!("replicaCount={SIZE}")), || format!("status printed {status}"))?;
    let corrected = "--set resources.requests.memory=256Mi,resources.limits.memory=1Gi --force-conflicts";
    paste(namespace, &format!("{} {corrected}", advice.replace("CHART", "charts/balsa"))).await?;
    release.wait_until_healthy(SIZE, ROLLOUT_LIMIT).await?;

    let upgrade = format!("helm -n {name} upgrade {NAME} charts/balsa --reuse-values --set {HUGE}");
    let failed = paste(namespace, &format!("{upgrade} --rollback-on-failure --timeout 60s")).await;
    ensure_rejected(failed.map(drop), "has been rolled back")?;
    release.wait_until_healthy(SIZE, ROLLOUT_LIMIT).await.map(drop)
}
