//! Mistakes in a resource that comes from Git. `helm install --wait` judges its health with kstatus, as Flux
//! does, and a Lua interpreter runs the health check for Argo CD.

use super::*;
use crate::suites::k8s_backup::steps::{ensure_value, put};
use balsa_harness::failure::ensure;
use balsa_harness::k8s::Release;
use tempfile::TempDir;

const TEMPLATE: &str = "{apiVersion: balsa.kv/v1alpha1, kind: BalsaCluster, metadata: {name: balsa}, spec: {{ toJson .Values }} }";

/// A chart that uses its values as the spec of one resource.
struct Application<'a> {
    namespace: &'a Namespace,
    chart: TempDir,
}

impl Application<'_> {
    fn new(namespace: &Namespace) -> Outcome<Application<'_>> {
        let chart = tempfile::tempdir().context("create a directory for the chart")?;
        let write =
            |name: &str, text: &str| std::fs::write(chart.path().join(name), text).context("write the chart");
        std::fs::create_dir(chart.path().join("templates")).context("write the chart")?;
        write("Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0}")?;
        write("templates/cluster.yaml", TEMPLATE)?;
        Ok(Application { namespace, chart })
    }

    /// Installs or upgrades the resource with `changes` to its base spec, and waits until Helm has a verdict.
    async fn sync(&self, changes: Value, timeout: &str) -> Outcome<String> {
        let chart = self.chart.path().display().to_string();
        let base = "--set=image.pullPolicy=Never,security.closed=true,minReadySeconds=0";
        let arguments =
            ["upgrade", "--install", "shop", &chart, base, "--values=-", "--wait", "--timeout", timeout];
        helm(self.namespace, &arguments, &changes.to_string()).await
    }

    /// Waits for a state, and checks the verdicts of kstatus' `Stalled` and of Argo CD's health check.
    async fn expect(&self, reason: &str, text: &str, health: &str) -> Outcome<()> {
        let cluster = wait_for_cluster(self.namespace, NAME, reason, text).await?;
        let mut conditions = cluster["status"]["conditions"].as_array().into_iter().flatten();
        let is_stalled = conditions.any(|it| it["type"] == "Stalled" && it["status"] == "True");
        ensure(is_stalled == (health == "Degraded"), || {
            format!("Stalled is wrong in {}", cluster["status"])
        })?;

        let path = format!("{}-operator/argocd/health.yaml", chart().display());
        let config: Value =
            serde_yaml::from_str(&std::fs::read_to_string(path).context("read the health check")?)
                .context("parse the health check")?;
        let check = config["data"]["resource.customizations.health.balsa.kv_BalsaCluster"]
            .as_str()
            .unwrap_or_default();
        let script = format!("obj = {}\nprint((function() {check} end)().status)", to_lua(&cluster));
        ensure_contains(&self.namespace.lab().call("lua5.1", &["-"], &script, LIMIT).await?, health)
    }
}

fn to_lua(value: &Value) -> String {
    let table = |fields: Vec<String>| format!("{{{}}}", fields.join(", "));
    match value {
        Value::Null => "nil".into(),
        Value::Array(items) => table(items.iter().map(to_lua).collect()),
        Value::Object(fields) => {
            table(fields.iter().map(|(key, value)| format!("[{}] = {}", json!(key), to_lua(value))).collect())
        }
        scalar => scalar.to_string(),
    }
}

pub(super) async fn run(namespace: &Namespace) -> Outcome<String> {
    let (application, release) = (Application::new(namespace)?, Release::existing(namespace));
    let roles = async || namespace.kubectl(&["exec", "balsa-0", "--", "/balsa", "role", "list"]).await;

    // Without an operator, and with one that cannot start the cluster, Helm must not succeed.
    install_operator(namespace, namespace.lab().image(), 0).await?;
    let missing = json!({"image": {"tag": "missing"}, "progressDeadlineSeconds": 10});
    ensure_fails(application.sync(missing.clone(), "3s").await, "not ready")?;
    install_operator(namespace, namespace.lab().image(), 1).await?;
    ensure_fails(application.sync(missing, "25s").await, "ErrImageNeverPull")?;
    namespace.kubectl(&["wait", RESOURCE, "--for=condition=Stalled"]).await?;

    let role = json!({"allow": [{"prefix": "", "can": ["read"]}], "members": ["web"]});
    let declared = json!({"security": {"roles": {"shop": role, "admin": {"members": ["ops"]}}}});
    application.sync(declared, "3m").await?;
    application.expect("Healthy", "", "Healthy").await?;
    put(namespace, "kept").await?;
    namespace
        .kubectl(&["exec", "balsa-0", "--", "/balsa", "role", "put", "manual", "--member", "web"])
        .await?;
    ensure_contains(&roles().await?, "shop")?;
    for object in
        ["crd/balsaclusters.balsa.kv", "secret/balsa-key", "configmap/balsa-founding", "pvc/data-balsa-0"]
    {
        ensure_contains(
            &get(namespace, &[object]).await?["metadata"]["annotations"][PROTECTION[0]].to_string(),
            "Prune=false",
        )?;
    }

    namespace.apply(&limit_range()).await?;
    application.sync(json!({}), "3m").await?;
    let remaining = roles().await?;
    let is_right = !remaining.contains("shop") && remaining.contains("manual") && remaining.contains("ops");
    ensure(is_right, || format!("the roles are: {remaining}"))?;

    let pods = release.pods().await?;
    ensure_fails(
        application.sync(json!({"config": {"election_timout_ms": 1000}}), "20s").await,
        "--election-timeout-ms",
    )?;
    application.expect("CheckFailed", "--election-timout-ms", "Degraded").await?;
    application.sync(json!({}), "1m").await?;
    namespace.kubectl(&["set", "env", "statefulset/balsa", "BALSA_ELECTION_TIMEOUT_MS=fast"]).await?;
    application.expect("ForeignChange", "containers[0].env (by kubectl-set)", "Degraded").await?;
    wait_for_reconciliations(namespace, 2).await?;
    namespace.kubectl(&["set", "env", "statefulset/balsa", "BALSA_ELECTION_TIMEOUT_MS-"]).await?;
    application.expect("Healthy", "", "Healthy").await?;
    ensure(release.pods().await? == pods, || "a rejected change restarted a Pod".into())?;

    roll_back(&application).await?;
    fail_to_reconcile(&application).await?;

    // A newer operator, and a resource that is deleted and applied again.
    install_operator(namespace, namespace.lab().old_image()?, 1).await?;
    uninstall(namespace, "shop", RESOURCE).await?;
    application.sync(json!({}), "2m").await?;
    let pods = release.pods().await?;
    ensure(pods.iter().all(|pod| pod.image == namespace.lab().image()), || {
        format!("the image changed: {pods:?}")
    })?;
    ensure_value(namespace, "kept").await?;
    patch(namespace, json!({"security": {"closed": false}})).await?;
    application.expect("Healthy", "", "Healthy").await?;
    Ok("Helm and Argo CD's check saw each mistake, and two rollouts were rolled back".into())
}

/// Asks for more memory than any machine has: once until the deadline, and once until a second Pod is lost.
async fn roll_back(application: &Application<'_>) -> Outcome<()> {
    let (namespace, release) = (application.namespace, Release::existing(application.namespace));
    let huge = |memory: &str, deadline_s: u32| {
        let memory = json!({"memory": memory});
        json!({"resources": {"requests": memory, "limits": memory}, "progressDeadlineSeconds": deadline_s})
    };
    // The check would need a member's resources under the LimitRange, and so catch the mistake.
    namespace.kubectl(&["delete", "limitrange", "--all"]).await?;
    let before = release.pods().await?;
    ensure_fails(application.sync(huge("256Gi", 10), "45s").await, "rolled back")?;
    application.expect("RolledBack", "Insufficient memory", "Degraded").await?;
    release.wait_until_healthy(3, LIMIT).await?;
    let kept = release.pods().await?.iter().filter(|pod| before.contains(pod)).count();
    ensure(kept == 2, || format!("{kept} Pods were left alone"))?;

    ensure_fails(application.sync(huge("512Gi", 3600), "1s").await, "not ready")?;
    application.expect("Updating", "Insufficient memory", "Progressing").await?;
    let second =
        release.pods().await?.into_iter().find(|pod| pod.ready).map(|pod| pod.name).unwrap_or_default();
    // Neither a foreign addition nor an unrelated edit may get in the way, and the edit must stay.
    namespace.kubectl(&["set", "env", "statefulset/balsa", "TZ=UTC"]).await?;
    patch(namespace, json!({"service": {"annotations": {"team": "shop"}}})).await?;
    namespace.kubectl(&["delete", "pod", &second]).await?;
    release.wait_until_healthy(3, LIMIT).await?;
    namespace.kubectl(&["set", "env", "statefulset/balsa", "TZ-"]).await?;
    application.expect("RolledBack", "Insufficient memory", "Degraded").await?;
    ensure_contains(
        &get(namespace, &["service/balsa"]).await?["metadata"]["annotations"].to_string(),
        "shop",
    )?;
    application.sync(json!({}), "3m").await.map(drop)
}

/// Takes a permission from the operator. The resource must stop claiming that it is ready.
async fn fail_to_reconcile(application: &Application<'_>) -> Outcome<()> {
    let namespace = application.namespace;
    let mut role = get(namespace, &["role/balsa-operator"]).await?;
    let rules = role["rules"].take();
    let mut fewer = rules.as_array().cloned().unwrap_or_default();
    fewer.retain(|rule| rule["resources"] != json!(["services"]));
    let set_rules = async |rules: Value| {
        let patch = format!("--patch={}", json!({"rules": rules}));
        namespace
            .kubectl(&["patch", "role/balsa-operator", "--type=merge", "--field-manager=helm", &patch])
            .await
    };
    set_rules(json!(fewer)).await?;
    application.expect("ReconcileFailed", "forbidden", "Progressing").await?;
    set_rules(rules).await?;
    application.expect("Healthy", "", "Healthy").await
}
