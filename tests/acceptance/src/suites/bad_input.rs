//! The `bad-input` test: sends malformed and oversized requests to a running cluster.
//!
//! Each request must get the correct status and error code, and a detail that names the mistake and the
//! correct form. For writes, the error must state that nothing was applied. No node may exit, the store must
//! not change, memory must stay bounded, and the cluster must still serve requests afterwards.

use crate::support::connections;
use crate::verdict::{mib, thousands};
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Connection, Request};
use balsa_wire::kv::Item;
use balsa_wire::problem::{self, Code};
use std::time::Duration;

/// The arguments of `bad-input`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of idle connections to hold open at once.
    #[arg(long, default_value_t = 10_000)]
    connections: usize,
}

/// Options of the `bad-input` test.
#[derive(Debug, Clone)]
struct Options {
    /// How many times to send each bad request.
    rounds: u64,
    /// The number of idle connections held open at once.
    connections: usize,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options { rounds: if quick { 10 } else { 100 }, connections: arguments.connections }
    }
}

/// The node's default size limits, as stated in the API documentation.
const KEY_BYTES_MAX: usize = 4_096;
const VALUE_BYTES_MAX: usize = 1 << 20;
/// How much a node's memory may grow while bad requests are repeated, in bytes: buffers for a few requests of
/// the largest size, and memory that the allocator keeps.
const GROWTH_BYTES_MAX: u64 = 64 << 20;
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// This key exists before the test, and must be unchanged after it.
const SENTINEL: &str = "/sentinel";

/// An invalid request and the error that it must produce.
#[derive(Debug)]
struct Case {
    name: &'static str,
    method: &'static str,
    path: String,
    headers: Vec<(&'static str, &'static str)>,
    body: String,
    status: u16,
    code: Code,
    /// Substrings that the error's detail must contain, naming the mistake and the correct form.
    says: &'static [&'static str],
}

/// Runs the `bad-input` test on a new three-node cluster, and returns a summary of the checks.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let options = &Options::new(arguments, quick);
    connections::raise_file_limit(options.connections as u64 + 1_000)?;
    let mut cluster = Cluster::start(3, &[]).await?;
    let outcome = all(&mut cluster, options).await;
    cluster.explain(outcome)
}

async fn all(cluster: &mut Cluster, options: &Options) -> Outcome<String> {
    cluster.request_ok(0, Request::put(SENTINEL, "{\"value\":\"untouched\"}")).await?;
    cluster.wait_until_digests_agree().await?;
    let before = cluster.status(0).await?.store.revision;

    let cases = cases();
    println!("{} requests, each to every node:", cases.len());
    for case in &cases {
        for node in 0..cluster.size() {
            let mut connection = Connection::new(cluster.address(node));
            let detail = case.check(&mut connection).await?;
            if node == 0 {
                println!("  {}: {} {}: {detail}", case.name, case.status, case.code.as_str());
            }
        }
    }
    println!("incomplete requests:");
    let halves = connections::incomplete_requests(cluster.address(0)).await?;
    for half in &halves {
        println!("  {half}");
    }

    let growth = repeat(cluster, &cases, options.rounds).await?;
    let idle = connections::idle(cluster, options.connections).await?;
    let rejected = connections::too_many().await?;

    for node in 0..cluster.size() {
        if let Some(status) = cluster.process(node).ended()? {
            return Err(Failure(format!("node {node} ended unexpectedly ({status})")));
        }
        ensure(!cluster.process(node).log().contains("panicked"), || format!("node {node} panicked"))?;
    }
    cluster.wait_until_digests_agree().await?;
    // Every change of the store increments the revision, so an unchanged revision shows that no bad request
    // was applied.
    let after = cluster.status(0).await?.store.revision;
    ensure(before == after, || {
        format!("a bad request changed the store: the revision was {before:?}, and is {after:?}")
    })?;
    for node in 0..cluster.size() {
        let item: Item = cluster.request_ok(node, Request::get(SENTINEL)).await?.json()?;
        let value = item.value.map(|value| value.get().to_string());
        ensure(value.as_deref() == Some("\"untouched\"") && item.version == 1, || {
            format!("{SENTINEL} changed to {value:?}")
        })?;
        cluster.request_ok(node, Request::put(&format!("/after-{node}"), "{\"value\":1}")).await?;
    }
    cluster.wait_until_digests_agree().await?;
    Ok(format!(
        "{} bad and {} incomplete requests refused clearly, {growth}, {idle}, {rejected}, no node ended, state \
         untouched, still serves",
        cases.len(),
        halves.len(),
    ))
}

/// Repeats all invalid requests, and checks that the nodes' memory stays bounded.
async fn repeat(cluster: &mut Cluster, cases: &[Case], rounds: u64) -> Outcome<String> {
    let mut grown_most = 0;
    let mut sent = 0;
    for node in 0..cluster.size() {
        let mut connection = Connection::new(cluster.address(node));
        // Warm up first, because the first rounds allocate buffers that the node keeps.
        for _ in 0..rounds.div_ceil(5) {
            for case in cases {
                case.check(&mut connection).await?;
            }
        }
        let before = cluster.process(node).resident_bytes()?;
        for _ in 0..rounds {
            for case in cases {
                case.check(&mut connection).await?;
                sent += 1;
            }
        }
        let after = cluster.process(node).resident_bytes()?;
        println!("  node {node}: {} before, {} after {rounds} rounds of all cases", mib(before), mib(after));
        let grown = after.saturating_sub(before);
        ensure(grown <= GROWTH_BYTES_MAX, || {
            format!("node {node} grew by {} over {rounds} rounds of bad requests", mib(grown))
        })?;
        grown_most = grown_most.max(grown);
    }
    Ok(format!("{} repetitions grew a node by {} at most", thousands(sent), mib(grown_most)))
}

impl Case {
    /// Sends the invalid request, checks the error response, and returns its `detail`.
    async fn check(&self, connection: &mut Connection) -> Outcome<String> {
        let request =
            Request { method: self.method, path: &self.path, headers: &self.headers, body: &self.body };
        let response = connection.send(request, WAIT_TIMEOUT).await;
        let response =
            response.context(format!("get an answer to `{}` from {}", self.name, connection.address()))?;
        let wrong =
            |what: &str| Failure(format!("`{}`: {what}: {} {}", self.name, response.status, response.text()));
        let problem = response.problem().map_err(|Failure(why)| wrong(&why))?;
        if (response.status, problem.status, problem.code) != (self.status, self.status, self.code) {
            return Err(wrong(&format!("expected {} {}", self.status, self.code.as_str())));
        }
        for word in self.says {
            if !problem.detail.contains(word) {
                return Err(wrong(&format!("its detail must contain `{word}`")));
            }
        }
        let writes = !matches!(self.method, "GET" | "HEAD" | "PATCH");
        let outcome = match self.code {
            // Once a session has expired, the node cannot know whether an earlier attempt of the write was
            // applied.
            Code::SessionExpired => problem::Outcome::Unknown,
            _ => problem::Outcome::NotApplied,
        };
        if writes && problem.outcome != Some(outcome) {
            return Err(wrong(&format!("its outcome must be {outcome:?}")));
        }
        if self.status == 405 && response.header("allow").is_none() {
            return Err(wrong("a 405 must list the allowed methods"));
        }
        Ok(problem.detail)
    }
}

const JSON: (&str, &str) = ("content-type", "application/json");
const OK_BODY: &str = "{\"value\":1}";

fn cases() -> Vec<Case> {
    let case = |name,
                method,
                path: &str,
                headers: &[(&'static str, &'static str)],
                body: &str,
                status,
                code,
                says| {
        Case {
            name,
            method,
            path: path.to_string(),
            headers: headers.to_vec(),
            body: body.to_string(),
            status,
            code,
            says,
        }
    };
    let long_key = "k".repeat(KEY_BYTES_MAX + 1);
    let long_value = format!("{{\"value\":\"{}\"}}", "v".repeat(VALUE_BYTES_MAX - 1));
    let long_body = format!("{{\"value\":\"{}\"}}", "v".repeat(2 * VALUE_BYTES_MAX));
    let (at_root, in_full) = (format!("/{long_key}"), format!("/v1/kv/{long_key}"));
    let wide = format!("/v1/kv/{}", "%F0%9F%8C%B3".repeat(KEY_BYTES_MAX / 4 + 1));
    let long_id: &'static str = LONG_ID;
    vec![
        case(
            "key of 4,097 bytes at the root",
            "PUT",
            &at_root,
            &[JSON],
            OK_BODY,
            400,
            Code::KeyTooLong,
            &["4097", "4096"],
        ),
        case(
            "key of 4,097 bytes",
            "PUT",
            &in_full,
            &[JSON],
            OK_BODY,
            400,
            Code::KeyTooLong,
            &["4097", "4096"],
        ),
        case(
            "GET of a key of 4,097 bytes",
            "GET",
            &in_full,
            &[],
            "",
            400,
            Code::KeyTooLong,
            &["4097", "4096"],
        ),
        case(
            "key of 4,100 bytes in 1,025 characters",
            "DELETE",
            &wide,
            &[],
            "",
            400,
            Code::KeyTooLong,
            &["4100", "4096"],
        ),
        case("empty key", "PUT", "/v1/kv/", &[JSON], OK_BODY, 400, Code::InvalidKey, &["empty", "1 to 4096"]),
        case(
            "key that is not UTF-8",
            "PUT",
            "/v1/kv/%FF",
            &[JSON],
            OK_BODY,
            400,
            Code::InvalidKey,
            &["UTF-8"],
        ),
        case("key with a broken escape", "GET", "/v1/kv/a%2", &[], "", 400, Code::InvalidKey, &["%"]),
        case(
            "value of a byte over 1 MiB",
            "PUT",
            "/v1/kv/a",
            &[JSON],
            &long_value,
            413,
            Code::TooLarge,
            &["value", "1048576"],
        ),
        case(
            "raw value of 2 MiB",
            "PUT",
            "/v1/kv/a",
            &[],
            &long_body,
            413,
            Code::TooLarge,
            &["larger", "limit", "bytes"],
        ),
        case(
            "body of 2 MiB at the root",
            "PUT",
            "/a",
            &[JSON],
            &long_body,
            413,
            Code::TooLarge,
            &["larger", "limit", "bytes"],
        ),
        case(
            "broken JSON",
            "PUT",
            "/a",
            &[JSON],
            "{\"value\":",
            400,
            Code::InvalidJson,
            &["{\"value\": JSON}", "line 1 column 9"],
        ),
        case(
            "no JSON at all",
            "PUT",
            "/v1/kv/a",
            &[JSON],
            "value=1",
            400,
            Code::InvalidJson,
            &["{\"value\": JSON}"],
        ),
        case(
            "JSON followed by more text",
            "PUT",
            "/a",
            &[JSON],
            "{\"value\":1} 2",
            400,
            Code::InvalidJson,
            &["trailing"],
        ),
        case(
            "JSON nested too deeply",
            "PUT",
            "/a",
            &[JSON],
            NESTED,
            400,
            Code::InvalidJson,
            &["{\"value\": JSON}", "EOF"],
        ),
        case(
            "JSON without the field",
            "PUT",
            "/a",
            &[JSON],
            "{}",
            400,
            Code::InvalidJson,
            &["missing field `value`"],
        ),
        case(
            "JSON in UTF-16",
            "PUT",
            "/v1/kv/a",
            &[JSON],
            "{\0\"\0v\0a\0l\0u\0e\0\"\0:\x001\0}\0",
            400,
            Code::InvalidJson,
            &["UTF-16", "UTF-8"],
        ),
        case(
            "JSON without its quotes",
            "PUT",
            "/v1/kv/a",
            &[JSON],
            "{value:1}",
            400,
            Code::InvalidJson,
            &["double quotes"],
        ),
        case("empty body", "PUT", "/a", &[JSON], "", 400, Code::InvalidJson, &["{\"value\": JSON}"]),
        case(
            "unknown member",
            "PUT",
            "/a",
            &[JSON],
            "{\"value\":1,\"ttl\":2}",
            400,
            Code::UnknownMember,
            &["`ttl`", "{\"value\": JSON}"],
        ),
        case(
            "unknown field of a clear",
            "POST",
            "/clear",
            &[JSON],
            "{\"prefix\":\"a\"}",
            400,
            Code::UnknownMember,
            &["`prefix`"],
        ),
        case(
            "unknown parameter",
            "GET",
            "/v1/kv/a?foo=1",
            &[],
            "",
            400,
            Code::UnknownParameter,
            &["`foo`", "raw, consistency"],
        ),
        case(
            "unknown parameter of a write",
            "PUT",
            "/a?timeout=1",
            &[JSON],
            OK_BODY,
            400,
            Code::UnknownParameter,
            &["`timeout`", "prev"],
        ),
        case(
            "parameter given twice",
            "GET",
            "/a?raw&raw",
            &[],
            "",
            400,
            Code::InvalidParameter,
            &["`raw`", "twice"],
        ),
        case(
            "parameter with a wrong value",
            "GET",
            "/a?consistency=strong",
            &[],
            "",
            400,
            Code::InvalidParameter,
            &["`strong`", "linearizable or stale"],
        ),
        case(
            "wrong method on a key",
            "PATCH",
            "/a",
            &[],
            "",
            405,
            Code::MethodNotAllowed,
            &["PATCH", "GET, HEAD, PUT, DELETE"],
        ),
        case(
            "wrong method on a key in full",
            "POST",
            "/v1/kv/a",
            &[JSON],
            OK_BODY,
            405,
            Code::MethodNotAllowed,
            &["POST", "GET, HEAD, PUT, DELETE"],
        ),
        case(
            "wrong method on the cluster",
            "POST",
            "/v1/cluster",
            &[],
            "",
            405,
            Code::MethodNotAllowed,
            &["POST", "GET, HEAD"],
        ),
        case(
            "PUT of a reserved name",
            "PUT",
            "/metrics",
            &[JSON],
            OK_BODY,
            400,
            Code::ReservedName,
            &["`metrics`", "/v1/kv/metrics"],
        ),
        case(
            "DELETE of a reserved name",
            "DELETE",
            "/clear",
            &[],
            "",
            400,
            Code::ReservedName,
            &["`clear`", "/v1/kv/clear"],
        ),
        case(
            "PUT of an escaped reserved name",
            "PUT",
            "/%76%31",
            &[JSON],
            OK_BODY,
            400,
            Code::ReservedName,
            &["`v1`", "/v1/kv/v1"],
        ),
        case(
            "form on /v1",
            "PUT",
            "/v1/kv/a",
            &[("content-type", "application/x-www-form-urlencoded")],
            "a: 1b: 2",
            415,
            Code::UnsupportedMediaType,
            &["curl -X PUT -H 'Content-Type: application/json'", "curl -T FILE"],
        ),
        case(
            "compressed body",
            "PUT",
            "/v1/kv/a",
            &[JSON, ("content-encoding", "gzip")],
            OK_BODY,
            415,
            Code::UnsupportedMediaType,
            &["Content-Encoding"],
        ),
        case(
            "foreign Origin",
            "POST",
            "/clear",
            &[("origin", "http://evil.example")],
            "",
            403,
            Code::CrossOrigin,
            &["http://evil.example"],
        ),
        case(
            "Origin null",
            "PUT",
            "/a",
            &[JSON, ("origin", "null")],
            OK_BODY,
            403,
            Code::CrossOrigin,
            &["null"],
        ),
        case(
            "Sec-Fetch-Site: cross-site",
            "DELETE",
            SENTINEL,
            &[("sec-fetch-site", "cross-site")],
            "",
            403,
            Code::CrossOrigin,
            &["another site"],
        ),
        case(
            "GET from a foreign page",
            "GET",
            SENTINEL,
            &[("origin", "http://localhost:8080")],
            "",
            403,
            Code::CrossOrigin,
            &["http://localhost:8080"],
        ),
        case(
            "weak condition",
            "PUT",
            SENTINEL,
            &[JSON, ("if-match", "W/\"1\"")],
            OK_BODY,
            400,
            Code::InvalidCondition,
            &["W/\"1\"", "one revision in quotes"],
        ),
        case(
            "list of conditions",
            "PUT",
            SENTINEL,
            &[JSON, ("if-match", "\"1\", \"2\"")],
            OK_BODY,
            400,
            Code::InvalidCondition,
            &["`\"1\", \"2\"`", "one revision in quotes"],
        ),
        case(
            "condition of a read without quotes",
            "GET",
            SENTINEL,
            &[("if-none-match", "1")],
            "",
            400,
            Code::InvalidCondition,
            &["`1`", "in quotes"],
        ),
        case(
            "idempotency key of 256 characters",
            "PUT",
            "/a",
            &[JSON, ("idempotency-key", long_id)],
            OK_BODY,
            400,
            Code::InvalidHeader,
            &["255"],
        ),
        case(
            "session that is not a number",
            "PUT",
            "/a",
            &[JSON, ("balsa-session", "one:2:3")],
            OK_BODY,
            400,
            Code::InvalidHeader,
            &["NUMBER:SEQ:LOWEST_UNFINISHED"],
        ),
        case(
            "unknown session",
            "PUT",
            "/a",
            &[JSON, ("balsa-session", "999999999:1:1")],
            OK_BODY,
            409,
            Code::SessionExpired,
            &["POST /v1/sessions"],
        ),
        case(
            "lease without its number",
            "GET",
            "/v1/leases/",
            &[],
            "",
            404,
            Code::NoSuchRoute,
            &["add the name or ID after the last slash"],
        ),
        case("unknown path", "GET", "/a/b", &[], "", 404, Code::NoSuchRoute, &["/v1/kv/"]),
        case(
            "member that does not exist",
            "DELETE",
            "/v1/cluster/members/123abc",
            &[],
            "",
            404,
            Code::NoSuchMember,
            &["123abc"],
        ),
    ]
}

/// One character longer than an idempotency key may be.
const LONG_ID: &str = match std::str::from_utf8(&[b'i'; 256]) {
    Ok(text) => text,
    Err(_) => "",
};

/// Nested arrays, deeper than any real request.
const NESTED: &str = match std::str::from_utf8(&NESTED_BYTES) {
    Ok(text) => text,
    Err(_) => "",
};
const NESTED_BYTES: [u8; 10_009] = {
    let mut bytes = [b'['; 10_009];
    let head = b"{\"value\":";
    let mut at = 0;
    while at < head.len() {
        bytes[at] = head[at];
        at += 1;
    }
    bytes
};
