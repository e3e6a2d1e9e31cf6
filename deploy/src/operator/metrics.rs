//! The operator's Prometheus metrics and its liveness probe.

use crate::resource::BalsaCluster;
use axum::routing::get;
use kube::ResourceExt;
use kube::runtime::reflector::Store;
use prometheus::{Histogram, IntCounter, IntGaugeVec, Registry, TextEncoder, histogram_opts, opts};
use std::net::SocketAddr;

#[derive(Clone)]
pub(super) struct Metrics {
    pub(super) duration: Histogram,
    pub(super) errors: IntCounter,
    clusters: Vec<Store<BalsaCluster>>,
}

impl Metrics {
    pub(super) fn new(clusters: Vec<Store<BalsaCluster>>) -> prometheus::Result<Metrics> {
        let duration = histogram_opts!("balsa_operator_reconcile_seconds", "Duration of reconciliations.");
        let errors =
            IntCounter::new("balsa_operator_reconcile_errors_total", "Reconciliations that did not finish.")?;
        Ok(Metrics { duration: Histogram::with_opts(duration)?, errors, clusters })
    }

    pub(super) async fn serve(self, address: SocketAddr) -> std::io::Result<()> {
        let failed = |error: prometheus::Error| (http::StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
        let metrics = get(move || std::future::ready(self.encode().map_err(failed)));
        let routes = axum::Router::new().route("/metrics", metrics).route("/livez", get("ok\n"));
        axum::serve(tokio::net::TcpListener::bind(address).await?, routes).await
    }

    /// Builds the gauges for each scrape, so that a deleted resource leaves no series behind.
    fn encode(&self) -> prometheus::Result<String> {
        let conditions = IntGaugeVec::new(
            opts!("balsa_operator_cluster_condition", "Whether a condition of a BalsaCluster is true."),
            &["cluster_namespace", "cluster", "condition"],
        )?;
        for cluster in self.clusters.iter().flat_map(Store::state) {
            for condition in cluster.status.iter().flat_map(|status| &status.conditions) {
                let labels =
                    [cluster.namespace().unwrap_or_default(), cluster.name_any(), condition.type_.clone()];
                conditions.with_label_values(&labels).set(i64::from(condition.status == "True"));
            }
        }

        let registry = Registry::new();
        registry.register(Box::new(conditions))?;
        registry.register(Box::new(self.duration.clone()))?;
        registry.register(Box::new(self.errors.clone()))?;
        TextEncoder::new().encode_to_string(&registry.gather())
    }
}
