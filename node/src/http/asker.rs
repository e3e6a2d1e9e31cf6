//! Who asks this node, and until when: what requests share, whatever protocol they come by.

use super::caller::Caller;
use super::denied::Denied;
use super::in_flight::Admitted;
use super::origin;
use super::problem::Failure;
use super::state::{ApiState, Limits, Shared};
use super::stream::Way;
use crate::metrics::Metrics;
use crate::watch::Hub;
use balsa_engine::request::{AdminReply, AdminRequest, ReadError, Unavailable};
use balsa_engine::status::Status;
use balsa_store::View;
use balsa_store::access::{ALL, Over};
use balsa_store::command::{self, Can, Command, Operation, RequestId};
use hyper::header::HeaderMap;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::futures::Notified;

/// How long after the deadline to keep waiting for the engine, which answers by the deadline unless it hangs.
const GRACE: Duration = Duration::from_secs(1);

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
        self.caller.judge(&operation)?;
        let (request, caller) = (self.caller.own(request), self.caller.for_log());
        let command = Command { request, operation: Some(operation), caller };
        let proposed = Instant::now();
        let reply = within_grace(self.deadline(), self.state.handle.write(&command, self.deadline())).await;
        self.state.in_flight.took(proposed.elapsed());
        let reply = reply??;
        match reply.answer.ok_or(Failure::Misfit)? {
            // This node did not know yet that there are roles, so the command did not name its caller.
            command::Answer::Forbidden(_) if self.caller.is_judged_at(0) => {
                Err(ReadError::Unavailable(Unavailable::NoLeader).into())
            }
            command::Answer::Forbidden(missing) => Err(Denied::revoked(self.caller.name(), missing).into()),
            answer => Ok((answer, reply.replayed)),
        }
    }

    /// Changes the membership or the leader.
    pub(crate) async fn admin(&self, request: AdminRequest) -> Result<AdminReply, Failure> {
        // Nobody judges it again, so roles must be as new as they can be.
        if self.state.tls.is_some() && !self.caller.is_administrator_by_nature() {
            self.caller.check(Can::Admin, ALL)?;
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
