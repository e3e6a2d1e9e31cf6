//! A plain HTTP client, which may use any node.

use super::{DEADLINE, OperationResult, txn};
use crate::failure::{Context, Failure, Outcome, ensure};
use crate::http::{Connection, Request, RequestError, Response};
use crate::random::Random;
use balsa_check::{Condition, Kind, Operation, Outcome as Known};
use balsa_wire::header::{IDEMPOTENCY_KEY, IDEMPOTENCY_REPLAYED};
use balsa_wire::kv::{ClearAnswer, DeleteAnswer, Item, PutAnswer};
use balsa_wire::problem::{Code, Outcome as Truth, Problem};
use balsa_wire::txn::TxnAnswer;
use std::time::{Duration, Instant};

/// The timeouts for one attempt to send a request: for clients that retry, and for clients that do not.
const ATTEMPT: Duration = Duration::from_secs(2);
const ONLY_ATTEMPT: Duration = Duration::from_secs(6);
/// The shortest and longest pause between attempts, in milliseconds. The pause doubles after each attempt.
const PAUSE_MS: (u64, u64) = (5, 200);
/// The share of the writes with an idempotency key that are sent to two nodes, in thousandths.
const COPIED_PER_MILLE: u64 = 200;

pub(super) struct HttpClient {
    connections: Vec<Connection>,
    /// Whether requests are retried with an idempotency key until the outcome is known.
    sends_again: bool,
    random: Random,
    /// A client number that makes this client's idempotency keys unique.
    name: u64,
    asked: u64,
}

/// The result of one attempt to send a request, or the combined result of all its attempts.
pub(super) enum Attempt<T> {
    Completed(T),
    NotApplied,
    Unknown,
}

impl Attempt<OperationResult> {
    /// Converts the result of an attempt into the outcome to record for an operation of `kind`.
    pub(super) fn told(self, kind: Kind) -> OperationResult {
        match self {
            Attempt::Completed(told) => told,
            Attempt::NotApplied => OperationResult::nothing(kind),
            Attempt::Unknown => OperationResult::doubt(kind),
        }
    }
}

/// An HTTP request that is resent unchanged on each retry.
pub(super) struct OwnedRequest {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) body: String,
    pub(super) headers: Vec<(&'static str, String)>,
}

impl HttpClient {
    pub(super) fn new(addresses: &[String], sends_again: bool, mut random: Random) -> HttpClient {
        let connections = addresses.iter().map(Connection::new).collect();
        let name = random.draw();
        HttpClient { connections, sends_again, random, name, asked: 0 }
    }

    pub(super) fn sends_again(&self) -> bool {
        self.sends_again
    }

    pub(super) async fn request(
        &mut self,
        kind: Kind,
        condition: Option<&Condition>,
    ) -> Outcome<OperationResult> {
        let request = request(&kind, condition, self.random.chance(500))?;
        let is_copied = self.sends_again && request.method != "GET" && self.random.chance(COPIED_PER_MILLE);
        Ok(self.send(request, is_copied, |response| read(response, &kind)).await?.told(kind))
    }

    /// Retries a request until its outcome is known or the deadline has passed.
    pub(super) async fn settle<T>(
        &mut self,
        request: OwnedRequest,
        read: impl Fn(&Response) -> Outcome<Attempt<T>>,
    ) -> Outcome<Attempt<T>> {
        self.send(request, false, read).await
    }

    async fn send<T>(
        &mut self,
        mut request: OwnedRequest,
        is_copied: bool,
        read: impl Fn(&Response) -> Outcome<Attempt<T>>,
    ) -> Outcome<Attempt<T>> {
        if self.sends_again {
            self.asked += 1;
            request.headers.push((IDEMPOTENCY_KEY, format!("{:x}-{}", self.name, self.asked)));
        }
        let timeout = if self.sends_again { ATTEMPT } else { ONLY_ATTEMPT };
        let began = Instant::now();
        let mut in_doubt = false;
        let mut pause_ms = PAUSE_MS.0;
        loop {
            let node = self.random.below(self.connections.len() as u64) as usize;
            let attempt = if is_copied {
                self.attempt_twice(node, &request, &read).await?
            } else {
                interpret(exchange(&mut self.connections[node], &request, timeout).await, &read)?
            };
            match attempt {
                Attempt::Completed(told) => return Ok(Attempt::Completed(told)),
                Attempt::Unknown => in_doubt = true,
                Attempt::NotApplied => {}
            }
            // Without an idempotency key, only retry a request that was definitely not applied.
            if began.elapsed() > DEADLINE || (in_doubt && !self.sends_again) {
                return Ok(if in_doubt { Attempt::Unknown } else { Attempt::NotApplied });
            }
            tokio::time::sleep(Duration::from_millis(pause_ms + self.random.below(pause_ms))).await;
            pause_ms = (2 * pause_ms).min(PAUSE_MS.1);
        }
    }

    /// Sends a write to `node` and to the next one, at once or in sequence. Two successful responses must be equal,
    /// and a later one must be marked as a replay.
    async fn attempt_twice<T>(
        &mut self,
        node: usize,
        request: &OwnedRequest,
        read: impl Fn(&Response) -> Outcome<Attempt<T>>,
    ) -> Outcome<Attempt<T>> {
        let is_concurrent = self.random.chance(500);
        let nodes = [node, (node + 1) % self.connections.len()];
        let [one, other] = self.connections.get_disjoint_mut(nodes).context("choose two nodes")?;
        let (first, second) = (exchange(one, request, ATTEMPT), exchange(other, request, ATTEMPT));
        let (first, second) =
            if is_concurrent { tokio::join!(first, second) } else { (first.await, second.await) };

        if let (Ok(first), Ok(second)) = (&first, &second)
            && first.is_success()
            && second.is_success()
        {
            let describe = || {
                format!("{} {}: first {}, then {}", request.method, request.path, first.text(), second.text())
            };
            ensure(first.status == second.status && first.body == second.body, || {
                format!("applied twice: {}", describe())
            })?;
            let is_marked = second.header(IDEMPOTENCY_REPLAYED) == Some("true");
            ensure(is_concurrent || is_marked, || format!("a replay lacks its mark: {}", describe()))?;
        }

        Ok(match (interpret(first, &read)?, interpret(second, &read)?) {
            (done @ Attempt::Completed(_), _) | (_, done @ Attempt::Completed(_)) => done,
            (Attempt::NotApplied, Attempt::NotApplied) => Attempt::NotApplied,
            _ => Attempt::Unknown,
        })
    }
}

/// Builds the HTTP request for an operation. With `shorthand`, it uses the short paths at the URL root where
/// possible.
fn request(kind: &Kind, condition: Option<&Condition>, shorthand: bool) -> Outcome<OwnedRequest> {
    let mut headers = vec![("content-type", "application/json".to_string())];
    match condition {
        None => {}
        Some(Condition::Revision(revision)) => headers.push(("if-match", format!("\"{revision}\""))),
        Some(Condition::Exists) => headers.push(("if-match", "*".to_string())),
        Some(Condition::Absent) => headers.push(("if-none-match", "*".to_string())),
        Some(Condition::Value(_)) => {
            return Err(Failure("HTTP does not support conditions on a value".into()));
        }
    }
    let folder = if shorthand && condition.is_none() { "" } else { "/v1/kv" };
    let path = |key: &str| format!("{folder}/{key}");
    let (method, path, body) = match kind {
        Kind::Get { key, .. } => ("GET", path(key), String::new()),
        Kind::Put { key, value } => ("PUT", path(key), format!("{{\"value\":{value}}}")),
        Kind::Delete { key, .. } => ("DELETE", path(key), String::new()),
        Kind::Clear { .. } => ("POST", "/clear".to_string(), String::new()),
        Kind::Txn(asked) => {
            let body = serde_json::to_string(&txn::request(asked)?).context("write a transaction")?;
            ("POST", "/v1/txn".to_string(), body)
        }
        Kind::Append { .. } => return Err(Failure("Balsa does not support appends".into())),
    };
    if method == "GET" {
        headers.clear();
    }
    Ok(OwnedRequest { method, path, body, headers })
}

async fn exchange(
    connection: &mut Connection,
    request: &OwnedRequest,
    timeout: Duration,
) -> Result<Response, RequestError> {
    let headers: Vec<(&str, &str)> =
        request.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let ask = Request { method: request.method, path: &request.path, headers: &headers, body: &request.body };
    connection.send(ask, timeout).await
}

fn interpret<T>(
    result: Result<Response, RequestError>,
    read: impl Fn(&Response) -> Outcome<Attempt<T>>,
) -> Outcome<Attempt<T>> {
    match result {
        Ok(response) => read(&response),
        Err(RequestError::NotSent(_)) => Ok(Attempt::NotApplied),
        Err(RequestError::ConnectionLost(_) | RequestError::TimedOut) => Ok(Attempt::Unknown),
    }
}

fn read(response: &Response, kind: &Kind) -> Outcome<Attempt<OperationResult>> {
    let kind = kind.clone();
    if response.is_success() {
        return Ok(Attempt::Completed(match kind {
            Kind::Get { .. } => {
                let item: Item = response.json()?;
                let value = item.value.map(|value| value.get().to_string()).unwrap_or_default();
                OperationResult::read(kind, Some((value, item.revision)))
            }
            Kind::Put { .. } | Kind::Append { .. } => {
                OperationResult::wrote(kind, response.json::<PutAnswer>()?.revision)
            }
            Kind::Delete { key, .. } => {
                let response: DeleteAnswer = response.json()?;
                OperationResult::wrote(
                    Kind::Delete { key, deleted: Some(response.deleted) },
                    response.revision,
                )
            }
            Kind::Clear { .. } => {
                let response: ClearAnswer = response.json()?;
                OperationResult::wrote(Kind::Clear { deleted: Some(response.deleted) }, response.revision)
            }
            Kind::Txn(asked) => {
                let response: TxnAnswer = response.json()?;
                let revision = response.revision;
                OperationResult::wrote(Kind::Txn(txn::told(asked, response)?), revision)
            }
        }));
    }
    let problem: Problem = response.problem()?;
    match (response.status, problem.code, problem.outcome) {
        (404, Code::KeyNotFound, _) if matches!(kind, Kind::Get { .. }) => {
            Ok(Attempt::Completed(OperationResult::read(kind, None)))
        }
        (412, _, _) => {
            Ok(Attempt::Completed(OperationResult::condition_failed(kind, problem.current_revision)))
        }
        (503 | 504, _, None) if matches!(kind, Kind::Get { .. }) => Ok(Attempt::NotApplied),
        _ => trouble(response, problem.outcome).ok_or_else(|| {
            Failure(format!("{kind:?} got the response {} {}", response.status, response.text()))
        }),
    }
}

/// Classifies an error response to a write as not applied or unknown.
pub(super) fn trouble<T>(response: &Response, outcome: Option<Truth>) -> Option<Attempt<T>> {
    match (response.status, outcome) {
        (503 | 507, Some(Truth::NotApplied)) => Some(Attempt::NotApplied),
        (504, Some(Truth::Unknown)) => Some(Attempt::Unknown),
        _ => None,
    }
}

/// Reads a key linearizably at one node, and fails if the read does. History timestamps are relative to
/// `began`.
pub async fn read_at(address: &str, client: u64, key: &str, began: Instant) -> Outcome<Operation> {
    let kind = Kind::Get { key: key.into(), value: None };
    let request = request(&kind, None, false)?;
    let call_ns = began.elapsed().as_nanos() as u64;
    let read_it = |response: &Response| read(response, &kind);
    let read = interpret(exchange(&mut Connection::new(address), &request, DEADLINE).await, read_it);
    let Attempt::Completed(OperationResult { kind, key_revision, .. }) =
        read.context(format!("read {key} at {address}"))?
    else {
        return Err(Failure(format!(
            "{address} does not answer a read of {key}, although all faults have ended"
        )));
    };
    let return_ns = Some(began.elapsed().as_nanos() as u64);
    Ok(Operation {
        client,
        kind,
        condition: None,
        call_ns,
        return_ns,
        outcome: Known::Ok,
        revision: None,
        key_revision,
    })
}
