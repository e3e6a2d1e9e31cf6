//! A real Prometheus on this machine, which scrapes a release through `kubectl proxy`. So it reaches any
//! cluster that kubectl reaches, and needs no permissions in it. Its configuration is the documented one,
//! `docs/prometheus.yml`.
//!
//! `BALSA_PROMETHEUS` names the binary. It needs Kubernetes discovery, which the package of Debian 12 lacks.

use super::{Proxy, Release};
use crate::failure::{Context, Outcome, ensure};
use crate::http::{Request, send};
use crate::ports;
use balsa_wire::percent::encode_segment;
use serde_json::Value;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// The timeout for a request to Prometheus.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A running Prometheus. Dropping it stops it and removes its data.
#[derive(Debug)]
pub struct Prometheus {
    address: String,
    _proxy: Proxy,
    _server: Child,
    _folder: TempDir,
}

impl Prometheus {
    /// Starts Prometheus with these alerting rules. It discovers the release's Pods, and scrapes them and
    /// evaluates the rules every `interval_s` seconds.
    pub async fn start(release: &Release<'_>, rules: &Path, interval_s: u32) -> Outcome<Prometheus> {
        let namespace = release.namespace();
        let folder = tempfile::tempdir().context("make a folder for Prometheus")?;
        let proxy = Proxy::start(namespace.lab()).await?;
        let file = folder.path().join("prometheus.yml");
        std::fs::write(&file, config(namespace.name(), proxy.address(), rules, interval_s)?)
            .context("write its settings")?;
        let address = format!("127.0.0.1:{}", ports::free()?);
        let log = std::fs::File::create(folder.path().join("log")).context("make its log")?;
        let program = std::env::var_os("BALSA_PROMETHEUS").unwrap_or_else(|| "prometheus".into());
        let mut server = Command::new(&program);
        server.arg(format!("--config.file={}", file.display()));
        server.arg(format!("--storage.tsdb.path={}", folder.path().join("data").display()));
        server.arg(format!("--web.listen-address={address}"));
        server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).kill_on_drop(true);
        let server = server.spawn().context(format!("run {}", program.display()))?;
        let started = Prometheus { address, _proxy: proxy, _server: server, _folder: folder };
        started.wait_until_ready().await?;
        Ok(started)
    }

    async fn wait_until_ready(&self) -> Outcome<()> {
        crate::cluster::eventually("Prometheus to be ready", 3 * WAIT_TIMEOUT, async || {
            let response = send(&self.address, Request::get("/-/ready"), WAIT_TIMEOUT).await;
            Ok(response.is_ok_and(|response| response.is_success()).then_some(()))
        })
        .await
    }

    /// Returns the current value of an expression, one for each series.
    pub async fn query(&self, expression: &str) -> Outcome<Vec<Value>> {
        let found = self.api(&format!("/api/v1/query?query={}", encode_segment(expression))).await?;
        Ok(found["data"]["result"].as_array().cloned().unwrap_or_default())
    }

    /// Returns the alerting rules: name and expression.
    pub async fn rules(&self) -> Outcome<Vec<(String, String)>> {
        let found = self.api("/api/v1/rules?type=alert").await?;
        let groups = found["data"]["groups"].as_array().cloned().unwrap_or_default();
        let rules = groups.iter().flat_map(|group| group["rules"].as_array().into_iter().flatten());
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        Ok(rules.map(|rule| (text(&rule["name"]), text(&rule["query"]))).collect())
    }

    /// Returns the pending and firing alerts: name and state.
    pub async fn alerts(&self) -> Outcome<Vec<(String, String)>> {
        let found = self.api("/api/v1/alerts").await?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let all = found["data"]["alerts"].as_array().cloned().unwrap_or_default();
        Ok(all.iter().map(|alert| (text(&alert["labels"]["alertname"]), text(&alert["state"]))).collect())
    }

    async fn api(&self, path: &str) -> Outcome<Value> {
        let response =
            send(&self.address, Request::get(path), WAIT_TIMEOUT).await.context("ask Prometheus")?;
        ensure(response.is_success(), || format!("Prometheus answered {path} with {}", response.text()))?;
        response.json()
    }
}

/// Returns the documented configuration, with this test's namespace, proxy address, rules and interval.
fn config(namespace: &str, api: &str, rules: &Path, interval_s: u32) -> Outcome<String> {
    let path = crate::workspace().join("docs/prometheus.yml");
    let mut text = std::fs::read_to_string(path).context("read docs/prometheus.yml")?;
    for (documented, ours) in [
        ("names: [balsa]", format!("names: [{namespace}]")),
        ("127.0.0.1:8001", api.to_owned()),
        ("../charts/balsa/files/alerts.yaml", format!("{rules:?}")),
        ("interval: 5s", format!("interval: {interval_s}s")),
    ] {
        ensure(text.contains(documented), || format!("docs/prometheus.yml does not contain `{documented}`"))?;
        text = text.replace(documented, &ours);
    }
    Ok(text)
}
