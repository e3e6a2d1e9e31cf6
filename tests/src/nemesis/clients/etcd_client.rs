//! A client of etcd's API, through its JSON gateway. It reads, puts, and puts on a condition as Kubernetes does.
//!
//! What it writes without quotes, Balsa's own API shows as a JSON string, so all clients agree about values.

use super::http_client::{Attempt, HttpClient, Request};
use super::{Told, watchers::Heard};
use crate::failure::{Failure, Outcome};
use crate::http::Answer;
use balsa_check::{Condition, Kind};
use balsa_wire::base64;
use serde_json::{Value, json};

/// Runs an operation. This API has no safe retries, so `http` must not send anything twice.
pub(super) async fn ask(http: &mut HttpClient, kind: Kind, condition: Option<&Condition>) -> Outcome<Told> {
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
    let request = Request {
        method: "POST",
        path: format!("/v3/kv/{path}"),
        body: body.to_string(),
        headers: Vec::new(),
    };
    Ok(http.settle(request, |answer| read(answer, kind.clone())).await?.told(kind))
}

fn read(answer: &Answer, kind: Kind) -> Outcome<Attempt<Told>> {
    let said: Value = answer.json()?;
    let revision = number(&said["header"]["revision"]);
    let otherwise = &said["responses"][0]["response_range"];
    Ok(match (answer.status, &kind) {
        (200, Kind::Get { .. }) => {
            let item = said["kvs"].get(0).map(|item| (value(item), number(&item["mod_revision"])));
            Attempt::Told(Told { revision: Some(revision), ..Told::read(kind, item) })
        }
        (200, _) if otherwise.is_null() => Attempt::Told(Told::wrote(kind, revision)),
        (200, _) => {
            Attempt::Told(Told::condition_failed(kind, Some(number(&otherwise["kvs"][0]["mod_revision"]))))
        }
        (503, _) if said["message"] == "etcdserver: request timed out" => Attempt::Unknown,
        (429 | 503, _) => Attempt::NotApplied,
        (status, _) => return Err(Failure(format!("{kind:?} was answered {status} {said}"))),
    })
}

/// The requests of a watcher of this prefix, who asks for progress while it still catches up.
pub(super) fn watch(prefix: &str, after: u64) -> String {
    let end = balsa_store::access::end_of_prefix(prefix.as_bytes()).map(|end| base64::encode(&end));
    let create = json!({"key": encoded(prefix), "range_end": end, "start_revision": after + 1, "progress_notify": true});
    format!("{}{}", json!({"create_request": create}), json!({"progress_request": {}}))
}

/// What a line of that stream says.
pub(super) fn heard(line: &Value, at_ns: u64) -> Outcome<Vec<Heard>> {
    const UNAVAILABLE: u64 = 14;
    let said = &line["result"];
    if let Some(oldest) = number(&said["compact_revision"]).checked_sub(1) {
        return Ok(vec![Heard::Compacted(oldest)]);
    }
    if said["canceled"] == true || said.is_null() && line["error"]["code"] != UNAVAILABLE {
        return Err(Failure(format!("a watch was ended for good: {line}")));
    }
    let Some(events) = said["events"].as_array() else {
        let is_progress = !said.is_null() && said["created"] != true;
        return Ok(Vec::from_iter(is_progress.then(|| Heard::Progress(number(&said["header"]["revision"])))));
    };
    let revision = |event: &Value| number(&event["kv"]["mod_revision"]);
    let change = |event: &Value| Heard::Change {
        revision: revision(event),
        key: decoded(&event["kv"]["key"]).into(),
        value: (event["type"] != "DELETE").then(|| value(&event["kv"]).into()),
        at_ns,
    };
    let revisions = events.chunk_by(|one, next| revision(one) == revision(next));
    Ok(revisions
        .flat_map(|events| events.iter().map(change).chain([Heard::End(revision(&events[0]))]))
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

/// The gateway leaves out what is 0.
fn number(digits: &Value) -> u64 {
    digits.as_str().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}
