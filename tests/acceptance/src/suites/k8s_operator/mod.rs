//! The `k8s-operator` test. `objects` compares the operator with the chart, `changes` changes a cluster under load, and
//! `losses` deletes the resource, the quorum and the namespace.

mod changes;
mod losses;
mod objects;

use balsa_harness::cluster::eventually_at;
use balsa_harness::failure::{Context, Failure, Outcome};
use balsa_harness::k8s::{NAME, Namespace, S3Store, chart};
use serde_json::{Value, json};
use std::time::Duration;

/// The timeout for each step.
const LIMIT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RESOURCE: &str = "balsacluster/balsa";

/// Runs the `k8s-operator` test, and returns its measurements.
pub(crate) async fn run(quick: bool) -> Outcome<String> {
    let mut figures = vec![
        Namespace::with("balsa-objects", async |it| objects::run(it, quick).await).await?,
        Namespace::with("balsa-changes", async |it| changes::run(it, quick).await).await?,
    ];
    if !quick {
        let losses = Namespace::with("balsa-s3", async |namespace| {
            let store = &S3Store::start(namespace).await?;
            Namespace::with("balsa-losses", async |it| losses::run(it, store).await).await
        });
        figures.push(losses.await?);
    }
    Ok(figures.join("; "))
}

/// Installs or upgrades the operator's chart.
async fn install_operator(namespace: &Namespace, image: &str, replicas: u32) -> Outcome<()> {
    let chart = format!("{}-operator", chart().display());
    let values = format!("--set=image.repository={image},image.pullPolicy=Never,replicaCount={replicas}");
    helm(namespace, &["upgrade", "--install", "balsa-operator", &chart, &values, "--wait"], "")
        .await
        .map(drop)
}

async fn helm(namespace: &Namespace, arguments: &[&str], input: &str) -> Outcome<String> {
    namespace
        .lab()
        .call("helm", &[&["--namespace", namespace.name()], arguments].concat(), input, LIMIT)
        .await
}

/// Applies a `BalsaCluster` whose Pods never pull an image.
async fn apply(namespace: &Namespace, name: &str, mut spec: Value) -> Outcome<()> {
    spec["image"]["pullPolicy"] = json!("Never");
    let metadata = json!({"name": name});
    namespace.apply(&json!({"apiVersion": "balsa.kv/v1alpha1", "kind": "BalsaCluster", "metadata": metadata, "spec": spec})).await
}

async fn patch(namespace: &Namespace, spec: Value) -> Outcome<()> {
    let patch = json!({"spec": spec}).to_string();
    namespace.kubectl(&["patch", RESOURCE, "--type=merge", "--patch", &patch]).await.map(drop)
}

async fn get(namespace: &Namespace, what: &[&str]) -> Outcome<Value> {
    let text = namespace.kubectl(&[&["get", "--output=json"], what].concat()).await?;
    serde_json::from_str(&text).context("parse kubectl's output")
}

/// Waits until the `Ready` condition of the current generation has `reason`, and `text` in its message.
async fn wait_for(namespace: &Namespace, reason: &str, text: &str) -> Outcome<()> {
    let mut ready = Value::Null;
    let what = format!("{NAME} to report {reason} {text}");
    let result = eventually_at(POLL_INTERVAL, &what, LIMIT, async || {
        let cluster = get(namespace, &[RESOURCE]).await?;
        ready = cluster["status"]["conditions"][0].clone();
        let is_current = ready["observedGeneration"] == cluster["metadata"]["generation"];
        Ok((is_current && ready["reason"] == reason && ready["message"].to_string().contains(text))
            .then_some(()))
    });
    result.await.map_err(|why| Failure(format!("{why}; it reports {ready}")))?;
    println!("{reason}: {}", ready["message"]);
    Ok(())
}

async fn wait_until_ready(namespace: &Namespace) -> Outcome<()> {
    wait_for(namespace, "Healthy", "").await
}

/// Returns the operator's Pod.
async fn operator_pod(namespace: &Namespace) -> Outcome<Value> {
    Ok(get(namespace, &["pods", "--selector=app.kubernetes.io/name=balsa-operator"]).await?["items"][0]
        .take())
}

/// Waits until the operator has finished `count` more reconciliations.
async fn wait_for_reconciliations(namespace: &Namespace, count: u64) -> Outcome<()> {
    let pod = operator_pod(namespace).await?;
    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
    let path = format!("--raw=/api/v1/namespaces/{}/pods/{name}:8080/proxy/metrics", namespace.name());
    let total = async || -> Outcome<u64> {
        let metrics = namespace.kubectl(&["get", &path]).await?;
        let total =
            metrics.lines().find_map(|line| line.strip_prefix("balsa_operator_reconcile_seconds_count "));
        total.unwrap_or_default().parse().context("read the number of reconciliations")
    };
    let wanted = total().await? + count;
    eventually_at(POLL_INTERVAL, "reconciliations", LIMIT, async || {
        Ok((total().await? >= wanted).then_some(()))
    })
    .await
}
