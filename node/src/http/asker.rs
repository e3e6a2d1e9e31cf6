//! Who asks this node, and until when: what requests share, whatever protocol they come by.

use super::caller::Caller;
use super::denied::Denied;
use super::in_flight::Admitted;
use super::limits::Limits;
use super::origin;
use super::problem::Failure;
use super::state::{ApiState, Shared};
use super::stream::Way;
use crate::metrics::Metrics;
use crate::watch::Hub;
use balsa_engine::request::{AdminReply, AdminRequest, ReadError, Unavailable, WriteError};
use balsa_engine::status::{Phase, Status};
use balsa_store::access::{ALL, ANONYMOUS, Over};
use balsa_store::command::{self, Can, Command, Operation, RequestId};
use balsa_store::{EFFECTS_LEVEL, View};
use hyper::header::HeaderMap;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};
use tokio::sync::futures::Notified;

/// How long after the deadline to keep waiting for the engine, which answers by the deadline unless it hangs.
const GRACE: Duration = Duration::from_secs(1);
/// For this long after its start, a node delays stale reads until it has heard from a leader, so that they are not too old.
const STARTING_TIME: Duration = Duration::from_secs(3);
/// How long a node tries to catch up before it rejects an anonymous request by the roles that it knows.
const ANONYMOUS_CATCH_UP: Duration = Duration::from_secs(1);

/// See above.
pub(crate) struct Asker {
    pub(super) state: Arc<Shared>,
    pub(crate) caller: Caller,
    /// When the request's head had arrived.
    pub(super) started: Instant,
    /// How long it may take.
    pub(super) timeout: Duration,
}

impl Asker {
    /// Finds out who has sent these headers just now, and refuses web pages of other origins. `certified`: as for [`Caller::of`].
    pub(crate) async fn of(
        api: &ApiState,
        headers: &HeaderMap,
        way: Way,
        certified: Option<&str>,
    ) -> Result<Asker, Failure> {
        let (state, caller) = (Arc::clone(&api.0), Caller::nobody());
        let timeout = state.limits.request_timeout;
        let asker = Asker { state, caller, started: Instant::now(), timeout };
        origin::check(headers, &asker.state.console.hosts)?;
        asker.recognised(headers, way, certified).await
    }

    /// The same request, now that its headers say whose it is.
    pub(super) async fn recognised(
        self,
        headers: &HeaderMap,
        way: Way,
        certified: Option<&str>,
    ) -> Result<Asker, Failure> {
        let caller = match Caller::of(&self.state, headers, way, certified) {
            // The token may be newer than this node's state.
            Err(Failure::Denied(Denied::NotKnown(_))) => {
                Box::pin(self.confirm_read()).await?; // rare, and every request would carry its room
                Caller::of(&self.state, headers, way, certified)?
            }
            caller => caller?,
        };
        Ok(Asker { caller, ..self })
    }

    /// Counts the request if it is anonymous, so that operators can see whether it is safe to enable authentication.
    pub(crate) fn count_if_anonymous(&self) {
        if self.state.tls.is_some() && self.caller.name() == ANONYMOUS {
            self.state.metrics.anonymous_requests.inc();
        }
    }

    /// Checks a permission. Before it rejects the request, this node catches up: the permission may just have been granted.
    pub(crate) async fn authorize(&self, can: Can, over: Over<'_>) -> Result<(), Failure> {
        self.authorize_if(|caller| caller.check(can, over)).await
    }

    /// Like [`Asker::authorize`], for whatever `may` checks.
    pub(crate) async fn authorize_if(
        &self,
        may: impl Fn(&Caller) -> Result<(), Denied>,
    ) -> Result<(), Failure> {
        if may(&self.caller).is_err() {
            may(&Box::pin(self.caught_up_caller()).await?)?;
        }
        Ok(())
    }

    /// Returns the caller with the permissions that the cluster has committed by now. An anonymous caller is told to
    /// authenticate even if there is no quorum.
    async fn caught_up_caller(&self) -> Result<Caller, Failure> {
        if self.caller.name() == ANONYMOUS {
            let _ = self.confirm_read_by(self.deadline().min(Instant::now() + ANONYMOUS_CATCH_UP)).await;
        } else {
            self.confirm_read().await?;
        }
        Ok(self.caller.judged_anew(&self.view()))
    }

    /// Another request of the same caller, which begins now.
    pub(crate) fn again(&self) -> Asker {
        let caller = self.caller.judged_anew(&self.view());
        Asker { state: Arc::clone(&self.state), caller, started: Instant::now(), timeout: self.timeout }
    }

    /// When it must be answered.
    pub(crate) fn deadline(&self) -> Instant {
        self.started + self.timeout
    }

    /// The engine's newest state.
    pub(crate) fn status(&self) -> Arc<Status> {
        self.state.handle.status()
    }

    /// The node's watchers.
    pub(crate) fn hub(&self) -> &Hub {
        &self.state.hub
    }

    /// The node's metrics.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.state.metrics
    }

    /// The limits on requests.
    pub(crate) fn limits(&self) -> &Limits {
        &self.state.limits
    }

    /// Whether callers need a token here.
    pub(crate) fn is_closed(&self) -> bool {
        !self.view().access().anonymous().is_admin()
    }

    /// This node's published state.
    pub(crate) fn view(&self) -> View {
        self.state.view()
    }

    /// Calls `look` with this node's published state until it finds something: at once, and again whenever `next` resolves.
    /// Each `next` is created before the look, so that no change is missed. `None` if the deadline passes first.
    pub(super) async fn wait_for<'n, T>(
        &self,
        deadline: Instant,
        next: impl Fn() -> Notified<'n>,
        mut look: impl FnMut(View) -> Option<T>,
    ) -> Option<T> {
        let waiting = async {
            loop {
                let mut next = pin!(next());
                next.as_mut().enable();
                if let Some(found) = look(self.state.view()) {
                    return found;
                }
                next.await;
            }
        };
        tokio::time::timeout_at(tokio::time::Instant::from_std(deadline), waiting).await.ok()
    }

    /// This node's published state, for a caller that may do this by the roles in it. Those may have changed since the request
    /// arrived.
    pub(super) fn view_for(&self, can: Can, over: Over<'_>) -> Result<View, Failure> {
        self.view_if(|caller| caller.check(can, over))
    }

    /// The same for whatever `may` checks.
    pub(crate) fn view_if(&self, may: impl Fn(&Caller) -> Result<(), Denied>) -> Result<View, Failure> {
        let view = self.state.view();
        if self.caller.is_judged_at(view.position().access) {
            may(&self.caller)?;
        } else {
            may(&self.caller.judged_anew(&view))?;
        }
        Ok(view)
    }

    /// Waits until the store is recent enough for a linearizable read that starts now.
    pub(crate) async fn confirm_read(&self) -> Result<(), Failure> {
        self.confirm_read_by(self.deadline()).await
    }

    /// Checks that this node may serve a stale read: its store must belong to a cluster of which it is still a member.
    pub(crate) async fn allow_stale_read(&self) -> Result<(), Failure> {
        let status = self.status();
        if status.cluster.is_none() {
            return Err(ReadError::Unavailable(Unavailable::NoLeader).into()); // the empty store of a blank node is no cluster's state
        }
        if status.phase == Phase::Removed {
            self.confirm_read().await?; // fails, with an error that names other members
        }
        let soon = self.state.started + STARTING_TIME;
        if !status.caught_up && Instant::now() < soon {
            let _ = self.confirm_read_by(soon.min(self.deadline())).await; // otherwise, use the state from the disk
        }
        Ok(())
    }

    /// Like [`Asker::confirm_read`], with another deadline.
    pub(super) async fn confirm_read_by(&self, deadline: Instant) -> Result<(), Failure> {
        match within_grace(deadline, self.state.handle.confirm_read(deadline)).await {
            Ok(confirmed) => Ok(confirmed?),
            Err(Failure::Hangs) => Err(ReadError::NotConfirmed.into()),
            Err(failure) => Err(failure),
        }
    }

    /// Reads a key or a few, on this thread unless the disk is slow.
    pub(crate) async fn read_few<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        self.state.reads.few(self.deadline(), read).await
    }

    /// Reads many keys, or the past, on a thread that may block. The number of such reads is limited.
    pub(crate) async fn read_many<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        self.state.past_reads.read_by(self.deadline(), read).await
    }

    /// Reads the past for a watcher, on a thread that may block. It may wait long for its permit.
    pub(crate) async fn read_for_watcher<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let reading = self.state.watchers_past_reads.permit().await.read(read);
        reading.await.map_err(|panicked| Failure::Store(panicked.to_string()))
    }

    /// Takes a place among the writes in flight.
    pub(crate) fn admit(&self, bytes: usize) -> Result<Admitted<'_>, Failure> {
        self.state.in_flight.admit(bytes).map_err(Failure::InFlight)
    }

    /// Proposes a command. Returns the result of applying it, and whether that was recorded earlier.
    pub(crate) async fn write(
        &self,
        request: Option<RequestId>,
        operation: Operation,
    ) -> Result<(command::Answer, bool), Failure> {
        let mut caller = self.caller.for_log();
        if self.must_authorize_effects(&operation) {
            caller = Box::pin(self.authorize_effects(&operation)).await?;
        } else if self.caller.judge(&operation).is_err() {
            let caught_up = Box::pin(self.caught_up_caller()).await?;
            caught_up.judge(&operation)?;
            caller = caught_up.for_log();
        }
        let is_grant = matches!(operation, Operation::GrantLease(_));
        let has_effects = matches!(operation, Operation::RevokeLease(_) | Operation::ReleaseLock(_));
        let mut command = Command { request: self.caller.own(request), operation: Some(operation), caller };
        loop {
            let proposed = Instant::now();
            let reply =
                within_grace(self.deadline(), self.state.handle.write(&command, self.deadline())).await;
            self.state.in_flight.took(proposed.elapsed());
            let reply = reply??;
            let missing = match reply.answer.ok_or(Failure::Misfit)? {
                command::Answer::Forbidden(missing) => missing,
                answer => return Ok((answer, reply.replayed)),
            };
            match &command.operation {
                // This node did not know yet that there are roles, so the command did not name its caller.
                _ if self.caller.is_judged_at(0) => {
                    return Err(ReadError::Unavailable(Unavailable::NoLeader).into());
                }
                // Below `EFFECTS_LEVEL`, the store asks for `write` if any role or token has changed since the check.
                Some(grant) if is_grant && Instant::now() < self.deadline() => {
                    command.caller = Box::pin(self.authorize_effects(grant)).await?;
                }
                _ if has_effects && self.caller.lacks(&missing) => {
                    return Err(self.caller.denied(missing).into());
                }
                _ => return Err(Denied::revoked(self.caller.name(), missing).into()),
            }
        }
    }

    /// Returns whether this node has to authorize an operation's indirect effects, because the store does not do so yet.
    fn must_authorize_effects(&self, operation: &Operation) -> bool {
        let is_relevant = match operation {
            Operation::RevokeLease(_) | Operation::ReleaseLock(_) => {
                !self.caller.is_administrator_by_nature()
            }
            Operation::AcquireLock(asked) => asked.wait_ms > 0,
            Operation::GrantLease(_) => self.caller.rights().check(Can::Write, Over::Any).is_err(),
            Operation::OpenSession(_) | Operation::AddToken(_) => true,
            _ => false,
        };
        is_relevant && self.is_closed() && self.view().position().level() < EFFECTS_LEVEL
    }

    /// Authorizes an operation and its indirect effects by the committed state, and raises the feature level if only the store
    /// can do that reliably. Returns the caller for the log entry.
    async fn authorize_effects(&self, operation: &Operation) -> Result<Option<command::Caller>, Failure> {
        self.confirm_read().await?;
        let view = self.view();
        let caller = self.caller.judged_anew(&view);
        caller.judge(operation)?;
        let logged = caller.for_log();
        view.check_effects(logged.as_ref(), operation).map_err(|missing| caller.denied(missing))?;
        if view.needs_effects_level(logged.as_ref(), operation) {
            let deadline = self.started + self.timeout / 2;
            match within_grace(deadline, self.state.handle.raise_level(EFFECTS_LEVEL, deadline)).await? {
                Ok(()) => {}
                Err(error @ WriteError::FeatureLevel { .. })
                    if matches!(operation, Operation::GrantLease(_)) =>
                {
                    return Err(error.into());
                }
                // Older builds accept these operations, so they must keep working during an upgrade or while a member is down.
                Err(error) => {
                    static WARNED: Once = Once::new();
                    WARNED.call_once(|| {
                        tracing::warn!(%error, "cannot raise the feature level; lock waiters and sessions are authorized as at level 3");
                    });
                }
            }
        }
        Ok(logged)
    }

    /// Changes the membership or the leader.
    pub(crate) async fn admin(&self, request: AdminRequest) -> Result<AdminReply, Failure> {
        // Nobody judges it again, so roles must be as new as they can be.
        if self.state.tls.is_some() && !self.caller.is_administrator_by_nature() {
            self.authorize(Can::Admin, ALL).await?;
            self.confirm_read().await?;
        }
        self.view_for(Can::Admin, ALL)?;
        Ok(within_grace(self.deadline(), self.state.handle.admin(request, self.deadline())).await??)
    }
}

/// What was asked, unless the engine hangs.
pub(super) async fn within_grace<T>(deadline: Instant, asked: impl Future<Output = T>) -> Result<T, Failure> {
    let latest = tokio::time::Instant::from_std(deadline + GRACE);
    tokio::time::timeout_at(latest, asked).await.map_err(|_| Failure::Hangs)
}
