//! The state that all requests share.
//!
//! The service owns no part of the node. It has a handle to the engine, a reader of the store, and values
//! that others update.

use crate::auth::credentials::ClientCertificates;
use crate::auth::issuers::Issuer;
use crate::auth::local_access::LocalAccess;
use crate::auth::origin;
use crate::auth::passwords::Passwords;
use crate::auth::service_accounts::ServiceAccounts;
use crate::connection::ConnectionInfo;
use crate::error::{Error, ErrorReport};
use crate::gossip::Gossip;
use crate::limits::limiters::Limiters;
use crate::limits::settings::{ConnectionLimits, Limits};
use crate::limits::unread::OpenConnections;
use crate::status::leader::LeaderMonitor;
use crate::telemetry::audit::{AuditLog, Entry};
use crate::telemetry::trace::{Notes, RequestSummary, RequestTrace, SlowLog};
use crate::telemetry::traffic::TrafficLog;
use crate::topology::Locations;
use arc_swap::{ArcSwap, ArcSwapOption};
use balsa_diagnosis::Place;
use balsa_engine::limit::Limit;
use balsa_engine::status::{BackupTimes, Status};
use balsa_shell::fair::{Budget, Holder};
use balsa_shell::metrics::Metrics;
use balsa_shell::recent::Recent;
use balsa_shell::threads::Handle;
use balsa_shell::watch::Hub;
use balsa_store::{Reader, View};
use balsa_tls::ClientTls;
use balsa_wire::backup_status::{BackupStatus, NewestBackup};
use balsa_wire::usage::{Load, NodeTraffic};
use bytes::Bytes;
use hyper::header::{HeaderMap, HeaderValue};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, MutexGuard};

/// How long a request waits for this node to learn that all members have the cluster key, as after a restore.
const KEY_CONFIRMATION_TIME: Duration = Duration::from_secs(2);

/// The settings of the web console and of other web pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Console {
    /// Whether the web console is served.
    pub is_on: bool,
    /// The host names, besides IP addresses and localhost, from which web pages may use the API.
    pub hosts: Vec<String>,
    /// The DNS names of this node and of its Service.
    pub own_names: Vec<String>,
    /// The other origins whose pages may use the HTTP API.
    pub origins: crate::origins::AllowedOrigins,
}

impl Default for Console {
    fn default() -> Console {
        Console { is_on: true, hosts: Vec::new(), own_names: Vec::new(), origins: Default::default() }
    }
}

/// The state of scheduled backups, as the scheduler last published it.
#[derive(Clone, Debug)]
pub struct BackupReport {
    /// The status at the time of publication.
    pub status: BackupStatus,
    /// The time at which the node first ran with this destination, as Unix time in milliseconds.
    pub configured_ms: u64,
}

impl BackupReport {
    /// Returns the status with its age at `now_ms`. The age keeps growing even if the scheduler hangs.
    pub(crate) fn at(&self, now_ms: u64) -> BackupStatus {
        let since_ms = self.status.newest.as_ref().map_or(self.configured_ms, |newest| newest.time_ms);
        let mut status = self.status.clone();
        status.age_ms = now_ms.saturating_sub(since_ms);
        status
    }

    /// Returns the status at `now_ms`, given what the other members know of the backups.
    pub(crate) fn with_peers(&self, peers: &[BackupTimes], now_ms: u64) -> Option<BackupStatus> {
        let mut views = vec![self.at(now_ms)];
        views.extend(peers.iter().map(|peer| self.with_times_of(peer).at(now_ms)));
        BackupStatus::merge(views.iter())
    }

    /// Returns this report with a peer's times, which are all that members share about backups.
    fn with_times_of(&self, peer: &BackupTimes) -> BackupReport {
        let mut status = self.status.clone();
        status.newest = peer.newest_ms.map(|time_ms| {
            let mut newest = NewestBackup::default();
            newest.time_ms = time_ms;
            newest
        });
        BackupReport { status, configured_ms: peer.configured_ms }
    }
}

/// A function that reads a value from another part of the node. It is called for each request, so it must be
/// cheap and must not wait.
pub type Probe<T> = Box<dyn Fn() -> T + Send + Sync>;

/// A shared [`Probe`] that returns an upper bound on the staleness of this node's store.
pub type AppliedAge = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The dependencies and settings of a [`Service`].
pub struct ServiceParts {
    /// The handle for sending requests to the engine.
    pub handle: Handle,
    /// The reader of the store's published state. It is replaced once, when a starting node has become a
    /// member.
    pub reader: Arc<ArcSwap<Reader>>,
    /// The watch hub, which serves this node's watchers.
    pub hub: Hub,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// The limits on requests.
    pub limits: Limits,
    /// The limits on connections.
    pub connection_limits: ConnectionLimits,
    /// Reports whether the engine's event loop has run recently.
    pub alive: Probe<bool>,
    /// Reports the maximum age of this node's state, for stale reads: the time since the node last had
    /// applied everything that a leader had sent (0 on the leader). If that has not happened since startup,
    /// reports the age of the state on disk.
    pub applied_age: AppliedAge,
    /// The TLS configuration for clients, if this node has a cluster key.
    pub tls: Option<ClientTls>,
    /// Set if callers on this machine may be administrators.
    pub local_access: Option<LocalAccess>,
    /// Whether other machines can connect, and must not get in without authentication.
    pub is_guarded: bool,
    /// Whether tokens are accepted over plaintext connections from other machines.
    pub plain_tokens: bool,
    /// Set if the etcd API accepts client certificates.
    pub client_certificates: Option<ClientCertificates>,
    /// Set if Kubernetes service account tokens are accepted.
    pub service_accounts: Option<Arc<ServiceAccounts>>,
    /// The identity providers whose tokens are accepted.
    pub issuers: Vec<Arc<Issuer>>,
    /// The roles that the settings declare, which the API cannot change.
    pub declared_roles: Vec<String>,
    /// The metric samples of the last few minutes, for the web console.
    pub recent: Recent,
    /// Whether the nodes run on plain machines or on Kubernetes.
    pub place: Place,
    /// The members' hosts and zones.
    pub locations: Locations,
    /// The cluster's display name.
    pub cluster_name: Option<String>,
    /// The settings of the web console.
    pub console: Console,
}

/// The state that all requests share, whichever API they use.
pub struct Service {
    pub(crate) handle: Handle,
    pub(crate) hub: Hub,
    reader: Arc<ArcSwap<Reader>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) limits: Limits,
    pub(crate) connection_limits: ConnectionLimits,
    pub(crate) alive: Probe<bool>,
    pub(crate) applied_age: AppliedAge,
    pub(crate) tls: Option<ClientTls>,
    pub(crate) local_access: Option<LocalAccess>,
    pub(crate) is_guarded: bool,
    plain_tokens: bool,
    pub(crate) passwords: Passwords,
    pub(crate) client_certificates: Option<ClientCertificates>,
    pub(crate) service_accounts: Option<Arc<ServiceAccounts>>,
    pub(crate) issuers: Vec<Arc<Issuer>>,
    declared_roles: ArcSwap<Vec<String>>,
    /// The prefix rules that the StatefulSet declares.
    pub(crate) declared_prefixes: ArcSwap<crate::DeclaredRules>,
    pub(crate) locations: Locations,
    pub(crate) recent: Recent,
    pub(crate) place: Place,
    pub(crate) cluster_name: Option<String>,
    pub(crate) console: Console,
    pub(crate) started: Instant,
    /// The number of client connections on all ports.
    pub(crate) connections: Budget,
    pub(crate) open_connections: OpenConnections,
    pub(crate) limiters: Limiters,
    /// The highest revision that this node has returned for a write of the etcd API. A follower may not have
    /// applied it yet.
    acknowledged_revision: AtomicU64,
    /// Held during a change to a role, so that this node can check the change's precondition if the store
    /// cannot.
    role_change: Mutex<()>,
    pub(crate) renewals: Arc<crate::write::renewals::Renewals>,
    /// The state of scheduled backups, if they are enabled.
    pub(crate) scheduled_backups: ArcSwapOption<BackupReport>,
    pub(crate) gossip: Gossip,
    pub(crate) leader: LeaderMonitor,
    audit: AuditLog,
    slow_log: SlowLog,
    pub(crate) traffic: TrafficLog,
    is_stopping: AtomicBool,
}

impl Service {
    /// Creates the service.
    pub fn new(parts: ServiceParts) -> Arc<Service> {
        let open_connections = OpenConnections::default();
        Arc::new(Service {
            started: Instant::now(),
            connections: Budget::new(parts.connection_limits.connections),
            limiters: Limiters::new(&parts.limits, &open_connections, &parts.metrics),
            acknowledged_revision: AtomicU64::new(0),
            role_change: Mutex::default(),
            passwords: Passwords::new(),
            renewals: Arc::default(),
            scheduled_backups: ArcSwapOption::empty(),
            gossip: Gossip::default(),
            open_connections,
            leader: LeaderMonitor::default(),
            audit: AuditLog::new(),
            slow_log: SlowLog::default(),
            traffic: TrafficLog::default(),
            is_stopping: AtomicBool::new(false),
            handle: parts.handle,
            hub: parts.hub,
            reader: parts.reader,
            metrics: parts.metrics,
            limits: parts.limits,
            connection_limits: parts.connection_limits,
            alive: parts.alive,
            applied_age: parts.applied_age,
            tls: parts.tls,
            local_access: parts.local_access,
            is_guarded: parts.is_guarded,
            plain_tokens: parts.plain_tokens,
            client_certificates: parts.client_certificates,
            service_accounts: parts.service_accounts,
            issuers: parts.issuers,
            declared_roles: ArcSwap::from_pointee(parts.declared_roles),
            declared_prefixes: ArcSwap::default(),
            locations: parts.locations,
            recent: parts.recent,
            place: parts.place,
            cluster_name: parts.cluster_name,
            console: parts.console,
        })
    }

    /// Returns the engine's latest status.
    pub fn status(&self) -> Arc<Status> {
        self.handle.status()
    }

    /// Returns the store's latest published state, without a check. Handlers get an
    /// [`AuthorizedView`](crate::AuthorizedView) instead.
    pub(crate) fn view(&self) -> View {
        self.reader.load().view()
    }

    /// Returns the revision that this node has applied, which every response discloses.
    pub fn revision(&self) -> u64 {
        self.view().revision()
    }

    /// Returns the feature level that this node has applied.
    pub fn feature_level(&self) -> u32 {
        self.view().position().level()
    }

    /// Returns the highest revision that this node has returned for a write of the etcd API.
    pub fn acknowledged_revision(&self) -> u64 {
        self.acknowledged_revision.load(Ordering::Relaxed)
    }

    /// Records the revision that this node returns for a write of the etcd API.
    pub fn acknowledge(&self, revision: u64) {
        self.acknowledged_revision.fetch_max(revision, Ordering::Relaxed);
    }

    /// Returns whether the store is damaged, in which case this node serves no reads.
    pub fn is_damaged(&self) -> bool {
        self.view().damage().is_some()
    }

    /// Returns the index of the last log entry that changed roles or tokens.
    pub(crate) fn access_changed_at(&self) -> u64 {
        self.reader.load().access_changed_at()
    }

    /// Returns whether authentication is enabled, that is, whether anonymous callers lack at least one
    /// permission.
    pub fn is_authentication_enabled(&self) -> bool {
        !self.view().access().anonymous().is_admin()
    }

    /// Returns whether callers on this machine may be administrators.
    pub fn has_local_access(&self) -> bool {
        self.local_access.is_some()
    }

    /// Returns whether the etcd API serves only clients with a certificate.
    pub fn requires_certificates(&self) -> bool {
        self.client_certificates.as_ref().is_some_and(|certificates| certificates.are_required)
    }

    /// Returns whether tokens and passwords may arrive over a connection.
    pub(crate) fn accepts_secrets(&self, connection: ConnectionInfo) -> bool {
        connection.is_encrypted || connection.is_local || self.plain_tokens
    }

    /// Rejects a request that a browser sends for a web page of another origin.
    pub fn check_origin(&self, headers: &HeaderMap) -> Result<(), Error> {
        Ok(origin::check(headers, &self.console.hosts)?)
    }

    /// Returns whether all members are known to have the cluster key.
    pub fn has_cluster_key(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.peers().is_closed())
    }

    /// Checks that roles and tokens may be managed. That needs a cluster key: without one, tokens would cross
    /// the network in plaintext, and a cluster that lost its last administrator could not be recovered.
    pub async fn require_cluster_key(&self) -> Result<(), Error> {
        let tls = self.tls.as_ref().ok_or(Error::ClusterKeyRequired)?;
        let confirmed = tokio::time::timeout(KEY_CONFIRMATION_TIME, tls.peers().closed());
        confirmed.await.map_err(|_| Error::ClusterKeyRequired)
    }

    /// Waits until no other change to a role is in progress on this node, and excludes others until the guard
    /// is dropped.
    pub async fn begin_role_change(&self) -> MutexGuard<'_, ()> {
        self.role_change.lock().await
    }

    /// Replaces the names of the declared roles.
    pub fn set_declared_roles(&self, names: Vec<String>) {
        self.declared_roles.store(Arc::new(names));
    }

    /// Returns whether the settings or the StatefulSet declare a role.
    pub fn is_declared(&self, name: &str) -> bool {
        self.declared_roles.load().iter().any(|declared| declared == name)
    }

    /// Checks that a role may be changed. The leader would revert a change to a role that the settings
    /// declare.
    pub fn check_role_is_editable(&self, name: &str) -> Result<(), Error> {
        if self.is_declared(name) {
            return Err(Error::DeclaredRole);
        }
        Ok(())
    }

    /// Counts a response body of at least `large` bytes against the response budget until the client has read
    /// it. Fails if the budget is exhausted, unless the response `is_owed`, because its request has written
    /// or has reserved memory.
    pub fn track_response(
        &self,
        holder: Holder,
        body: Bytes,
        large: usize,
        is_owed: bool,
    ) -> Result<Bytes, Error> {
        self.limiters.responses.count(holder, body, large, is_owed).ok_or(Error::Limit(Limit::ResponseBytes))
    }

    /// Counts a chunk of a long read against the response budget, even if that is exhausted, because a
    /// response that has begun can no longer be rejected.
    pub(crate) fn track_chunk(&self, holder: Holder, chunk: Bytes) -> Bytes {
        self.limiters.responses.count(holder, chunk.clone(), 0, true).unwrap_or(chunk)
    }

    /// Returns whether a long read may prepare a chunk before its client has received the previous one.
    pub(crate) fn may_read_ahead(&self) -> bool {
        self.limiters.responses.is_mostly_free()
    }

    /// Fails while unread responses to writes exceed the response memory budget. The response to a completed
    /// write cannot be rejected, but new writes can.
    pub fn check_response_budget(&self, holder: Holder) -> Result<(), Error> {
        if self.limiters.responses.is_overfull(holder) {
            Err(Error::Limit(Limit::ResponseBytes))
        } else {
            Ok(())
        }
    }

    /// Counts an error in the metrics of rejections, if it is of a kind that is counted.
    pub fn count_rejection(&self, error: &ErrorReport) {
        if let Some(reason) = error.rejected {
            self.metrics.reject(reason);
        }
        if let Some(limit) = error.limit {
            self.metrics.reject_at(limit);
        }
    }

    /// Records a finished request in the metrics and the logs. Returns its `Server-Timing` header if it was
    /// slow.
    pub fn finish_request(&self, trace: &RequestTrace, request: &RequestSummary<'_>) -> Option<HeaderValue> {
        let RequestSummary { method, route, status, error, .. } = *request;
        let notes = std::mem::take(&mut *trace.notes());

        if let Some(error) = error {
            self.count_rejection(error);
            if let Some(why) = &error.internal {
                tracing::error!(method, route, why, "a request failed with an internal error");
            }
        }
        self.audit_request(trace, request, &notes);

        let now = Instant::now();
        self.traffic.record(trace.source(), &Load { requests: 1.0, ..notes.load }, now - self.started);
        let total = now - trace.started;
        tracing::trace!(status, ?total, "request finished");

        if notes.timings.busy(total) < self.limits.slow_request {
            return None;
        }
        self.slow_log.record(&trace.source(), request, notes.timings, total)
    }

    /// Writes a line to the audit log if the request was denied, or its handler has marked it.
    fn audit_request(&self, trace: &RequestTrace, request: &RequestSummary<'_>, notes: &Notes) {
        let denied = request.error.and_then(|error| error.denied.as_deref());
        let caller = denied.map(|denied| denied.caller_name()).or(notes.audited_caller.as_deref());
        let Some(caller) = caller else { return };

        let why = denied.map(ToString::to_string);
        let entry = Entry {
            caller,
            connection: trace.connection,
            method: request.method,
            path: request.path,
            status: request.status,
            why: why.as_deref(),
            change: notes.change.as_deref(),
            deletion: notes.deletion.as_ref(),
            revisions: &notes.revisions,
        };
        self.audit.record(&self.metrics, &entry);
    }

    /// Returns the traffic that this node has served recently.
    pub fn traffic(&self) -> NodeTraffic {
        NodeTraffic {
            node: self.handle.status().node.map(|node| node.to_string()),
            traffic: self.traffic.report(self.started.elapsed()),
        }
    }

    /// Returns whether the node is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns a future that resolves once the node has begun to stop.
    pub fn stopping(&self) -> impl Future<Output = ()> + use<> {
        self.hub.closed()
    }

    /// Starts shutdown: ends all watches and wakes the requests that wait for a lock. Idempotent.
    pub(crate) fn begin_shutdown(&self) {
        if !self.is_stopping.swap(true, Ordering::Relaxed) {
            self.hub.close();
            self.hub.published().replaced();
        }
    }
}
