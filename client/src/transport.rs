//! The retry loop: sends one call over HTTP as often as needed, following the decisions of `endpoints`,
//! `retry` and `session`.
//!
//! [`Transport::call`] is the entry point, and `attempt` makes each single attempt. This module knows nothing
//! about keys or the rules of the store.

mod admin;
mod attempt;
mod cluster_check;
mod hedged;
mod silence;

pub(crate) use cluster_check::Binding;
pub use cluster_check::{IDENTITY_PATH, STRAGGLER_WAIT, conflict};

use crate::boot_clock::BootInstant;
use crate::connections::{Connections, Scheme, describe};
use crate::connector::ConnectTimeouts;
use crate::credentials::{Token, set_variable};
use crate::endpoints::Endpoints;
use crate::error::{Cause, SetupError};
use crate::retry::{Attempt, EndpointFault, KEY_MEMORY, RetryState, Step};
use crate::session::{Session, Ticket};
use balsa_wire::cluster::ClusterAnswer;
use balsa_wire::header;
use balsa_wire::kv::SessionAnswer;
use balsa_wire::problem::{Code, Outcome};
use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::header::HeaderMap;
use reqwest::{Method, Response};
use silence::OnSilence;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

/// The initial connect timeout for an endpoint. It can grow to half of the attempt timeout, but no further,
/// so that a failure to connect (nothing was sent) can be distinguished from a missing response.
const CONNECT_TIMEOUT_INITIAL: Duration = Duration::from_secs(1);
/// The bounds of the timeout for one attempt. An attempt is shorter than the whole call, so that a hung node
/// leaves time to try another.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The assumed minimum upload rate, used to extend the attempt timeout for large requests. Response bodies
/// need no such allowance, because their timeout restarts with each chunk.
const UPLOAD_BYTES_PER_SECOND: usize = 512 << 10;
/// The timeout for probing an address that was learned from a leader hint.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on ordinary calls in flight. Each needs a socket, and a burst must leave some for renewals and
/// streams.
const CALLS_MAX: usize = 256;

/// An HTTP request that is sent unchanged on every attempt.
#[derive(Clone, Debug)]
pub struct Request {
    pub(crate) method: Method,
    /// The percent-encoded path and query.
    pub(crate) target: String,
    pub headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
    pub(crate) retry: Retry,
    /// How long the node may hold the request, as when it waits for a lock. This time is added to the attempt
    /// timeout.
    pub(crate) server_wait: Duration,
    /// Whether the request may stay unfinished for a long time, and must therefore use the separate
    /// deduplication session `Transport::waiting_session`.
    pub(crate) is_long_running: bool,
    /// Whether the request bypasses the connection queue and is hedged, because a delay could cost a lease or
    /// a lock.
    pub(crate) is_urgent: bool,
}

/// The condition under which a request may be retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retry {
    /// The request changes nothing, or repeating it is harmless.
    Idempotent,
    /// The cluster deduplicates the request by its session or idempotency key.
    Deduplicated,
    /// The request is retried only if it was certainly not applied.
    Unsafe,
}

/// A successful response with its complete body.
#[derive(Debug)]
pub struct BufferedResponse {
    /// The response's headers.
    pub headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The endpoint that sent the response.
    pub endpoint: String,
}

/// The outcome and the cause of a failed call.
pub(crate) type CallFailure = (Outcome, Cause);

/// The state that all clones of a client share: connections, credentials, endpoints and sessions.
#[derive(Debug)]
pub struct Transport {
    connections: Connections,
    /// Completed once the endpoints' names are being resolved.
    prefetch: Once,
    /// One permit for each ordinary call that may be in flight; see [`CALLS_MAX`].
    calls: tokio::sync::Semaphore,
    token: Token,
    // A blocking `Mutex` suffices for the endpoints, because the lock is never held across an `.await`.
    endpoints: Mutex<Endpoints>,
    /// Held while a silent endpoint is being probed.
    probing: tokio::sync::Mutex<()>,
    exactly_once: ExactlyOnce,
    session: OpenSession,
    /// A separate deduplication session for long-running requests, such as lock waits. While a request is
    /// unfinished, the cluster must retain the responses to all later requests in the same session.
    waiting_session: OpenSession,
    attempt_timeout: Duration,
    pub(crate) binding: Binding,
    /// The headers of every write. Some name the locks and keys of a parent command such as `balsa lock`.
    pub(crate) write_headers: Vec<(&'static str, String)>,
}

/// A client session for deduplicating writes, opened on first use. The mutex is held while opening, so that
/// concurrent writes open only one session.
type OpenSession = tokio::sync::Mutex<Option<Arc<Session>>>;

/// The state that is kept between the retries of a request.
pub(crate) struct CallState {
    retry_state: RetryState,
    write_id: WriteId,
}

/// The identifier by which the cluster deduplicates the attempts of a write.
enum WriteId {
    None,
    /// An idempotency key, and the time until which the cluster certainly remembers it.
    Key(String, BootInstant),
    Ticket(Ticket),
}

impl Transport {
    pub(crate) fn new(
        endpoints: Endpoints,
        scheme: Scheme,
        token: Token,
        timeout: Duration,
        exactly_once: ExactlyOnce,
    ) -> Result<Transport, SetupError> {
        let attempt_timeout = attempt_timeout(timeout);
        let max = attempt_timeout / 2;
        let connect_timeouts = ConnectTimeouts { initial: CONNECT_TIMEOUT_INITIAL.min(max), max };
        let inherited = header::INHERITED.map(|(variable, name)| Some((name, set_variable(variable)?)));

        Ok(Transport {
            connections: Connections::new(&scheme, connect_timeouts)?,
            prefetch: Once::new(),
            calls: tokio::sync::Semaphore::new(CALLS_MAX),
            token,
            endpoints: Mutex::new(endpoints),
            probing: tokio::sync::Mutex::default(),
            exactly_once,
            session: OpenSession::default(),
            waiting_session: OpenSession::default(),
            attempt_timeout,
            binding: Binding::default(),
            write_headers: inherited.into_iter().flatten().collect(),
        })
    }

    /// Sends a request, retrying until it has a final result or `timeout` expires.
    pub async fn call(
        self: &Arc<Self>,
        request: &Request,
        timeout: Duration,
    ) -> Result<BufferedResponse, CallFailure> {
        if request.is_urgent && request.retry == Retry::Idempotent {
            return self.call_hedged(request, timeout).await;
        }

        // An urgent call must not queue, and a call that waits at the node would hold its permit for too
        // long.
        let deadline = Instant::now() + timeout;
        let _permit = if request.is_urgent || !request.server_wait.is_zero() {
            None
        } else {
            // Stop waiting early: a write that is sent at the last moment would end with an unknown outcome.
            let permit = tokio::time::timeout(timeout - timeout / 10, self.calls.acquire()).await;
            Some(permit.map_err(|_| (Outcome::NotApplied, Cause::Deadline))?)
        };

        let mut call_state = self.prepare(request, deadline).await?;
        self.resume(&mut call_state, request, deadline).await
    }

    /// Creates a request's retry state for [`Transport::resume`], opening a client session if the request
    /// needs one.
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        request: &Request,
        deadline: Instant,
    ) -> Result<CallState, CallFailure> {
        let write_id = self.write_id(request, deadline).await?;
        let is_repeatable = request.retry != Retry::Unsafe;
        Ok(CallState { retry_state: self.retry_state(is_repeatable), write_id })
    }

    /// Sends a request, retrying until it has a final result or the deadline passes. After a deadline, it can
    /// be called again with the same state to continue.
    pub(crate) async fn resume(
        self: &Arc<Self>,
        CallState { retry_state, write_id }: &mut CallState,
        request: &Request,
        deadline: Instant,
    ) -> Result<BufferedResponse, CallFailure> {
        // If the call's overall timeout is short, shorten each attempt too, so that the call can still try
        // several nodes.
        let timeout = deadline.saturating_duration_since(Instant::now());
        let attempt_timeout = self.attempt_timeout.min(attempt_timeout(timeout));

        loop {
            let endpoint = self.choose_endpoint();
            let left = deadline.saturating_duration_since(Instant::now());

            // Skip a last attempt that has no time to connect: it could turn a write's outcome from "not
            // applied" into "unknown".
            let is_unapplied_write =
                request.retry != Retry::Idempotent && retry_state.is_sure_after_retries();
            // If the write may have been applied and the cluster has forgotten its idempotency key, a retry
            // might apply it twice.
            let may_apply_twice = retry_state.is_in_doubt() && write_id.may_be_forgotten();
            if left.is_zero()
                || may_apply_twice
                || (is_unapplied_write && left <= self.connect_timeout(&endpoint))
            {
                return Err(retry_state.at_deadline());
            }

            let (limit, on_silence) = match request.retry {
                // This request cannot be retried after a timeout, so it uses all the remaining time.
                Retry::Unsafe => (left, OnSilence::Wait),
                _ => {
                    (left.min(attempt_timeout + request.server_wait + upload_time(request)), OnSilence::Leave)
                }
            };
            let began = Instant::now();
            let (mut attempt, response) =
                self.attempt(&endpoint, request, write_id, limit, left, on_silence).await;

            // A 401 would end the call, although the rotated token may be accepted.
            if self.had_outdated_token(&attempt, began) {
                continue;
            }
            self.keep_earlier_cause(&mut attempt, retry_state, &endpoint, left);

            // Let the retry policy decide what follows, and carry out its decision.
            let step = retry_state.next_step(attempt, random());
            self.note_step(&endpoint, &step);
            let retry_after = match step {
                Step::Done => match response {
                    Some(response) => return Ok(response),
                    None => unreachable!("a success without its answer from {endpoint}"),
                },
                Step::Fail { outcome, cause } => return Err((outcome, cause)),
                Step::NewSession => {
                    if let WriteId::Ticket(ticket) = write_id {
                        self.forget_session(request, ticket.session()).await;
                    }
                    *write_id = self.write_id(request, deadline).await?;
                    Duration::ZERO
                }
                Step::Retry { wait, .. } => wait,
            };
            pause(retry_after, deadline).await;
        }
    }

    /// Opens a streaming response to a read-only request, retrying until the headers arrive or `timeout`
    /// expires. Returns the response, whose body the caller reads, and the endpoint that sent it.
    pub(crate) async fn open(
        self: &Arc<Self>,
        request: &Request,
        timeout: Duration,
    ) -> Result<(Response, String), Cause> {
        let deadline = Instant::now() + timeout;
        let mut retry_state = self.retry_state(true);

        loop {
            let endpoint = self.choose_endpoint();
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let (_, cause) = retry_state.at_deadline();
                return Err(cause);
            }

            // Make one attempt. Unlike `Transport::attempt`, it leaves the body of a success unread.
            let began = Instant::now();
            let limit = left.min(self.attempt_timeout);
            let address = endpoint.as_str();
            let sending = self.at_own_cluster(address, request, limit, |request| async move {
                let builder = self.build_request(address, &request)?;
                let response = self.send_unless_silent(builder, address, &request, began).await?;
                if response.status().is_success() {
                    Ok(response)
                } else {
                    Err(self.read_error(address, response, limit, deadline).await)
                }
            });
            let sent = tokio::time::timeout(limit, sending).await;
            let mut attempt = match sent {
                Ok(Ok(response)) => return Ok((response, endpoint)),
                Ok(Err(attempt)) => attempt,
                Err(_) => Attempt::Broken(timed_out(&endpoint)),
            };

            if self.had_outdated_token(&attempt, began) {
                continue;
            }
            self.keep_earlier_cause(&mut attempt, &retry_state, &endpoint, left);

            let step = retry_state.next_step(attempt, random());
            self.note_step(&endpoint, &step);
            match step {
                Step::Fail { cause, .. } => return Err(cause),
                Step::Retry { wait, .. } => pause(wait, deadline).await,
                Step::Done | Step::NewSession => {}
            }
        }
    }

    fn choose_endpoint(&self) -> String {
        self.with_endpoints(|endpoints| endpoints.choose(Instant::now()).to_owned())
    }

    /// Rereads the token file, and returns whether it has got another token after `since`.
    pub(crate) fn has_new_token(&self, since: Instant) -> bool {
        self.token.rejected();
        self.token.has_changed(since)
    }

    /// Returns whether a node rejected the token of an attempt, and the token file has another one by now.
    fn had_outdated_token(&self, attempt: &Attempt, began: Instant) -> bool {
        matches!(attempt, Attempt::Problem(problem) if problem.status == 401) && self.token.has_changed(began)
    }

    /// Replaces the "timed out" of a retry that had no more time `left` than connecting may take with the
    /// earlier connection error, such as "Connection refused". Such a timeout says nothing about the node.
    ///
    /// Only the reported endpoint and text change. The attempt keeps its kind, which determines the outcome,
    /// and its cause remains a [`Cause::NoAnswer`], which callers match on.
    fn keep_earlier_cause(
        &self,
        attempt: &mut Attempt,
        retry_state: &RetryState,
        endpoint: &str,
        left: Duration,
    ) {
        if let Attempt::Broken(cause) | Attempt::NotSent(cause) = attempt
            && *cause == timed_out(endpoint)
            && left <= self.connect_timeout(endpoint)
            && let (_, earlier @ Cause::NoAnswer { .. }) = retry_state.at_deadline()
        {
            *cause = earlier;
        }
    }

    fn retry_state(&self, repeatable: bool) -> RetryState {
        RetryState::new(repeatable, self.with_endpoints(|endpoints| endpoints.given()))
    }

    /// Records the fault of an endpoint whose attempt is retried, so that the retry prefers another one.
    fn note_step(&self, endpoint: &str, step: &Step) {
        match step {
            Step::Retry { endpoint: EndpointFault::Failed, .. } => {
                self.with_endpoints(|endpoints| endpoints.failed(endpoint, Instant::now()));
            }
            Step::Retry { endpoint: EndpointFault::Declined, .. } => {
                self.with_endpoints(|endpoints| endpoints.declined(endpoint));
            }
            Step::Done | Step::Fail { .. } | Step::NewSession => {}
        }
    }

    fn connect_timeout(&self, endpoint: &str) -> Duration {
        self.connections.connector(endpoint).timeout()
    }

    /// Returns the endpoints that this client was configured with.
    pub fn given(&self) -> Vec<String> {
        self.with_endpoints(|endpoints| endpoints.given_addresses().map(str::to_owned).collect())
    }

    /// Records a response's leader hint, and probes the leader's address in the background if it is new.
    fn note_response(self: &Arc<Self>, endpoint: &str, headers: &HeaderMap, response_time: Option<Duration>) {
        self.prefetch.call_once(|| {
            self.with_endpoints(|endpoints| {
                for address in endpoints.given_addresses() {
                    self.connections.prefetch(address);
                }
            });
        });

        let leader = text(headers, header::LEADER);
        let now = Instant::now();
        let to_probe = self.with_endpoints(|endpoints| {
            if leader.is_some() {
                endpoints.heard(endpoint, now, response_time);
            }
            endpoints.answered(endpoint, leader, now)
        });
        let Some(address) = to_probe else { return };

        let cluster = text(headers, header::CLUSTER).map(str::to_owned);
        let transport = Arc::clone(self);
        tokio::spawn(async move {
            let ok = transport.is_member(&address, cluster.as_deref()).await;
            transport.with_endpoints(|endpoints| endpoints.probed(&address, ok, Instant::now()));
        });
    }

    /// Returns whether the server at `address` is a node of `cluster`.
    async fn is_member(&self, address: &str, cluster: Option<&str>) -> bool {
        let request = plain(Method::GET, "/v1/cluster".to_owned(), Retry::Idempotent);
        let Ok(builder) = self.build_request(address, &request) else { return false };
        let Ok(response) = builder.timeout(PROBE_TIMEOUT).send().await else { return false };
        let Ok(body) = response.bytes().await else { return false };

        let reported = serde_json::from_slice::<ClusterAnswer>(&body).ok().and_then(|status| status.cluster);
        cluster.is_some() && reported.as_deref() == cluster
    }

    fn session_for(&self, request: &Request) -> &OpenSession {
        if request.is_long_running { &self.waiting_session } else { &self.session }
    }

    /// Assigns the ID by which the cluster deduplicates `request`, opening a session if necessary.
    async fn write_id(
        self: &Arc<Self>,
        request: &Request,
        deadline: Instant,
    ) -> Result<WriteId, CallFailure> {
        if request.retry != Retry::Deduplicated {
            return Ok(WriteId::None);
        }
        if self.exactly_once == ExactlyOnce::IdempotencyKey {
            return Ok(WriteId::key());
        }

        let locking = tokio::time::timeout_at(deadline.into(), self.session_for(request).lock());
        let mut session = locking.await.map_err(|_| (Outcome::NotApplied, Cause::Deadline))?;
        if let Some(open) = &*session {
            return Ok(WriteId::Ticket(open.ticket()));
        }

        match self.open_session(deadline).await {
            Ok(opened) => Ok(WriteId::Ticket(session.insert(opened).ticket())),
            // The cluster's session table is full, so fall back to an idempotency key.
            Err((_, cause)) if cause.code() == Some(Code::ReplyTableFull) => Ok(WriteId::key()),
            Err(failure) => Err(failure),
        }
    }

    async fn open_session(self: &Arc<Self>, deadline: Instant) -> Result<Arc<Session>, CallFailure> {
        // Retrying the request that opens a session is harmless: any surplus session expires unused.
        let request = plain(Method::POST, "/v1/sessions".to_owned(), Retry::Idempotent);
        let retry_state = self.retry_state(true).giving_up_at(Code::ReplyTableFull);
        let mut call_state = CallState { retry_state, write_id: WriteId::None };
        // Boxed because this is recursive: `resume` opens a new session when the old one has expired.
        let result = Box::pin(self.resume(&mut call_state, &request, deadline)).await;

        // If opening the session fails, the write that needs it was never sent, so its outcome is "not
        // applied".
        let response = result.map_err(|(_, cause)| (Outcome::NotApplied, cause))?;
        let opened: SessionAnswer = parse(&response).map_err(|cause| (Outcome::NotApplied, cause))?;
        Ok(Session::new(opened.session))
    }

    /// Discards the expired session `number`, unless a concurrent write has already replaced it.
    async fn forget_session(&self, request: &Request, number: u64) {
        let mut session = self.session_for(request).lock().await;
        if session.as_ref().is_some_and(|open| open.number() == number) {
            *session = None;
        }
    }

    fn with_endpoints<T>(&self, act: impl FnOnce(&mut Endpoints) -> T) -> T {
        act(&mut self.endpoints.lock())
    }
}

impl WriteId {
    /// Generates a random 128-bit idempotency key.
    fn key() -> WriteId {
        let random_u64 = || u64::from(random()) << 32 | u64::from(random());
        let key = format!("{:016x}{:016x}", random_u64(), random_u64());
        WriteId::Key(key, BootInstant::now().after(KEY_MEMORY))
    }

    /// Returns whether this is an idempotency key that the cluster may no longer remember.
    fn may_be_forgotten(&self) -> bool {
        matches!(self, WriteId::Key(_, until) if until.left().is_zero())
    }
}

/// Returns the extra time that an attempt gets for uploading the request body.
fn upload_time(request: &Request) -> Duration {
    Duration::from_secs_f64(request.body.len() as f64 / UPLOAD_BYTES_PER_SECOND as f64)
}

/// Returns the attempt result for an invalid request, which cannot be sent to any endpoint.
fn invalid(why: String) -> Attempt {
    Attempt::Foreign { status: 400, cause: Cause::Invalid(why) }
}

fn timed_out(endpoint: &str) -> Cause {
    Cause::NoAnswer { endpoint: endpoint.to_owned(), error: "timed out".to_owned() }
}

/// Returns the timeout of one attempt, given the timeout of the whole call.
fn attempt_timeout(timeout: Duration) -> Duration {
    (timeout / 3).clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT_MAX)
}

/// Sleeps for `wait`, but not beyond `deadline`.
async fn pause(wait: Duration, deadline: Instant) {
    if !wait.is_zero() {
        tokio::time::sleep_until(deadline.min(Instant::now() + wait).into()).await;
    }
}

/// Converts a connection error to a cause, with advice for the common mistakes in a TLS setup.
fn no_response(endpoint: &str, error: &reqwest::Error) -> Cause {
    let mut error = describe(error);
    if error.contains("UnknownIssuer") {
        error += " (set BALSA_CA to the CA of the server's certificate; `balsa-node ca` prints that of the cluster key)";
        error += &crate::error::ca_variable_problems();
    } else if error.contains("InvalidContentType") {
        error += " (the server does not use TLS; try http://)";
    }
    Cause::NoAnswer { endpoint: endpoint.to_owned(), error }
}

/// Parses a response body as JSON.
pub fn parse<T: serde::de::DeserializeOwned>(response: &BufferedResponse) -> Result<T, Cause> {
    serde_json::from_slice(&response.body)
        .map_err(|error| Cause::Foreign { endpoint: response.endpoint.clone(), what: error.to_string() })
}

/// Returns a header's value, or `None` if the header is missing or not ASCII text.
pub fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Returns 32 random bits from the operating system.
pub fn random() -> u32 {
    // A failure to get random bits is fatal: a fixed fallback would do for retry jitter, but idempotency keys
    // must be unique.
    getrandom::u32().unwrap_or_else(|error| unreachable!("the system gives no randomness: {error}"))
}

/// The mechanism by which the cluster deduplicates retried writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ExactlyOnce {
    /// Writes carry sequence numbers in a session, which the first write opens. Best for long-lived clients.
    #[default]
    Session,
    /// Each write carries a random idempotency key. This saves the round trip that opens a session, so it is
    /// best for a single write.
    IdempotencyKey,
}

/// Builds a request without headers or a body.
pub fn plain(method: Method, target: String, retry: Retry) -> Request {
    Request {
        method,
        target,
        headers: Vec::new(),
        body: Bytes::new(),
        retry,
        server_wait: Duration::ZERO,
        is_long_running: false,
        is_urgent: false,
    }
}

#[cfg(test)]
mod tests;
