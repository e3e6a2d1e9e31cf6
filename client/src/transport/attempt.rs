//! One attempt of a call: builds the HTTP request, sends it to one endpoint, and classifies the result as an
//! [`Attempt`]: success or error response, never connected or connection lost.

use super::{
    BufferedResponse, IDENTITY_PATH, OnSilence, Request, Retry, Transport, WriteId, invalid, no_response,
    text, timed_out,
};
use crate::connections::{Permit, describe};
use crate::error::Cause;
use crate::retry::Attempt;
use balsa_wire::header;
use balsa_wire::problem::{CONTENT_TYPE, Problem};
use bytes::{Bytes, BytesMut};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest URL that the `http` crate accepts.
pub(super) const URL_BYTES_MAX: usize = 65_534;
/// The timeout sent to the node is shorter than the client's attempt timeout by this margin, so that the
/// node's error response arrives in time.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

impl Transport {
    /// Makes one attempt to send a request. `limit` bounds the wait for the response headers and for each
    /// chunk of the body, and `left` bounds the whole attempt.
    pub(super) async fn attempt(
        self: &Arc<Self>,
        endpoint: &str,
        request: &Request,
        write_id: &WriteId,
        limit: Duration,
        left: Duration,
        on_silence: OnSilence,
    ) -> (Attempt, Option<BufferedResponse>) {
        let began = Instant::now();
        let Some(mut permit) = self.permit(endpoint, request, limit).await else {
            let error = "all connections are in use by earlier calls of this client; the node is slow, or this process lacks CPU time".to_owned();
            return (Attempt::Queued(Cause::NoAnswer { endpoint: endpoint.to_owned(), error }), None);
        };

        // Send the request, and wait for the response headers. The wait for the permit and any check of the
        // cluster's ID count against the limit, so the remaining time is computed when it is needed.
        let end = began + left;
        let time_for_headers = || limit.min(left).saturating_sub(began.elapsed());
        let check_timeout = limit.min(self.attempt_timeout) / 2;
        let sending = self.at_own_cluster(endpoint, request, check_timeout, |request| async move {
            let builder = self.build_request(endpoint, &request)?;
            let builder = with_attempt_headers(builder, &request, write_id, time_for_headers());
            let sending = async {
                match on_silence {
                    OnSilence::Leave => self.send_unless_silent(builder, endpoint, &request, began).await,
                    OnSilence::Wait => self.send(builder, endpoint, &request).await,
                }
            };
            let sent = tokio::time::timeout(time_for_headers(), sending).await;
            let response = sent.map_err(|_| Attempt::Broken(timed_out(endpoint)))??;
            if is_success(response.status()) {
                Ok(response)
            } else {
                Err(self.read_error(endpoint, response, limit, end).await)
            }
        });

        let (attempt, response) = match sending.await {
            Ok(mut response) => {
                permit.responded();
                let headers = std::mem::take(response.headers_mut());
                match read_body(response, endpoint, limit, end).await {
                    Ok(body) => {
                        let response = BufferedResponse { headers, body, endpoint: endpoint.to_owned() };
                        (Attempt::Success, Some(response))
                    }
                    Err(cause) => (Attempt::HalfSuccess(cause), None),
                }
            }
            Err(attempt) => (attempt, None),
        };

        // A node's response was read to its end, so the connection can serve another call.
        if matches!(attempt, Attempt::Success | Attempt::Problem(_)) {
            permit.responded();
            permit.release_connection();
        }
        (attempt, response)
    }

    /// Sends a read-only request to one endpoint, without retries. If the endpoint has several addresses,
    /// tries each until one connects.
    pub async fn send_once(
        self: &Arc<Self>,
        endpoint: &str,
        request: &Request,
        limit: Duration,
    ) -> Result<BufferedResponse, Cause> {
        let deadline = Instant::now() + limit;
        let mut ended = self.attempt(endpoint, request, &WriteId::None, limit, limit, OnSilence::Wait).await;
        for _ in 1..self.connections.connector(endpoint).address_count() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || !matches!(ended.0, Attempt::NotSent(_)) {
                break;
            }
            ended = self.attempt(endpoint, request, &WriteId::None, left, left, OnSilence::Wait).await;
        }

        match ended {
            (Attempt::Success, Some(response)) => Ok(response),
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

    /// Waits for a connection permit. The wait is at most half of the time that remains after reserving a
    /// write's connect timeout.
    ///
    /// Requests that wait at the node need no permit, because they would hold it for too long. Neither does
    /// plain HTTP, whose connections are cheap.
    async fn permit(&self, endpoint: &str, request: &Request, limit: Duration) -> Option<Permit> {
        if !request.server_wait.is_zero() || !self.connections.is_encrypted {
            return Some(Permit::default());
        }

        let to_connect =
            if request.retry == Retry::Idempotent { Duration::ZERO } else { self.connect_timeout(endpoint) };
        let spare = limit.min(self.attempt_timeout).saturating_sub(to_connect);
        tokio::time::timeout(spare / 2, self.connections.permit(endpoint, request.is_urgent)).await.ok()
    }

    /// Builds the HTTP request for this endpoint, with the caller's credentials.
    pub(super) fn build_request(&self, endpoint: &str, request: &Request) -> Result<RequestBuilder, Attempt> {
        // URL parsers resolve `.` and `..` path segments even if they are percent-encoded, so the request
        // would reach another resource.
        let path = request.target.split('?').next().unwrap_or_default();
        if let Some(name) = path.split('/').find(|segment| matches!(*segment, "." | "..")) {
            return Err(invalid(format!("the name `{name}` cannot be written in a URL; use another one")));
        }

        let mut builder = self
            .connections
            .request(endpoint, request.method.clone(), &request.target)
            .map_err(Attempt::NotSent)?;
        if request.target != IDENTITY_PATH
            && let Some(token) = self.token.for_endpoint(endpoint, self.connections.is_encrypted)
        {
            builder = builder.bearer_auth(token);
        }
        let of_writes = self.write_headers.iter().filter(|_| request.method != Method::GET);
        for (name, value) in request.headers.iter().chain(of_writes) {
            builder = builder.header(*name, value.as_bytes());
        }
        Ok(builder.body(request.body.clone()))
    }

    /// Like [`Transport::send`], but gives up if the node is found silent after the attempt `began`.
    pub(super) async fn send_unless_silent(
        self: &Arc<Self>,
        builder: RequestBuilder,
        endpoint: &str,
        request: &Request,
        began: Instant,
    ) -> Result<Response, Attempt> {
        // A client's first attempt has compared the endpoints by now.
        if self.was_found_silent(endpoint, began) {
            return Err(Attempt::NotSent(timed_out(endpoint)));
        }

        tokio::select! {
            biased;
            result = self.send(builder, endpoint, request) => result,
            () = self.silence(endpoint, request) => Err(Attempt::Broken(timed_out(endpoint))),
        }
    }

    /// Sends a request, waits for the response headers, and records the leader address that they name.
    async fn send(
        self: &Arc<Self>,
        builder: RequestBuilder,
        endpoint: &str,
        sent: &Request,
    ) -> Result<Response, Attempt> {
        // Validate the request before sending it. Once reqwest's `execute` has run, an error with
        // `is_builder()` does not prove that nothing was sent, because a redirect can also cause such an
        // error.
        let (client, request) = builder.build_split();
        let request =
            request.map_err(|error| invalid(format!("the request cannot be sent: {}", describe(&error))))?;
        if request.url().as_str().len() > URL_BYTES_MAX {
            return Err(invalid("the request cannot be sent: uri too long".to_owned()));
        }

        let sent_at = Instant::now();
        let response = match client.execute(request).await {
            Ok(response) => response,
            Err(error) if error.is_connect() => return Err(Attempt::NotSent(no_response(endpoint, &error))),
            Err(error) => return Err(Attempt::Broken(no_response(endpoint, &error))),
        };

        // The revision header identifies a node. A success without it must not be taken for a node's, whereas
        // an error is left to `read_error`, which also looks at the body.
        let status = response.status();
        let is_node = response.headers().contains_key(header::REVISION);
        if is_node {
            match self.check_cluster(endpoint, &response, sent) {
                Ok(true) => {
                    let response_time = sent.server_wait.is_zero().then(|| sent_at.elapsed());
                    self.note_response(endpoint, response.headers(), response_time);
                }
                Ok(false) => {}
                // This request exists to learn the cluster's ID, so it may reach any cluster.
                Err(_) if sent.target == IDENTITY_PATH => {}
                Err(attempt) => return Err(attempt),
            }
        } else if is_success(status) {
            let what = format!("{status} without the header {}", header::REVISION);
            let cause = Cause::Foreign { endpoint: endpoint.to_owned(), what };
            return Err(Attempt::Foreign { status: status.as_u16(), cause });
        }
        Ok(response)
    }

    /// Reads an error response, and classifies it as a node's problem document or as a response of another
    /// server.
    pub(super) async fn read_error(
        &self,
        endpoint: &str,
        mut response: Response,
        silence: Duration,
        end: Instant,
    ) -> Attempt {
        let status = response.status();
        let headers = std::mem::take(response.headers_mut());
        let mut renewed = Ok(());
        if status.as_u16() == 401 {
            renewed = self.token.renew().await;
            self.token.rejected();
        }

        let body = match read_body(response, endpoint, silence, end).await {
            Ok(body) => body,
            Err(cause) => return Attempt::Broken(cause),
        };

        let is_problem = text(&headers, "content-type").is_some_and(|kind| kind.starts_with(CONTENT_TYPE));
        match serde_json::from_slice::<Problem>(&body) {
            Ok(mut problem) if is_problem => {
                self.token.explain(&mut problem, endpoint, self.connections.is_encrypted);
                if let Err(why) = renewed {
                    problem.detail += &format!(". {why}");
                }
                Attempt::Problem(Box::new(problem))
            }
            _ => {
                let excerpt = String::from_utf8_lossy(&body[..body.len().min(200)]).into_owned();
                let cause =
                    Cause::Foreign { endpoint: endpoint.to_owned(), what: format!("{status} {excerpt}") };
                Attempt::Foreign { status: status.as_u16(), cause }
            }
        }
    }
}

/// Adds the write's ID, and the time within which the node must respond if the attempt has `limit`.
fn with_attempt_headers(
    builder: RequestBuilder,
    request: &Request,
    write_id: &WriteId,
    limit: Duration,
) -> RequestBuilder {
    let builder = match write_id {
        WriteId::None => builder,
        WriteId::Key(key, _) => builder.header(header::IDEMPOTENCY_KEY, key.as_bytes()),
        WriteId::Ticket(ticket) => builder.header(header::SESSION, ticket.header()),
    };

    let timeout_ms = limit.saturating_sub(request.server_wait + RESPONSE_MARGIN).as_millis();
    if timeout_ms < header::TIMEOUT_MS_MIN.into() {
        return builder;
    }
    builder.header(header::TIMEOUT_MS, timeout_ms.min(header::TIMEOUT_MS_MAX.into()).to_string())
}

/// Reads a whole response body. Fails at the deadline `end`, or if no data arrives for the duration
/// `silence`.
async fn read_body(
    mut response: Response,
    endpoint: &str,
    silence: Duration,
    end: Instant,
) -> Result<Bytes, Cause> {
    let mut body = BytesMut::new();
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        match tokio::time::timeout(silence.min(left), response.chunk()).await {
            Ok(Ok(Some(chunk))) => body.extend_from_slice(&chunk),
            Ok(Ok(None)) => return Ok(body.freeze()),
            Ok(Err(error)) => return Err(no_response(endpoint, &error)),
            Err(_) => break,
        }
    }
    Err(timed_out(endpoint))
}

fn is_success(status: StatusCode) -> bool {
    status.is_success() || status == StatusCode::NOT_MODIFIED
}
