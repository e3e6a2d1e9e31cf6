//! Temporary states that the operator must wait out, roles that must not wait, and the permissions that
//! adoption needs.

use super::*;
use balsa_harness::failure::ensure;
use balsa_harness::k8s::{Release, advised, paste};

pub(super) async fn run(namespace: &Namespace) -> Outcome<String> {
    let (lab, release) = (namespace.lab(), Release::existing(namespace));
    install_operator(namespace, lab.image(), 1).await?;
    let role = |members: &[&str]| json!({"allow": [{"prefix": "", "can": ["read"]}], "members": members});
    let mut spec = json!({
        "security": {"closed": true, "roles": {"shop": role(&["kept", "revoked"]), "mail": role(&["mailer"])}},
        "config": {"election_timout_ms": 500},
        "minReadySeconds": 0,
        "progressDeadlineSeconds": 30,
    });
    apply(namespace, NAME, spec.clone()).await?;
    wait_for(namespace, "CheckFailed", "--election-timeout-ms").await?;
    spec["config"] = json!({});
    apply(namespace, NAME, spec.clone()).await?;
    wait_until_ready(namespace).await?;

    namespace.kubectl(&["delete", RESOURCE, "--cascade=orphan"]).await?;
    apply(namespace, NAME, spec).await?;
    wait_until_ready(namespace).await?;
    namespace.kubectl(&["create", "rolebinding", "team", "--clusterrole=admin", "--user=team"]).await?;
    namespace.kubectl(&["--as=team", "label", RESOURCE, "team=shop"]).await?;

    // No host has this label yet, and one is cordoned.
    let (pods, label) = (release.pods().await?, format!("balsa.kv/{}", namespace.name()));
    lab.kubectl(&["cordon", &pods[2].node]).await?;
    let waited = async {
        patch(namespace, json!({"podTemplate": {"spec": {"nodeSelector": {&label: "yes"}}}})).await?;
        wait_for(namespace, "Validating", "Waiting for a machine").await?;
        lab.kubectl(&["label", "nodes", "--all", &format!("{label}=yes")]).await?;
        wait_for(namespace, "Updating", "is cordoned").await?;
        patch(namespace, json!({"security": {"roles": {"shop": role(&["kept"]), "mail": null}}})).await?;
        eventually_at(POLL_INTERVAL, "the revocation", Duration::from_secs(15), async || {
            let roles = namespace.kubectl(&["exec", "balsa-0", "--", "/balsa", "role", "list"]).await?;
            Ok((roles.contains("kept") && !roles.contains("revoked") && !roles.contains("mailer"))
                .then_some(()))
        })
        .await?;
        ensure(release.pods().await? == pods, || "a Pod was restarted during a cordon".into())
    };
    let waited = waited.await;
    lab.kubectl(&["uncordon", &pods[2].node]).await?;
    waited?;
    wait_until_ready(namespace).await?;

    // The check finds a host, but a member's volume is on one without the label.
    let (pods, second) = (release.pods().await?, format!("{label}-2"));
    lab.kubectl(&["label", "node", &pods[0].node, &format!("{second}=yes")]).await?;
    let selector = json!({"spec": {"nodeSelector": {&second: "yes"}}});
    patch(namespace, json!({"podTemplate": selector, "progressDeadlineSeconds": 10})).await?;
    let cluster = wait_for_cluster(namespace, NAME, "RolledBack", "").await?;
    release.wait_until_healthy(3, LIMIT).await?;
    lab.kubectl(&["label", "nodes", "--all", "--overwrite", &format!("{second}=yes")]).await?;
    patch(namespace, json!({"progressDeadlineSeconds": 180})).await?;
    let message = cluster["status"]["conditions"][0]["message"].as_str().unwrap_or_default();
    paste(namespace, &advised(message).join("\n")).await?;
    wait_until_ready(namespace).await?;
    lab.kubectl(&["label", "nodes", "--all", &format!("{label}-"), &format!("{second}-")]).await?;
    Ok("waited for a machine and a cordon, changed roles meanwhile, and retried a rollback".into())
}
