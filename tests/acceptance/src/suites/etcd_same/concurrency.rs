//! Random calls to the Lock and Election services, with waiting calls and an `Observe` stream.
//!
//! The generator avoids two documented differences: it never joins a queue with a lease that is already in
//! it, and never revokes the lease of a waiting candidate in an election.

use super::{Pair, WAIT_TIMEOUT, normal};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{self, Request, StreamingResponse};
use balsa_wire::base64;
use serde_json::{Value, json};
use std::collections::VecDeque;
use tokio::task::JoinHandle;

/// The name of the lock and of the election. Both share one queue of keys.
const NAME: &str = "queue";
/// Maximum number of contenders in the queue.
const CONTENDERS_MAX: usize = 5;

/// A stream of JSON lines from etcd or Balsa.
struct Lines {
    response: StreamingResponse,
    unread: Vec<u8>,
}

impl Lines {
    async fn open(address: &str, path: &str, body: &Value) -> Outcome<Lines> {
        let (route, text) = (format!("/v3/{path}"), body.to_string());
        let request = Request { method: "POST", ..Request::put(&route, &text) };
        let response = StreamingResponse::open(address, request, WAIT_TIMEOUT).await.context(path)?;
        Ok(Lines { response, unread: Vec::new() })
    }

    async fn next(&mut self) -> Outcome<Value> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                return Ok(normal("", serde_json::from_slice(&line).context("parse a line of a stream")?));
            }
            let piece = self.response.next(WAIT_TIMEOUT).await;
            self.unread.extend(piece.ok_or_else(|| Failure("a stream ended or fell silent".to_owned()))?);
        }
    }
}

/// Reads the next line from etcd's stream and from Balsa's, and compares them.
async fn compare_lines(what: &str, [theirs, ours]: &mut [Lines; 2]) -> Outcome<()> {
    same(
        what,
        &theirs.next().await.context("read from etcd")?,
        &ours.next().await.context("read from Balsa")?,
    )
}

fn same(what: &str, theirs: &Value, ours: &Value) -> Outcome<()> {
    ensure(theirs == ours, || format!("{what}\n  etcd  {theirs}\n  Balsa {ours}"))
}

/// A `Lock` or `Campaign` call that was sent to both servers.
struct Contender {
    path: &'static str,
    lease: String,
    /// The `LeaderKey` that identifies the contender's key.
    leader: Value,
    /// The status and body of etcd's response and of Balsa's.
    responses: Vec<JoinHandle<Outcome<Value>>>,
}

impl Contender {
    async fn compare_responses(&mut self) -> Outcome<()> {
        let mut responses = Vec::new();
        for response in self.responses.drain(..) {
            responses.push(response.await.context(self.path)??);
        }
        same(self.path, &responses[0], &responses[1])
    }
}

/// The queue's state, which is the same on both servers.
struct Queue<'a> {
    pair: &'a mut Pair,
    contenders: VecDeque<Contender>,
    /// Watches of the queue's keys, which show when a waiting call has written its key.
    watches: [Lines; 2],
    /// The `Observe` streams. They are opened with the first leader, because etcd sends no headers until
    /// then.
    observers: Option<[Lines; 2]>,
    /// The `LeaderKey` of an earlier leader.
    former: Value,
}

/// Runs `steps` random steps. The servers must have the same revision.
pub(super) async fn compare(pair: &mut Pair, steps: u64) -> Outcome<()> {
    let name = base64::encode(NAME.as_bytes());
    for (path, body) in [
        ("lock/lock", json!({"name": name, "lease": "404"})),
        ("lock/unlock", json!({})),
        ("election/campaign", json!({"name": name, "lease": "404"})),
        ("election/leader", json!({"name": name})),
        ("election/proclaim", json!({})),
        ("election/proclaim", json!({"leader": {"lease": "404"}})),
        ("election/resign", json!({})),
        ("election/resign", json!({"leader": {"lease": "404"}})),
        ("lease/grant", json!({"ID": "-26", "TTL": "5000"})),
        ("lock/lock", json!({"lease": "-26"})),
    ] {
        pair.compare(path, &body).await?;
    }
    let [key, end] = ["/", "0"].map(|last| base64::encode(format!("{NAME}{last}").as_bytes()));
    let create = json!({"create_request": {"key": key, "range_end": end}});
    let mut watches = open_both(pair, "watch", &create).await?;
    compare_lines("a new watch", &mut watches).await?;
    let former = json!({"key": key, "rev": "1", "lease": "-26"});
    let mut queue = Queue { pair, contenders: VecDeque::new(), watches, observers: None, former };
    for step in 1..=steps {
        queue.step(0x1000 + step).await.context(format!("step {step} of the locks and elections"))?;
    }
    Ok(())
}

async fn open_both(pair: &Pair, path: &str, body: &Value) -> Outcome<[Lines; 2]> {
    let theirs = Lines::open(pair.theirs.address(), path, body).await?;
    Ok([theirs, Lines::open(pair.ours.address(), path, body).await?])
}

impl Queue<'_> {
    async fn step(&mut self, unused_lease: u64) -> Outcome<()> {
        let (name, value) = (base64::encode(NAME.as_bytes()), self.pair.value());
        match self.pair.random.below(10) {
            _ if self.contenders.is_empty() => self.join(unused_lease).await?,
            0..4 if self.contenders.len() < CONTENDERS_MAX => self.join(unused_lease).await?,
            0..7 => self.hand_over().await?,
            7 | 8 => {
                let proclaim = json!({"leader": self.contenders[0].leader, "value": value});
                self.pair.compare("election/proclaim", &proclaim).await?;
                compare_lines("the event of a proclamation", &mut self.watches).await?;
                self.compare_observers().await?;
            }
            _ => {
                self.pair
                    .compare("election/proclaim", &json!({"leader": self.former, "value": value}))
                    .await?;
                self.pair.compare("election/resign", &json!({"leader": self.former})).await?;
            }
        }
        self.pair.compare("election/leader", &json!({"name": name})).await?;
        let mut waiting = self.contenders.iter().flat_map(|contender| &contender.responses);
        ensure(!waiting.any(JoinHandle::is_finished), || "a call returned before its turn".to_owned())
    }

    /// Starts a `Lock` or `Campaign` call with a new lease.
    async fn join(&mut self, lease: u64) -> Outcome<()> {
        let (name, key) = (base64::encode(NAME.as_bytes()), format!("{NAME}/{lease:x}"));
        let lease = lease.to_string();
        self.pair.compare("lease/grant", &json!({"ID": lease, "TTL": "5000"})).await?;
        let path = *self.pair.random.pick(&["lock/lock", "election/campaign"]);
        let text = json!({"name": name, "lease": lease, "value": self.pair.value()}).to_string();
        let responses = [&self.pair.theirs, &self.pair.ours]
            .map(|server| tokio::spawn(wait(server.address().to_owned(), path, text.clone())));
        compare_lines("the event of a new contender", &mut self.watches).await?;
        let key = base64::encode(key.as_bytes());
        self.pair.compare("kv/range", &json!({"key": key})).await?;
        let leader = json!({"name": name, "key": key, "rev": self.pair.revision.to_string(), "lease": lease});
        self.contenders.push_back(Contender { path, lease, leader, responses: responses.into() });
        if self.contenders.len() == 1 {
            self.contenders[0].compare_responses().await?;
            self.compare_observers().await?;
        }
        Ok(())
    }

    /// Removes the first contender in one of three ways, and compares the responses of its successor.
    async fn hand_over(&mut self) -> Outcome<()> {
        let Some(first) = self.contenders.pop_front() else { return Ok(()) };
        let (path, body) = match self.pair.random.below(3) {
            0 => ("lock/unlock", json!({"key": first.leader["key"]})),
            1 => ("election/resign", json!({"leader": first.leader})),
            _ => ("lease/revoke", json!({"ID": first.lease})),
        };
        self.pair.compare(path, &body).await?;
        compare_lines("the event of a handover", &mut self.watches).await?;
        self.former = first.leader;
        if let Some(successor) = self.contenders.front_mut() {
            successor.compare_responses().await?;
            self.compare_observers().await?;
        }
        Ok(())
    }

    async fn compare_observers(&mut self) -> Outcome<()> {
        let observers = match self.observers.take() {
            Some(observers) => observers,
            None => {
                let observe = json!({"name": base64::encode(NAME.as_bytes())});
                open_both(self.pair, "election/observe", &observe).await?
            }
        };
        compare_lines("election/observe", self.observers.insert(observers)).await
    }
}

/// Sends a call that may wait for its turn, and returns the response's status and body.
async fn wait(address: String, path: &'static str, text: String) -> Outcome<Value> {
    let route = format!("/v3/{path}");
    let request = Request { method: "POST", ..Request::put(&route, &text) };
    let response = http::send(&address, request, 10 * WAIT_TIMEOUT).await.context(path)?;
    Ok(json!([response.status, normal(path, response.json()?)]))
}
