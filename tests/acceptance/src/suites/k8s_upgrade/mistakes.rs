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
    let image = format!("--set image.repository={},image.pullPolicy=Never", namespace.lab().image());

    // Revisions 1 and 2: a first installation whose Pods crash, and its correction.
    ensure_rejected(Release::install(namespace, &[INVALID]).await.map(drop), "fast")?;
    helm(&format!("upgrade {NAME} charts/balsa --reset-values {image}")).await?;
    release.wait_until_healthy(MEMBERS, ROLLOUT_LIMIT).await?;

    // Revision 3 is rejected, and revision 4 breaks a Pod.
    let before = release.pods().await?;
    ensure_rejected(release.upgrade(&[INVALID]).await, "fast")?;
    release.upgrade(&[HUGE]).await?;
    let updated = ["wait", &format!("statefulset/{NAME}"), "--for=jsonpath={.status.updatedReplicas}=1"];
    namespace.kubectl(&updated).await?;
    ensure_rejected(helm(&format!("rollback {NAME} --wait")).await.map(drop), "check-settings")?;
    helm(&format!("rollback {NAME} 2 --wait")).await?;
    release.wait_until_healthy(MEMBERS, ROLLOUT_LIMIT).await?;
    let kept = release.pods().await?.iter().filter(|pod| before.contains(pod)).count();
    ensure(kept == 2, || format!("{kept} Pods were left alone"))?;

    // A misspelled setting fails every attempt at an installation, but blocks no change once a release has
    // it.
    helm(&format!("uninstall {NAME} --wait --cascade foreground")).await?;
    let install = format!("upgrade --install {NAME} charts/balsa {image} --set {MISSPELLED}");
    for _ in 0..3 {
        ensure_rejected(helm(&install).await.map(drop), "--election-timout-ms")?;
    }
    release.wait_until_healthy(MEMBERS, ROLLOUT_LIMIT).await?;
    helm(&format!("{install} --set upgrade.checkSettings=false")).await?;
    helm(&format!("{install} --set config.log_filter=warn")).await?;
    Ok("a corrected installation started, and no rollback used rejected settings".to_owned())
}
