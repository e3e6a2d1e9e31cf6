//! A thin wrapper around hyper's HTTP/1.1 connection, for tests that must control the connection.
//!
//! Unlike a pooled client, a [`Connection`] uses a single TCP connection, never retries, and sends paths
//! without normalizing them. Its errors distinguish a request that was never sent from one with an unknown
//! outcome.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::HeaderMap;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::net::TcpStream;

use crate::failure::{Context, Failure, Outcome, ensure};
use balsa_wire::problem::Problem;
use serde::de::DeserializeOwned;

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request was never sent.
    #[error("cannot connect: {0}")]
    NotSent(String),
    /// The connection broke. The request may have arrived.
    #[error("the connection was lost: {0}")]
    ConnectionLost(String),
    /// The request timed out. It may have arrived, and may still take effect.
    #[error("no response in time")]
    TimedOut,
}

/// A complete response.
#[derive(Debug, Clone)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Response {
    /// Returns whether the status is 2xx.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Fails unless the status is 2xx. `what` names the request in the error.
    pub fn ensure_success(self, what: &str) -> Outcome<Response> {
        ensure(self.is_success(), || format!("{what} failed with {} {}", self.status, self.text()))?;
        Ok(self)
    }

    /// Returns the body as text, for messages.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the value of a header, if it exists and is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Outcome<T> {
        serde_json::from_slice(&self.body).context(format!(
            "parse the response {} {}",
            self.status,
            self.text()
        ))
    }

    /// Returns the body as a problem document.
    pub fn problem(&self) -> Outcome<Problem> {
        match self.header("content-type") {
            Some(balsa_wire::problem::CONTENT_TYPE) => self.json(),
            other => Err(Failure(format!(
                "expected a problem document, but got {other:?}: {} {}",
                self.status,
                self.text()
            ))),
        }
    }
}

/// A request.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The method.
    pub method: &'a str,
    /// The path with its query, exactly as it is sent.
    pub path: &'a str,
    /// Headers other than `Host`.
    pub headers: &'a [(&'a str, &'a str)],
    /// The body.
    pub body: &'a str,
}

impl<'a> Request<'a> {
    /// Returns a GET request.
    pub fn get(path: &'a str) -> Request<'a> {
        Request { method: "GET", path, headers: &[], body: "" }
    }

    /// Returns a PUT request with a JSON body.
    pub fn put(path: &'a str, body: &'a str) -> Request<'a> {
        Request { method: "PUT", path, headers: &[("content-type", "application/json")], body }
    }

    fn body_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.body.as_bytes())
    }
}

/// The administrator's `authorization` header for each node that requires authentication, by address.
static ADMIN_TOKENS: LazyLock<RwLock<HashMap<String, String>>> = LazyLock::new(RwLock::default);

/// Authenticates all later requests to `address` with `token`. A request can override this with its own
/// `authorization` header, or suppress it with an empty one.
pub fn set_admin_token(address: &str, token: String) {
    let mut known = ADMIN_TOKENS.write();
    known.insert(address.to_owned(), format!("Bearer {token}"));
}

/// Returns the `authorization` header to add to a request, if any.
fn admin_authorization(address: &str, request: &Request<'_>) -> Option<String> {
    let is_own = request.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    let known = ADMIN_TOKENS.read();
    known.get(address).filter(|_| !is_own).cloned()
}

fn connection_lost(error: hyper::Error) -> RequestError {
    RequestError::ConnectionLost(error.to_string())
}

/// A connection to one node.
#[derive(Debug)]
pub struct Connection {
    address: String,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl Connection {
    /// Creates a connection to `address` (`host:port`) that is opened on first use.
    pub fn new(address: impl Into<String>) -> Connection {
        Connection { address: address.into(), sender: None }
    }

    /// Connects to `address` immediately.
    pub async fn open(address: &str) -> Result<Connection, RequestError> {
        let mut connection = Connection::new(address);
        connection.dial().await?;
        Ok(connection)
    }

    /// Returns whether the next request can use an established TCP connection.
    pub fn is_open(&self) -> bool {
        self.sender.as_ref().is_some_and(|sender| !sender.is_closed())
    }

    /// Returns the address, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request and waits for the whole response. After a failure, the next request opens a new
    /// connection.
    pub async fn send(&mut self, request: Request<'_>, timeout: Duration) -> Result<Response, RequestError> {
        self.send_with_body(request, request.body_bytes(), timeout).await
    }

    /// Sends a request with the binary `body` in place of the request's own text body, and waits for the
    /// whole response.
    pub async fn send_with_body(
        &mut self,
        request: Request<'_>,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response, RequestError> {
        let mut sent = false;
        let outcome = tokio::time::timeout(timeout, self.exchange(request, body, &mut sent))
            .await
            .unwrap_or_else(|_| {
                Err(if sent {
                    RequestError::TimedOut
                } else {
                    RequestError::NotSent("no connection in time".to_string())
                })
            });
        if outcome.is_err() {
            self.sender = None;
        }
        outcome
    }

    async fn exchange(
        &mut self,
        request: Request<'_>,
        body: Bytes,
        sent: &mut bool,
    ) -> Result<Response, RequestError> {
        let (parts, body) = self.request(request, body, sent).await?.into_parts();
        let body = body.collect().await.map_err(connection_lost)?.to_bytes();
        Ok(Response { status: parts.status.as_u16(), headers: parts.headers, body })
    }

    async fn request(
        &mut self,
        request: Request<'_>,
        body: Bytes,
        sent: &mut bool,
    ) -> Result<hyper::Response<Incoming>, RequestError> {
        let mut builder =
            hyper::Request::builder().method(request.method).uri(request.path).header("host", &self.address);
        for (name, value) in request.headers.iter().filter(|(_, value)| !value.is_empty()) {
            builder = builder.header(*name, *value);
        }
        if let Some(authorization) = admin_authorization(&self.address, &request) {
            builder = builder.header("authorization", authorization);
        }
        let request =
            builder.body(Full::new(body)).map_err(|error| RequestError::NotSent(error.to_string()))?;
        let sender = self.dial().await?;
        *sent = true;
        sender.send_request(request).await.map_err(connection_lost)
    }

    async fn dial(&mut self) -> Result<&mut SendRequest<Full<Bytes>>, RequestError> {
        let usable = match &mut self.sender {
            Some(sender) => sender.ready().await.is_ok(),
            None => false,
        };
        if !usable {
            let not_sent = |error: &dyn std::fmt::Display| RequestError::NotSent(error.to_string());
            let stream = TcpStream::connect(&self.address).await.map_err(|error| not_sent(&error))?;
            let _ = stream.set_nodelay(true); // Failing to set `TCP_NODELAY` only affects latency.
            let (sender, connection) =
                handshake(TokioIo::new(stream)).await.map_err(|error| not_sent(&error))?;
            tokio::spawn(connection);
            self.sender = Some(sender);
        }
        self.sender.as_mut().ok_or_else(|| RequestError::NotSent("no connection".to_string()))
    }
}

/// A streaming response.
#[derive(Debug)]
pub struct StreamingResponse {
    /// The status code.
    pub status: u16,
    body: Incoming,
}

impl StreamingResponse {
    /// Sends a request on a new connection, and waits for the response headers.
    pub async fn open(
        address: &str,
        request: Request<'_>,
        timeout: Duration,
    ) -> Result<StreamingResponse, RequestError> {
        let mut connection = Connection::new(address);
        let response =
            tokio::time::timeout(timeout, connection.request(request, request.body_bytes(), &mut false))
                .await
                .unwrap_or(Err(RequestError::TimedOut));
        let (parts, body) = response?.into_parts();
        Ok(StreamingResponse { status: parts.status.as_u16(), body })
    }

    /// Returns the next chunk, or `None` if the response has ended or nothing arrived in time.
    pub async fn next(&mut self, timeout: Duration) -> Option<Bytes> {
        loop {
            let frame = tokio::time::timeout(timeout, self.body.frame()).await.ok()??.ok()?;
            if let Ok(piece) = frame.into_data() {
                return Some(piece);
            }
        }
    }
}

/// Sends a request on its own connection.
pub async fn send(address: &str, request: Request<'_>, timeout: Duration) -> Result<Response, RequestError> {
    Connection::new(address).send(request, timeout).await
}
