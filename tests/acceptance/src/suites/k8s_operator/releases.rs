//! A Helm release and a resource in one namespace: they never share a Service, and a release can move to the
//! operator.

use super::*;
use balsa_harness::failure::ensure;
use balsa_harness::{binary, k8s::run_command};

/// The name of the release `orders`' StatefulSet.
const SET: &str = "orders-balsa";

pub(super) async fn run(namespace: &Namespace) -> Outcome<String> {
    install_operator(namespace, namespace.lab().image(), 1).await?;
    let chart = chart().display().to_string();
    let values = format!(
        "--set=image.repository={},image.pullPolicy=Never,replicaCount=1,minReadySeconds=0,security.closed=true",
        namespace.lab().image()
    );
    let install = async || helm(namespace, &["install", "orders", &chart, &values, "--wait"], "").await;
    let balsa = async |arguments: &[&str]| {
        namespace.kubectl(&[&["exec", &format!("{SET}-0"), "--", "/balsa"], arguments].concat()).await
    };
    let status = async || {
        let mut command = namespace.lab().command(binary::text(&binary::deploy()?)?)?;
        command.args(["--namespace", namespace.name(), "--name", SET, "status"]);
        run_command(command, "", LIMIT).await
    };

    // The resource comes first. Rendered manifests bypass the chart's check, so both sides report the
    // collision.
    apply(namespace, "orders", json!({"replicaCount": 1})).await?;
    wait_for_cluster(namespace, "orders", "Healthy", "").await?;
    ensure_fails(install().await, "the StatefulSet orders has the labels")?;
    let rendered = helm(namespace, &["template", "orders", &chart, &values], "").await?;
    namespace.lab().call("kubectl", &["apply", "--filename=-"], &rendered, LIMIT).await?;
    wait_for_cluster(namespace, "orders", "NameConflict", &format!("the StatefulSet {SET}")).await?;
    ensure_fails(status().await, "the Pods of the StatefulSet orders")?;
    namespace
        .lab()
        .call("kubectl", &["delete", "--cascade=foreground", "--filename=-"], &rendered, LIMIT)
        .await?;
    wait_for_cluster(namespace, "orders", "Healthy", "").await?;
    namespace.kubectl(&["delete", "balsacluster/orders", "--cascade=foreground"]).await?;
    namespace.kubectl(&["delete", "pvc", "--all"]).await?;

    // The release comes first.
    install().await?;
    balsa(&["put", "greeting", "kept"]).await?;
    apply(namespace, "orders", json!({"replicaCount": 1})).await?;
    wait_for_cluster(namespace, "orders", "NameConflict", SET).await?;
    ensure(get(namespace, &["statefulset/orders"]).await.is_err(), || "a second cluster was created".into())?;
    namespace.kubectl(&["delete", "balsacluster/orders"]).await?;

    // The chart's own checks: a misspelled setting, also under a LimitRange, and a role that is not declared.
    namespace.apply(&limit_range()).await?;
    let misspelled = "--set=config.election_timout_ms=1000,upgrade.resources.requests.memory=64Mi";
    ensure_fails(
        helm(namespace, &["upgrade", "orders", &chart, "--reuse-values", misspelled], "").await,
        "failed",
    )?;
    ensure_contains(
        &namespace.kubectl(&["logs", &format!("{SET}-check-settings")]).await?,
        "--election-timeout-ms",
    )?;
    namespace.kubectl(&["delete", "pod", &format!("{SET}-check-settings")]).await?;
    balsa(&["role", "put", "shop", "--allow", "shop/=read", "--member", "web"]).await?;
    ensure_contains(&status().await?, "not in security.roles: shop.")?;

    // The steps of "Move a Helm release to the operator" in the manual.
    uninstall(namespace, "orders", &format!("statefulset/{SET}")).await?;
    apply(namespace, SET, json!({"replicaCount": 1, "security": {"closed": true}})).await?;
    wait_for_cluster(namespace, SET, "Healthy", "").await?;
    ensure_contains(&balsa(&["get", "greeting"]).await?, "kept")?;
    Ok("a release and a resource exclude each other, and a release moved in place".into())
}
