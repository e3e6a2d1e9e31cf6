//! OpenAPI operations for the cluster and the node.

use super::operation::Operation;
use balsa_http::query::{self, Param};
use balsa_shell::routes::Route;
use balsa_wire::problem::Code;
use serde_json::{Value, json};

/// Returns the operations for the cluster and the node, ordered so that their examples can run in sequence.
pub(super) fn operations() -> Vec<Operation> {
    let mut all = vec![state(), samples(), feature_level(), transfer(), add(), promote(), remove(), backup()];
    all.extend([
        live("/livez", "live"),
        live("/healthz", "healthy"),
        ready(),
        front(),
        metrics(),
        document(),
        console(),
    ]);
    all
}

fn state() -> Operation {
    let member = json!({
        "id": "6fd1a3c09e1b7a55", "slot": 0, "membership": "voter", "leader": true,
        "peer_address": "127.0.0.1:3300", "client_address": "127.0.0.1:3000",
        "match_index": 57, "lag": 0, "health": "healthy", "version": "0.1.0", "feature_level": 9, "disk_low": false,
    });
    let example = json!({
        "cluster": "c0ffee00c0ffee00", "node": "6fd1a3c09e1b7a55", "slot": 0, "version": "0.1.0", "phase": "running",
        "waiting_for": null, "role": "leader", "term": 3, "leader": "6fd1a3c09e1b7a55",
        "leader_address": "127.0.0.1:3000", "leader_changes": 1, "first_index": 1, "last_index": 57,
        "commit_index": 57, "caught_up": true, "feature_level": 9,
        "store": { "applied_index": 57, "revision": 20, "digest": "00000000000000000000000000000000" },
        "members": [member],
    });
    Operation::new("GET", Route::Cluster, "Cluster", "getCluster", "Get members, leader, indexes and health")
        .description("Returns this node's view of the cluster. Works even without a leader.")
        .response("The cluster as this node sees it", "ClusterAnswer", example)
}

fn samples() -> Operation {
    let example = json!({
        "now_ms": 1_767_000_001_000_u64, "at_ms": [1_767_000_000_000_u64], "revision": [20], "puts": [3], "gets": [8],
        "put_ms": [0.6], "slow_put_ms": [2.1], "slow_sync_ms": [1.2],
        "events": [{ "at_ms": 1_767_000_000_000_u64, "text": "Slot 0 became leader in term 3." }],
    });
    Operation::new(
        "GET",
        Route::Samples,
        "Cluster",
        "getSamples",
        "Get load, latency and events of the last 15 minutes",
    )
    .description("Returns one sample per second from the responding node. With `after`, a Unix time in milliseconds, returns only later samples.")
    .query(query::SAMPLES)
    .with_param_schema(Param::After, json!({ "type": "integer", "minimum": 0, "maximum": u64::MAX }))
    .response("This node's samples and events", "SamplesAnswer", example)
}

fn feature_level() -> Operation {
    Operation::new("POST", Route::FeatureLevel, "Cluster", "raiseFeatureLevel", "Raise the feature level")
        .body("FeatureLevel", true, &[("no change", json!({ "level": 9 }))])
        .reads()
        .changes()
        .response("The cluster's level", "FeatureLevel", json!({ "level": 9 }))
        .fails(&[Code::FeatureLevel])
}

fn membership() -> Value {
    json!({ "cluster": "c0ffee00c0ffee00", "members": [{
        "id": "6fd1a3c09e1b7a55", "slot": 0, "membership": "voter",
        "peer_address": "127.0.0.1:3300", "client_address": "127.0.0.1:3000",
    }] })
}

fn change(operation: Operation) -> Operation {
    operation.changes().fails(&[Code::ChangeRefused, Code::MembershipBusy]).response(
        "The new membership",
        "MembershipAnswer",
        membership(),
    )
}

fn transfer() -> Operation {
    let operation = Operation::new(
        "POST",
        Route::TransferLeadership,
        "Cluster",
        "transferLeadership",
        "Transfer leadership",
    );
    change(operation.description("Transfers leadership to the voter given in `to`, or by default to the voter with the most complete log."))
        .fails(&[Code::NoSuchMember])
        .body("TransferLeadership", false, &[("most complete log", json!({}))])
}

fn add() -> Operation {
    let newcomer = json!({
        "id": "1f", "slot": 9, "peer_address": "127.0.0.1:9", "client_address": "127.0.0.1:9",
    });
    let operation =
        Operation::new("POST", Route::Members, "Cluster", "addMember", "Add a member as a learner");
    let description = "A node that is started with `--join` sends this request automatically. While the cluster's \
        data is relocated, the response also has `former_addresses`: the peer addresses that the node must not dial.";
    change(operation.description(description)).body("AddMember", true, &[("newcomer", newcomer)]).with_links(
        json!({
            "promote": { "operationId": "promoteMember", "parameters": { "id": "$request.body#/id" } },
            "remove": { "operationId": "removeMember", "parameters": { "id": "$request.body#/id" } },
        }),
    )
}

fn promote() -> Operation {
    change(Operation::new("POST", Route::Promote, "Cluster", "promoteMember", "Promote a learner to voter"))
        .fails(&[Code::NoSuchMember])
        .body("Empty", false, &[])
}

fn remove() -> Operation {
    change(Operation::new("DELETE", Route::Member, "Cluster", "removeMember", "Remove a member"))
        .fails(&[Code::NoSuchMember])
}

fn backup() -> Operation {
    Operation::new(
        "GET",
        Route::Backup,
        "Backup",
        "backup",
        "Download a backup of the whole cluster",
    )
    .description(
        "Streams a consistent, checksummed snapshot that includes every write acknowledged before the request. `balsa backup --verify` checks a saved file.",
    )
    .reads()
    .fails(&[Code::InvalidCondition, Code::InvalidHeader])
    .response_with(
        200,
        "The backup. If it cannot be completed, the node aborts the connection",
        json!({ balsa_wire::backup::CONTENT_TYPE: { "schema": {} } }),
    )
    .with_headers(&["Balsa-Backup-Revision", "Content-Disposition"])
}

fn text(example: &str) -> Value {
    json!({ "text/plain; charset=utf-8": { "schema": { "type": "string" }, "example": example } })
}

fn live(path: &'static str, id: &'static str) -> Operation {
    Operation::new("GET", Route::Livez, "Health", id, "Check that the node is alive")
        .at(path)
        .fails(&[Code::NotAlive])
        .response_with(200, "The node is alive", text("alive\n"))
        .with_headers(&["Balsa-Ancestors"])
}

fn ready() -> Operation {
    let content = json!({
        "text/plain; charset=utf-8": { "schema": { "type": "string" }, "example": "ready\n" },
        "application/json": { "schema": super::schemas::reference("schemas", "ReadyAnswer") },
    });
    Operation::new("GET", Route::Readyz, "Health", "ready", "Check that the node can serve requests")
        .description(
            "A ready node has caught up and knows a leader. Otherwise, the error's `checks` field says why. Like all health \
             checks, this ignores unknown parameters.",
        )
        .query(query::READY)
        .fails(&[Code::NotReady])
        .response_with(200, "The node is ready", content)
}

fn front() -> Operation {
    Operation::new(
        "GET",
        Route::Root,
        "Health",
        "front",
        "Check readiness at the path that load balancers probe by default",
    )
    .description("Equivalent to `/readyz`. Also accepts OPTIONS.")
    .fails(&[Code::NotReady])
    .response_with(200, "The node is ready", text("This Balsa node is ready.\n"))
}

fn metrics() -> Operation {
    let content = json!({ prometheus::TEXT_FORMAT: { "schema": { "type": "string" } } });
    Operation::new("GET", Route::Metrics, "Health", "metrics", "Get metrics for Prometheus").response_with(
        200,
        "Metrics in Prometheus' text format",
        content,
    )
}

fn console() -> Operation {
    Operation::new("GET", Route::Ui, "Health", "console", "Get a file of the console")
        .description("Open `/ui/` to use the console. Its files are static and contain no cluster data.")
        .fails(&[Code::NoSuchRoute])
        .response_with(
            200,
            "The file",
            json!({ "text/html": { "schema": { "type": "string" } }, "*/*": { "schema": {} } }),
        )
        .response_with(304, "The client's cached copy is current", Value::Null)
}

fn document() -> Operation {
    let content = json!({ "application/json": { "schema": { "type": "object" } } });
    Operation::new("GET", Route::OpenApi, "Health", "openApi", "Get this document").response_with(
        200,
        "OpenAPI 3.1",
        content,
    )
}
