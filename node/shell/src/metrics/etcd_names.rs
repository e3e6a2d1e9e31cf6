//! The names under which the etcd port exports metrics, so that etcd's monitoring mixin (its dashboards and
//! alerts) works unchanged.
//!
//! A metric is only renamed: it keeps its type, labels, buckets and value. An etcd series that has no true
//! equivalent is omitted.

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{IntGauge, Opts};

/// Pairs of an etcd metric and the Balsa metric that is exported under its name. A label value in braces
/// selects one series.
pub const ETCD_NAMES: &[(&str, &str)] = &[
    // The alert on this series detects a store that delays writes. Balsa's writes wait for the apply stage,
    // but not for a flush, which takes seconds on a healthy node.
    ("etcd_disk_backend_commit_duration_seconds", "balsa_apply_duration_seconds"),
    ("etcd_disk_wal_fsync_duration_seconds", "balsa_log_fsync_duration_seconds"),
    ("etcd_debugging_mvcc_compact_revision", "balsa_compacted_revision"),
    ("etcd_debugging_mvcc_current_revision", "balsa_revision"),
    ("etcd_debugging_mvcc_db_total_size_in_bytes", "balsa_store_total_bytes"),
    ("etcd_debugging_mvcc_events_total", "balsa_watch_events_total"),
    ("etcd_debugging_mvcc_keys_total", "balsa_keys"),
    ("etcd_debugging_mvcc_watcher_total", "balsa_watchers"),
    ("etcd_mvcc_delete_total", "balsa_etcd_deletes_total"),
    ("etcd_mvcc_put_total", "balsa_etcd_puts_total"),
    ("etcd_mvcc_range_total", "balsa_etcd_ranges_total"),
    ("etcd_mvcc_txn_total", "balsa_etcd_txns_total"),
    ("etcd_mvcc_db_total_size_in_bytes", "balsa_store_total_bytes"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "balsa_store_in_use_bytes"),
    ("etcd_network_client_grpc_received_bytes_total", "balsa_etcd_received_bytes_total"),
    ("etcd_network_client_grpc_sent_bytes_total", "balsa_etcd_sent_bytes_total"),
    ("etcd_network_peer_received_bytes_total", "balsa_peer_received_bytes_total"),
    ("etcd_network_peer_sent_bytes_total", "balsa_peer_sent_bytes_total"),
    ("etcd_server_has_leader", "balsa_has_leader"),
    ("etcd_server_is_leader", "balsa_role{leader}"),
    ("etcd_server_is_learner", "balsa_role{learner}"),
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

/// Returns a metric family under each of its etcd names. The process metrics have the same names in both
/// systems.
pub(super) fn rename(family: MetricFamily) -> Vec<MetricFamily> {
    if family.name().starts_with("process_") {
        return vec![family];
    }

    let renamed = |(etcd_name, source): &(&str, &str)| {
        let mut parts = source.split(['{', '}']);
        if parts.next()? != family.name() {
            return None;
        }

        let mut family = family.clone();
        family.set_name((*etcd_name).to_owned());
        if let Some(selected) = parts.next() {
            // etcd's series has no labels, so they are taken from the selected one.
            family
                .mut_metric()
                .retain_mut(|series| series.take_label().iter().any(|label| label.value() == selected));
        }
        (!family.get_metric().is_empty()).then_some(family)
    };
    ETCD_NAMES.iter().filter_map(renamed).collect()
}

/// Returns a constant gauge that carries `value` in a label.
pub(super) fn info(label: &str, value: &str) -> prometheus::Result<Vec<MetricFamily>> {
    let gauge = IntGauge::with_opts(
        Opts::new(format!("etcd_{label}"), "Always 1; the value is in the label.").const_label(label, value),
    )?;
    gauge.set(1);
    Ok(gauge.collect())
}
