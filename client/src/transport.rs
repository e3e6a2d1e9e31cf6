//! One call over all its attempts, as `endpoints`, `retry` and `session` decide.
//!
//! It knows enough HTTP to tell an answer from a problem, and a connection that was never made from one that broke. It knows
//! nothing about keys or the rules of the store.

use crate::boot_clock::BootInstant;
use crate::connections::{Connections, Permit, Scheme, describe};
use crate::connector::ConnectTimeouts;
use crate::credentials::Token;
use crate::endpoints::Endpoints;
use crate::error::{Cause, SetupError};
use crate::retry::{Attempt, EndpointFault, KEY_MEMORY, RetryState, Step};
use crate::session::{Session, Ticket};
use balsa_wire::cluster::ClusterAnswer;
use balsa_wire::header;
use balsa_wire::kv::SessionAnswer;
use balsa_wire::problem::{CONTENT_TYPE, Code, Outcome, Problem};
use bytes::{Bytes, BytesMut};
use reqwest::header::HeaderMap;
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The first connect timeout for an endpoint. It can grow to half of an attempt, but no further, so that "not connected" can be
/// told from "not answered".
const CONNECT_TIMEOUT_INITIAL: Duration = Duration::from_secs(1);
/// The longest URL that the `http` crate accepts.
const URL_BYTES_MAX: usize = 65_534;
/// The node is asked to answer this much earlier than the attempt ends.
const ANSWER_MARGIN: Duration = Duration::from_millis(200);
/// Bounds of one attempt. It is shorter than the call, so that a node that hangs leaves time to try another.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// A large request gets one more second for each of these. An answer may take any time, as long as bytes keep coming.
const UPLOAD_BYTES_PER_SECOND: usize = 512 << 10;
/// How long a probe of a learned address may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request, the same at every attempt.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: Method,
    /// Path and query, encoded.
    pub(crate) target: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
    pub(crate) retry: Retry,
    /// How much longer the node may take, since the request waits for something there, as for a lock.
    pub(crate) patience: Duration,
    /// Whether it may stay unfinished for long; see `Transport::waiting_session`.
    pub(crate) lingers: bool,
    /// Something ends if it is late, so it does not wait behind other calls.
    pub(crate) is_urgent: bool,
}

/// What makes a second attempt safe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Retry {
    /// It changes nothing, or doing it twice does no harm.
    Harmless,
    /// The cluster recognises the second attempt, by its session or idempotency key.
    Recognised,
    /// Nothing: it is only repeated if it was certainly not applied.
    Unsafe,
}

/// A successful answer.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// Who gave it.
    pub(crate) endpoint: String,
}

/// What became of a call that failed, and why.
pub(crate) type Failed = (Outcome, Cause);

/// What all clones of a client share.
#[derive(Debug)]
pub(crate) struct Transport {
    connections: Connections,
    token: Token,
    // A std Mutex, since nothing awaits while it is held.
    endpoints: Mutex<Endpoints>,
    exactly_once: ExactlyOnce,
    session: OpenSession,
    /// For requests that may stay unfinished for long: until one is finished, the cluster keeps the replies to all later
    /// requests of its session.
    waiting_session: OpenSession,
    attempt_timeout: Duration,
}

/// Locked while a session is opened, so that only one is.
type OpenSession = tokio::sync::Mutex<Option<Arc<Session>>>;

/// The state of a request between its attempts.
pub(crate) struct Progress {
    retry_state: RetryState,
    mark: Mark,
}

/// What the cluster recognises a repeated request by.
enum Mark {
    None,
    /// An idempotency key, and until when the cluster certainly remembers it.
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
        Ok(Transport {
            connections: Connections::new(&scheme, connect_timeouts)?,
            token,
            endpoints: Mutex::new(endpoints),
            exactly_once,
            session: OpenSession::default(),
            waiting_session: OpenSession::default(),
            attempt_timeout,
        })
    }

    /// Sends a request, repeatedly if need be, until it has an outcome or `timeout` is over.
    pub(crate) async fn call(
        self: &Arc<Self>,
        request: &Request,
        timeout: Duration,
    ) -> Result<Answer, Failed> {
        let deadline = Instant::now() + timeout;
        let mut progress = self.prepare(request, deadline).await?;
        self.go_on(&mut progress, request, deadline).await
    }

    /// Prepares a request for [`Transport::go_on`].
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        request: &Request,
        deadline: Instant,
    ) -> Result<Progress, Failed> {
        let mark = self.mark(request, deadline).await?;
        Ok(Progress { retry_state: self.retry_state(request.retry != Retry::Unsafe), mark })
    }

    /// Sends a request, repeatedly if need be, until it has an outcome or the deadline passes. It can be called again
    /// after that.
    pub(crate) async fn go_on(
        self: &Arc<Self>,
        Progress { retry_state, mark }: &mut Progress,
        request: &Request,
        deadline: Instant,
    ) -> Result<Answer, Failed> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        // Even a short call has time for more than one node.
        let attempt_timeout = self.attempt_timeout.min(attempt_timeout(timeout));
        loop {
            let endpoint = self.with_endpoints(|endpoints| endpoints.choose(Instant::now()).to_owned());
            let left = deadline.saturating_duration_since(Instant::now());
            // A write that is known not to be applied must not become doubtful by an attempt that has no time to connect.
            let would_doubt = request.retry != Retry::Harmless && retry_state.is_sure_after_retries();
            // If it may have been applied, and the cluster has forgotten the key, another attempt might apply it twice.
            let is_forgotten =
                matches!(mark, Mark::Key(_, until) if retry_state.is_in_doubt() && until.left().is_zero());
            if left.is_zero() || is_forgotten || (would_doubt && left <= self.connect_timeout(&endpoint)) {
                return Err(retry_state.at_deadline());
            }
            let limit = match request.retry {
                Retry::Unsafe => left, // it is never repeated in doubt, so there is no other attempt to leave time for
                _ => left.min(attempt_timeout + request.patience + upload_time(request)),
            };
            let (attempt, answer) = self.attempt(&endpoint, request, mark, limit, left).await;
            let step = retry_state.next_step(attempt, random());
            self.note_step(&endpoint, &step);
            let retry_after = match step {
                Step::Done => match answer {
                    Some(answer) => return Ok(answer),
                    None => unreachable!("a success without its answer from {endpoint}"),
                },
                Step::Fail { outcome, cause } => return Err((outcome, cause)),
                Step::NewSession => {
                    if let Mark::Ticket(ticket) = mark {
                        self.forget_session(request, ticket.session()).await;
                    }
                    *mark = self.mark(request, deadline).await?;
                    Duration::ZERO
                }
                Step::Retry { wait, .. } => wait,
            };
            pause(retry_after, deadline).await;
        }
    }

    /// Sends a request that changes nothing, repeatedly if need be, until an answer begins or `timeout` is over. Returns
    /// the answer, whose body is the caller's to read and may never end, and the endpoint that gave it.
    pub(crate) async fn open(
        self: &Arc<Self>,
        request: &Request,
        timeout: Duration,
    ) -> Result<(Response, String), Cause> {
        let deadline = Instant::now() + timeout;
        let mut retry_state = self.retry_state(true);
        loop {
            let endpoint = self.with_endpoints(|endpoints| endpoints.choose(Instant::now()).to_owned());
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(retry_state.at_deadline().1);
            }
            let limit = left.min(self.attempt_timeout);
            let beginning = async {
                let answer = self.begin(self.sending(&endpoint, request)?, &endpoint).await?;
                match answer.status().is_success() {
                    true => Ok(answer),
                    false => Err(self.refused(&endpoint, answer, limit, deadline).await),
                }
            };
            let attempt = match tokio::time::timeout(limit, beginning).await {
                Ok(Ok(answer)) => return Ok((answer, endpoint)),
                Ok(Err(attempt)) => attempt,
                Err(_) => Attempt::Broken(timed_out(&endpoint)),
            };
            let step = retry_state.next_step(attempt, random());
            self.note_step(&endpoint, &step);
            match step {
                Step::Fail { cause, .. } => return Err(cause),
                Step::Retry { wait, .. } => pause(wait, deadline).await,
                Step::Done | Step::NewSession => {}
            }
        }
    }

    fn retry_state(&self, repeatable: bool) -> RetryState {
        RetryState::new(repeatable, self.with_endpoints(|endpoints| endpoints.given()))
    }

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

    /// Builds the HTTP request for this endpoint, with the caller's credentials.
    fn sending(&self, endpoint: &str, request: &Request) -> Result<RequestBuilder, Attempt> {
        // URL parsers resolve these segments even if they are percent-encoded, so the request would reach another resource.
        let path = request.target.split('?').next().unwrap_or_default();
        if let Some(name) = path.split('/').find(|segment| matches!(*segment, "." | "..")) {
            return Err(invalid(format!("the name `{name}` cannot be written in a URL; use another one")));
        }
        let mut sending = self
            .connections
            .request(endpoint, request.method.clone(), &request.target)
            .map_err(Attempt::NotSent)?;
        if let Some(token) = self.token.for_endpoint(endpoint, self.connections.is_encrypted) {
            sending = sending.bearer_auth(token);
        }
        for (name, value) in &request.headers {
            sending = sending.header(*name, value);
        }
        Ok(sending.body(request.body.clone()))
    }

    /// Sends a request, waits for the head of its answer, and learns the leader from that.
    async fn begin(self: &Arc<Self>, sending: RequestBuilder, endpoint: &str) -> Result<Response, Attempt> {
        // Validate first: after `execute`, `is_builder` does not prove that nothing was sent, because a redirect can cause it.
        let (client, request) = sending.build_split();
        let request =
            request.map_err(|error| invalid(format!("the request cannot be sent: {}", describe(&error))))?;
        if request.url().as_str().len() > URL_BYTES_MAX {
            return Err(invalid("the request cannot be sent: uri too long".to_owned()));
        }
        match client.execute(request).await {
            Ok(answer) => {
                let (status, is_node) = (answer.status(), answer.headers().contains_key(header::REVISION));
                if is_node {
                    self.note_answer(endpoint, answer.headers());
                } else if is_success(status) {
                    let what = format!("{status} without the header {}", header::REVISION);
                    let cause = Cause::Foreign { endpoint: endpoint.to_owned(), what };
                    return Err(Attempt::Foreign { status: status.as_u16(), cause });
                }
                Ok(answer)
            }
            Err(error) if error.is_connect() => Err(Attempt::NotSent(no_answer(endpoint, &error))),
            Err(error) => Err(Attempt::Broken(no_answer(endpoint, &error))),
        }
    }

    /// Reads an answer that is not a success.
    async fn refused(
        &self,
        endpoint: &str,
        mut answer: Response,
        silence: Duration,
        end: Instant,
    ) -> Attempt {
        let (status, headers) = (answer.status(), std::mem::take(answer.headers_mut()));
        if status.as_u16() == 401 {
            self.token.refused();
        }
        let body = match whole(answer, endpoint, silence, end).await {
            Ok(body) => body,
            Err(cause) => return Attempt::Broken(cause),
        };
        let is_problem = text(&headers, "content-type").is_some_and(|kind| kind.starts_with(CONTENT_TYPE));
        match serde_json::from_slice::<Problem>(&body) {
            Ok(mut problem) if is_problem => {
                self.token.explain(&mut problem, endpoint, self.connections.is_encrypted);
                Attempt::Problem(Box::new(problem))
            }
            _ => {
                let start = String::from_utf8_lossy(&body[..body.len().min(200)]).into_owned();
                let cause =
                    Cause::Foreign { endpoint: endpoint.to_owned(), what: format!("{status} {start}") };
                Attempt::Foreign { status: status.as_u16(), cause }
            }
        }
    }

    /// `limit`: how long to wait for an answer to begin, and for each further piece of it; `left`: for all of it.
    async fn attempt(
        self: &Arc<Self>,
        endpoint: &str,
        request: &Request,
        mark: &Mark,
        limit: Duration,
        left: Duration,
    ) -> (Attempt, Option<Answer>) {
        let began = Instant::now();
        let Some(mut permit) = self.permit(endpoint, request, limit).await else {
            let error = "earlier calls of this client still wait for their answers".to_owned();
            return (Attempt::Queued(Cause::NoAnswer { endpoint: endpoint.to_owned(), error }), None);
        };
        let (silence, end) = (limit, began + left);
        let limit = limit.min(left).saturating_sub(began.elapsed());
        let mut sending = match self.sending(endpoint, request) {
            Ok(sending) => sending,
            Err(attempt) => return (attempt, None),
        };
        sending = match mark {
            Mark::None => sending,
            Mark::Key(key, _) => sending.header(header::IDEMPOTENCY_KEY, key),
            Mark::Ticket(ticket) => sending.header(header::SESSION, ticket.header()),
        };
        let answered_within = limit.saturating_sub(request.patience + ANSWER_MARGIN).as_millis();
        if answered_within >= header::TIMEOUT_MS_MIN.into() {
            sending = sending
                .header(header::TIMEOUT_MS, answered_within.min(header::TIMEOUT_MS_MAX.into()).to_string());
        }
        let beginning = tokio::time::timeout(limit, self.begin(sending, endpoint));
        let mut answer = match beginning.await {
            Ok(Ok(answer)) => answer,
            Ok(Err(attempt)) => return (attempt, None),
            Err(_) => return (Attempt::Broken(timed_out(endpoint)), None),
        };
        permit.answered();
        let ended = if is_success(answer.status()) {
            let headers = std::mem::take(answer.headers_mut());
            match whole(answer, endpoint, silence, end).await {
                Ok(body) => (Attempt::Success, Some(Answer { headers, body, endpoint: endpoint.to_owned() })),
                Err(cause) => (Attempt::HalfSuccess(cause), None),
            }
        } else {
            (self.refused(endpoint, answer, silence, end).await, None)
        };
        if matches!(ended.0, Attempt::Success | Attempt::Problem(_)) {
            permit.pass_on();
        }
        ended
    }

    /// A permit that leaves a write its time to connect, and half of the rest. A request that waits for something at the node needs
    /// none: it would keep it long. Nor does plain HTTP, where connections are cheap.
    async fn permit(&self, endpoint: &str, request: &Request, limit: Duration) -> Option<Permit> {
        if !request.patience.is_zero() || !self.connections.is_encrypted {
            return Some(Permit::default());
        }
        let to_connect =
            if request.retry == Retry::Harmless { Duration::ZERO } else { self.connect_timeout(endpoint) };
        let spare = limit.min(self.attempt_timeout).saturating_sub(to_connect);
        tokio::time::timeout(spare / 2, self.connections.permit(endpoint, request.is_urgent)).await.ok()
    }

    /// The endpoints that this client was given.
    #[cfg(feature = "cli")]
    pub(crate) fn given(&self) -> Vec<String> {
        self.with_endpoints(|endpoints| endpoints.given_addresses().map(str::to_owned).collect())
    }

    /// Sends a request that changes nothing to this endpoint, once. If the endpoint has several addresses, tries each until one
    /// connects.
    #[cfg(feature = "failover")]
    pub(crate) async fn ask_once(
        self: &Arc<Self>,
        endpoint: &str,
        request: &Request,
        limit: Duration,
    ) -> Result<Answer, Cause> {
        let deadline = Instant::now() + limit;
        let mut ended = self.attempt(endpoint, request, &Mark::None, limit, limit).await;
        for _ in 1..self.connections.connector(endpoint).address_count() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || !matches!(ended.0, Attempt::NotSent(_)) {
                break;
            }
            ended = self.attempt(endpoint, request, &Mark::None, left, left).await;
        }
        match ended {
            (Attempt::Success, Some(answer)) => Ok(answer),
            (Attempt::Problem(problem), _) => Err(Cause::Problem(problem)),
            (
                Attempt::HalfSuccess(cause)
                | Attempt::Foreign { cause, .. }
                | Attempt::NotSent(cause)
                | Attempt::Queued(cause)
                | Attempt::Broken(cause),
                _,
            ) => Err(cause),
            (Attempt::Success, None) => Err(Cause::Deadline),
        }
    }

    /// Learns the leader from the headers of an answer.
    fn note_answer(self: &Arc<Self>, endpoint: &str, headers: &HeaderMap) {
        let leader = text(headers, header::LEADER);
        let probe = self.with_endpoints(|endpoints| endpoints.answered(endpoint, leader, Instant::now()));
        let Some(address) = probe else { return };
        let cluster = text(headers, header::CLUSTER).map(str::to_owned);
        let transport = Arc::clone(self);
        tokio::spawn(async move {
            let ok = transport.is_member(&address, cluster.as_deref()).await;
            transport.with_endpoints(|endpoints| endpoints.probed(&address, ok, Instant::now()));
        });
    }

    /// Whether a node of `cluster` answers at `address`.
    async fn is_member(&self, address: &str, cluster: Option<&str>) -> bool {
        let request = plain(Method::GET, "/v1/cluster".to_owned(), Retry::Harmless);
        let Ok(sending) = self.sending(address, &request) else { return false };
        let Ok(answer) = sending.timeout(PROBE_TIMEOUT).send().await else { return false };
        let Ok(body) = answer.bytes().await else { return false };
        let seen = serde_json::from_slice::<ClusterAnswer>(&body).ok().and_then(|seen| seen.cluster);
        cluster.is_some() && seen.as_deref() == cluster
    }

    fn session_for(&self, request: &Request) -> &OpenSession {
        if request.lingers { &self.waiting_session } else { &self.session }
    }

    async fn mark(self: &Arc<Self>, request: &Request, deadline: Instant) -> Result<Mark, Failed> {
        if request.retry != Retry::Recognised {
            return Ok(Mark::None);
        }
        match self.exactly_once {
            ExactlyOnce::IdempotencyKey => Ok(Mark::key()),
            ExactlyOnce::Session => {
                let waits = tokio::time::timeout_at(deadline.into(), self.session_for(request).lock());
                let mut session = waits.await.map_err(|_| (Outcome::NotApplied, Cause::Deadline))?;
                let open = match &*session {
                    Some(open) => Arc::clone(open),
                    None => {
                        let opened = match self.open_session(deadline).await {
                            // Other clients have taken all sessions. An idempotency key does as well.
                            Err((_, cause)) if cause.code() == Some(Code::ReplyTableFull) => {
                                return Ok(Mark::key());
                            }
                            opened => opened?,
                        };
                        Arc::clone(session.insert(opened))
                    }
                };
                Ok(Mark::Ticket(open.ticket()))
            }
        }
    }

    async fn open_session(self: &Arc<Self>, deadline: Instant) -> Result<Arc<Session>, Failed> {
        // If this is repeated, sessions that were opened in vain expire unused.
        let request = plain(Method::POST, "/v1/sessions".to_owned(), Retry::Harmless);
        let retry_state = self.retry_state(true).giving_up_at(Code::ReplyTableFull);
        let mut progress = Progress { retry_state, mark: Mark::None };
        // Whatever became of the session, the write that needs it was not sent.
        let answered = Box::pin(self.go_on(&mut progress, &request, deadline)).await;
        let answer = answered.map_err(|(_, cause)| (Outcome::NotApplied, cause))?;
        let opened: SessionAnswer = parse(&answer).map_err(|cause| (Outcome::NotApplied, cause))?;
        Ok(Session::new(opened.session))
    }

    async fn forget_session(&self, request: &Request, number: u64) {
        let mut session = self.session_for(request).lock().await;
        if session.as_ref().is_some_and(|open| open.number() == number) {
            *session = None;
        }
    }

    // A panic elsewhere cannot leave the endpoints half changed: no change panics in its middle.
    fn with_endpoints<T>(&self, act: impl FnOnce(&mut Endpoints) -> T) -> T {
        act(&mut self.endpoints.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Mark {
    /// A new idempotency key.
    fn key() -> Mark {
        let random = |_| u64::from(random()) << 32 | u64::from(self::random());
        Mark::Key(format!("{:016x}{:016x}", random(0), random(1)), BootInstant::now().after(KEY_MEMORY))
    }
}

/// How much longer an attempt may take because of the size of the request.
fn upload_time(request: &Request) -> Duration {
    Duration::from_secs_f64(request.body.len() as f64 / UPLOAD_BYTES_PER_SECOND as f64)
}

/// Reads the body of an answer by `end`, unless nothing comes for `silence`.
async fn whole(
    mut answer: Response,
    endpoint: &str,
    silence: Duration,
    end: Instant,
) -> Result<Bytes, Cause> {
    let mut body = BytesMut::new();
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        match tokio::time::timeout(silence.min(left), answer.chunk()).await {
            Ok(Ok(Some(piece))) => body.extend_from_slice(&piece),
            Ok(Ok(None)) => return Ok(body.freeze()),
            Ok(Err(error)) => return Err(no_answer(endpoint, &error)),
            Err(_) => break,
        }
    }
    Err(timed_out(endpoint))
}

/// Returns the result of a request that cannot be sent to any endpoint.
fn invalid(why: String) -> Attempt {
    Attempt::Foreign { status: 400, cause: Cause::Invalid(why) }
}

fn is_success(status: StatusCode) -> bool {
    status.is_success() || status == StatusCode::NOT_MODIFIED
}

fn timed_out(endpoint: &str) -> Cause {
    Cause::NoAnswer { endpoint: endpoint.to_owned(), error: "timed out".to_owned() }
}

/// How long one attempt may take of a call with this timeout.
fn attempt_timeout(timeout: Duration) -> Duration {
    (timeout / 3).clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT_MAX)
}

/// Waits, but not beyond the deadline.
async fn pause(wait: Duration, deadline: Instant) {
    if !wait.is_zero() {
        tokio::time::sleep_until(deadline.min(Instant::now() + wait).into()).await;
    }
}

fn no_answer(endpoint: &str, error: &reqwest::Error) -> Cause {
    let mut error = describe(error);
    if error.contains("UnknownIssuer") {
        error +=
            " (BALSA_CA does not fit the cluster's key; `balsa-node ca` prints the certificates that do)";
    }
    Cause::NoAnswer { endpoint: endpoint.to_owned(), error }
}

/// Parses an answer's body.
pub(crate) fn parse<T: serde::de::DeserializeOwned>(answer: &Answer) -> Result<T, Cause> {
    serde_json::from_slice(&answer.body)
        .map_err(|error| Cause::Foreign { endpoint: answer.endpoint.clone(), what: error.to_string() })
}

/// A header's text.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Any 32 bits.
pub(crate) fn random() -> u32 {
    // Jitter could do without randomness, but idempotency keys cannot.
    getrandom::u32().unwrap_or_else(|error| unreachable!("the system gives no randomness: {error}"))
}

/// How the cluster tells the retry of a write from another write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ExactlyOnce {
    /// By a session, which the first write opens: best for long-lived clients.
    #[default]
    Session,
    /// By a random idempotency key for each write: saves a round trip, best for a single write.
    IdempotencyKey,
}

/// A request without headers and body.
pub(crate) fn plain(method: Method, target: String, retry: Retry) -> Request {
    Request {
        method,
        target,
        headers: Vec::new(),
        body: Bytes::new(),
        retry,
        patience: Duration::ZERO,
        lingers: false,
        is_urgent: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// Goes on with a write after a first attempt that ended as `before`, at a server that answers nothing. `left`: until the
    /// deadline; `key_left`: for which the cluster remembers the key. Returns what became of the write, and how often the
    /// server was asked.
    async fn go_on_after(before: Attempt, left: Duration, key_left: Duration) -> (Outcome, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&asked);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                counted.fetch_add(1, Ordering::SeqCst);
                let _ = stream.read_u8().await;
            }
        });
        let endpoints = Endpoints::new(vec![address], 0);
        let transport = Transport::new(
            endpoints,
            Scheme::Http,
            Token::None,
            Duration::from_secs(20),
            ExactlyOnce::IdempotencyKey,
        );
        let transport = Arc::new(transport.unwrap());
        let request = plain(Method::DELETE, "/v1/kv/a".to_owned(), Retry::Recognised);
        let mut retry_state = transport.retry_state(true);
        assert!(matches!(retry_state.next_step(before, 0), Step::Retry { .. }));
        let mark = Mark::Key("k".to_owned(), BootInstant::now().after(key_left));
        let deadline = Instant::now() + left;
        let failed = transport.go_on(&mut Progress { retry_state, mark }, &request, deadline).await;
        (failed.unwrap_err().0, asked.load(Ordering::SeqCst))
    }

    /// Makes one attempt to delete `target` at `endpoint`.
    async fn delete(endpoint: &str, target: &str) -> Attempt {
        let endpoints = Endpoints::new(vec![endpoint.to_owned()], 0);
        let limit = Duration::from_secs(10);
        let transport = Transport::new(endpoints, Scheme::Http, Token::None, limit, ExactlyOnce::Session);
        let request = plain(Method::DELETE, target.to_owned(), Retry::Unsafe);
        Arc::new(transport.unwrap()).attempt(endpoint, &request, &Mark::None, limit, limit).await.0
    }

    #[tokio::test]
    async fn a_target_that_a_url_cannot_hold_is_rejected_without_being_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let long = format!("/v1/kv/{}", "a".repeat(URL_BYTES_MAX));
        for target in ["/v1/locks/..?token=1", "/v1/tokens/.", "/v1/cluster/members/../promote", &long] {
            let attempt = delete(&endpoint, target).await;
            assert!(matches!(attempt, Attempt::Foreign { cause: Cause::Invalid(_), .. }), "{attempt:?}");
        }
        assert!(listener.into_std().unwrap().accept().is_err());
    }

    #[tokio::test]
    async fn a_malformed_host_fails_only_its_endpoint() {
        let attempt = delete("127.0.0.256:1", "/v1/kv/a").await;
        assert!(matches!(attempt, Attempt::NotSent(_)), "{attempt:?}");
    }

    #[tokio::test]
    async fn a_redirect_is_not_followed_and_leaves_a_write_in_doubt() {
        for location in ["/elsewhere", "http://127.0.0.256/"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint = listener.local_addr().unwrap().to_string();
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.read_u8().await.unwrap();
                let head = format!(
                    "HTTP/1.1 307 \r\nlocation: {location}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
                );
                stream.write_all(head.as_bytes()).await.unwrap();
                stream
            };
            let (attempt, _stream) = tokio::join!(delete(&endpoint, "/v1/kv/a"), serve);
            let step = RetryState::new(false, 1).next_step(attempt, 0);
            assert!(matches!(step, Step::Fail { outcome: Outcome::Unknown, .. }), "{location}: {step:?}");
            assert!(listener.into_std().unwrap().accept().is_err());
        }
    }

    #[tokio::test]
    async fn only_the_session_that_has_expired_is_forgotten() {
        let endpoints = Endpoints::new(vec!["127.0.0.1:1".to_owned()], 0);
        let transport = Transport::new(
            endpoints,
            Scheme::Http,
            Token::None,
            Duration::from_secs(1),
            ExactlyOnce::Session,
        )
        .unwrap();
        let request = plain(Method::DELETE, "/v1/kv/a".to_owned(), Retry::Recognised);
        *transport.session.lock().await = Some(Session::new(6));
        transport.forget_session(&request, 5).await;
        assert!(transport.session.lock().await.is_some(), "another write has already opened the next one");
        transport.forget_session(&request, 6).await;
        assert!(transport.session.lock().await.is_none());
    }

    #[tokio::test]
    async fn a_doubtful_write_is_not_repeated_once_the_cluster_may_have_forgotten_it() {
        let long = Duration::from_secs(20);
        let doubt = Attempt::Broken(Cause::Deadline);
        assert_eq!(go_on_after(doubt, long, Duration::ZERO).await, (Outcome::Unknown, 0));
        // The first attempt that may have been applied is the last one.
        let none = Attempt::NotSent(Cause::Deadline);
        assert_eq!(go_on_after(none, long, Duration::ZERO).await, (Outcome::Unknown, 1));
    }

    #[tokio::test]
    async fn a_write_that_was_refused_stays_so_if_there_is_no_time_for_another_attempt() {
        let (short, long) = (CONNECT_TIMEOUT_INITIAL / 2, Duration::from_secs(60));
        let refused = Attempt::NotSent(Cause::Deadline);
        assert_eq!(go_on_after(refused, short, long).await, (Outcome::NotApplied, 0));
    }
}
