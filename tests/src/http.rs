//! A small HTTP client that distinguishes requests that were never sent from those whose outcome is unknown.
//!
//! A [`Connection`] is a TCP connection with keep-alive, opened when needed. It does not retry, follow redirects or decode,
//! and sends paths unchanged.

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
use tokio::time::timeout;

use crate::failure::{Context, Failure, Outcome, ensure};
use balsa_wire::problem::Problem;
use serde::de::DeserializeOwned;

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    /// The request was never sent.
    #[error("cannot connect: {0}")]
    NotSent(String),
    /// It may have arrived.
    #[error("the connection was lost: {0}")]
    Broke(String),
    /// It may have arrived, and may still be answered.
    #[error("no answer in time")]
    Late,
}

/// An answer.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Its status.
    pub status: u16,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body.
    pub body: Bytes,
}

impl Answer {
    /// Whether the status is 2xx.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The answer, which must be 2xx. `what` describes the request.
    pub fn well(self, what: &str) -> Outcome<Answer> {
        ensure(self.is_success(), || format!("{what} was answered {} {}", self.status, self.text()))?;
        Ok(self)
    }

    /// The body as text, for messages.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The value of a header, if it exists and is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Outcome<T> {
        serde_json::from_slice(&self.body).context(format!("read the answer {} {}", self.status, self.text()))
    }

    /// The body as a problem document.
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
    /// A GET.
    pub fn get(path: &'a str) -> Ask<'a> {
        Ask { method: "GET", path, headers: &[], body: "" }
    }

    /// A PUT with a JSON body.
    pub fn put(path: &'a str, body: &'a str) -> Ask<'a> {
        Ask { method: "PUT", path, headers: &[("content-type", "application/json")], body }
    }

    fn body_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.body.as_bytes())
    }
}

/// By address: what proves to a node of a closed cluster that these requests come from an administrator.
static ADMINISTRATORS: LazyLock<RwLock<HashMap<String, String>>> = LazyLock::new(RwLock::default);

/// From now on, requests to this address show this token, unless they have an `authorization` header of their own. An empty one
/// stands for none.
pub fn administer(address: &str, token: String) {
    let mut known = ADMINISTRATORS.write().unwrap_or_else(PoisonError::into_inner);
    known.insert(address.to_owned(), format!("Bearer {token}"));
}

/// The header for a request to this address.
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
    /// A connection that is opened when it is first needed; `address` is `host:port`.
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

    /// The address, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request and waits for the whole answer. After a failure, the next request opens a new connection.
    pub async fn send(&mut self, ask: Ask<'_>, patience: Duration) -> Result<Answer, NoAnswer> {
        self.send_with_body(ask, ask.body_bytes(), patience).await
    }

    /// Sends a request like [`Connection::send`], but with `body`, which need not be text, in place of the request's own.
    pub async fn send_with_body(
        &mut self,
        ask: Ask<'_>,
        body: Bytes,
        patience: Duration,
    ) -> Result<Answer, NoAnswer> {
        let mut sent = false;
        let outcome = timeout(patience, self.exchange(ask, body, &mut sent)).await.unwrap_or_else(|_| {
            Err(if sent { NoAnswer::Late } else { NoAnswer::NotSent("no connection in time".to_string()) })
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

/// An endless answer: its head, and a body that arrives in pieces.
#[derive(Debug)]
pub struct Endless {
    /// Its status.
    pub status: u16,
    body: Incoming,
}

impl Endless {
    /// Requests one, on its own connection.
    pub async fn open(address: &str, ask: Ask<'_>, patience: Duration) -> Result<Endless, NoAnswer> {
        let mut connection = Connection::new(address);
        let asked = timeout(patience, connection.ask(ask, ask.body_bytes(), &mut false))
            .await
            .unwrap_or(Err(NoAnswer::Late));
        let (parts, body) = asked?.into_parts();
        Ok(Endless { status: parts.status.as_u16(), body })
    }

    /// The next piece, or `None` if the answer has ended or nothing arrived in time.
    pub async fn next(&mut self, patience: Duration) -> Option<Bytes> {
        loop {
            let frame = timeout(patience, self.body.frame()).await.ok()??.ok()?;
            if let Ok(piece) = frame.into_data() {
                return Some(piece);
            }
        }
    }
}

/// Sends a request on its own connection.
pub async fn send(address: &str, ask: Ask<'_>, patience: Duration) -> Result<Answer, NoAnswer> {
    Connection::new(address).send(ask, patience).await
}
