//! Request tracing: a span for each request, the time that it spends in each stage, and the slow-request log.
//!
//! A node reports only the stages that it can observe. It sees `commit` and `apply` only for writes that it
//! proposes as the leader; for any other write, everything after `queue` is `forward`.

use super::traffic::Source;
use crate::connection::ConnectionInfo;
use crate::error::ErrorReport;
use balsa_shell::fair::Holder;
use balsa_shell::metrics::WriteStage;
use balsa_shell::threads::WriteProgress;
use balsa_store::access::Scope;
use balsa_wire::usage::Load;
use hyper::header::{HeaderName, HeaderValue};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tracing::Span;

/// The response header that breaks down the time of a slow request (W3C Server Timing).
pub const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
/// The shortest time between two lines of the slow-request log.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// A stage in which a request spends time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// A write waits for the engine to take it from its queue.
    Queue,
    /// The leader appends and replicates a write, until a quorum has synced it to disk.
    Commit,
    /// A committed write waits for the store and is applied.
    Apply,
    /// A write waits for a leader to be known, and for that leader to commit and apply it.
    Forward,
    /// A linearizable read waits for the engine, for a quorum, and for the store to apply the read index.
    ReadIndex,
    /// The store is read, including the wait for a thread.
    Read,
    /// The request waits by design: for a lock, a future revision, or the keys of a lease to be deleted.
    Wait,
    /// Time outside all named stages, such as receiving the body and waiting for CPU time.
    Other,
}

impl Stage {
    /// All stages with their names, in the order of their discriminants.
    const ALL: [(Stage, &str); 8] = [
        (Stage::Queue, "queue"),
        (Stage::Commit, "commit"),
        (Stage::Apply, "apply"),
        (Stage::Forward, "forward"),
        (Stage::ReadIndex, "read_index"),
        (Stage::Read, "read"),
        (Stage::Wait, "wait"),
        (Stage::Other, "other"),
    ];

    fn name(self) -> &'static str {
        Stage::ALL[self as usize].1
    }
}

/// The record of one request, shared by its handler and the middleware that finishes it.
pub struct RequestTrace {
    /// Set once the caller is authenticated.
    holder: OnceLock<Holder>,
    /// The connection of the request.
    pub connection: ConnectionInfo,
    /// When the request's headers had arrived.
    pub started: Instant,
    notes: Mutex<Notes>,
    source: Mutex<Source>,
}

/// The details that are collected for the logs while a request is handled.
#[derive(Default)]
pub(crate) struct Notes {
    pub(crate) timings: Timings,
    pub(crate) load: Load,
    /// The memory that is reserved for the response.
    pub(crate) reservation: Option<balsa_shell::fair::Claim>,
    /// The caller's name, if the request belongs in the audit log.
    pub(crate) audited_caller: Option<String>,
    /// A description of how the request changed a role or token.
    pub(crate) change: Option<String>,
    pub(crate) deletion: Option<super::audit::Deletion>,
    /// The revisions that a range deletion, an import or an undo wrote.
    pub(crate) revisions: balsa_wire::revisions::Revisions,
}

/// A description of a finished request, which the HTTP API or the etcd API provides for the metrics and the
/// logs.
pub struct RequestSummary<'a> {
    /// The HTTP method, or the etcd API's stand-in for it.
    pub method: &'a str,
    /// The route's pattern, which contains no keys.
    pub route: &'static str,
    /// The request's path, for the audit log.
    pub path: &'a str,
    /// The HTTP status, or its equivalent for gRPC.
    pub status: u16,
    /// The error, if the request has failed.
    pub error: Option<&'a ErrorReport>,
}

impl RequestTrace {
    /// Returns the holder to which the request's resources are charged.
    pub fn holder(&self) -> Holder {
        self.holder.get().copied().unwrap_or_else(|| self.connection.holder(""))
    }

    /// Charges the request's resources to `principal` from now on. `name` is the caller's name in logs and
    /// traffic reports.
    pub(crate) fn set_principal(&self, principal: &str, name: String) {
        self.holder.get_or_init(|| self.connection.holder(principal));
        self.source.lock().caller = name;
    }

    /// Charges the request's traffic to `keys`, unless it has used other keys before.
    pub fn uses(&self, keys: Scope<'_>) {
        self.source.lock().uses(keys);
    }

    /// Counts a part of the request's body.
    pub fn received(&self, bytes: usize) {
        self.notes().load.received_bytes += bytes as f64;
    }

    /// Counts a buffered response body.
    pub fn sent(&self, bytes: u64) {
        self.notes().load.sent_bytes += bytes as f64;
    }

    /// Returns the caller and the keys to which the request's traffic is charged.
    pub(crate) fn source(&self) -> Source {
        let mut source = self.source.lock().clone();
        source.address = self.connection.peer_address.map(|address| address.ip().to_canonical());
        if source.caller.is_empty() {
            source.caller = "(unauthenticated)".to_owned();
        }
        source
    }

    /// Starts the clock of a request.
    pub fn start(connection: ConnectionInfo) -> Arc<RequestTrace> {
        Arc::new(RequestTrace {
            holder: OnceLock::new(),
            connection,
            started: Instant::now(),
            notes: Mutex::default(),
            source: Mutex::default(),
        })
    }

    /// Creates the request's span. Its level is DEBUG, so that it costs nothing unless the log filter enables
    /// it.
    pub fn span(&self, method: &str, route: &'static str) -> Span {
        let from = self.connection.peer_address.map(tracing::field::display);
        // The manual names this target as the filter that adds the fields.
        tracing::debug_span!(target: "balsa_node::service", "request", method, route, from)
    }

    /// Attributes the time until the returned timer is dropped to `stage`.
    pub(crate) fn time(&self, stage: Stage) -> StageTimer<'_> {
        StageTimer { trace: self, stage, started: Instant::now() }
    }

    pub(crate) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }
}

/// A timer that adds the time until it is dropped to one stage of a request.
pub(crate) struct StageTimer<'a> {
    trace: &'a RequestTrace,
    stage: Stage,
    started: Instant,
}

impl Drop for StageTimer<'_> {
    fn drop(&mut self) {
        self.trace.notes().timings.spent[self.stage as usize] += self.started.elapsed();
    }
}

/// The time that a request has spent in each [`Stage`].
#[derive(Default)]
pub(crate) struct Timings {
    spent: [Duration; Stage::ALL.len()],
    /// The stage in which the request's last write failed or timed out.
    failed_in: Option<Stage>,
}

impl Timings {
    /// Adds the stage times of a write that has ended. `was_leader` is whether this node was the leader when
    /// the write was submitted.
    pub(crate) fn add_write(&mut self, progress: &WriteProgress, was_leader: bool, succeeded: bool) {
        let [dequeued, committed, applied] =
            [WriteStage::Queue, WriteStage::Commit, WriteStage::Apply].map(|stage| progress.end_of(stage));

        // A write that succeeds without being committed by this node was forwarded, even if this node was the
        // leader at first.
        let is_local = committed.is_some() || (was_leader && !succeeded);
        let replication = if is_local { Stage::Commit } else { Stage::Forward };

        // Each stage starts where the previous one ended. The first stage without an end gets the rest of the
        // time.
        let mut start = progress.submitted();
        self.failed_in = None;
        for (stage, end) in [(Stage::Queue, dequeued), (replication, committed), (Stage::Apply, applied)] {
            self.spent[stage as usize] += end.unwrap_or_else(Instant::now).saturating_duration_since(start);
            let Some(end) = end else {
                self.failed_in = (!succeeded).then_some(stage);
                return;
            };
            start = end;
        }
    }

    /// Adds an intentional wait.
    pub(crate) fn add_wait(&mut self, wait: Duration) {
        self.spent[Stage::Wait as usize] += wait;
    }

    /// Returns the request's `total` duration minus its intentional waits, such as for a lock or a future
    /// revision.
    pub(crate) fn busy(&self, total: Duration) -> Duration {
        total.saturating_sub(self.spent[Stage::Wait as usize])
    }

    /// Returns the stages in which the request spent any time.
    fn stages(&self) -> impl Iterator<Item = (Stage, Duration)> {
        Stage::ALL.into_iter().map(|(stage, _)| stage).zip(self.spent).filter(|(_, spent)| !spent.is_zero())
    }
}

/// The rate limiter of the slow-request log.
#[derive(Default)]
pub(crate) struct SlowLog(Mutex<SlowLogState>);

#[derive(Default)]
struct SlowLogState {
    last_line: Option<Instant>,
    /// The number of slow requests that were not logged since the last log line.
    suppressed: u64,
}

impl SlowLog {
    /// Logs a slow request unless another one was logged recently. Returns its `Server-Timing` header.
    pub(crate) fn record(
        &self,
        source: &Source,
        request: &RequestSummary<'_>,
        mut timings: Timings,
        total: Duration,
    ) -> Option<HeaderValue> {
        timings.spent[Stage::Other as usize] = total.saturating_sub(timings.spent.iter().sum());
        let durations =
            timings.stages().map(|(stage, spent)| (stage.name(), spent)).chain([("total", total)]);
        let durations: Vec<String> =
            durations.map(|(name, spent)| format!("{name};dur={:.1}", spent.as_secs_f64() * 1e3)).collect();
        let timing = durations.join(", ");

        if let Some(suppressed) = self.take_turn(Instant::now()) {
            let slowest =
                timings.stages().filter(|(stage, _)| *stage != Stage::Wait).max_by_key(|(_, spent)| *spent);
            tracing::warn!(
                method = request.method,
                route = request.route,
                status = request.status,
                caller = source.caller,
                from = source.address.map(tracing::field::display),
                slowest = slowest.map(|(stage, _)| stage.name()),
                failed_in = timings.failed_in.map(Stage::name),
                timing,
                suppressed,
                "slow request"
            );
        }
        HeaderValue::try_from(timing).ok()
    }

    /// Returns how many slow-request log lines were suppressed since the last logged one, or `None` if the
    /// rate limit suppresses the current line too.
    fn take_turn(&self, now: Instant) -> Option<u64> {
        let mut state = self.0.lock();
        if state.last_line.is_some_and(|last| now < last + LOG_INTERVAL) {
            state.suppressed += 1;
            return None;
        }
        state.last_line = Some(now);
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_rate_limited_and_counts_suppressed_lines() {
        let (log, start) = (SlowLog::default(), Instant::now());
        let turns = [0, 1, 999, 1_000, 5_000].map(|ms| log.take_turn(start + Duration::from_millis(ms)));
        assert_eq!(turns, [Some(0), None, None, Some(2), Some(0)]);
    }

    #[test]
    fn a_failed_write_names_the_stage_that_it_did_not_finish() {
        use WriteStage::{Commit, Queue};
        for (finished, was_leader, expected) in [
            (&[][..], true, Stage::Queue),
            (&[Queue], true, Stage::Commit),
            (&[Queue], false, Stage::Forward),
            (&[Queue, Commit], true, Stage::Apply),
            (&[Queue, Commit], false, Stage::Apply),
        ] {
            let (progress, mut timings) = (WriteProgress::start(), Timings::default());
            finished.iter().for_each(|stage| progress.finish(*stage));
            timings.add_write(&progress, was_leader, false);
            assert_eq!(timings.failed_in, Some(expected), "{finished:?}, leader: {was_leader}");
        }
    }
}
