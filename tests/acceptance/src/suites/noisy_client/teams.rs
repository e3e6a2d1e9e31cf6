//! Team A, which has a quota, exhausts every limit that a principal can, through both APIs. Team B, whose
//! history is kept, must see no failed request, keep its lock, and be able to undo a change that it made
//! before. The quick form leaves out the tables with 100,000 entries or more.

use crate::suites::accident::shell;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Connection, Request, Response, StreamingResponse};
use balsa_harness::random::Random;
use balsa_wire::base64::encode;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

const SETUP: &str = "set -e
    for team in a b; do balsa role put $team --allow $team/=read,write,lock --member $team; balsa token new $team >$team; done
    balsa prefix put a/ --max-bytes 4MiB --max-keys 1000
    balsa prefix put b/config/ --keep-history 1MiB
    export BALSA_TOKEN_FILE=b
    balsa put b/config/mode good; balsa put b/config/mode bad";
/// The number of requests that team A has in flight.
const CONNECTIONS: usize = 64;
const WATCHERS_MAX: usize = 160;
const CONNECTIONS_MAX: usize = 480;
const LARGE_VALUE_BYTES: usize = 384 << 10;
const QUIET_ROUNDS: u64 = 30;
const PAUSE: Duration = Duration::from_millis(20);

/// Runs the scenario on a new cluster with this key file, and returns its measurements.
pub(super) async fn run(work: &Path, key: &str, quick: bool) -> Outcome<String> {
    let quota_bytes: usize = if quick { 64 << 20 } else { 1 << 30 };
    let limits = format!(
        "--quota-bytes={quota_bytes} --watchers-max={WATCHERS_MAX} --connections-max={CONNECTIONS_MAX}"
    );
    let settings =
        Vec::from_iter(limits.split(' ').chain(["--cluster-key", key, "--etcd-listen", OWN_ADDRESS]));
    let cluster = Cluster::start(3, &settings).await?;
    let outcome = scenario(&cluster, work, quota_bytes, quick).await;
    cluster.explain(outcome)
}

async fn scenario(cluster: &Cluster, work: &Path, quota_bytes: usize, quick: bool) -> Outcome<String> {
    let sh = async |script: &str| shell(work, cluster.address(0), script).await;
    sh(SETUP).await?;
    let team = |token: String| -> Outcome<Team> {
        Ok(Team {
            bearer: format!("Bearer {}", token.trim()),
            http: cluster.address(0).to_owned(),
            etcd: cluster.etcd_address(0)?,
        })
    };
    let (a, b) = (team(sh("cat a").await?)?, team(sh("cat b").await?)?);
    let lock = b.call(&Call::new("POST /v1/locks/b/leader", json!({"ttl": "30s"}))).await?;
    let quiet = b.work(&lock, |rounds| rounds == QUIET_ROUNDS).await?;

    let is_done = Cell::new(false);
    let noise = async {
        a.overwrite(quota_bytes * 3 / 2).await?;
        a.exhaust_tables(quick).await?;
        let _held = a.exhaust_node().await?;
        b.work(&lock, |rounds| rounds == QUIET_ROUNDS).await?;
        let status = sh("balsa status 2>&1").await?;
        for what in [if quick { "sessions" } else { "leases" }, "lock", "watchers", "connections"] {
            ensure(status.lines().any(|line| line.contains(what) && line.contains("`a`")), || {
                format!("{what}: {status}")
            })?;
        }
        is_done.set(true);
        Ok(())
    };
    let (noisy, ()) = tokio::try_join!(b.work(&lock, |_| is_done.get()), noise)?;

    let fenced = json!({"if": [{"lock": "b/leader", "token": lock["token"]}], "then": []});
    let fenced = b.call(&Call::new("POST /v1/txn", fenced)).await?;
    ensure(fenced["succeeded"] == true, || format!("team B lost its lock: {fenced}"))?;
    let undone = sh("! balsa ls --at 1 && export BALSA_TOKEN_FILE=b && balsa undo b/config/mode >&2 && balsa get b/config/mode").await?;
    ensure(undone.trim() == r#""good""#, || format!("team B's undo left {undone}"))?;
    Ok(format!(
        "beside a team at all its limits, no request failed, and p99 was {noisy:.1?}, {:.1} times the quiet {quiet:.1?}",
        noisy.div_duration_f64(quiet)
    ))
}

/// A request to either API.
struct Call {
    method_and_path: String,
    header: Option<(&'static str, String)>,
    body: String,
}

impl Call {
    fn new(method_and_path: impl Into<String>, body: Value) -> Call {
        Call {
            method_and_path: method_and_path.into(),
            header: None,
            body: if body.is_null() { String::new() } else { body.to_string() },
        }
    }

    fn put(key: &str, header: &'static str, value: String) -> Call {
        Call { header: Some((header, value)), ..Call::new(format!("PUT /v1/kv/{key}"), json!({"value": 1})) }
    }

    fn etcd_put(key: &str, value: &[u8]) -> Call {
        Call::new("POST /v3/kv/put", json!({"key": encode(key.as_bytes()), "value": encode(value)}))
    }
}

/// A principal, and the addresses of the node that both teams use.
struct Team {
    bearer: String,
    http: String,
    etcd: String,
}

impl Team {
    fn connect(&self, call: &Call) -> Connection {
        Connection::new(if call.method_and_path.contains(" /v3/") { &self.etcd } else { &self.http })
    }

    async fn send(&self, connection: &mut Connection, call: &Call) -> Outcome<Response> {
        let (method, path) = call.method_and_path.split_once(' ').expect("a method and a path");
        let mut headers = vec![("authorization", &self.bearer[..])];
        headers.extend(call.body.starts_with('{').then_some(("content-type", "application/json")));
        headers.extend(call.header.as_ref().map(|(name, value)| (*name, &value[..])));
        connection
            .send(Request { method, path, headers: &headers, body: &call.body }, WAIT_TIMEOUT)
            .await
            .context(path)
    }

    /// Repeats a request while the team is throttled.
    async fn send_when_admitted(&self, connection: &mut Connection, call: &Call) -> Outcome<Response> {
        eventually("the end of the throttling", WAIT_TIMEOUT, async || {
            let response = self.send(connection, call).await?;
            let is_throttled =
                ["overloaded", "too many requests"].iter().any(|text| response.text().contains(text));
            Ok((!is_throttled).then_some(response))
        })
        .await
    }

    /// Sends a request, which must succeed, on a new connection.
    async fn call(&self, call: &Call) -> Outcome<Value> {
        self.send(&mut self.connect(call), call).await?.ensure_success(&call.method_and_path)?.json()
    }

    async fn watch(&self, prefix: &str) -> Outcome<StreamingResponse> {
        let (path, headers) = (format!("/v1/watch?prefix={prefix}"), [("authorization", &self.bearer[..])]);
        StreamingResponse::open(
            &self.http,
            Request { headers: &headers, ..Request::get(&path) },
            WAIT_TIMEOUT,
        )
        .await
        .context("watch")
    }

    /// As team B, uses a little of everything, without retries. Returns the 99th percentile of the latency.
    async fn work(&self, lock: &Value, is_done: impl Fn(u64) -> bool) -> Outcome<Duration> {
        let mut latencies = Vec::new();
        for _ in (0..).take_while(|rounds| !is_done(*rounds)) {
            let session = &self.call(&Call::new("POST /v1/sessions", Value::Null)).await?["session"];
            for call in [
                Call::put("b/state", "idempotency-key", session.to_string()),
                Call::put("b/state", "balsa-session", format!("{session}:1:1")),
                Call::new("GET /v1/kv/b/state", Value::Null),
                Call::new(format!("POST /v1/locks/b/{session}"), json!({"ttl": "1s"})),
                Call::new(format!("POST /v1/leases/{}/keepalive", lock["lease"]), Value::Null),
                Call::etcd_put("b/state", b"1"),
                Call::new("POST /v3/lease/grant", json!({"TTL": 2})),
            ] {
                let started = Instant::now();
                self.call(&call).await?;
                latencies.push(started.elapsed());
                tokio::time::sleep(PAUSE).await;
            }
            ensure(self.watch("b/").await?.status == 200, || "team B cannot watch".into())?;
        }
        latencies.sort();
        Ok(latencies[latencies.len() * 99 / 100])
    }

    /// As team A, overwrites one key until it has written this much.
    async fn overwrite(&self, bytes: usize) -> Outcome<()> {
        let mut random = Random::new(0);
        let value = Vec::from_iter((0..LARGE_VALUE_BYTES).map(|_| random.draw() as u8));
        let call = Call { body: encode(&value), ..Call::put("a/state", "content-type", "text/plain".into()) };
        let mut connection = self.connect(&call);
        for _ in 0..bytes / call.body.len() {
            self.send_when_admitted(&mut connection, &call).await?.ensure_success("overwrite a value")?;
        }
        Ok(())
    }

    /// Sends numbered requests until they are rejected with this text, and checks how many have succeeded.
    async fn exhaust(&self, rejection: &str, at_least: u64, make: impl Fn(u64) -> Call) -> Outcome<()> {
        let (next, started) = (Cell::new(1), Instant::now());
        try_join_all((0..CONNECTIONS).map(async |_| {
            let mut connection = self.connect(&make(0));
            loop {
                let response =
                    self.send_when_admitted(&mut connection, &make(next.replace(next.get() + 1))).await?;
                if response.text().contains(rejection) {
                    return Outcome::Ok(());
                }
                response.ensure_success("a request of team A")?;
                ensure(next.get() < 2 * (at_least + CONNECTIONS as u64), || {
                    format!("no request got {rejection}")
                })?;
            }
        }))
        .await?;
        let accepted = next.get() - 1 - CONNECTIONS as u64;
        println!(
            "{accepted} times {:.40} in {:.1?}, then {rejection}",
            make(0).method_and_path,
            started.elapsed()
        );
        ensure(accepted >= at_least, || format!("team A got {rejection} after {accepted} requests"))
    }

    async fn exhaust_tables(&self, quick: bool) -> Outcome<()> {
        self.exhaust("4194304 bytes", 30, |nth| Call::etcd_put(&format!("a/large/{nth}"), &vec![0; 100_000]))
            .await?;
        self.exhaust("1000 keys", 900, |nth| {
            Call::new(format!("PUT /v1/kv/a/{nth}?ttl=1h"), json!({"value": 1}))
        })
        .await?;
        let session = &self.call(&Call::new("POST /v1/sessions", Value::Null)).await?["session"];
        self.exhaust("reply_table_full", 9_000, |_| Call::new("POST /v1/sessions", Value::Null)).await?;
        if quick {
            // In this small store, the space for locks runs out long before their number.
            let lock = |nth| Call::new(format!("POST /v1/locks/a/{nth:04000}"), json!({"ttl": "1h"}));
            return self.exhaust("table_full", 1_900, lock).await;
        }
        self.exhaust("reply_table_full", 95_000, |nth| {
            Call::put("a/state", "balsa-session", format!("{session}:{nth}:1"))
        })
        .await?;
        self.exhaust("reply_table_full", 95_000, |nth| {
            Call::put("a/state", "idempotency-key", nth.to_string())
        })
        .await?;
        self.exhaust("table_full", 95_000, |nth| {
            Call::new(format!("POST /v1/locks/a/{nth}"), json!({"ttl": "1h"}))
        })
        .await?;
        self.exhaust("Leases", 1_800_000, |_| Call::new("POST /v3/lease/grant", json!({"TTL": 3600}))).await
    }

    /// Opens watchers, and then connections, until the node rejects them.
    async fn exhaust_node(&self) -> Outcome<(Vec<StreamingResponse>, Vec<Connection>)> {
        let (mut watchers, mut connections, get) =
            (Vec::new(), Vec::new(), Call::new("GET /v1/kv/a/state", Value::Null));
        for _ in 0..2 * WATCHERS_MAX {
            watchers.extend(Some(self.watch("a/").await?).filter(|watcher| watcher.status == 200));
        }
        for _ in 0..CONNECTIONS_MAX {
            let mut connection = self.connect(&get);
            if self.send(&mut connection, &get).await.is_ok_and(|response| response.is_success()) {
                connections.push(connection);
            }
        }
        ensure(watchers.len() < 2 * WATCHERS_MAX && connections.len() < CONNECTIONS_MAX, || {
            "team A reached no limit".into()
        })?;
        Ok((watchers, connections))
    }
}
