//! The request context: the authenticated caller and the deadline, with the operations that the HTTP API and
//! the etcd API are built from.

use crate::auth::access_error::AccessError;
use crate::auth::caller::Caller;
use crate::auth::credentials::Credentials;
use crate::error::Error;
use crate::limits::settings::Limits;
use crate::read::holdings::Holdings;
use crate::state::Service;
use crate::telemetry::trace::{RequestTrace, Stage};
use balsa_engine::limit::Limit;
use balsa_engine::request::{AdminReply, AdminRequest, ReadError, Unavailable};
use balsa_engine::status::{Phase, Status};
use balsa_store::access::{ALL, ANONYMOUS, Scope};
use balsa_store::command::{Permission, Value};
use balsa_store::{HistoryError, View};
use futures_util::TryFutureExt;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::futures::Notified;

/// How long after a request's deadline to keep waiting for the engine, which replies by the deadline unless
/// it hangs.
const GRACE: Duration = Duration::from_secs(1);
/// For this long after startup, a node delays stale reads until it has heard from a leader, so that they do
/// not return very old data.
const STARTING_TIME: Duration = Duration::from_secs(3);
/// How long a node tries to catch up with the cluster before it rejects an anonymous request based on its
/// local copy of the roles.
const ANONYMOUS_CATCH_UP: Duration = Duration::from_secs(1);
/// How long a request waits for this node to fetch the key that has signed its token.
const KEY_FETCH_WAIT: Duration = Duration::from_secs(2);

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Consistency {
    /// A quorum confirms that the read is up to date, using ReadIndex (Raft thesis 6.4).
    #[default]
    Linearizable,
    /// The read uses this node's local state, however old.
    Stale,
}

/// The caller and the deadline of a request.
pub struct RequestContext {
    /// The state that all requests share.
    pub service: Arc<Service>,
    /// The caller, with its rights when the request arrived.
    pub caller: Caller,
    /// The record of the request, for the metrics and the logs.
    pub trace: Arc<RequestTrace>,
    pub(crate) timeout: Duration,
    /// The locks and keys that the client's parent process holds, if the request names any.
    pub holdings: Option<Arc<Holdings>>,
    /// Whether the request's JSON strings stay plain text where they replace plain text.
    pub keeps_text: bool,
}

impl RequestContext {
    /// Creates a context without any permissions. [`RequestContext::authenticate`] identifies the caller.
    pub fn new(service: Arc<Service>, trace: Arc<RequestTrace>) -> RequestContext {
        RequestContext {
            timeout: service.limits.request_timeout,
            service,
            caller: Caller::unauthenticated(),
            trace,
            holdings: None,
            keeps_text: false,
        }
    }

    /// Shortens the request's timeout. A client cannot extend it.
    pub fn limit_timeout(&mut self, timeout: Duration) {
        self.timeout = self.timeout.min(timeout);
    }

    /// Identifies the caller. Invalid credentials are an error, and missing ones make the caller anonymous.
    pub async fn authenticate(&mut self, credentials: &Credentials<'_>) -> Result<(), Error> {
        let mut caller = self.identify(credentials).await;

        // Basic authentication carries a token or a user's password. If it was not a valid token, exchange it
        // for a login token.
        if let Some(password) = &credentials.password
            && !caller.as_ref().is_ok_and(|caller| caller.name() != ANONYMOUS)
            && let Some(token) = Box::pin(self.log_in(password)).await?
        {
            caller = Box::pin(self.identify(&Credentials::of_token(&token))).await;
        }

        self.caller = caller?;
        self.trace.set_principal(self.caller.name(), self.caller.audit_name());
        Ok(())
    }

    /// Finds the caller of a token, a certificate or a connection.
    async fn identify(&self, credentials: &Credentials<'_>) -> Result<Caller, Error> {
        let authenticate = || Caller::authenticate(&self.service, credentials, self.trace.connection);
        match authenticate() {
            // The token may come from a log entry that this node has not applied yet.
            Err(Error::Access(AccessError::UnknownToken(_) | AccessError::EndedLogin)) => {}
            // A member of a new cluster can know its leader before it has applied the initial roles.
            Err(Error::Read(_)) if self.status().leader.is_some() => {}
            Err(Error::Access(AccessError::Unverifiable { fetch: Some(_), .. })) => {
                return Box::pin(self.identify_with_new_keys(credentials)).await;
            }
            caller => return caller,
        }

        // Catch up with the cluster, and try again. The future is boxed so that this rare path does not
        // enlarge every request's future.
        Box::pin(self.confirm_read()).await?;
        authenticate()
    }

    /// Finds the caller of a token whose issuer may have rotated its key, once the keys are fetched again.
    async fn identify_with_new_keys(&self, credentials: &Credentials<'_>) -> Result<Caller, Error> {
        let deadline = self.deadline().min(Instant::now() + KEY_FETCH_WAIT);
        loop {
            let caller = Caller::authenticate(&self.service, credentials, self.trace.connection);
            let Err(Error::Access(AccessError::Unverifiable { fetch: Some(fetch), .. })) = &caller else {
                return caller;
            };
            if tokio::time::timeout_at(deadline.into(), fetch.clone().finished()).await.is_err() {
                return caller;
            }
        }
    }

    /// Counts the request if it is anonymous, so that operators can see whether it is safe to enable
    /// authentication.
    pub fn count_if_anonymous(&self) {
        if self.service.tls.is_some() && self.caller.name() == ANONYMOUS {
            self.service.metrics.anonymous_requests.inc();
        }
    }

    /// Marks the request for the audit log.
    pub fn audit(&self) {
        self.trace.notes().audited_caller = Some(self.caller.audit_name());
    }

    /// Adds a description of the request's change to its line in the audit log.
    pub fn audit_change(&self, change: String) {
        self.trace.notes().change = Some(change);
    }

    /// Adds a revision that the request wrote to its line in the audit log, if it gets one.
    pub fn note_revision(&self, revision: u64) {
        self.trace.notes().revisions.insert(revision);
    }

    /// Records a batch of an import or an undo in the audit log.
    pub fn audit_batch(&self, operation: &str, revision: u64) {
        self.audit();
        self.audit_change(operation.to_owned());
        self.note_revision(revision);
    }

    /// Checks that the caller has a permission. Before rejecting the request, this node catches up with the
    /// cluster, because the permission may just have been granted.
    pub async fn authorize(&self, can: Permission, over: Scope<'_>) -> Result<(), Error> {
        self.trace.uses(over);
        self.authorize_if(|caller| caller.check(can, over)).await
    }

    /// Authorizes the caller with a custom permission check. Before rejecting the request, this node catches
    /// up with the cluster, because the permission may just have been granted.
    pub async fn authorize_if(
        &self,
        check: impl Fn(&Caller) -> Result<(), AccessError>,
    ) -> Result<(), Error> {
        if check(&self.caller).is_err() {
            let caught_up = Box::pin(self.caught_up_caller()).await?;
            check(&caught_up)?;
        }
        Ok(())
    }

    /// Returns the caller with the permissions that the cluster has committed by now. An anonymous caller is
    /// told to authenticate even if there is no quorum.
    pub(crate) async fn caught_up_caller(&self) -> Result<Caller, Error> {
        if self.caller.name() == ANONYMOUS {
            let _ = self.confirm_read_by(self.deadline().min(Instant::now() + ANONYMOUS_CATCH_UP)).await;
        } else {
            self.confirm_read().await?;
        }
        Ok(self.latest_caller())
    }

    /// Creates the context of another request by this caller, for the next message of a stream.
    pub fn next_request(&self) -> RequestContext {
        let trace = RequestTrace::start(self.trace.connection);
        trace.set_principal(self.caller.name(), self.caller.audit_name());
        RequestContext {
            service: Arc::clone(&self.service),
            caller: self.latest_caller(),
            trace,
            timeout: self.timeout,
            holdings: self.holdings.clone(),
            keeps_text: self.keeps_text,
        }
    }

    /// Returns a context for a further step of the same request, whose timeout starts now.
    pub fn with_restarted_timeout(&self) -> RequestContext {
        RequestContext {
            service: Arc::clone(&self.service),
            caller: self.caller.clone(),
            trace: Arc::clone(&self.trace),
            timeout: self.trace.started.elapsed() + self.timeout,
            holdings: self.holdings.clone(),
            keeps_text: self.keeps_text,
        }
    }

    /// Returns the time by which the request must have its response.
    pub fn deadline(&self) -> Instant {
        self.trace.started + self.timeout
    }

    /// Returns the engine's latest status.
    pub fn status(&self) -> Arc<Status> {
        self.service.handle.status()
    }

    /// Returns the limits on requests.
    pub fn limits(&self) -> &Limits {
        &self.service.limits
    }

    /// Rejects a key or lock name that is empty or too long.
    pub fn check_key(&self, key: &str) -> Result<(), Error> {
        self.limits().check_key_len(key.len())
    }

    /// Returns the store's latest published state, without checking permissions or consistency.
    pub(crate) fn view(&self) -> View {
        self.service.view()
    }

    /// Waits until this node's state satisfies `consistency`. For a stale read, returns the maximum age of
    /// that state in milliseconds.
    pub(crate) async fn wait_for_consistency(&self, consistency: Consistency) -> Result<Option<u64>, Error> {
        match consistency {
            Consistency::Linearizable => self.confirm_read().await.map(|()| None),
            Consistency::Stale => {
                self.allow_stale_read().await?;
                let age = (self.service.applied_age)();
                Ok(Some(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
            }
        }
    }

    /// Runs `waiting`, whose duration does not count towards making the request slow.
    pub async fn wait_intentionally<T>(&self, waiting: impl Future<Output = T>) -> T {
        let _timer = self.trace.time(Stage::Wait);
        waiting.await
    }

    /// Calls `check` with this node's published state until it returns a value: at once, and again whenever
    /// `next` resolves. Each `next` is created before the check, so that no change is missed. Returns `None`
    /// if the deadline passes first.
    pub(crate) async fn wait_for<'n, T>(
        &self,
        deadline: Instant,
        next: impl Fn() -> Notified<'n>,
        mut check: impl FnMut(View) -> Option<T>,
    ) -> Option<T> {
        let _timer = self.trace.time(Stage::Wait);
        let waiting = async {
            loop {
                let mut next = pin!(next());
                next.as_mut().enable();
                if let Some(found) = check(self.service.view()) {
                    return found;
                }
                next.await;
            }
        };
        tokio::time::timeout_at(tokio::time::Instant::from_std(deadline), waiting).await.ok()
    }

    /// Waits until the store is recent enough for a linearizable read that starts now.
    pub async fn confirm_read(&self) -> Result<(), Error> {
        self.confirm_read_by(self.deadline()).await
    }

    /// Waits until this node has applied an acknowledged write. Without a leader the node cannot catch up,
    /// and a stale read may proceed.
    pub async fn wait_for_write(&self, revision: u64, deadline: Instant) -> Result<(), Error> {
        let reached = |view: View| (view.revision() >= revision || view.damage().is_some()).then_some(());
        if reached(self.view()).is_some() {
            return Ok(());
        }

        let published = self.service.hub.published().listen();
        tokio::select! {
            reached = Box::pin(self.wait_for(deadline, || published.next(), reached)) => {
                reached.ok_or(ReadError::NotConfirmed.into())
            }
            () = Box::pin(self.service.leader_lost()) => Ok(()),
        }
    }

    fn check_intact(&self) -> Result<(), ReadError> {
        if self.service.is_damaged() { Err(Unavailable::Damaged.into()) } else { Ok(()) }
    }

    /// Checks that this node may serve a stale read: its store must belong to a cluster of which it is still
    /// a member.
    async fn allow_stale_read(&self) -> Result<(), Error> {
        let status = self.status();
        if status.cluster.is_none() {
            // A node that is not a member yet has only an empty placeholder store.
            return Err(ReadError::Unavailable(Unavailable::NoLeader).into());
        }
        self.check_intact()?;
        if status.phase == Phase::Removed {
            // On a removed node, the ReadIndex fails with an error that names other members.
            self.confirm_read().await?;
        }

        let startup_ends = self.service.started + STARTING_TIME;
        if !status.caught_up && Instant::now() < startup_ends {
            // If the node cannot catch up with the leader in time, the stale read uses the state that was
            // loaded from disk.
            let _ = self.confirm_read_by(startup_ends.min(self.deadline())).await;
        }

        // An outdated store would deny that old keys exist. The status is read again, because the node may
        // have caught up during the wait above.
        if status.is_store_outdated && self.status().is_store_outdated {
            self.confirm_read().await?;
        }
        Ok(())
    }

    /// Waits until the store is recent enough for a linearizable read that starts now, or fails at
    /// `deadline`.
    pub(crate) async fn confirm_read_by(&self, deadline: Instant) -> Result<(), Error> {
        let _timer = self.trace.time(Stage::ReadIndex);
        self.check_intact()?;

        let overloaded = ReadError::from(Unavailable::Overloaded(Limit::PendingReads));
        let _claim = self.service.limiters.pending_reads.claim(self.trace.holder(), 1).ok_or(overloaded)?;

        match within_grace(deadline, self.service.handle.confirm_read(deadline)).await {
            Ok(confirmed) => Ok(confirmed?),
            Err(Error::EngineTimeout) => Err(ReadError::NotConfirmed.into()),
            Err(error) => Err(error),
        }
    }

    /// Reads one key on the calling thread, or on the blocking pool while the disk is slow.
    pub async fn read_key(&self, view: &View, key: &str) -> Result<Option<Value>, Error> {
        let _timer = self.trace.time(Stage::Read);
        self.service.limiters.reads.get(view, key, self.trace.holder(), self.deadline()).await
    }

    /// Reads a few keys on the calling thread, or on the blocking pool while the disk is slow.
    pub async fn read_small<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let _timer = self.trace.time(Stage::Read);
        self.service.limiters.reads.small(self.trace.holder(), self.deadline(), read).await
    }

    /// Reads many keys on the blocking thread pool. The number of concurrent reads of this kind is limited.
    pub async fn read_large<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let _timer = self.trace.time(Stage::Read);
        self.service.limiters.history_reads.read_by(self.trace.holder(), self.deadline(), read).await
    }

    /// Reads on the blocking pool at a revision that may have been compacted. The number of such reads is
    /// limited.
    pub async fn read_history<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, HistoryError> + Send + 'static,
    ) -> Result<T, Error> {
        Ok(self.read_large(read).await??)
    }

    /// Raises the cluster's feature level to at least `level`.
    pub async fn raise_level(&self, level: u32) -> Result<(), Error> {
        let position = self.read(Consistency::Linearizable, Permission::Admin, ALL).await?.view().position();
        if position.level() < level {
            within_grace(self.deadline(), self.service.handle.raise_level(level, self.deadline())).await??;
        }
        Ok(())
    }

    /// Changes the membership or the leader.
    pub async fn admin(&self, request: AdminRequest) -> Result<AdminReply, Error> {
        // The store does not authorize membership or leader changes again, so this node's roles must be up to
        // date.
        if self.service.tls.is_some() && !self.caller.is_builtin_admin() {
            self.authorize(Permission::Admin, ALL).await?;
            self.confirm_read().await?;
        }
        self.view_for(Permission::Admin, ALL)?;

        Ok(within_grace(self.deadline(), self.service.handle.admin(request, self.deadline())).await??)
    }
}

/// Waits for a request to the engine, and fails if the engine has not replied shortly after the deadline.
/// As an `async fn`, this would store `request` twice in every request's future.
pub(crate) fn within_grace<T>(
    deadline: Instant,
    request: impl Future<Output = T>,
) -> impl Future<Output = Result<T, Error>> {
    tokio::time::timeout_at((deadline + GRACE).into(), request).map_err(|_| Error::EngineTimeout)
}
