//! The state that all requests share, and their limits.
//!
//! The API owns no part of the node: it has a handle to the engine, a reader of the store, and numbers that others update.
//! Nothing here waits for a lock.

use super::answers_out::{AnswersOut, LARGE_MULTIPLEXED_BYTES};
use super::audit::{Audit, Entry};
use super::headers::StatusHeaders;
use super::in_flight::InFlight;
use super::limits::Limits;
use super::local_access::LocalAccess;
use super::problem::Failure;
use super::reads::{PAST_READS_MAX, Permits, Reads, WATCHERS_PAST_READS_MAX};
use super::service_accounts::ServiceAccounts;
use crate::metrics::Metrics;
use crate::pace::Pace;
use crate::recent::Recent;
use crate::shell::Handle;
use crate::watch::Hub;
use arc_swap::ArcSwap;
use balsa_store::{Reader, View};
use balsa_tls::ClientTls;
use balsa_wire::verdict::Place;
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Whether the console is served, and to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Console {
    /// It is served.
    pub is_on: bool,
    /// Under these names, besides IP addresses and localhost, its pages may use the API.
    pub hosts: Vec<String>,
}

impl Default for Console {
    fn default() -> Console {
        Console { is_on: true, hosts: Vec::new() }
    }
}

/// The most concurrent backups: each needs a thread, and keeps old files of the store.
const BACKUPS_MAX: usize = 2;

/// What all backups of a node share.
#[derive(Debug)]
pub(super) struct Backups {
    pub(super) places: Arc<Semaphore>,
    pub(super) pace: Arc<Pace>,
}

impl Backups {
    fn new(bytes_per_second: u64) -> Backups {
        Backups { places: Arc::new(Semaphore::new(BACKUPS_MAX)), pace: Arc::new(Pace::new(bytes_per_second)) }
    }
}

/// A function that reads a value from another part of the node. It is called for each request, so it must be cheap and must
/// not wait.
pub type Probe<T> = Box<dyn Fn() -> T + Send + Sync>;

/// A shared [`Probe`] for the maximum age of this node's state.
pub type Age = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The parts of [`ApiState`].
pub struct Parts {
    /// The engine.
    pub handle: Handle,
    /// Reads the store's published state. Replaced once, when a blank node has become a member.
    pub reader: Arc<ArcSwap<Reader>>,
    /// The watchers of this node.
    pub hub: Hub,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// The limits.
    pub limits: Limits,
    /// Whether the engine's event loop has turned recently, for `/livez`.
    pub alive: Probe<bool>,
    /// The maximum age of this node's state, for stale reads: the time since it last had everything that a leader had told
    /// it about (0 on the leader itself). If that has not happened since the start, the same for the state on its disk.
    pub applied_age: Age,
    /// For clients that speak TLS, if this node has a cluster key.
    pub tls: Option<ClientTls>,
    /// Set if callers on this machine may be administrators.
    pub local_access: Option<LocalAccess>,
    /// Accept tokens that come in the clear.
    pub plain_tokens: bool,
    /// Checks tokens of Kubernetes, if they are to be accepted.
    pub service_accounts: Option<Arc<ServiceAccounts>>,
    /// The roles that nobody can change here.
    pub declared_roles: Vec<String>,
    /// The last minutes.
    pub recent: Recent,
    /// Where the nodes run.
    pub place: Place,
    /// The cluster's name, for people.
    pub cluster_name: Option<String>,
    /// The console.
    pub console: Console,
}

/// The state that all requests share. Cheap to clone.
#[derive(Clone)]
pub struct ApiState(pub(super) Arc<Shared>);

/// The shared content of all clones of [`ApiState`].
pub(super) struct Shared {
    pub(super) handle: Handle,
    pub(super) hub: Hub,
    reader: Arc<ArcSwap<Reader>>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) limits: Limits,
    pub(super) alive: Probe<bool>,
    pub(super) applied_age: Age,
    pub(super) tls: Option<ClientTls>,
    pub(super) local_access: Option<LocalAccess>,
    pub(super) plain_tokens: bool,
    pub(super) service_accounts: Option<Arc<ServiceAccounts>>,
    pub(super) declared_roles: Vec<String>,
    pub(super) recent: Recent,
    pub(super) place: Place,
    pub(super) cluster_name: Option<String>,
    pub(super) console: Console,
    pub(super) audit: Audit,
    pub(super) started: Instant,
    pub(super) in_flight: InFlight,
    pub(super) answers_out: AnswersOut,
    pub(super) reads: Reads,
    pub(super) backups: Backups,
    pub(super) past_reads: Permits,
    /// For watchers that catch up. There may be thousands, and requests must not queue behind them.
    pub(super) watchers_past_reads: Permits,
    /// The node is stopping: answers close their connections.
    pub(super) is_leaving: AtomicBool,
    /// The headers for the newest status. The first request that sees another status replaces them.
    pub(super) status_headers: ArcSwap<StatusHeaders>,
}

impl ApiState {
    /// Combines the parts.
    pub fn new(parts: Parts) -> ApiState {
        let in_flight = InFlight::new(
            parts.limits.writes_in_flight,
            parts.limits.write_bytes_in_flight,
            parts.limits.request_timeout,
            Arc::clone(&parts.metrics),
        );
        let backups = Backups::new(parts.limits.backup_bytes_per_second);
        let answers_out = AnswersOut::new(parts.limits.answer_bytes);
        ApiState(Arc::new(Shared {
            handle: parts.handle,
            hub: parts.hub,
            reader: parts.reader,
            metrics: parts.metrics,
            limits: parts.limits,
            alive: parts.alive,
            applied_age: parts.applied_age,
            tls: parts.tls,
            local_access: parts.local_access,
            plain_tokens: parts.plain_tokens,
            service_accounts: parts.service_accounts,
            declared_roles: parts.declared_roles,
            recent: parts.recent,
            place: parts.place,
            cluster_name: parts.cluster_name,
            console: parts.console,
            audit: Audit::new(),
            started: Instant::now(),
            in_flight,
            answers_out,
            reads: Reads::default(),
            backups,
            past_reads: Permits::new(PAST_READS_MAX),
            watchers_past_reads: Permits::new(WATCHERS_PAST_READS_MAX),
            is_leaving: AtomicBool::new(false),
            status_headers: ArcSwap::from_pointee(StatusHeaders::default()),
        }))
    }
}

impl ApiState {
    /// How this node speaks TLS with clients, if it has a cluster key.
    pub(crate) fn tls(&self) -> Option<&ClientTls> {
        self.0.tls.as_ref()
    }

    /// The node's metrics.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Counts an answer until its client has read it. Refuses a large one if there are too many, unless its request `changes` something.
    pub(crate) fn count_answer(&self, body: Bytes, changes: bool) -> Result<Bytes, Failure> {
        self.0.answers_out.count(body, LARGE_MULTIPLEXED_BYTES, changes).ok_or(Failure::AnswersOut)
    }

    /// Fails while answers to writes have passed the limit. Those cannot be refused, but writes that would add to them can.
    pub(crate) fn check_answers(&self) -> Result<(), Failure> {
        if self.0.answers_out.is_overfull() { Err(Failure::AnswersOut) } else { Ok(()) }
    }

    /// Writes a line into the audit log.
    pub(crate) fn audit(&self, entry: &Entry<'_>) {
        self.0.audit.note(&self.0.metrics, entry);
    }
}

impl Shared {
    /// The newest published state.
    pub(super) fn view(&self) -> View {
        self.reader.load().view()
    }

    /// The last entry that changed roles or tokens, in the newest published state.
    pub(super) fn access_changed_at(&self) -> u64 {
        self.reader.load().access_changed_at()
    }

    /// Counts a failure, if it is of a kind that is counted.
    pub(super) fn count_refusal(&self, failure: &Failure) {
        if let Some(reason) = failure.rejected() {
            self.metrics.reject(reason);
        }
    }

    /// Calls `write` with what every answer contains: the status as headers, and the revision of this node's store.
    pub(super) fn with_status<T>(&self, write: impl FnOnce(&StatusHeaders, u64) -> T) -> T {
        let status = self.handle.status();
        let revision = self.view().revision();
        let headers = self.status_headers.load();
        if headers.fits(&status) {
            return write(&headers, revision);
        }
        let made = Arc::new(StatusHeaders::of(&status));
        let written = write(&made, revision);
        self.status_headers.store(made);
        written
    }
}

impl fmt::Debug for ApiState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiState").field("limits", &self.0.limits).finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::watch::HubConfig;
    use balsa_store::{MemoryRows, Store, StoreConfig};

    /// A node without an engine: it refuses what needs one.
    pub(in super::super) fn without_an_engine() -> Arc<Shared> {
        let store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
        let reader = Arc::new(ArcSwap::from_pointee(store.reader()));
        let metrics = Arc::new(Metrics::new().unwrap());
        let second = Duration::from_secs(1);
        let watches = HubConfig { watchers_max: 0, progress_interval: second, progress_timeout: second };
        let (requests, _) = tokio::sync::mpsc::channel(1);
        let state = ApiState::new(Parts {
            handle: Handle::new(requests, Arc::default(), Instant::now(), Arc::clone(&metrics)),
            hub: Hub::new(watches, Arc::clone(&reader), Arc::clone(&metrics)),
            reader,
            metrics,
            limits: Limits::default(),
            alive: Box::new(|| true),
            applied_age: Arc::new(|| Duration::ZERO),
            tls: None,
            local_access: None,
            plain_tokens: false,
            service_accounts: None,
            declared_roles: Vec::new(),
            recent: Recent::default(),
            place: Place::default(),
            cluster_name: None,
            console: Console::default(),
        });
        state.0
    }
}
