//! A thin wrapper around hyper's HTTP/1.1 connection, for tests that must control the connection.
//!
//! Unlike a pooled client, a [`Connection`] uses a single TCP connection, never retries, and sends paths without
//! normalizing them. Its errors distinguish a request that was never sent from one with an unknown outcome.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use std::collections::HashMap;
use std::sync::{LazyLock, PoisonError, RwLock};
use std::time::Duration;
use tokio::net::TcpStream;

use crate::failure::{Context, Failure, Outcome, ensure};
use balsa_wire::problem::Problem;
use serde::de::DeserializeOwned;

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    /// The request was never sent.
    #[error("cannot connect: {0}")]
    NotSent(String),
    /// The connection broke. The request may have arrived.
    #[error("the connection was lost: {0}")]
    Broke(String),
    /// The request timed out. It may have arrived, and may still take effect.
    #[error("no answer in time")]
    Late,
}

/// A complete response.
#[derive(Debug, Clone)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Answer {
    /// Returns whether the status is 2xx.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Fails unless the status is 2xx. `what` names the request in the error.
    pub fn well(self, what: &str) -> Outcome<Answer> {
        ensure(self.is_success(), || format!("{what} was answered {} {}", self.status, self.text()))?;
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
        serde_json::from_slice(&self.body).context(format!("read the answer {} {}", self.status, self.text()))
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
pub struct Ask<'a> {
    /// The method.
    pub method: &'a str,
    /// The path with its query, exactly as it is sent.
    pub path: &'a str,
    /// Headers other than `Host`.
    pub headers: &'a [(&'a str, &'a str)],
    /// The body.
    pub body: &'a str,
}

impl<'a> Ask<'a> {
    /// Returns a GET request.
    pub fn get(path: &'a str) -> Ask<'a> {
        Ask { method: "GET", path, headers: &[], body: "" }
    }

    /// Returns a PUT request with a JSON body.
    pub fn put(path: &'a str, body: &'a str) -> Ask<'a> {
        Ask { method: "PUT", path, headers: &[("content-type", "application/json")], body }
    }

    fn body_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.body.as_bytes())
    }
}

/// The administrator's `authorization` header for each node that requires authentication, by address.
static ADMINISTRATORS: LazyLock<RwLock<HashMap<String, String>>> = LazyLock::new(RwLock::default);

/// Authenticates all later requests to `address` with `token`. A request can override this with its own `authorization`
/// header, or suppress it with an empty one.
pub fn administer(address: &str, token: String) {
    let mut known = ADMINISTRATORS.write().unwrap_or_else(PoisonError::into_inner);
    known.insert(address.to_owned(), format!("Bearer {token}"));
}

/// Returns the `authorization` header to add to a request, if any.
fn administrator(address: &str, ask: &Ask<'_>) -> Option<String> {
    let is_own = ask.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    let known = ADMINISTRATORS.read().unwrap_or_else(PoisonError::into_inner);
    known.get(address).filter(|_| !is_own).cloned()
}

fn broke(error: hyper::Error) -> NoAnswer {
    NoAnswer::Broke(error.to_string())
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
    pub async fn open(address: &str) -> Result<Connection, NoAnswer> {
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

    /// Sends a request and waits for the whole response. After a failure, the next request opens a new connection.
    pub async fn send(&mut self, ask: Ask<'_>, timeout: Duration) -> Result<Answer, NoAnswer> {
        self.send_with_body(ask, ask.body_bytes(), timeout).await
    }

    /// Sends a request like [`Connection::send`], but with `body`, which need not be text, in place of the request's own.
    pub async fn send_with_body(
        &mut self,
        ask: Ask<'_>,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Answer, NoAnswer> {
        let mut sent = false;
        let outcome =
            tokio::time::timeout(timeout, self.exchange(ask, body, &mut sent)).await.unwrap_or_else(|_| {
                Err(if sent {
                    NoAnswer::Late
                } else {
                    NoAnswer::NotSent("no connection in time".to_string())
                })
            });
        if outcome.is_err() {
            self.sender = None;
        }
        outcome
    }

    async fn exchange(&mut self, ask: Ask<'_>, body: Bytes, sent: &mut bool) -> Result<Answer, NoAnswer> {
        let (parts, body) = self.ask(ask, body, sent).await?.into_parts();
        let body = body.collect().await.map_err(broke)?.to_bytes();
        Ok(Answer { status: parts.status.as_u16(), headers: parts.headers, body })
    }

    async fn ask(
        &mut self,
        ask: Ask<'_>,
        body: Bytes,
        sent: &mut bool,
    ) -> Result<Response<Incoming>, NoAnswer> {
        let mut request = Request::builder().method(ask.method).uri(ask.path).header("host", &self.address);
        for (name, value) in ask.headers.iter().filter(|(_, value)| !value.is_empty()) {
            request = request.header(*name, *value);
        }
        if let Some(shown) = administrator(&self.address, &ask) {
            request = request.header("authorization", shown);
        }
        let request = request.body(Full::new(body)).map_err(|error| NoAnswer::NotSent(error.to_string()))?;
        let sender = self.dial().await?;
        *sent = true;
        sender.send_request(request).await.map_err(broke)
    }

    async fn dial(&mut self) -> Result<&mut SendRequest<Full<Bytes>>, NoAnswer> {
        let usable = match &mut self.sender {
            Some(sender) => sender.ready().await.is_ok(),
            None => false,
        };
        if !usable {
            let not_sent = |error: &dyn std::fmt::Display| NoAnswer::NotSent(error.to_string());
            let stream = TcpStream::connect(&self.address).await.map_err(|error| not_sent(&error))?;
            let _ = stream.set_nodelay(true); // without it, requests are only slower
            let (sender, connection) =
                handshake(TokioIo::new(stream)).await.map_err(|error| not_sent(&error))?;
            tokio::spawn(connection);
            self.sender = Some(sender);
        }
        self.sender.as_mut().ok_or_else(|| NoAnswer::NotSent("no connection".to_string()))
    }
}

/// A streaming response.
#[derive(Debug)]
pub struct Endless {
    /// The status code.
    pub status: u16,
    body: Incoming,
}

impl Endless {
    /// Sends a request on a new connection, and waits for the response headers.
    pub async fn open(address: &str, ask: Ask<'_>, timeout: Duration) -> Result<Endless, NoAnswer> {
        let mut connection = Connection::new(address);
        let asked = tokio::time::timeout(timeout, connection.ask(ask, ask.body_bytes(), &mut false))
            .await
            .unwrap_or(Err(NoAnswer::Late));
        let (parts, body) = asked?.into_parts();
        Ok(Endless { status: parts.status.as_u16(), body })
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
pub async fn send(address: &str, ask: Ask<'_>, timeout: Duration) -> Result<Answer, NoAnswer> {
    Connection::new(address).send(ask, timeout).await
}
