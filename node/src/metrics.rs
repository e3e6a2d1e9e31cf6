//! Every metric of the node, with its meaning and unit.
//!
//! This module does not know where the numbers come from: other parts of the node update the fields. Labels have fixed sets
//! of values, so the number of series is fixed when the process starts. The series of hot paths are looked up once, never
//! during a request. Names have the prefix `balsa_`, base units, and the suffix `_total` on counters. On Linux, the standard
//! `process_*` metrics are exported too.

use crate::routes::Route;
use balsa_engine::apply_stage::DIGEST_INTERVALS;
use balsa_peer::Refusal;
use prometheus::core::{Collector, Metric as _};
use prometheus::{
    Encoder, Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    Opts, Registry, TextEncoder,
};
use std::ops::Deref;
use std::time::Duration;

mod labels;

pub use labels::{EtcdCall, Method, Rejected, RoleLabel, SnapshotEvent, WriteStage};

/// The content type of [`Metrics::render`].
pub const CONTENT_TYPE: &str = prometheus::TEXT_FORMAT;

/// The buckets of latency histograms, in seconds: from a page-cache hit to beyond the default request timeout.
pub(crate) const LATENCY_SECONDS: &[f64] = &[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// How many slots have their own series; members in higher slots share the label `other`.
pub const SLOTS_MAX: u32 = 16;

/// The series of one kind of request.
#[derive(Debug)]
struct HttpSeries {
    /// By class of the status: 2xx to 5xx.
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

/// Declares the metrics of a single series each, once: field, name and meaning.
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
    writes_in_flight: IntGauge = gauge "balsa_writes_in_flight" "Writes accepted and not answered yet.";
    write_bytes_in_flight: IntGauge = gauge "balsa_write_bytes_in_flight" "Bytes reserved for the bodies of writes in flight.";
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
    voters_answering: IntGauge = gauge "balsa_voters_answering" "On the leader: voters that answer it, including itself; 0 on other nodes.";
    members_silent: IntGauge = gauge "balsa_members_silent" "On the leader: members that do not answer it; 0 on other nodes.";
    disk_available_bytes: IntGauge = gauge "balsa_disk_available_bytes" "Free bytes on the data directory's disk.";
    disk_headroom_bytes: IntGauge = gauge "balsa_disk_headroom_bytes" "A disk with fewer free bytes is nearly full. If the disks of a quorum are, writes that need space are refused.";
    storage_full: IntGauge = gauge "balsa_storage_full" "1 if writes that need space are refused, as far as this node knows, otherwise 0.";
    flush_waits: IntGauge = gauge "balsa_flush_waits" "1 if the disk has no space for the data that the store holds in memory, so that no write is accepted.";
    revision: IntGauge = gauge "balsa_revision" "The store's revision.";
    log_bytes: IntGauge = gauge "balsa_log_size_bytes" "Bytes of the log on disk.";
    store_bytes: IntGauge = gauge "balsa_store_size_bytes" "Bytes of the store on disk.";
    overlay_bytes: IntGauge = gauge "balsa_overlay_size_bytes" "Bytes of the store's overlay in memory.";
    reply_table_entries: IntGauge = gauge "balsa_reply_table_entries" "Recorded replies to requests with idempotency keys.";
    sessions: IntGauge = gauge "balsa_sessions" "Open sessions.";
    leases: IntGauge = gauge "balsa_leases" "Leases.";
    leased_keys: IntGauge = gauge "balsa_leased_keys" "Keys with leases.";
    lock_places: IntGauge = gauge "balsa_lock_places" "Places in lock queues: holders and waiting requests.";
    compacted_revision: IntGauge = gauge "balsa_compacted_revision" "The oldest revision that can be read; 0 if nothing was compacted.";
    watchers: IntGauge = gauge "balsa_watchers" "Open watches.";
    watch_events: IntCounter = counter "balsa_watch_events_total" "Events sent to watchers.";
    backups_in_progress: IntGauge = gauge "balsa_backups_in_progress" "Backups being sent.";
    backup_sent_bytes: IntCounter = counter "balsa_backup_sent_bytes_total" "Bytes of backups sent.";
    peer_sent_bytes: IntCounter = counter "balsa_peer_sent_bytes_total" "Bytes sent to peers.";
    peer_received_bytes: IntCounter = counter "balsa_peer_received_bytes_total" "Bytes received from peers.";
    peer_dropped: IntCounter = counter "balsa_peer_dropped_total" "Messages to peers that were dropped because a queue was full.";
    peer_dial_failures: IntCounter = counter "balsa_peer_dial_failures_total" "Failed attempts to connect to peers.";
    anonymous_requests: IntCounter = counter "balsa_anonymous_requests_total" "Requests of clients without credentials, in a cluster with a key.";
    cluster_key_unusable: IntGauge = gauge "balsa_cluster_key_unusable" "1 if the file or Secret with the cluster key cannot be read or used, so that the node goes on with the key that it had, otherwise 0.";
    certificates_unusable: IntGauge = gauge "balsa_certificates_unusable" "1 if the files of `tls` or `etcd_client_ca` cannot be read or used, so that the node goes on with what it had, otherwise 0.";
    certificate_end: IntGauge = gauge "balsa_certificate_end_time_seconds" "When the certificate in `tls` ends, in seconds since 1970; 0 if there is none.";
    audit_dropped: IntCounter = counter "balsa_audit_dropped_total" "Lines of the audit log that were not written, because there were too many.";
}

/// What was counted since the node started.
#[derive(Clone, Default, Debug)]
pub struct Counts {
    /// Writes of single keys, and transactions of etcd's API.
    pub puts: u64,
    /// Reads of single keys, and all those of etcd's API.
    pub gets: u64,
    /// How many of these writes took at most as long as each bound of the latency histograms, and how many there were.
    pub put_buckets: Vec<u64>,
    /// The same for syncs of the log.
    pub sync_buckets: Vec<u64>,
    /// Backups that were sent.
    pub backups: u64,
    /// The store's revision.
    pub revision: u64,
}

/// Every metric of a node.
#[derive(Debug)]
pub struct Metrics {
    single: SingleSeries,
    registry: Registry,
    /// For each route: one entry for unsupported methods, then one for each supported method.
    http: Vec<HttpSeries>,
    /// The index in `http`, by [`Route`] and [`Method`].
    http_at: Vec<usize>,
    /// By [`EtcdCall`].
    etcd: Vec<HttpSeries>,
    /// By [`Rejected`].
    rejected: Vec<IntCounter>,
    /// By [`RoleLabel`]: 1 for the current role, 0 for the others.
    role: Vec<IntGauge>,
    /// By [`Refusal`].
    peer_refused: Vec<IntCounter>,
    /// By slot; the last one is for all slots from [`SLOTS_MAX`].
    peer_lag: Vec<IntGauge>,
    /// By slot, like `peer_lag`.
    member_level: Vec<IntGauge>,
    /// By [`SnapshotEvent`].
    snapshots: Vec<IntCounter>,

    /// Duration of each fdatasync of the log, in seconds.
    pub fsync_seconds: Histogram,
    /// Time from proposal to commit, for this node's own proposals, in seconds.
    pub commit_seconds: Histogram,
    /// How long the stages of a write take, in the order of [`WriteStage`].
    pub write_stages: Vec<Histogram>,
    /// Time to apply a batch of committed entries, in seconds.
    pub apply_seconds: Histogram,
    /// Entries per synced batch of the log.
    pub append_batch_entries: Histogram,

    /// The indexes of `digests`: the newest multiple of each of [`DIGEST_INTERVALS`]; 0: none since start.
    pub digest_indexes: Vec<IntGauge>,
    /// As much of the state's digest as fits into a sample: equal on all nodes at the same index.
    pub digests: Vec<IntGauge>,

    /// Backups that were sent completely.
    pub backups_sent: IntCounter,
    /// Backups that were cut off.
    pub backups_failed: IntCounter,

    /// Snapshots being sent to peers.
    pub snapshots_out: IntGauge,
    /// Snapshots being received.
    pub snapshots_in: IntGauge,
    /// Bytes of snapshots sent, including those sent again.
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

/// Raises a counter to the value of one that is kept elsewhere.
pub(crate) fn raise(counter: &IntCounter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}

/// Registers collectors. A duplicate name is a bug, which any test finds.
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
        let requests = r.counters(
            "balsa_http_requests_total",
            "HTTP requests answered, by route, method and status class.",
            &["route", "method", "status"],
        )?;
        let seconds = r.latencies(
            "balsa_http_request_duration_seconds",
            "Time from the end of a request's head until its response is handed to the connection, in seconds.",
            &["route", "method"],
        )?;
        let (mut http, mut http_at) = (Vec::new(), Vec::new());
        for route in Route::ALL {
            let add = |http: &mut Vec<HttpSeries>, method: Method| {
                http.push(HttpSeries::new(&requests, &seconds, &[route.label(), method.label()]));
            };
            let other = http.len();
            add(&mut http, Method::Other);
            for method in Method::ALL {
                let taken = route.allow().split(", ").any(|allowed| allowed == method.label());
                http_at.push(if taken { http.len() } else { other });
                if taken {
                    add(&mut http, method);
                }
            }
        }
        let etcd_requests = r.counters(
            "balsa_etcd_requests_total",
            "Calls of etcd's API answered, by kind and by the status class that they have in its JSON gateway.",
            &["call", "status"],
        )?;
        let etcd_seconds = r.latencies(
            "balsa_etcd_request_duration_seconds",
            "Time until a call of etcd's API is answered, or its stream begins, in seconds.",
            &["call"],
        )?;
        let write_stage = r.latencies(
            "balsa_write_stage_seconds",
            "Time that writes of this node's clients spend in each stage, in seconds, on the leader: waiting for the engine \
             (queue), until a quorum has it on disk (commit), in the store (apply), and until the handler has the answer \
             (respond). One write at a time is followed, so the stages add up.",
            &["stage"],
        )?;
        let rejected = r.counters(
            "balsa_rejected_total",
            "Requests and connections refused without being tried, by reason.",
            &["reason"],
        )?;
        let role = r.gauges("balsa_role", "1 for the node's current role, 0 for the others.", &["role"])?;
        let peer_refused = r.counters(
            "balsa_peer_refused_total",
            "Connections from peers that were refused, by reason.",
            &["reason"],
        )?;
        let peer_lag = r.gauges(
            "balsa_peer_lag_entries",
            "On the leader: entries that the member in this slot does not have on disk yet.",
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
        let build = r.gauges("balsa_build_info", "Always 1; the version is in the label.", &["version"])?;
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        let start: Gauge = r.add(Gauge::new(
            "balsa_start_time_seconds",
            "When the process started, in seconds since 1970.",
        ))?;
        let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        start.set(since_1970.map_or(0.0, |since| since.as_secs_f64()));

        Ok(Metrics {
            http,
            http_at,
            etcd: EtcdCall::ALL.map(|call| HttpSeries::new(&etcd_requests, &etcd_seconds, &[call.label()])).into(),
            rejected: Rejected::ALL.map(|reason| rejected.with_label_values(&[reason.label()])).into(),
            role: RoleLabel::ALL.map(|it| role.with_label_values(&[it.label()])).into(),
            peer_refused: Refusal::ALL
                .map(|refusal| peer_refused.with_label_values(&[refusal.name()]))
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
                "The log index of balsa_digest: the newest multiple of `every`; 0 if there was none since start.",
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

    /// Counts an answer of etcd's API.
    pub fn observe_etcd(&self, call: EtcdCall, status: u16, took: Duration) {
        self.etcd[call as usize].observe(status, took);
    }

    /// What was counted so far.
    pub fn counts(&self) -> Counts {
        let of = |method, calls: &'static [EtcdCall]| {
            let http = [Route::RootKey, Route::KvKey].map(|route| self.series(route, method));
            http.into_iter().chain(calls.iter().map(|call| &self.etcd[*call as usize]))
        };
        let puts = of(Method::Put, &[EtcdCall::Put, EtcdCall::Txn]);
        let count = |series: &HttpSeries| series.requests.iter().map(IntCounter::get).sum::<u64>();
        let add =
            |sum: Vec<u64>, more: Vec<u64>| sum.iter().zip(more).map(|(sum, more)| sum + more).collect();
        Counts {
            puts: puts.clone().map(count).sum(),
            gets: of(Method::Get, &[EtcdCall::Range]).map(count).sum(),
            put_buckets: puts.map(|series| cumulative(&series.seconds)).reduce(add).unwrap_or_default(),
            sync_buckets: cumulative(&self.fsync_seconds),
            backups: self.backups_sent.get(),
            revision: u64::try_from(self.revision.get()).unwrap_or_default(),
        }
    }

    fn series(&self, route: Route, method: Method) -> &HttpSeries {
        &self.http[self.http_at[route as usize * Method::ALL.len() + method as usize]]
    }

    /// Counts a refused request or connection.
    pub fn reject(&self, reason: Rejected) {
        self.rejected[reason as usize].inc();
    }

    /// Sets how many streams of peers were refused for this reason since start.
    pub fn set_peer_refused(&self, reason: Refusal, times: u64) {
        raise(&self.peer_refused[reason as usize], times);
    }

    /// Counts what happened to a snapshot.
    pub fn snapshot(&self, event: SnapshotEvent) {
        self.snapshots[event as usize].inc();
    }

    /// Sets the current role.
    pub fn set_role(&self, role: RoleLabel) {
        for (gauge, label) in self.role.iter().zip(RoleLabel::ALL) {
            gauge.set(i64::from(label == role));
        }
    }

    /// Sets how many entries the members in these slots are behind, and 0 for all other slots. Empty unless this node leads.
    /// Of the members that share a series, the one furthest behind counts.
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

    /// Sets the highest feature levels that the members in these slots accept. Of those that share a series, the lowest
    /// counts.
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

    /// All metrics in Prometheus' text format.
    pub fn render(&self) -> prometheus::Result<Vec<u8>> {
        let mut text = Vec::with_capacity(64 * 1024);
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }

    /// All metrics with their names and meanings.
    #[cfg(test)]
    pub(crate) fn gather(&self) -> Vec<prometheus::proto::MetricFamily> {
        self.registry.gather()
    }
}

/// How many observations were at most as large as each bound, and how many there were.
fn cumulative(histogram: &Histogram) -> Vec<u64> {
    let metric = histogram.metric();
    let buckets = metric.get_histogram().get_bucket().iter().map(|bucket| bucket.cumulative_count());
    buckets.chain([metric.get_histogram().get_sample_count()]).collect()
}

fn by_interval(gauges: &IntGaugeVec) -> Vec<IntGauge> {
    DIGEST_INTERVALS.iter().map(|every| gauges.with_label_values(&[&every.to_string()])).collect()
}

/// One series for each slot below [`SLOTS_MAX`], and one for all others.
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
    fn each_label_has_its_own_series() {
        let metrics = Metrics::new().unwrap();
        metrics.observe_http(Route::KvKey, Method::Put, 412, Duration::from_millis(3));
        metrics.observe_http(Route::KvKey, Method::Post, 405, Duration::ZERO);
        metrics.observe_http(Route::Nothing, Method::Get, 404, Duration::ZERO);
        metrics.reject(Rejected::CrossOrigin);
        metrics.set_peer_refused(Refusal::Malformed, 1);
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
        for (at, reason) in Refusal::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, at);
        }
        for (at, route) in Route::ALL.iter().copied().enumerate() {
            assert_eq!(route as usize, at);
        }
    }
}
