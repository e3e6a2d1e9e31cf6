//! The manual's restore drill: copies of the volumes and the key start in a second namespace, without a
//! NetworkPolicy.

use super::{MEMBERS, WAIT_TIMEOUT};
use crate::suites::k8s_backup::steps::{ensure_value, put};
use balsa_harness::cluster::eventually_at;
use balsa_harness::failure::{Failure, Outcome};
use balsa_harness::k8s::{Load, NAME, Namespace, Release, Steady, deploy, documented, paste};
use serde_json::json;
use std::time::Duration;

const NO_POLICY: &str = "networkPolicy.enabled=false";

pub(super) async fn run(original: &Namespace, copy: &Namespace) -> Outcome<String> {
    if std::env::var_os("KUBELAB").is_none() {
        println!("skipped: the restore drill, which copies the volumes of the lab");
        return Ok("no drill".to_owned());
    }
    let release = Release::install(original, &["security.closed=true", NO_POLICY]).await?;
    release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    let role = format!(
        "role put load --allow =read,write --allow-prefix empty-prefix --member kubernetes:{}/default",
        original.name()
    );
    paste(original, &format!("kubectl -n {} exec {NAME}-0 -- /balsa {role}", original.name())).await?;
    put(original, "before").await?;
    for slot in 0..MEMBERS {
        copy_volume(original, copy, slot).await?;
    }
    put(original, "after").await?;
    let steady = Steady { has_name: true, per_second: 50, ..Steady::default() };
    let load = Load::start(original, "load", &steady).await?;
    release.wait_for_writes(100, WAIT_TIMEOUT).await?;

    let image = format!("image.repository={},image.pullPolicy=Never", copy.lab().image());
    let commands = documented("operating/recovery.md", "drill-key")?
        .replace("--namespace balsa", &format!("--namespace {}", original.name()))
        .replace("--namespace drill", &format!("--namespace {}", copy.name()))
        .replace("--set ", &format!("--set {image},{NO_POLICY},"));
    let (install, recover) = commands.trim_end().rsplit_once('\n').unwrap_or_default();

    // The copies get every chance to do harm before they are recovered.
    paste(copy, install).await?;
    eventually_at(Duration::from_secs(2), "all copies to say what they are", WAIT_TIMEOUT, async || {
        let status = deploy(copy, &["status"]).await.unwrap_or_else(|Failure(why)| why);
        Ok((0..MEMBERS).all(|slot| status.contains(&format!("running at {NAME}-{slot}."))).then_some(()))
    })
    .await?;
    paste(copy, recover).await?;
    ensure_value(copy, "before").await?;
    put(copy, "drill").await?;

    let report = load.finish().await?;
    report.ensure_no_failures()?;
    ensure_value(original, "after").await?;
    original.kubectl(&["exec", &format!("{NAME}-0"), "--", "/balsa", "status", "--check"]).await?;
    Ok(format!("a restore drill beside {} writes without a failure", report.writes.ok))
}

/// Copies an idle member's volume into a claim of the same name. The lab's volumes are directories of this
/// machine.
async fn copy_volume(original: &Namespace, copy: &Namespace, slot: u32) -> Outcome<()> {
    let claim_name = format!("data-{NAME}-{slot}");
    let claim =
        original.lab().kubectl_json(&["-n", original.name(), "get", "pvc", &claim_name, "-o=json"]).await?;
    let volume_name = claim["spec"]["volumeName"].as_str().unwrap_or_default();
    let path = original.kubectl(&["get", "pv", volume_name, "--output=jsonpath={.spec..path}"]).await?;
    paste(copy, &format!("cp -a '{path}' '{path}-copy'")).await?;

    let volume_name = format!("{volume_name}-copy");
    let mut spec = claim["spec"].clone();
    spec["volumeName"] = json!(volume_name);
    copy.apply(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": volume_name},
        "spec": {
            "hostPath": {"path": format!("{path}-copy")}, "capacity": spec["resources"]["requests"],
            "accessModes": spec["accessModes"], "storageClassName": spec["storageClassName"],
        },
    }))
    .await?;
    let metadata = json!({"name": claim_name, "labels": claim["metadata"]["labels"]});
    copy.apply(
        &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}),
    )
    .await
}
