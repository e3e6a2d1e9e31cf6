//! The names under which the etcd port exports metrics, so that etcd's monitoring mixin (its dashboards and alerts)
//! works unchanged.
//!
//! A metric is only renamed: it keeps its type, labels, buckets and value. An etcd series that has no true equivalent is
//! omitted.

use prometheus::proto::MetricFamily;

/// Pairs of an etcd metric and the Balsa metric that is exported under its name.
pub(crate) const ETCD_NAMES: &[(&str, &str)] = &[
    // The alert on this series detects a store that delays writes. Balsa's writes wait for the apply stage, but not for a
    // flush, which takes seconds on a healthy node.
    ("etcd_disk_backend_commit_duration_seconds", "balsa_apply_duration_seconds"),
    ("etcd_disk_wal_fsync_duration_seconds", "balsa_log_fsync_duration_seconds"),
    ("etcd_mvcc_db_total_size_in_bytes", "balsa_store_total_bytes"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "balsa_store_in_use_bytes"),
    ("etcd_network_client_grpc_received_bytes_total", "balsa_etcd_received_bytes_total"),
    ("etcd_network_client_grpc_sent_bytes_total", "balsa_etcd_sent_bytes_total"),
    ("etcd_network_peer_received_bytes_total", "balsa_peer_received_bytes_total"),
    ("etcd_network_peer_sent_bytes_total", "balsa_peer_sent_bytes_total"),
    ("etcd_server_has_leader", "balsa_has_leader"),
    ("etcd_server_leader_changes_seen_total", "balsa_leader_changes_total"),
    // Despite their names, etcd's next two metrics are gauges that hold log indexes.
    ("etcd_server_proposals_applied_total", "balsa_applied_index"),
    ("etcd_server_proposals_committed_total", "balsa_commit_index"),
    ("etcd_server_proposals_failed_total", "balsa_proposals_failed_total"),
    ("etcd_server_proposals_pending", "balsa_proposals_pending"),
    ("etcd_server_quota_backend_bytes", "balsa_store_quota_bytes"),
    ("grpc_server_handled_total", "balsa_etcd_calls_handled_total"),
    ("grpc_server_started_total", "balsa_etcd_calls_started_total"),
];

/// Gives a metric family its etcd name, or returns `None` if etcd has no such metric. The process metrics have the same
/// names in both systems.
pub(super) fn rename(mut family: MetricFamily) -> Option<MetricFamily> {
    if !family.name().starts_with("process_") {
        let (etcd_name, _) = ETCD_NAMES.iter().find(|(_, source)| *source == family.name())?;
        family.set_name((*etcd_name).to_owned());
    }
    Some(family)
}
