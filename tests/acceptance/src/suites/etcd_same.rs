//! The `etcd-same` test: differential testing against a real etcd. Both systems receive the same random
//! calls, and their responses may differ only in cluster IDs, member IDs and Raft terms.
//!
//! All calls go through the JSON gateway, which shares its handlers with gRPC. The generator avoids
//! transactions that put a key and later delete it. Balsa always rejects those, whereas etcd misses the
//! overlap if the delete is in a later branch or has an open-ended range.

mod auth;
mod concurrency;

use crate::support::etcd::{self, Etcd};
use crate::verdict::thousands;
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Connection, Request, StreamingResponse};
use balsa_harness::ports;
use balsa_harness::random::Random;
use balsa_wire::base64;
use serde_json::{Map, Value, json};
use std::time::Duration;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of calls between two comparisons of the watch events.
const CALLS_WATCHED: u64 = 200;
/// The number of other calls for each step of the Lock and Election services.
const CALLS_PER_QUEUE_STEP: u64 = 10;
/// The number of other calls for each call that concerns users and roles.
const CALLS_PER_AUTH_CALL: u64 = 10;
/// The keys that the random etcd API calls use. There are so few that etcd's unstable sort behaves like a
/// stable sort.
const KEYS: [&[u8]; 8] = [b"a", b"a\0", b"ab", b"b", b"b/", b"b/c", b"c", b"\xff\xfe"];
/// The key that nested transactions delete, and no transaction sets.
const NESTED_KEY: &[u8] = b"n";
/// A sentinel key, written as the last change before watch events are compared.
const MARK: &[u8] = b"mark";

/// The arguments of `etcd-same`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of calls [default: 100000, quick: 10000]
    #[arg(long)]
    calls: Option<u64>,
    /// The seed for generating the random etcd API calls.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Options of the `etcd-same` test.
#[derive(Clone, Copy, Debug)]
struct Options {
    /// The number of calls to send.
    calls: u64,
    /// The seed for generating the calls.
    seed: u64,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            calls: arguments.calls.unwrap_or(if quick { 10_000 } else { 100_000 }),
            seed: arguments.seed,
        }
    }
}

/// Runs the `etcd-same` test, and returns a summary.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let options = &Options::new(arguments, quick);
    let binary = etcd::find().ok_or_else(|| {
        Failure("no etcd to compare with: put it on the PATH, or set BALSA_ETCD to its binary".to_owned())
    })?;
    println!("beside {}, seed {}", etcd::version(&binary)?, options.seed);
    // Use a single etcd node, because several would diverge: a transaction that fails on reading a missing
    // revision is still applied by the other nodes.
    let etcd = Etcd::start(&binary, 1).await?;
    let address = format!("127.0.0.1:{}", ports::free()?);
    let _cluster = Cluster::start(1, &["--etcd-listen", &address]).await?;
    let (theirs, ours) = (Connection::new(etcd.addresses()[0].clone()), Connection::new(address));
    let mut pair = Pair {
        theirs,
        ours,
        random: Random::new(options.seed),
        revision: 1,
        compacted: 0,
        leases: Vec::new(),
    };
    let (mut rejected, mut watched) = (0, 1);
    for nth in 1..=options.calls {
        let (path, body) = pair.call();
        rejected += u64::from(!pair.compare(path, &body).await.context(format!("call {nth}"))?);
        if nth % CALLS_WATCHED == 0 || nth == options.calls {
            watched = pair.compare_watches(watched).await.context(format!("the watch after call {nth}"))?;
        }
    }
    let steps = options.calls.div_ceil(CALLS_PER_QUEUE_STEP);
    concurrency::compare(&mut pair, steps).await?;
    let auth_calls = options.calls.div_ceil(CALLS_PER_AUTH_CALL);
    auth::compare(&binary, pair.random, auth_calls).await?;
    Ok(format!(
        "{} calls, {} of them refused by both, {} steps of locks and elections, {} calls with users and roles, and {} revisions as watchers see them: 0 differences",
        thousands(options.calls),
        thousands(rejected),
        thousands(steps),
        thousands(auth_calls),
        thousands(pair.revision)
    ))
}

/// The etcd and Balsa servers under comparison, and the state that they share so far.
struct Pair {
    theirs: Connection,
    ours: Connection,
    random: Random,
    revision: u64,
    compacted: u64,
    leases: Vec<i64>,
}

/// Removes the fields of a response that are allowed to differ between etcd and Balsa.
fn normal(path: &str, mut response: Value) -> Value {
    without_ids(&mut response);
    for list in ["leases", "keys"] {
        if let Some(items) = response.get_mut(list).and_then(Value::as_array_mut) {
            items.sort_by_key(ToString::to_string); // etcd lists leases and their keys in arbitrary order.
        }
    }
    if let Some(hash) = response.get_mut("hash") {
        // Each system hashes its own data format.
        *hash = Value::Null;
    }
    if response["compact_revision"] == "1" {
        // A compaction at the first revision discards nothing, so Balsa does not record it.
        response["compact_revision"] = "-1".into();
    }
    if path == "lease/timetolive" && response["TTL"] != "-1" {
        // The remaining TTL may differ, because a second may pass between the calls to etcd and to Balsa.
        response["TTL"] = Value::Null;
    }
    response
}

/// Removes the `lease` of keys without a value where etcd has omitted it. etcd 3.7 does so in keys-only
/// reads, unlike 3.6 and Balsa.
fn without_omitted_leases(theirs: &Value, ours: &mut Value) {
    match ours {
        Value::Object(members) => {
            if theirs["lease"].is_null() && theirs["value"].is_null() {
                members.remove("lease");
            }
            members.iter_mut().for_each(|(name, member)| without_omitted_leases(&theirs[name], member));
        }
        Value::Array(items) => {
            items.iter_mut().enumerate().for_each(|(nth, item)| without_omitted_leases(&theirs[nth], item))
        }
        _ => {}
    }
}

fn without_ids(value: &mut Value) {
    match value {
        Value::Object(members) => {
            for name in ["cluster_id", "member_id", "raft_term", "detail", "details"] {
                members.remove(name);
            }
            members.values_mut().for_each(without_ids);
        }
        Value::Array(items) => items.iter_mut().for_each(without_ids),
        _ => {}
    }
}

fn number(value: &Value) -> u64 {
    value.as_str().and_then(|digits| digits.parse().ok()).unwrap_or_default()
}

impl Pair {
    /// Sends a call to both etcd and Balsa, and compares the responses. Returns whether the call succeeded.
    async fn compare(&mut self, path: &'static str, body: &Value) -> Outcome<bool> {
        let (route, text) = (format!("/v3/{path}"), body.to_string());
        let request = || Request { method: "POST", ..Request::put(&route, &text) };
        let (theirs, ours) =
            tokio::join!(self.theirs.send(request(), WAIT_TIMEOUT), self.ours.send(request(), WAIT_TIMEOUT));
        let (theirs, ours) = (theirs.context("ask etcd")?, ours.context("ask Balsa")?);
        let response: Value = theirs.json()?;
        let [wanted, found] =
            [&theirs, &ours].map(|it| it.json::<Value>().map(|response| normal(path, response)));
        let (wanted, mut found) = (wanted?, found?);
        if text.contains("keys_only") {
            without_omitted_leases(&wanted, &mut found);
        }
        // If a put in a transaction lacks both its key and its lease, etcd 3.6 reports the key, and 3.7 the
        // lease.
        if path == "kv/txn"
            && wanted["message"] == "etcdserver: requested lease not found"
            && found["message"] == "etcdserver: key not found"
            && text.contains("ignore_")
        {
            return Ok(false);
        }
        ensure(theirs.status == ours.status && wanted == found, || {
            format!("{path} {text}\n  etcd  {} {wanted}\n  Balsa {} {found}", theirs.status, ours.status)
        })?;
        self.revision = self.revision.max(number(&response["header"]["revision"]));
        if theirs.is_success() {
            match path {
                "kv/compaction" => self.compacted = number(&body["revision"]),
                "lease/grant" => self.leases.push(number(&body["ID"]).cast_signed()),
                _ => {}
            }
        }
        Ok(theirs.is_success())
    }

    fn key(&mut self) -> Value {
        let key = match self.random.below(100) {
            0 => b"",
            _ => *self.random.pick(&KEYS),
        };
        Value::String(base64::encode(key))
    }

    /// Returns a random `range_end`, which may be absent.
    fn end(&mut self) -> Value {
        match self.random.below(6) {
            0..3 => Value::Null,
            3 => Value::String(base64::encode(b"\0")),
            _ => self.key(),
        }
    }

    /// Returns a random revision inside or just outside the available history.
    fn near(&mut self) -> String {
        let first = self.revision.saturating_sub(40).max(self.compacted.saturating_sub(1));
        self.random.between(first, self.revision + 2).to_string()
    }

    /// Returns 0 or a random revision above the last compaction. For the revision of a compaction, etcd
    /// returns the hash that it cached at that time.
    fn uncompacted(&mut self) -> String {
        let revision = self.random.between(self.compacted + 1, self.revision + 2);
        if self.random.chance(200) { 0 } else { revision }.to_string()
    }

    /// Returns a random alarm request that raises no alarm.
    fn alarm(&mut self) -> Value {
        let action = *self.random.pick(&["GET", "DEACTIVATE"]);
        json!({"action": action, "alarm": *self.random.pick(&["NONE", "NOSPACE", "CORRUPT"])})
    }

    fn lease(&mut self) -> String {
        match self.leases.len() as u64 {
            count if count > 0 && self.random.chance(850) => {
                self.leases[self.random.below(count) as usize].to_string()
            }
            _ => self.random.between(1, 9).to_string(),
        }
    }

    fn value(&mut self) -> String {
        base64::encode(&[b'0' + self.random.below(4) as u8])
    }

    fn range(&mut self) -> Value {
        let mut range = json!({"key": self.key(), "range_end": self.end()});
        let maybe = |pair: &mut Pair,
                     per_mille,
                     range: &mut Value,
                     name: &str,
                     value: &dyn Fn(&mut Pair) -> Value| {
            if pair.random.chance(per_mille) {
                range[name] = value(pair);
            }
        };
        maybe(self, 300, &mut range, "limit", &|pair| pair.random.below(5).to_string().into());
        maybe(self, 200, &mut range, "revision", &|pair| pair.near().into());
        maybe(self, 300, &mut range, "sort_order", &|pair| {
            (*pair.random.pick(&["NONE", "ASCEND", "DESCEND"])).into()
        });
        let targets = ["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
        maybe(self, 300, &mut range, "sort_target", &|pair| (*pair.random.pick(&targets)).into());
        maybe(self, 100, &mut range, "keys_only", &|_| true.into());
        maybe(self, 100, &mut range, "count_only", &|_| true.into());
        for bound in ["min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"] {
            maybe(self, 60, &mut range, bound, &|pair| pair.near().into());
        }
        range
    }

    fn put(&mut self) -> Value {
        let mut put = json!({"key": self.key(), "value": self.value(), "prev_kv": self.random.chance(300)});
        if self.random.chance(200) {
            put["lease"] = self.lease().into();
        }
        if self.random.chance(60) {
            put["ignore_value"] = true.into();
            put["value"] = if self.random.chance(800) { Value::Null } else { self.value().into() };
        }
        if self.random.chance(60) {
            put["ignore_lease"] = true.into();
        }
        put
    }

    fn delete(&mut self) -> Value {
        json!({"key": self.key(), "range_end": self.end(), "prev_kv": self.random.chance(500)})
    }

    fn comparison(&mut self) -> Value {
        let relation = *self.random.pick(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]);
        let mut compare = json!({"key": self.key(), "range_end": self.end(), "result": relation});
        let (target, member, value) = match self.random.below(5) {
            0 => ("VERSION", "version", self.random.below(4).to_string()),
            1 => ("CREATE", "create_revision", self.near()),
            2 => ("MOD", "mod_revision", self.near()),
            3 => ("VALUE", "value", self.value()),
            _ => ("LEASE", "lease", self.lease()),
        };
        compare["target"] = target.into();
        compare[member] = value.into();
        compare
    }

    fn txn(&mut self, depth: u64) -> Value {
        let mut txn = Map::new();
        let compare: Vec<Value> = (0..self.random.below(3)).map(|_| self.comparison()).collect();
        txn.insert("compare".into(), compare.into());
        for branch in ["success", "failure"] {
            let ops = (0..self.random.below(4)).map(|_| match self.random.below(8) {
                0..3 => json!({"request_put": self.put()}),
                3 | 4 => json!({"request_range": self.range()}),
                5 | 6 if depth == 0 => {
                    let mut delete = self.delete();
                    if delete["range_end"] == base64::encode(b"\0") {
                        delete["range_end"] = Value::Null;
                    }
                    json!({"request_delete_range": delete})
                }
                5 | 6 => {
                    json!({"request_delete_range": {"key": base64::encode(NESTED_KEY), "prev_kv": true}})
                }
                _ if depth < 2 => json!({"request_txn": self.txn(depth + 1)}),
                _ => json!({"request_range": self.range()}),
            });
            let ops: Vec<Value> = ops.collect();
            txn.insert(branch.into(), ops.into());
        }
        txn.into()
    }

    /// Returns the path and body of a random etcd API call.
    fn call(&mut self) -> (&'static str, Value) {
        let random = &mut self.random;
        match random.below(1000) {
            0..250 => ("kv/range", self.range()),
            250..270 => ("kv/put", json!({"key": base64::encode(NESTED_KEY), "value": self.value()})),
            270..500 => ("kv/put", self.put()),
            500..580 => ("kv/deleterange", self.delete()),
            580..880 => ("kv/txn", self.txn(0)),
            880..895 => ("maintenance/hashkv", json!({"revision": self.uncompacted()})),
            895..897 => ("maintenance/hash", json!({})),
            897..900 => ("maintenance/alarm", self.alarm()),
            900..910 => ("kv/compaction", json!({"revision": self.near()})),
            910..940 => {
                let id = *random.pick(&[1, 2, 3, 1_i64 << 55, 1 << 60]);
                (
                    "lease/grant",
                    json!({"ID": id.to_string(), "TTL": random.between(5_000, 9_000).to_string()}),
                )
            }
            940..960 => ("lease/revoke", json!({"ID": self.lease()})),
            960..980 => ("lease/timetolive", json!({"ID": self.lease(), "keys": self.random.chance(700)})),
            980..990 => ("lease/keepalive", json!({"ID": self.lease()})),
            _ => ("lease/leases", json!({})),
        }
    }

    /// Watches all keys on both etcd and Balsa from revision `from`, and compares the events. Returns the
    /// next revision to watch from.
    async fn compare_watches(&mut self, from: u64) -> Outcome<u64> {
        let from = from.max(self.compacted).max(1);
        let mark = json!({"key": base64::encode(MARK), "value": self.value()});
        self.compare("kv/put", &mark).await?;
        let create = json!({"create_request": {
            "key": base64::encode(b"\0"), "range_end": base64::encode(b"\0"), "start_revision": from.to_string(), "prev_kv": true,
        }});
        let until = self.revision;
        let mut theirs = events(self.theirs.address(), &create, until).await.context("watch etcd")?;
        let mut ours = events(self.ours.address(), &create, until).await.context("watch Balsa")?;
        // etcd has already discarded the previous values at the compaction revision.
        let is_at_start =
            |event: &&mut Value| number(&event["kv"]["mod_revision"]) == from && from == self.compacted;
        for event in theirs.iter_mut().chain(&mut ours).filter(is_at_start) {
            event["prev_kv"] = Value::Null;
        }
        let differs = theirs.iter().zip(&ours).find(|(their, our)| their != our);
        if let Some((their, our)) = differs {
            return Err(Failure(format!("watch from {from}\n  etcd  {their}\n  Balsa {our}")));
        }
        ensure(theirs.len() == ours.len(), || {
            format!("watch from {from}: {} events of etcd, {} of Balsa", theirs.len(), ours.len())
        })?;
        Ok(until + 1)
    }
}

/// Opens an etcd API watch, and returns its events up to revision `until`.
async fn events(address: &str, create: &Value, until: u64) -> Outcome<Vec<Value>> {
    let text = create.to_string();
    let request = Request { method: "POST", ..Request::put("/v3/watch", &text) };
    let mut watch = StreamingResponse::open(address, request, WAIT_TIMEOUT).await.context("open a watch")?;
    let (mut read, mut events) = (Vec::new(), Vec::new());
    loop {
        let piece = watch.next(WAIT_TIMEOUT).await.ok_or_else(|| {
            Failure(format!(
                "the watch ended or fell silent before revision {until}, after {} events",
                events.len()
            ))
        })?;
        read.extend_from_slice(&piece);
        while let Some(end) = read.iter().position(|byte| *byte == b'\n') {
            let line: Value = serde_json::from_slice(&read[..end]).context("read an answer of a watch")?;
            read.drain(..=end);
            let result = &line["result"];
            ensure(result["canceled"] != true, || format!("the watch was cancelled: {line}"))?;
            events.extend(result["events"].as_array().into_iter().flatten().cloned());
        }
        if events.last().is_some_and(|last| number(&last["kv"]["mod_revision"]) >= until) {
            return Ok(events);
        }
    }
}
