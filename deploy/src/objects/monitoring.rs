//! The optional objects for Prometheus and Grafana.

use super::{Installation, given, typed};
use kube::api::DynamicObject;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const ALERTS: &str = include_str!("../../../charts/balsa/files/alerts.yaml");
pub(super) const DASHBOARD: &str = include_str!("../../../charts/balsa/files/dashboard.json");
const PROMETHEUS_API: &str = "monitoring.coreos.com/v1";

impl Installation<'_> {
    /// Builds the objects that `metrics` enables.
    pub(super) fn monitoring(&self) -> impl Iterator<Item = DynamicObject> {
        let metrics = &self.spec.metrics;
        let objects = [
            metrics.service_monitor.enabled.then(|| self.service_monitor()),
            metrics.prometheus_rule.enabled.then(|| self.prometheus_rule()),
            metrics.dashboard.enabled.then(|| self.dashboard()),
        ];
        objects.into_iter().flatten()
    }

    fn service_monitor(&self) -> DynamicObject {
        let settings = &self.spec.metrics.service_monitor;
        let interval = given(&settings.interval).unwrap_or("15s");
        typed(json!({
            "apiVersion": PROMETHEUS_API,
            "kind": "ServiceMonitor",
            "metadata": self.labelled("", &settings.labels),
            "spec": {
                "selector": {
                    "matchLabels": self.labels("node"),
                    "matchExpressions": [{"key": "balsa.kv/scrape", "operator": "In", "values": ["true"]}],
                },
                "endpoints": [{"port": "client", "path": "/metrics", "interval": interval}],
            },
        }))
    }

    fn prometheus_rule(&self) -> DynamicObject {
        let alerts: Value = serde_yaml::from_str(ALERTS).expect("the chart's alerts are valid YAML");
        let metadata = self.labelled("", &self.spec.metrics.prometheus_rule.labels);
        typed(
            json!({"apiVersion": PROMETHEUS_API, "kind": "PrometheusRule", "metadata": metadata, "spec": alerts}),
        )
    }

    fn dashboard(&self) -> DynamicObject {
        let mut labels = BTreeMap::from([("grafana_dashboard".to_owned(), "1".to_owned())]);
        labels.extend(self.spec.metrics.dashboard.labels.clone());
        typed(json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": self.labelled("-dashboard", &labels),
            "data": {"balsa.json": DASHBOARD.trim_end()},
        }))
    }
}
