//! A nemesis client for the etcd API's JSON gateway. It sends gets, puts, and compare-and-swap transactions
//! like those of Kubernetes.
//!
//! The native API shows a value written through the etcd API as a JSON string, so this client omits the
//! quotes to make all clients agree on values.

use super::http_client::{Attempt, HttpClient, OwnedRequest};
use super::{OperationResult, watchers::ObservedEvent};
use crate::failure::{Failure, Outcome};
use crate::http::Response;
use balsa_check::{Condition, Kind};
use balsa_wire::base64;
use serde_json::{Value, json};

/// Runs an operation through the etcd API. That API has no safe retries, so `http` must not send any request
/// twice.
pub(super) async fn request(
    http: &mut HttpClient,
    kind: Kind,
    condition: Option<&Condition>,
) -> Outcome<OperationResult> {
    let (path, body) = match (&kind, condition) {
        (Kind::Get { key, .. }, _) => ("range", json!({"key": encoded(key)})),
        (Kind::Put { key, value }, condition) => {
            let put = json!({"key": encoded(key), "value": encoded(value.trim_matches('"'))});
            let txn = |result: &str, revision: u64| {
                let compare =
                    json!({"key": encoded(key), "target": "MOD", "result": result, "mod_revision": revision});
                let get = json!({"request_range": {"key": encoded(key)}});
                ("txn", json!({"compare": [compare], "success": [{"request_put": put}], "failure": [get]}))
            };
            match condition {
                None => ("put", put),
                Some(Condition::Revision(revision)) => txn("EQUAL", *revision),
                Some(Condition::Absent) => txn("EQUAL", 0),
                Some(Condition::Exists) => txn("GREATER", 0),
                Some(Condition::Value(_)) => return Err(Failure("no client compares values".into())),
            }
        }
        _ => return Err(Failure(format!("{kind:?} could not be recognised if its outcome were unknown"))),
    };
    let request = OwnedRequest {
        method: "POST",
        path: format!("/v3/kv/{path}"),
        body: body.to_string(),
        headers: Vec::new(),
    };
    Ok(http.settle(request, |response| read(response, kind.clone())).await?.told(kind))
}

fn read(response: &Response, kind: Kind) -> Outcome<Attempt<OperationResult>> {
    let output: Value = response.json()?;
    let revision = number(&output["header"]["revision"]);
    let otherwise = &output["responses"][0]["response_range"];
    Ok(match (response.status, &kind) {
        (200, Kind::Get { .. }) => {
            let item = output["kvs"].get(0).map(|item| (value(item), number(&item["mod_revision"])));
            Attempt::Completed(OperationResult {
                revision: Some(revision),
                ..OperationResult::read(kind, item)
            })
        }
        (200, _) if otherwise.is_null() => Attempt::Completed(OperationResult::wrote(kind, revision)),
        (200, _) => Attempt::Completed(OperationResult::condition_failed(
            kind,
            Some(number(&otherwise["kvs"][0]["mod_revision"])),
        )),
        (503, _) if output["message"] == "etcdserver: request timed out" => Attempt::Unknown,
        (429 | 503, _) => Attempt::NotApplied,
        (status, _) => return Err(Failure(format!("{kind:?} got the response {status} {output}"))),
    })
}

/// Returns the request stream for watching `prefix`. It includes a progress request that arrives while the
/// watch is still catching up.
pub(super) fn watch(prefix: &str, after: u64) -> String {
    let end = balsa_store::access::end_of_prefix(prefix.as_bytes()).map(|end| base64::encode(&end));
    let create = json!({"key": encoded(prefix), "range_end": end, "start_revision": after + 1, "progress_notify": true});
    format!("{}{}", json!({"create_request": create}), json!({"progress_request": {}}))
}

/// Parses one line of an etcd watch stream into events.
pub(super) fn heard(line: &Value, at_ns: u64) -> Outcome<Vec<ObservedEvent>> {
    const UNAVAILABLE: u64 = 14;
    let output = &line["result"];
    if let Some(oldest) = number(&output["compact_revision"]).checked_sub(1) {
        return Ok(vec![ObservedEvent::Compacted(oldest)]);
    }
    if output["canceled"] == true || output.is_null() && line["error"]["code"] != UNAVAILABLE {
        return Err(Failure(format!("a watch was ended for good: {line}")));
    }
    let Some(events) = output["events"].as_array() else {
        let is_progress = !output.is_null() && output["created"] != true;
        return Ok(Vec::from_iter(
            is_progress.then(|| ObservedEvent::Progress(number(&output["header"]["revision"]))),
        ));
    };
    let revision = |event: &Value| number(&event["kv"]["mod_revision"]);
    let change = |event: &Value| ObservedEvent::Change {
        revision: revision(event),
        key: decoded(&event["kv"]["key"]).into(),
        value: (event["type"] != "DELETE").then(|| value(&event["kv"]).into()),
        at_ns,
    };
    let revisions = events.chunk_by(|one, next| revision(one) == revision(next));
    Ok(revisions
        .flat_map(|events| events.iter().map(change).chain([ObservedEvent::End(revision(&events[0]))]))
        .collect())
}

fn encoded(text: &str) -> String {
    base64::encode(text.as_bytes())
}

fn decoded(bytes: &Value) -> String {
    String::from_utf8_lossy(&bytes.as_str().and_then(base64::decode).unwrap_or_default()).into_owned()
}

fn value(item: &Value) -> String {
    format!("\"{}\"", decoded(&item["value"]).trim_matches('"'))
}

/// Parses a number from the JSON gateway, which omits fields whose value is 0.
fn number(digits: &Value) -> u64 {
    digits.as_str().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}
