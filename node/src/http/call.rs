//! A request being handled: what handlers share for asking the engine, reading bodies and keeping limits.

use super::activity::Activity;
use super::answer::Answer;
use super::asker::Asker;
use super::audit;
use super::body::{self, RequestBody};
use super::caller::Caller;
use super::conditions;
use super::in_flight::Admitted;
use super::limits::Limits;
use super::origin;
use super::problem::Failure;
use super::query::Consistency;
use super::request_id;
use super::state::Shared;
use crate::routes::{Admission, Route};
use axum::extract::{FromRequest, Request};
use balsa_store::access::Over;
use balsa_store::command::{self, Can, Operation, RequestId};
use balsa_wire::{header, percent};
use bytes::Bytes;
use hyper::header::{HeaderMap, HeaderName};
use hyper::http::request::Parts;
use std::borrow::Cow;
use std::cell::Cell;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TIMEOUT_MS: HeaderName = HeaderName::from_static(header::TIMEOUT_MS);

/// A write's body, its request ID if it has one, and its place among the writes in flight.
pub(super) struct Asked<'a> {
    pub(super) body: Bytes,
    pub(super) request: Option<RequestId>,
    pub(super) admitted: Admitted<'a>,
}

tokio::task_local! {
    /// What a connection and the handler of its request tell each other. For this, the router has only maps on the heap.
    pub(super) static CONTEXT: Context;
}

/// See [`CONTEXT`].
pub(super) struct Context {
    /// When the request's head had arrived.
    pub(super) started: Instant,
    pub(super) activity: Arc<Activity>,
    /// What the handler returned.
    pub(super) returned: Cell<Option<Result<Answer, Failure>>>,
    /// Who asks, for the audit log.
    pub(super) noted: Cell<Option<String>>,
    /// How the request changed a role or token, for the audit log.
    pub(super) change: Cell<Option<String>>,
    /// The request's headers, once nobody needs them. Their room serves the answer, and through hyper the next request.
    pub(super) headers: Cell<HeaderMap>,
}

/// What the handlers of a route get besides the request.
#[derive(Clone)]
pub(super) struct At {
    pub(super) shared: Arc<Shared>,
    pub(super) route: Route,
}

/// A request without its body, and the state that handlers need.
pub(super) struct Call {
    asker: Asker,
    pub(super) route: Route,
    /// Boxed, because a call is moved several times on its way to the handler.
    pub(super) parts: Box<Parts>,
    /// Whether the client is still there.
    pub(super) activity: Arc<Activity>,
}

impl Deref for Call {
    type Target = Asker;

    fn deref(&self) -> &Asker {
        &self.asker
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let _ = CONTEXT.try_with(|context| context.headers.set(std::mem::take(&mut self.parts.headers)));
    }
}

/// A request whose body the handler reads.
pub(super) struct WithBody(pub(super) Call, pub(super) RequestBody);

impl FromRequest<At> for WithBody {
    type Rejection = Failure;

    /// Makes the checks that concern all requests.
    async fn from_request(request: Request, at: &At) -> Result<WithBody, Failure> {
        let (parts, body) = request.into_parts();
        let context = CONTEXT.try_with(|context| (context.started, Arc::clone(&context.activity)));
        let (started, activity) = context.map_err(|_| Failure::Misfit)?;
        activity.set_route(at.route);
        let body = RequestBody::new(body, &parts.headers, &activity);
        if activity.take_fragment() {
            return Err(Failure::Fragment);
        }
        let timeout = timeout(&parts.headers, &at.shared.limits)?;
        // The console's files hold no data, so links from other sites may lead there.
        if at.route != Route::Ui {
            origin::check(&parts.headers, &at.shared.console.hosts)?;
        }
        let (state, route) = (Arc::clone(&at.shared), at.route);
        let nobody = Asker { state, caller: Caller::nobody(), started, timeout };
        let asker = match route.admission() {
            Admission::Everybody => nobody,
            _ => nobody
                .recognised(&parts.headers, activity.way, None)
                .await
                .inspect(Asker::count_if_anonymous)?,
        };
        if route.admission() == Admission::SomeRight {
            asker.authorize(Can::Anything, Over::Any).await?;
        }
        if asker.state.tls.is_some() && audit::is_noted(route, &parts.method, parts.uri.query()) {
            let _ = CONTEXT.try_with(|context| context.noted.set(Some(asker.caller.for_audit())));
        }
        Ok(WithBody(Call { asker, route, parts: Box::new(parts), activity }, body))
    }
}

impl FromRequest<At> for Call {
    type Rejection = Failure;

    async fn from_request(request: Request, at: &At) -> Result<Call, Failure> {
        WithBody::from_request(request, at).await.map(|WithBody(call, _)| call)
    }
}

/// How long a request may take: the node's request timeout, or less if the client asks for that.
pub(super) fn timeout(headers: &HeaderMap, limits: &Limits) -> Result<Duration, Failure> {
    let Some(asked) = headers.get(TIMEOUT_MS) else { return Ok(limits.request_timeout) };
    let digits =
        asked.to_str().ok().filter(|text| text.len() <= 7 && text.bytes().all(|byte| byte.is_ascii_digit()));
    match digits.and_then(|text| text.parse().ok()) {
        Some(ms) if ms >= header::TIMEOUT_MS_MIN => Ok(limits.request_timeout.min(Duration::from_millis(ms))),
        _ => Err(Failure::Timeout),
    }
}

impl Call {
    /// What the path has in place of the variable part of its route.
    pub(super) fn part(&self) -> &str {
        let path = self.parts.uri.path();
        let (before, after) = self.route.around_variable();
        path.strip_prefix(before).and_then(|rest| rest.strip_suffix(after)).unwrap_or_default()
    }

    /// The name of a key or lock in the path, decoded.
    pub(super) fn name(&self) -> Result<Cow<'_, str>, Failure> {
        percent::decode(self.part()).map_err(Failure::Path)
    }

    /// Whether it has already taken so long that its client may have given up. One that closes its side of the connection right
    /// after sending still wants the answer.
    pub(super) fn has_kept_waiting(&self) -> bool {
        self.started.elapsed() >= self.state.limits.request_timeout / 5
    }

    /// Adds a description of what the request changed to its line in the audit log.
    pub(super) fn audit_change(&self, change: String) {
        let _ = CONTEXT.try_with(|context| context.change.set(Some(change)));
    }

    /// Checks a key's length.
    pub(super) fn check_key(&self, key: &str) -> Result<(), Failure> {
        let limit_bytes = self.state.limits.key_bytes;
        match key.len() {
            0 => Err(Failure::KeyEmpty { limit_bytes, instead: "" }),
            bytes if bytes > limit_bytes => Err(Failure::KeyTooLong { bytes, limit_bytes }),
            _ => Ok(()),
        }
    }

    /// Reads a body of at most [`body::SMALL_BYTES`].
    pub(super) async fn read_small_body(&self, body: &mut RequestBody) -> Result<Bytes, Failure> {
        let timeout = self.state.limits.request_timeout;
        body::read(body, body::SMALL_BYTES, self.started, timeout, |_| Ok(())).await
    }

    /// Takes a place among the writes in flight, and reads the body. Memory for a large body is reserved only when the
    /// client has begun to send it, so that slow clients do not hold up others.
    pub(super) async fn admit(
        &self,
        body: &mut RequestBody,
        limit_bytes: usize,
    ) -> Result<(Admitted<'_>, Bytes), Failure> {
        let size_max = body::size_max(&body.body, limit_bytes);
        let in_flight = &self.state.in_flight;
        let mut admitted = in_flight.admit(size_max.min(body::SMALL_BYTES)).map_err(Failure::InFlight)?;
        let reserve = |bytes| admitted.grow(bytes).map_err(Failure::InFlight);
        let timeout = self.state.limits.request_timeout;
        let body = body::read(body, limit_bytes, self.started, timeout, reserve).await?;
        Ok((admitted, body))
    }

    /// Admits a write and reads its body of at most `limit_bytes`.
    pub(super) async fn read_write(
        &self,
        body: &mut RequestBody,
        limit_bytes: usize,
    ) -> Result<Asked<'_>, Failure> {
        let claim = request_id::claim(&self.parts.headers)?;
        let (admitted, body) = self.admit(body, limit_bytes).await?;
        let request = claim.map(|claim| claim.into_request_id(&self.parts, &body));
        Ok(Asked { body, request, admitted })
    }

    /// Refuses conditions, on a call that is not about a single key.
    pub(super) fn refuse_conditions(&self) -> Result<(), Failure> {
        Ok(conditions::refuse(&self.parts.headers)?)
    }

    /// Executes a write that needs no body: it may be missing, or an empty object.
    pub(super) async fn write_without_body(
        &self,
        body: &mut RequestBody,
        operation: Operation,
    ) -> Result<(command::Answer, bool), Failure> {
        let Asked { body, request, admitted: _place } = self.read_write(body, body::SMALL_BYTES).await?;
        body::members::<body::Empty>(&body, "empty")?;
        self.write(request, operation).await
    }
}

/// Waits until this node may answer a read that needs this right. Returns how old the state of a stale read may be, in
/// milliseconds.
pub(super) async fn freshness(
    call: &Call,
    consistency: Consistency,
    can: Can,
    over: Over<'_>,
) -> Result<Option<u64>, Failure> {
    call.authorize(can, over).await?;
    match consistency {
        Consistency::Linearizable => {
            call.confirm_read().await?;
            Ok(None)
        }
        Consistency::Stale => {
            call.allow_stale_read().await?;
            Ok(Some(u64::try_from((call.state.applied_age)().as_millis()).unwrap_or(u64::MAX)))
        }
    }
}
