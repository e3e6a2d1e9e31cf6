//! Sends the OpenAPI document's examples to a node, and validates the responses against the document.
//!
//! Values that only a response can provide, such as a lease ID, a lock token or a member ID, are passed
//! between requests through the document's links.

use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Request, StreamingResponse, send};
use balsa_wire::percent::encode_segment;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::Duration;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// An operation in the OpenAPI document.
struct Operation<'a> {
    path: &'a str,
    method: String,
    says: &'a Value,
}

/// Sends all example requests of the OpenAPI document, and returns the number of requests.
pub(super) async fn run(address: &str, document: &Value) -> Outcome<u64> {
    let mut operations = Vec::new();
    for (path, methods) in members(&document["paths"]) {
        for (method, says) in members(methods) {
            operations.push(Operation { path, method: method.to_uppercase(), says });
        }
    }
    operations.sort_by_key(|operation| (turn(operation), operation.path));
    let mut linked: BTreeMap<(String, String), String> = BTreeMap::new();
    let mut sent = 0;
    for operation in &operations {
        let explain = |Failure(why)| Failure(format!("{} {}: {why}", operation.method, operation.path));
        sent += operation.send_all(address, document, &mut linked).await.map_err(explain)?;
    }
    Ok(sent)
}

/// Returns an operation's sort key. The examples are ordered so that each one reads data that has been
/// written and not yet deleted.
fn turn(operation: &Operation<'_>) -> u32 {
    match (operation.method.as_str(), operation.path) {
        (_, "/clear") => 9,
        ("PUT", _) => 0,
        ("POST", path) if path.contains("{id}") => 2,
        ("POST", _) => 1,
        ("DELETE", path) if path.contains("{key}") => 4,
        ("DELETE", "/v1/kv") => 5,
        ("DELETE", _) => 6,
        _ => 3,
    }
}

impl Operation<'_> {
    async fn send_all(
        &self,
        address: &str,
        document: &Value,
        linked: &mut BTreeMap<(String, String), String>,
    ) -> Outcome<u64> {
        // A HEAD operation uses the OpenAPI links that lead to the GET operation of the same path.
        let of = if self.method == "HEAD" { &document["paths"][self.path]["get"] } else { self.says };
        let id = of["operationId"].as_str().unwrap_or_default();
        let (mut path, mut query) = (self.path.to_owned(), Vec::new());
        for parameter in self.says["parameters"].as_array().into_iter().flatten() {
            let parameter = resolve(document, parameter);
            let name = parameter["name"].as_str().unwrap_or_default();
            let link = linked.get(&(id.to_owned(), name.to_owned())).cloned();
            let Some(value) = link.or_else(|| parameter.get("example").map(text)) else {
                ensure(parameter["required"] != true, || {
                    format!("parameter `{name}` has neither an example nor a link")
                })?;
                continue;
            };
            match parameter["in"].as_str() {
                Some("path") => path = path.replace(&format!("{{{name}}}"), &encode_segment(&value)),
                Some("query") => query.push(format!("{name}={}", encode_segment(&value))),
                _ => {}
            }
        }
        if !query.is_empty() {
            path = format!("{path}?{}", query.join("&"));
        }
        let body = &self.says["requestBody"]["content"]["application/json"]["examples"];
        let bodies: Vec<Value> = members(body).map(|(_, example)| example["value"].clone()).collect();
        let mut sent = 0;
        for body in bodies.iter().map(Some).chain(bodies.is_empty().then_some(None)) {
            self.send(address, document, &path, body, linked).await?;
            sent += 1;
        }
        Ok(sent)
    }

    async fn send(
        &self,
        address: &str,
        document: &Value,
        path: &str,
        body: Option<&Value>,
        linked: &mut BTreeMap<(String, String), String>,
    ) -> Outcome<()> {
        let written = body.map(Value::to_string).unwrap_or_default();
        let headers: &[(&str, &str)] =
            if body.is_some() { &[("content-type", "application/json")] } else { &[] };
        let request = Request { method: &self.method, path, headers, body: &written };
        if self.says["responses"]["200"]["content"].get("text/event-stream").is_some() {
            return first_event(address, path).await;
        }
        let response =
            send(address, request, WAIT_TIMEOUT).await.context(format!("send {path} {written}"))?;
        let status = response.status.to_string();
        let says = resolve(document, &self.says["responses"][&status]);
        let what = || format!("{path} {written} got the response {status} {}", response.text());
        ensure(says.is_object(), || format!("{}, a status that the document does not list", what()))?;
        // The `promoteMember` example is expected to fail: it shows that a learner without data cannot be
        // promoted.
        let rejected = self.says["operationId"] == "promoteMember" && status == "409";
        ensure(response.is_success() || rejected, what)?;
        if let Some(content) = says.get("content") {
            let is = response.header("content-type").unwrap_or_default();
            let is_there = members(content).any(|(kind, _)| kind == is || kind == "*/*");
            ensure(is_there, || format!("{path} has the type `{is}`, which the document does not list"))?;
        }
        for (_, link) in members(&says["links"]) {
            let to = link["operationId"].as_str().unwrap_or_default();
            for (name, place) in members(&link["parameters"]) {
                let value = match place.as_str().and_then(|place| place.split_once('#')) {
                    Some(("$response.body", pointer)) => response.json::<Value>()?.pointer(pointer).map(text),
                    Some(("$request.body", pointer)) => body.and_then(|body| body.pointer(pointer)).map(text),
                    _ => None,
                };
                let value = value.ok_or_else(|| Failure(format!("the link to `{to}` has no `{name}`")))?;
                linked.insert((to.to_owned(), name.clone()), value);
            }
        }
        Ok(())
    }
}

/// Checks that a streaming response starts with an event.
async fn first_event(address: &str, path: &str) -> Outcome<()> {
    let mut response = StreamingResponse::open(address, Request::get(path), WAIT_TIMEOUT)
        .await
        .context(format!("ask for {path}"))?;
    let first = response.next(WAIT_TIMEOUT).await.unwrap_or_default();
    ensure(response.status == 200 && first.starts_with(b"id:"), || {
        format!("{path} got the response {} {}", response.status, String::from_utf8_lossy(&first))
    })
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flat_map(Map::iter)
}

/// Resolves a `$ref` within the OpenAPI document.
fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    let reference =
        value.get("$ref").and_then(Value::as_str).and_then(|reference| reference.strip_prefix('#'));
    reference.and_then(|pointer| document.pointer(pointer)).unwrap_or(value)
}

/// Returns a value as it appears in a path or query.
fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
