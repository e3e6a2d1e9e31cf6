//! The node's Prometheus metrics.
//!
//! This module only defines the metrics; other modules update them. Every label has a fixed set of values, so
//! the number of series is bounded. Series on hot paths are looked up once at startup instead of for each
//! request. Names have the prefix `balsa_`, use base units, and end in `_total` for counters. On Linux, the
//! standard `process_*` metrics are exported too. The etcd port exports some of the same metrics under etcd's
//! names (`etcd_names`).

use crate::routes::Route;
use balsa_backup::ErrorKind;
use balsa_diagnosis::credential::Kind;
use balsa_engine::limit::Limit;
use balsa_engine::stages::apply_stage::DIGEST_INTERVALS;
use balsa_peer::HandshakeRejection;
use etcd_methods::EtcdMethods;
use prometheus::core::{Collector, Metric as _};
use prometheus::proto::MetricFamily;
use prometheus::{
    Encoder, Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    Opts, Registry, TextEncoder,
};
use std::ops::Deref;
use std::time::Duration;

mod etcd_methods;
pub mod etcd_names;
mod labels;
mod response;
mod unused;

pub use etcd_methods::EtcdMethodSeries;
pub use labels::{EtcdCall, GrpcType, Method, Rejected, RoleLabel, SnapshotEvent, WriteStage};
pub use response::scrape_response;

/// The buckets of latency histograms, in seconds: from a page-cache hit to beyond the default request
/// timeout.
pub(crate) const LATENCY_SECONDS: &[f64] = &[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// The requests that [`Counts`] has as writes of keys. A transaction counts even if it only reads.
const WRITE_ROUTES: &[(Route, Method)] = &[
    (Route::RootKey, Method::Put),
    (Route::RootKey, Method::Delete),
    (Route::KvKey, Method::Put),
    (Route::KvKey, Method::Delete),
    (Route::Kv, Method::Delete),
    (Route::Clear, Method::Post),
    (Route::Txn, Method::Post),
    (Route::Bulk, Method::Post),
    (Route::Increment, Method::Post),
    (Route::Undo, Method::Post),
];
/// The requests that [`Counts`] has as reads of keys.
const READ_ROUTES: &[(Route, Method)] = &[
    (Route::RootKey, Method::Get),
    (Route::RootKey, Method::Head),
    (Route::KvKey, Method::Get),
    (Route::KvKey, Method::Head),
    (Route::Kv, Method::Get),
    (Route::Kv, Method::Head),
];

/// Number of member slots that get their own value of the `slot` label. Members in higher slots share the
/// value `other`.
pub const SLOTS_MAX: u32 = 16;

/// The request counters and latency histogram for one route and method, or for one kind of etcd call.
#[derive(Debug)]
struct HttpSeries {
    /// Request counters by status class, from 2xx to 5xx.
    requests: [IntCounter; 4],
    seconds: Histogram,
}

impl HttpSeries {
    fn new(requests: &IntCounterVec, seconds: &HistogramVec, labels: &[&str]) -> HttpSeries {
        let of_class = |class| requests.with_label_values(&[labels, &[class]].concat());
        HttpSeries {
            requests: ["2xx", "3xx", "4xx", "5xx"].map(of_class),
            seconds: seconds.with_label_values(labels),
        }
    }

    fn observe(&self, status: u16, took: Duration) {
        self.requests[usize::from(status / 100).clamp(2, 5) - 2].inc();
        self.seconds.observe(took.as_secs_f64());
    }
}

/// Generates [`SingleSeries`] from a table of the field name, type, metric name and help text of each metric.
macro_rules! single_series {
    ($($field:ident: $kind:ident = $register:ident $name:literal $help:literal;)*) => {
        /// The metrics that have no labels.
        #[derive(Debug)]
        pub struct SingleSeries {
            $(#[doc = $help] pub $field: $kind,)*
        }

        impl SingleSeries {
            fn new(r: &Register) -> prometheus::Result<SingleSeries> {
                Ok(SingleSeries { $($field: r.$register($name, $help)?,)* })
            }
        }
    };
}

single_series! {
    connections: IntGauge = gauge "balsa_http_connections" "Open client connections.";
    writes_in_flight: IntGauge = gauge "balsa_writes_in_flight" "Writes that were accepted and have no response yet.";
    write_bytes_in_flight: IntGauge = gauge "balsa_write_bytes_in_flight" "Bytes reserved for the bodies of writes in flight.";
    proposals_pending: IntGauge = gauge "balsa_proposals_pending" "Commands of this node's clients that were submitted to the engine and have no result yet.";
    proposals_failed: IntCounter = counter "balsa_proposals_failed_total" "Commands of this node's clients that were rejected before they were committed, or whose outcome is unknown.";
    term: IntGauge = gauge "balsa_term" "The current term.";
    has_leader: IntGauge = gauge "balsa_has_leader" "1 if the node knows a leader, otherwise 0.";
    leader_changes: IntCounter = counter "balsa_leader_changes_total" "Leader changes seen since start.";
    feature_level: IntGauge = gauge "balsa_feature_level" "The cluster's feature level.";
    first_index: IntGauge = gauge "balsa_log_first_index" "The index of the oldest entry in the log.";
    last_index: IntGauge = gauge "balsa_log_last_index" "The index of the newest entry in the log.";
    commit_index: IntGauge = gauge "balsa_commit_index" "The index up to which entries are committed.";
    applied_index: IntGauge = gauge "balsa_applied_index" "The index up to which entries are applied.";
    voters: IntGauge = gauge "balsa_voters" "Voting members.";
    learners: IntGauge = gauge "balsa_learners" "Members that do not vote.";
    voters_responding: IntGauge = gauge "balsa_voters_answering" "Healthy voters, including the leader itself. 0 on every node but the leader.";
    members_silent: IntGauge = gauge "balsa_members_silent" "Members that do not respond to the leader. 0 on other nodes than the leader.";
    disk_available_bytes: IntGauge = gauge "balsa_disk_available_bytes" "Free bytes on the data directory's disk.";
    disk_headroom_bytes: IntGauge = gauge "balsa_disk_headroom_bytes" "Disk space that the store leaves free for deletes and compaction, in bytes.";
    storage_full: IntGauge = gauge "balsa_storage_full" "1 if this node knows that the cluster rejects writes that need space, otherwise 0.";
    store_damaged: IntGauge = gauge "balsa_store_damaged" "1 if this node's store has a damaged file, so that it serves no reads until it is repaired, otherwise 0.";
    integrity_problems: IntGauge = gauge "balsa_integrity_problems" "Problems that this node has found with its data or identity, such as lost writes, diverged data or a copy of a member. Status describes them.";
    voter_hosts: IntGauge = gauge "balsa_voter_hosts" "Different hosts that the voters are known to run on.";
    key_space_used_percent: IntGauge = gauge "balsa_key_space_used_percent" "Size of the keys, in percent of the tightest limit among `quota_bytes` and the members' disks.";
    voter_zones: IntGauge = gauge "balsa_voter_zones" "Different zones that the voters are known to run in.";
    quorum_on_one_host: IntGauge = gauge "balsa_quorum_on_one_host" "1 if the cluster can tolerate the loss of a member, but not that of one of its hosts, otherwise 0.";
    quorum_in_one_zone: IntGauge = gauge "balsa_quorum_in_one_zone" "1 if the cluster can tolerate the loss of a member, but not that of one of its zones, otherwise 0.";
    store_repairs: IntCounter = counter "balsa_store_repairs_total" "Times that this node's damaged store has become usable again, because the fault passed or the store was replaced.";
    flush_waits: IntGauge = gauge "balsa_flush_waits" "1 if a flush of the store is waiting for disk space, so that this node accepts no writes, otherwise 0.";
    revision: IntGauge = gauge "balsa_revision" "The store's revision.";
    log_bytes: IntGauge = gauge "balsa_log_size_bytes" "Bytes of the log on disk.";
    store_bytes: IntGauge = gauge "balsa_store_size_bytes" "Bytes of the store on disk.";
    store_garbage_bytes: IntGauge = gauge "balsa_store_garbage_bytes" "Estimated bytes of deleted or replaced rows in the store's files, which are reclaimed in the background.";
    store_total_bytes: IntGauge = gauge "balsa_store_total_bytes" "Bytes of the store, on disk and in its overlay.";
    store_in_use_bytes: IntGauge = gauge "balsa_store_in_use_bytes" "Bytes of the store, on disk and in its overlay, without the estimated garbage.";
    quota_used_percent: IntGauge = gauge "balsa_prefix_quota_used_percent" "The use of the fullest prefix quota. It has no label, because anyone can read the metrics; `balsa prefix list` names the prefixes.";
    limits_near: IntGauge = gauge "balsa_limits_near" "The number of limits on replies, sessions, leases, locks, watchers and connections of which 80% are used; `balsa status` names the principals.";
    store_quota_bytes: IntGauge = gauge "balsa_store_quota_bytes" "The setting `quota_bytes`. Without a quota, the size of the store at which this node's disk would be nearly full.";
    overlay_bytes: IntGauge = gauge "balsa_overlay_size_bytes" "Bytes of the store's overlay in memory.";
    reply_table_entries: IntGauge = gauge "balsa_reply_table_entries" "Recorded replies to requests with idempotency keys.";
    sessions: IntGauge = gauge "balsa_sessions" "Open sessions.";
    leases: IntGauge = gauge "balsa_leases" "Active leases.";
    etcd_ranges: IntCounter = counter "balsa_etcd_ranges_total" "Range reads that this node has served through the etcd API, including those inside transactions.";
    etcd_puts: IntCounter = counter "balsa_etcd_puts_total" "Puts that this node has served through the etcd API, including those inside transactions.";
    etcd_deletes: IntCounter = counter "balsa_etcd_deletes_total" "Range deletions that this node has served through the etcd API, including those inside transactions.";
    etcd_txns: IntCounter = counter "balsa_etcd_txns_total" "Transactions that this node has served through the etcd API, including those inside transactions.";
    keys: IntGauge = gauge "balsa_keys" "Keys in the store, approximately.";
    leased_keys: IntGauge = gauge "balsa_leased_keys" "Keys that are attached to a lease.";
    lock_places: IntGauge = gauge "balsa_lock_places" "Entries in lock queues, counting both holders and waiters.";
    compacted_revision: IntGauge = gauge "balsa_compacted_revision" "The oldest revision that can be read; 0 if nothing was compacted.";
    watchers: IntGauge = gauge "balsa_watchers" "Open watches.";
    watch_events: IntCounter = counter "balsa_watch_events_total" "Events sent to watchers.";
    backups_in_progress: IntGauge = gauge "balsa_backups_in_progress" "Backups being sent.";
    backup_sent_bytes: IntCounter = counter "balsa_backup_sent_bytes_total" "Bytes of backups sent.";
    backup_interval_seconds: IntGauge = gauge "balsa_backup_interval_seconds" "The interval between scheduled backups; 0 if they are disabled.";
    backup_newest_seconds: IntGauge = gauge "balsa_backup_newest_timestamp_seconds" "Start time of the newest verified backup in the destination, in seconds since the Unix epoch; 0 if this node knows of none.";
    backup_newest_bytes: IntGauge = gauge "balsa_backup_newest_size_bytes" "Size of the newest verified backup in the destination.";
    etcd_received_bytes: IntCounter = counter "balsa_etcd_received_bytes_total" "Bytes of request bodies received by the etcd API.";
    etcd_sent_bytes: IntCounter = counter "balsa_etcd_sent_bytes_total" "Bytes of response messages sent by the etcd API.";
    peer_sent_bytes: IntCounter = counter "balsa_peer_sent_bytes_total" "Bytes sent to peers.";
    peer_received_bytes: IntCounter = counter "balsa_peer_received_bytes_total" "Bytes received from peers.";
    peer_dropped: IntCounter = counter "balsa_peer_dropped_total" "Messages to peers that were dropped because a queue was full.";
    peer_dial_failures: IntCounter = counter "balsa_peer_dial_failures_total" "Failed attempts to connect to peers.";
    anonymous_requests: IntCounter = counter "balsa_anonymous_requests_total" "Requests without credentials, in a cluster that has a cluster key.";
    cluster_key_unusable: IntGauge = gauge "balsa_cluster_key_unusable" "1 if the cluster key's file or Secret is unreadable or invalid, otherwise 0. The node keeps using the last valid key.";
    certificates_unusable: IntGauge = gauge "balsa_certificates_unusable" "1 if the certificate files in `tls` or `etcd_client_ca` are unreadable or invalid, otherwise 0. The node keeps using the last valid files.";
    certificate_end: IntGauge = gauge "balsa_certificate_end_time_seconds" "Expiry time of the certificate in `tls`, in seconds since the Unix epoch; 0 if there is none.";
    audit_dropped: IntCounter = counter "balsa_audit_dropped_total" "Audit log lines that were dropped by the rate limit.";
}

/// A snapshot of the counters that the console's charts are computed from. Counts are totals since the node
/// started.
#[derive(Clone, Default, Debug)]
pub struct Counts {
    /// Number of single-key puts, including etcd transactions.
    pub puts: u64,
    /// Number of single-key gets, including all etcd range requests.
    pub gets: u64,
    /// Cumulative bucket counts of the put latency histogram, followed by the total count.
    pub put_buckets: Vec<u64>,
    /// Cumulative bucket counts of the log's fsync latency, followed by the total count.
    pub sync_buckets: Vec<u64>,
    /// Number of backups sent completely.
    pub backups: u64,
    /// The store's revision.
    pub revision: u64,
}

/// The metrics registry of a node, with a handle to each metric.
#[derive(Debug)]
pub struct Metrics {
    single: SingleSeries,
    registry: Registry,
    /// Request series of the HTTP API. Each route has one entry for unsupported methods, then one for each
    /// supported method.
    http: Vec<HttpSeries>,
    /// Maps a [`Route`] and [`Method`] to an index in `http`.
    http_at: Vec<usize>,
    /// Request series of the etcd API, indexed by [`EtcdCall`].
    etcd: Vec<HttpSeries>,
    /// Call counters of the etcd API, by gRPC method.
    etcd_methods: EtcdMethods,
    /// Rejection counters, indexed by [`Rejected`].
    rejected: Vec<IntCounter>,
    /// Rejection counters, indexed by [`Limit`].
    limit_rejections: Vec<IntCounter>,
    /// Role gauges, indexed by [`RoleLabel`]: 1 for the current role, 0 for the others.
    role: Vec<IntGauge>,
    /// Counters of rejected peer connections, indexed by reason.
    peer_rejected: Vec<IntCounter>,
    /// Replication lag, indexed by member slot. The last gauge covers all slots from [`SLOTS_MAX`] up.
    peer_lag: Vec<IntGauge>,
    /// Highest accepted feature level, indexed by member slot. The last gauge covers all slots from
    /// [`SLOTS_MAX`] up.
    member_level: Vec<IntGauge>,
    /// Snapshot counters, indexed by [`SnapshotEvent`].
    snapshots: Vec<IntCounter>,

    /// Duration of each fdatasync of the log, in seconds.
    pub fsync_seconds: Histogram,
    /// Time from proposal to commit, for this node's own proposals, in seconds.
    pub commit_seconds: Histogram,
    /// Duration of each stage of a write, indexed by [`WriteStage`].
    pub write_stages: Vec<Histogram>,
    /// Time to apply a batch of committed entries, in seconds.
    pub apply_seconds: Histogram,
    /// Number of log entries written per fsync (the group commit batch size).
    pub append_batch_entries: Histogram,

    /// For each of [`DIGEST_INTERVALS`], the log index at which the state digest was last taken, or 0 if none
    /// was taken since startup.
    pub digest_indexes: Vec<IntGauge>,
    /// The low 52 bits of the state digest (a hash of the store's contents) at each log index in
    /// `digest_indexes`. Nodes that report the same index must report the same digest.
    pub digests: Vec<IntGauge>,

    /// Backups that were sent completely.
    pub backups_sent: IntCounter,
    /// Backups that were interrupted.
    pub backups_failed: IntCounter,
    /// Whether scheduled backups currently fail, for each cause in [`ErrorKind::ALL`].
    pub backup_errors: [IntGauge; ErrorKind::ALL.len()],

    /// The first expiry among the credentials in use, for each of [`Kind::ALL`].
    pub credential_ends: [IntGauge; Kind::ALL.len()],
    /// The number of credentials that status announces, for each of [`Kind::ALL`].
    pub credentials_expiring: [IntGauge; Kind::ALL.len()],

    /// Snapshots being sent to peers.
    pub snapshots_out: IntGauge,
    /// Snapshots being received.
    pub snapshots_in: IntGauge,
    /// Bytes of snapshots sent, including retransmissions.
    pub snapshot_sent_bytes: IntCounter,
    /// Bytes of snapshots received and accepted.
    pub snapshot_received_bytes: IntCounter,
}

impl Deref for Metrics {
    type Target = SingleSeries;

    fn deref(&self) -> &SingleSeries {
        &self.single
    }
}

/// Advances `counter` to `to`, to mirror a count that another component maintains. Never decreases it.
pub(crate) fn raise(counter: &IntCounter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}

/// A guard that adds 1 to a gauge for as long as it lives, so that the gauge stays correct if a future is
/// cancelled.
pub struct GaugeGuard<'a>(&'a IntGauge);

impl<'a> GaugeGuard<'a> {
    /// Increments the gauge until the guard is dropped.
    pub fn new(gauge: &'a IntGauge) -> GaugeGuard<'a> {
        gauge.inc();
        GaugeGuard(gauge)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Creates metrics and adds them to a registry. Registering a name twice is an error.
struct Register {
    registry: Registry,
}

impl Register {
    fn add<C: Collector + Clone + 'static>(&self, made: prometheus::Result<C>) -> prometheus::Result<C> {
        let collector = made?;
        self.registry.register(Box::new(collector.clone()))?;
        Ok(collector)
    }

    fn counter(&self, name: &str, help: &str) -> prometheus::Result<IntCounter> {
        self.add(IntCounter::new(name, help))
    }

    fn gauge(&self, name: &str, help: &str) -> prometheus::Result<IntGauge> {
        self.add(IntGauge::new(name, help))
    }

    fn histogram(&self, name: &str, help: &str, bounds: &[f64]) -> prometheus::Result<Histogram> {
        self.add(Histogram::with_opts(HistogramOpts::new(name, help).buckets(bounds.to_vec())))
    }

    fn counters(&self, name: &str, help: &str, labels: &[&str]) -> prometheus::Result<IntCounterVec> {
        self.add(IntCounterVec::new(Opts::new(name, help), labels))
    }

    fn latencies(&self, name: &str, help: &str, labels: &[&str]) -> prometheus::Result<HistogramVec> {
        self.add(HistogramVec::new(HistogramOpts::new(name, help).buckets(LATENCY_SECONDS.to_vec()), labels))
    }

    fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> prometheus::Result<IntGaugeVec> {
        self.add(IntGaugeVec::new(Opts::new(name, help), labels))
    }
}

impl Metrics {
    /// Registers all metrics. Fails only if a name is invalid or given twice.
    pub fn new() -> prometheus::Result<Metrics> {
        let r = Register { registry: Registry::new() };
        #[cfg(target_os = "linux")]
        r.registry.register(Box::new(prometheus::process_collector::ProcessCollector::for_self()))?;

        let (http, http_at) = register_http_series(&r)?;
        let etcd_requests = r.counters(
            "balsa_etcd_requests_total",
            "Completed etcd API calls, by kind and by the HTTP status class that etcd's JSON gateway maps them to.",
            &["call", "status"],
        )?;
        let etcd_seconds = r.latencies(
            "balsa_etcd_request_duration_seconds",
            "Time until an etcd API call returns its response or opens its stream, in seconds.",
            &["call"],
        )?;

        let write_stage = r.latencies(
            "balsa_write_stage_seconds",
            "Time that a write sent directly to the leader spends in each stage, in seconds: waiting for the \
             engine (queue), replicating to a quorum's disks (commit), updating the store (apply), and returning \
             to the handler (respond). Whole writes are sampled, one at a time, so the stages add up to the \
             total.",
            &["stage"],
        )?;
        let rejected = r.counters(
            "balsa_rejected_total",
            "Requests and connections that were rejected before processing, by reason.",
            &["reason"],
        )?;
        let limit_rejections = r.counters(
            "balsa_limit_rejections_total",
            "Requests and connections of this node's clients that were rejected at a limit, by limit.",
            &["limit"],
        )?;

        let role = r.gauges("balsa_role", "1 for the node's current role, 0 for the others.", &["role"])?;
        let peer_rejected = r.counters(
            "balsa_peer_refused_total",
            "Connections from peers that were rejected, by reason.",
            &["reason"],
        )?;
        let peer_lag = r.gauges(
            "balsa_peer_lag_entries",
            "Log entries that the member in this slot has not yet persisted. Reported by the leader only, and 0 until the member has acknowledged an entry to that leader.",
            &["slot"],
        )?;
        let member_level = r.gauges(
            "balsa_member_feature_level",
            "The highest feature level that the member in this slot accepts; 0 if unknown or if there is no member.",
            &["slot"],
        )?;

        let snapshots = r.counters(
            "balsa_snapshots_total",
            "Snapshots, by event: sent, received (and installed), resumed after a broken connection, failed.",
            &["event"],
        )?;
        let in_progress = r.gauges(
            "balsa_snapshots_in_progress",
            "Snapshots being transferred, by direction.",
            &["direction"],
        )?;
        let snapshot_bytes = r.counters(
            "balsa_snapshot_bytes_total",
            "Bytes of snapshots sent (including those sent again) and received, by direction.",
            &["direction"],
        )?;
        let backups =
            r.counters("balsa_backups_total", "Backups, by event: sent completely, or failed.", &["event"])?;
        let backup_errors = r.gauges(
            "balsa_backup_error",
            "1 if this node's last attempt at a scheduled backup failed for this reason, otherwise 0.",
            &["reason"],
        )?;
        let credential_ends = r.gauges(
            "balsa_credential_end_time_seconds",
            "First expiry among the tokens or certificates in use, in seconds since the Unix epoch; 0 if there is none.",
            &["kind"],
        )?;
        let credentials_expiring = r.gauges(
            "balsa_credentials_expiring",
            "Tokens or certificates in use that expire soon or have expired. Status names them.",
            &["kind"],
        )?;

        let build = r.gauges("balsa_build_info", "Always 1; the version is in the label.", &["version"])?;
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        let start: Gauge = r.add(Gauge::new(
            "balsa_start_time_seconds",
            "Start time of the process, in seconds since the Unix epoch.",
        ))?;
        let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        start.set(since_1970.map_or(0.0, |since| since.as_secs_f64()));

        Ok(Metrics {
            http,
            http_at,
            etcd: EtcdCall::ALL.map(|call| HttpSeries::new(&etcd_requests, &etcd_seconds, &[call.label()])).into(),
            etcd_methods: EtcdMethods::new(&r)?,
            rejected: Rejected::ALL.map(|reason| rejected.with_label_values(&[reason.label()])).into(),
            limit_rejections: Limit::ALL.iter().map(|limit| limit_rejections.with_label_values(&[limit.name()])).collect(),
            role: RoleLabel::ALL.map(|value| role.with_label_values(&[value.label()])).into(),
            peer_rejected: HandshakeRejection::ALL
                .map(|rejection| peer_rejected.with_label_values(&[rejection.name()]))
                .into(),
            peer_lag: by_slot(&peer_lag),
            member_level: by_slot(&member_level),
            snapshots: SnapshotEvent::ALL.map(|event| snapshots.with_label_values(&[event.label()])).into(),
            snapshots_out: in_progress.with_label_values(&["out"]),
            snapshots_in: in_progress.with_label_values(&["in"]),
            snapshot_sent_bytes: snapshot_bytes.with_label_values(&["out"]),
            snapshot_received_bytes: snapshot_bytes.with_label_values(&["in"]),
            backups_sent: backups.with_label_values(&["sent"]),
            backups_failed: backups.with_label_values(&["failed"]),
            backup_errors: ErrorKind::ALL.map(|kind| backup_errors.with_label_values(&[kind.label()])),
            credential_ends: Kind::ALL.map(|kind| credential_ends.with_label_values(&[kind.label()])),
            credentials_expiring: Kind::ALL.map(|kind| credentials_expiring.with_label_values(&[kind.label()])),
            fsync_seconds: r.histogram(
                "balsa_log_fsync_duration_seconds",
                "Duration of each fdatasync of the log, in seconds.",
                LATENCY_SECONDS,
            )?,
            commit_seconds: r.histogram(
                "balsa_commit_duration_seconds",
                "Time from proposal to commit, for this node's own proposals, in seconds.",
                LATENCY_SECONDS,
            )?,
            write_stages: (WriteStage::ALL.iter())
                .map(|stage| write_stage.with_label_values(&[stage.label()]))
                .collect(),
            apply_seconds: r.histogram(
                "balsa_apply_duration_seconds",
                "Time to apply a batch of committed entries, in seconds.",
                LATENCY_SECONDS,
            )?,
            append_batch_entries: r.histogram(
                "balsa_log_batch_entries",
                "Entries written to the log with a single fdatasync.",
                &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0],
            )?,
            digest_indexes: by_interval(&r.gauges(
                "balsa_digest_index",
                "The log index at which balsa_digest was taken, which is the latest multiple of `every`; 0 if none was taken since startup.",
                &["every"],
            )?),
            digests: by_interval(&r.gauges(
                "balsa_digest",
                "52 bits of the state's digest at balsa_digest_index; must be equal on all nodes with the same index.",
                &["every"],
            )?),
            single: SingleSeries::new(&r)?,
            registry: r.registry,
        })
    }

    /// Counts an HTTP response.
    pub fn observe_http(&self, route: Route, method: Method, status: u16, took: Duration) {
        self.series(route, method).observe(status, took);
    }

    /// Counts a response of the etcd API.
    pub fn observe_etcd(&self, call: EtcdCall, status: u16, took: Duration) {
        self.etcd[call as usize].observe(status, took);
    }

    /// Creates the series of the etcd method at the gRPC path `/service/method`.
    pub fn register_etcd_method(&self, grpc_type: GrpcType, path: &str) -> EtcdMethodSeries {
        self.etcd_methods.register(grpc_type, path)
    }

    /// Returns the current values of the counters in [`Counts`].
    pub fn counts(&self) -> Counts {
        let series_of = |routes: &'static [(Route, Method)], calls: &'static [EtcdCall]| {
            let http = routes.iter().map(|&(route, method)| self.series(route, method));
            http.chain(calls.iter().map(|call| &self.etcd[*call as usize]))
        };
        let puts = series_of(WRITE_ROUTES, &[EtcdCall::Put, EtcdCall::Delete, EtcdCall::Txn]);

        let count = |series: &HttpSeries| series.requests.iter().map(IntCounter::get).sum::<u64>();
        let add =
            |sum: Vec<u64>, more: Vec<u64>| sum.iter().zip(more).map(|(sum, more)| sum + more).collect();
        Counts {
            puts: puts.clone().map(count).sum(),
            gets: series_of(READ_ROUTES, &[EtcdCall::Range]).map(count).sum(),
            put_buckets: puts.map(|series| cumulative(&series.seconds)).reduce(add).unwrap_or_default(),
            sync_buckets: cumulative(&self.fsync_seconds),
            backups: self.backups_sent.get(),
            revision: u64::try_from(self.revision.get()).unwrap_or_default(),
        }
    }

    fn series(&self, route: Route, method: Method) -> &HttpSeries {
        &self.http[self.http_at[route as usize * Method::ALL.len() + method as usize]]
    }

    /// Counts a rejected request or connection.
    pub fn reject(&self, reason: Rejected) {
        self.rejected[reason as usize].inc();
    }

    /// Counts a request or connection that has reached `limit`.
    pub fn reject_at(&self, limit: Limit) {
        self.limit_rejections[limit as usize].inc();
    }

    /// Sets the total number of peer connections rejected for `reason` since startup.
    pub fn set_peer_rejected(&self, reason: HandshakeRejection, times: u64) {
        raise(&self.peer_rejected[reason as usize], times);
    }

    /// Counts a snapshot transfer event.
    pub fn snapshot(&self, event: SnapshotEvent) {
        self.snapshots[event as usize].inc();
    }

    /// Sets the gauges for the node's current Raft role.
    pub fn set_role(&self, role: RoleLabel) {
        for (gauge, label) in self.role.iter().zip(RoleLabel::ALL) {
            gauge.set(i64::from(label == role));
        }
    }

    /// Sets the replication lag gauges from pairs of a member slot and its lag in log entries, and resets all
    /// other member slots to 0. Only the leader passes any pairs. A series that several members share shows
    /// the largest lag.
    pub fn set_peer_lags(&self, lags: impl Iterator<Item = (u32, u64)>) {
        let mut by_series = [0; SLOTS_MAX as usize + 1];
        for (slot, entries) in lags {
            let lag = &mut by_series[slot.min(SLOTS_MAX) as usize];
            *lag = i64::try_from(entries).unwrap_or(i64::MAX).max(*lag);
        }
        for (gauge, lag) in self.peer_lag.iter().zip(by_series) {
            gauge.set(lag);
        }
    }

    /// Sets the members' highest accepted feature levels from `(slot, level)` pairs. A series that several
    /// members share shows the lowest level.
    pub fn set_member_levels(&self, levels: impl Iterator<Item = (u32, u32)>) {
        let mut by_series: [Option<u32>; SLOTS_MAX as usize + 1] = Default::default();
        for (slot, level) in levels {
            let lowest = &mut by_series[slot.min(SLOTS_MAX) as usize];
            *lowest = Some(lowest.map_or(level, |other| other.min(level)));
        }
        for (gauge, level) in self.member_level.iter().zip(by_series) {
            gauge.set(level.unwrap_or_default().into());
        }
    }

    /// Renders the metrics in the Prometheus text format, without the `unused` series.
    pub fn render(&self) -> prometheus::Result<Vec<u8>> {
        let mut families = self.registry.gather();
        families.iter_mut().for_each(unused::remove);
        encode(&families)
    }

    /// Renders the metrics that etcd also has, under etcd's names, in the Prometheus text format.
    /// Each pair of `info` becomes the gauge `etcd_LABEL{LABEL="VALUE"} 1`.
    pub fn render_as_etcd(&self, info: &[(&str, &str)]) -> prometheus::Result<Vec<u8>> {
        let mut families: Vec<_> = self.registry.gather().into_iter().flat_map(etcd_names::rename).collect();
        for (label, value) in info {
            families.extend(etcd_names::info(label, value)?);
        }
        encode(&families)
    }

    /// Returns all metric families, for generating the metrics reference in the documentation.
    pub fn gather(&self) -> Vec<MetricFamily> {
        self.registry.gather()
    }
}

/// Registers the request series of the HTTP API. Returns them, and the index of the series for each route and
/// method.
fn register_http_series(r: &Register) -> prometheus::Result<(Vec<HttpSeries>, Vec<usize>)> {
    let requests = r.counters(
        "balsa_http_requests_total",
        "Completed HTTP requests, by route, method and status class.",
        &["route", "method", "status"],
    )?;
    let seconds = r.latencies(
        "balsa_http_request_duration_seconds",
        "Time from the end of a request's headers until its response is ready to send, in seconds.",
        &["route", "method"],
    )?;
    let new_series = |route: &Route, method: Method| {
        HttpSeries::new(&requests, &seconds, &[route.label(), method.label()])
    };

    let mut series = Vec::new();
    let mut indexes = Vec::new();
    for route in Route::ALL {
        // The methods that a route does not support share one series.
        let unsupported = series.len();
        series.push(new_series(route, Method::Other));
        for method in Method::ALL {
            if route.allow().split(", ").any(|allowed| allowed == method.label()) {
                indexes.push(series.len());
                series.push(new_series(route, method));
            } else {
                indexes.push(unsupported);
            }
        }
    }
    Ok((series, indexes))
}

fn encode(families: &[MetricFamily]) -> prometheus::Result<Vec<u8>> {
    let mut text = Vec::with_capacity(64 * 1024);
    TextEncoder::new().encode(families, &mut text)?;
    Ok(text)
}

/// Returns the histogram's cumulative bucket counts, followed by its total count.
fn cumulative(histogram: &Histogram) -> Vec<u64> {
    let metric = histogram.metric();
    let buckets = metric.get_histogram().get_bucket().iter().map(|bucket| bucket.cumulative_count());
    buckets.chain([metric.get_histogram().get_sample_count()]).collect()
}

fn by_interval(gauges: &IntGaugeVec) -> Vec<IntGauge> {
    DIGEST_INTERVALS.iter().map(|every| gauges.with_label_values(&[&every.to_string()])).collect()
}

/// Creates one series for each member slot below [`SLOTS_MAX`], and a last one that all higher slots share.
fn by_slot(gauges: &IntGaugeVec) -> Vec<IntGauge> {
    let slots = (0..SLOTS_MAX).map(|slot| slot.to_string()).chain(["other".to_string()]);
    slots.map(|slot| gauges.with_label_values(&[&slot])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(metrics: &Metrics) -> String {
        String::from_utf8(metrics.render().unwrap()).unwrap()
    }

    #[test]
    fn the_counts_include_transactions_deletes_and_ranges_of_both_apis() {
        let metrics = Metrics::new().unwrap();
        for (route, method) in [
            (Route::Txn, Method::Post),
            (Route::Bulk, Method::Post),
            (Route::KvKey, Method::Delete),
            (Route::Kv, Method::Get),
            (Route::Cluster, Method::Get),
        ] {
            metrics.observe_http(route, method, 200, Duration::ZERO);
        }
        for call in [EtcdCall::Delete, EtcdCall::Range, EtcdCall::Watch] {
            metrics.observe_etcd(call, 200, Duration::ZERO);
        }
        let counts = metrics.counts();
        assert_eq!((counts.puts, counts.gets, counts.put_buckets.last()), (4, 2, Some(&4)));
    }

    #[test]
    fn each_label_has_its_own_series() {
        let metrics = Metrics::new().unwrap();
        metrics.observe_http(Route::KvKey, Method::Put, 412, Duration::from_millis(3));
        metrics.observe_http(Route::KvKey, Method::Post, 405, Duration::ZERO);
        metrics.observe_http(Route::Nothing, Method::Get, 404, Duration::ZERO);
        metrics.reject(Rejected::CrossOrigin);
        metrics.set_peer_rejected(HandshakeRejection::Malformed, 1);
        metrics.set_role(RoleLabel::Candidate);
        metrics.set_role(RoleLabel::Leader);
        metrics.set_peer_lags([(1, 3)].into_iter());
        metrics.set_peer_lags([(2, 7), (99, 8), (98, 5)].into_iter());
        metrics.set_member_levels([(0, 1), (3, 1)].into_iter());
        metrics.set_member_levels([(0, 2), (99, 2), (98, 1)].into_iter());
        let text = text(&metrics);
        for line in [
            r#"balsa_http_requests_total{method="PUT",route="/v1/kv/{key}",status="4xx"} 1"#,
            r#"balsa_http_request_duration_seconds_count{method="PUT",route="/v1/kv/{key}"} 1"#,
            r#"balsa_http_requests_total{method="other",route="/v1/kv/{key}",status="4xx"} 1"#,
            r#"balsa_http_requests_total{method="other",route="none",status="4xx"} 1"#,
            r#"balsa_rejected_total{reason="cross_origin"} 1"#,
            r#"balsa_peer_refused_total{reason="malformed"} 1"#,
            r#"balsa_role{role="leader"} 1"#,
            r#"balsa_role{role="candidate"} 0"#,
            r#"balsa_peer_lag_entries{slot="1"} 0"#,
            r#"balsa_peer_lag_entries{slot="2"} 7"#,
            r#"balsa_peer_lag_entries{slot="other"} 8"#,
            r#"balsa_member_feature_level{slot="0"} 2"#,
            r#"balsa_member_feature_level{slot="3"} 0"#,
            r#"balsa_member_feature_level{slot="other"} 1"#,
            concat!(r#"balsa_build_info{version=""#, env!("CARGO_PKG_VERSION"), r#""} 1"#),
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn process_metrics_describe_this_process() {
        let text = text(&Metrics::new().unwrap());
        let value = |name: &str| -> f64 {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value.unwrap_or_else(|| panic!("{name} is not in\n{text}")).parse().unwrap()
        };
        assert!(value("process_resident_memory_bytes") > 1e6);
        assert!((3.0..=value("process_max_fds")).contains(&value("process_open_fds")));
        assert!(value("process_start_time_seconds") > 1e9);
    }

    #[test]
    fn names_follow_the_rules() {
        let metrics = Metrics::new().unwrap();
        for family in metrics.registry.gather() {
            assert!(
                ["balsa_", "process_"].iter().any(|prefix| family.name().starts_with(prefix)),
                "{}",
                family.name()
            );
            assert!(!family.help().is_empty());
            let counter = family.get_field_type() == prometheus::proto::MetricType::COUNTER;
            assert_eq!(counter, family.name().ends_with("_total"), "{}", family.name());
        }
    }

    #[test]
    fn enums_and_tables_have_the_same_order() {
        for (at, reason) in HandshakeRejection::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, at);
        }
        for (at, route) in Route::ALL.iter().copied().enumerate() {
            assert_eq!(route as usize, at);
        }
    }
}
