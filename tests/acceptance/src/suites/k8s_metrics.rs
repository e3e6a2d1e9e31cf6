//! The `k8s-metrics` test: a real Prometheus scrapes a running cluster. The nodes' metrics must pass
//! `promtool check metrics`, and the alerts `promtool check rules` and `test rules`. Every expression in the
//! alerts and the dashboard must have data, and no alert may fire in a healthy cluster. With the documented
//! configuration, Prometheus must find three nodes, and five after the cluster is scaled.

use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::k8s::{Forward, Load, NAME, Namespace, Prometheus, Release, Steady, chart};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

const MEMBERS: u32 = 3;
const MEMBERS_SCALED: u32 = 5;
/// The scrape interval in seconds.
const INTERVAL_S: u32 = 2;
/// How long all alert and dashboard expressions may take to have data. Rates need several Prometheus scrapes.
const DATA_LIMIT: Duration = Duration::from_secs(60);
const WHOLE_LIMIT: Duration = Duration::from_secs(60);

/// Runs the `k8s-metrics` test, and returns its measurements.
pub(crate) async fn run() -> Outcome<String> {
    Namespace::with("balsa-metrics", async |namespace| scrape(namespace).await).await
}

/// Checks the alerting rules with promtool, and runs their unit tests.
pub(super) async fn test_alerts() -> Outcome<()> {
    promtool(&["check", "rules", text(&rules())?], None).await?;
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("k8s/alerts.test.yaml");
    promtool(&["test", "rules", text(&tests)?], None).await.map(drop)
}

async fn scrape(namespace: &Namespace) -> Outcome<String> {
    test_alerts().await?;
    // The alert and the panels about backups have data only if backups are enabled.
    namespace.create_claim("backups").await?;
    let values = ["backup.to=/backups", "backup.existingClaim=backups"];
    let release = Release::install(namespace, &values).await?;
    release.wait_until_healthy(MEMBERS, WHOLE_LIMIT).await?;
    let load = Load::start(namespace, "load", &Steady::default()).await?;
    let prometheus = Prometheus::start(&release, &rules(), INTERVAL_S).await?;
    wait_for_targets(&prometheus, namespace, MEMBERS).await?;
    let mut families = 0;
    for pod in release.pods().await? {
        families = check_metrics(namespace, &pod.name).await?;
    }
    println!("{families} metrics of each of {MEMBERS} nodes pass promtool check metrics");

    let alerts = prometheus.rules().await?;
    let panels = dashboard_expressions()?;
    for (name, expression) in alerts.iter().map(|(name, expression)| (name, judged(expression))) {
        has_data(&prometheus, name, &expression).await?;
    }
    for (panel, expression) in &panels {
        has_data(&prometheus, panel, &expression.replace("$__rate_interval", "30s")).await?;
    }
    println!("{} alerts and {} expressions of the dashboard have data", alerts.len(), panels.len());
    let noisy = prometheus.alerts().await?;
    let firing: Vec<_> = noisy.iter().filter(|(_, state)| state == "firing").collect();
    ensure(firing.is_empty(), || format!("alerts fire in a healthy cluster: {firing:?}"))?;
    load.finish().await?.ensure_no_failures()?;

    let replicas = format!("--replicas={MEMBERS_SCALED}");
    namespace.kubectl(&["scale", &format!("statefulset/{NAME}"), &replicas]).await?;
    wait_for_targets(&prometheus, namespace, MEMBERS_SCALED).await?;
    Ok(format!(
        "{families} metrics clean, {} alerts and {} expressions of the dashboard have data, none fires in a healthy \
         cluster, {MEMBERS} and then {MEMBERS_SCALED} nodes found",
        alerts.len(),
        panels.len()
    ))
}

/// Waits until Prometheus's scrape targets are exactly the first `count` Pods, each listed once and up.
async fn wait_for_targets(prometheus: &Prometheus, namespace: &Namespace, count: u32) -> Outcome<()> {
    let expected: Vec<String> = (0..count).map(|slot| format!("{NAME}-{slot}")).collect();
    let query = format!(r#"up{{job="{NAME}", namespace="{}"}}"#, namespace.name());
    eventually(&format!("Prometheus to scrape {expected:?}"), DATA_LIMIT, async || {
        let series = prometheus.query(&query).await?;
        let mut found: Vec<&str> =
            series.iter().filter_map(|one| one["metric"]["instance"].as_str()).collect();
        found.sort_unstable();
        Ok((found == expected && series.iter().all(|one| one["value"][1] == "1")).then_some(()))
    })
    .await?;
    println!("Prometheus scrapes {count} nodes");
    Ok(())
}

/// Checks a node's metrics with promtool, and returns their number.
async fn check_metrics(namespace: &Namespace, pod: &str) -> Outcome<usize> {
    let forward = Forward::open(namespace, &format!("pod/{pod}"), 3000).await?;
    let request = balsa_harness::http::Request::get("/metrics");
    let response =
        balsa_harness::http::send(&format!("127.0.0.1:{}", forward.port()), request, DATA_LIMIT).await;
    let exposed = response.context("scrape a node")?.text();
    promtool(&["check", "metrics"], Some(&exposed)).await.context(format!("check the metrics of {pod}"))?;
    Ok(exposed.lines().filter(|line| line.starts_with("# TYPE")).count())
}

async fn has_data(prometheus: &Prometheus, what: &str, expression: &str) -> Outcome<()> {
    eventually(&format!("data for {what}: {expression}"), DATA_LIMIT, async || {
        let series = prometheus.query(expression).await?;
        let is_number = |one: &Value| one["value"][1].as_str().is_some_and(|value| value != "NaN");
        Ok((!series.is_empty() && series.iter().any(is_number)).then_some(()))
    })
    .await
}

/// Rewrites a PromQL expression so that every comparison returns 0 or 1, which distinguishes a false
/// comparison from missing data. If the expression contains `unless`, only its left side is kept.
fn judged(expression: &str) -> String {
    let mut judged = String::new();
    let expression = expression.split("unless").next().unwrap_or_default();
    for word in expression.split_inclusive(char::is_whitespace) {
        judged.push_str(word);
        if matches!(word.trim(), "==" | "!=" | ">" | "<" | ">=" | "<=") {
            judged.push_str("bool ");
        }
    }
    judged
}

fn rules() -> PathBuf {
    let folder = chart().join("files/alerts.yaml");
    folder.canonicalize().unwrap_or(folder)
}

fn dashboard_expressions() -> Outcome<Vec<(String, String)>> {
    let text = std::fs::read_to_string(chart().join("files/dashboard.json")).context("read the dashboard")?;
    let parsed: Value = serde_json::from_str(&text).context("parse the dashboard")?;
    let mut found = Vec::new();
    for panel in parsed["panels"].as_array().into_iter().flatten() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expression = target["expr"].as_str().unwrap_or_default();
            let expression = expression.replace("$namespace", ".*").replace("$job", ".*");
            found.push((panel["title"].as_str().unwrap_or_default().to_string(), expression));
        }
    }
    Ok(found)
}

async fn promtool(arguments: &[&str], input: Option<&str>) -> Outcome<String> {
    let mut command = Command::new(std::env::var_os("BALSA_PROMTOOL").unwrap_or_else(|| "promtool".into()));
    command.args(arguments);
    balsa_harness::k8s::run_command(command, input.unwrap_or_default(), DATA_LIMIT).await
}

fn text(path: &Path) -> Outcome<&str> {
    path.to_str().ok_or_else(|| Failure(format!("{} is not UTF-8", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_that_does_not_hold_still_has_data() {
        let alert = "max(a) == 0 and (\n  b <= floor(c / 2) + 1\n)";
        assert_eq!(judged(alert), "max(a) == bool 0 and (\n  b <= bool floor(c / 2) + 1\n)");
        assert_eq!(judged("max(a) unless b or absent(c)"), "max(a) ");
    }
}
