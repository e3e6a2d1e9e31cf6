//! OpenAPI operations for keys, ranges, transactions, watches and history.

use super::operation::Operation;
use super::schemas::reference;
use balsa_http::query;
use balsa_shell::routes::Route;
use balsa_wire::problem::{Code, ExtraCode};
use serde_json::{Value, json};

/// Returns the operations on keys, ordered so that their examples can run in sequence.
pub(super) fn operations() -> Vec<Operation> {
    let mut all = vec![put(Route::RootKey), get(Route::RootKey), delete(Route::RootKey)];
    all.extend([
        put(Route::KvKey),
        get(Route::KvKey),
        get_range(),
        watch(),
        txn(),
        bulk(),
        delete(Route::KvKey),
        increment(),
    ]);
    all.extend([delete_range(), clear(), history(), revision(), undo(), compact()]);
    all.extend(usage());
    all
}

const KEY: &[Code] = &[Code::InvalidKey, Code::KeyTooLong];
const PAST: &[Code] = &[Code::FutureRevision, Code::Compacted];

/// Selects the OpenAPI operation ID: `root` for `/{key}`, or `full` for `/v1/kv/{key}`.
fn id(route: Route, root: &'static str, full: &'static str) -> &'static str {
    if route == Route::RootKey { root } else { full }
}

fn item() -> Value {
    json!({ "key": "app/config", "value": { "color": "blue" }, "revision": 17, "create_revision": 3, "version": 2 })
}

fn put(route: Route) -> Operation {
    let operation = Operation::new("PUT", route, "Keys", id(route, "putRootKey", "putKey"), "Write a key")
        .query(query::KEY_PUT)
        .header("IfMatch")
        .header("IfAbsent")
        .writes()
        .needs_space()
        .fails(KEY)
        .fails(&[Code::PreconditionFailed, Code::UnsupportedMediaType, Code::LeaseNotFound, Code::TableFull]);
    let operation = match route {
        Route::RootKey => operation
            .description("The body is parsed as JSON, whatever its `Content-Type`. `PUT` of a reserved name gets a 400.")
            .fails(&[Code::ReservedName])
            .body("NewValue", true, &[("text", json!({ "value": "exampleValue" }))]),
        _ => operation
            .description(
                "Send JSON as `{\"value\": JSON}`; it is kept byte for byte. A body with another content type, or none, is stored as \
                 raw bytes with that type. A form gets a 415, unless its body is JSON of that shape. These cannot be combined: `If-Match` and `If-None-Match`, `ttl` and \
                 `lease`, `Idempotency-Key` and `Balsa-Session`.",
            )
            .body_of(
                true,
                json!({
                    "application/json": {
                        "schema": reference("schemas", "NewValue"),
                        "examples": { "json": { "value": { "value": { "color": "blue" } } } },
                    },
                    "application/octet-stream": { "schema": { "type": "string", "format": "binary" } },
                    "text/plain": { "schema": { "type": "string" } },
                }),
            ),
    };
    operation
        .response("The key was written", "PutAnswer", json!({ "key": "app/config", "revision": 17 }))
        .with_headers(&["ETag", "Idempotency-Replayed"])
}

fn get(route: Route) -> Operation {
    let operation = Operation::new("GET", route, "Keys", id(route, "getRootKey", "getKey"), "Read a key")
        .query(query::KEY_GET)
        .header("IfChanged")
        .reads()
        .fails(KEY)
        .fails(PAST)
        .fails(&[Code::KeyNotFound, Code::InvalidCondition, Code::PreconditionFailed])
        .response_with(
            200,
            "The key. With `raw`, the body is only the value, with its original content type, even if that is JSON",
            json!({
                "application/json": { "schema": reference("schemas", "Item"), "example": item() },
                "*/*": { "schema": {} },
            }),
        )
        .with_headers(&["ETag", "Vary", "Balsa-Applied-Age-Ms"])
        .response_with(304, "The key still has the given revision", Value::Null)
        .with_headers(&["ETag", "Vary", "Balsa-Applied-Age-Ms"]);
    match route {
        Route::RootKey => operation
            .description(
                "`Accept: application/octet-stream` has the same effect as `raw`. A reserved name is not a key but its own route: \
                 this returns a 405 if the route does not support GET, and a 404 if the name is reserved for future use.",
            )
            .fails(&[Code::MethodNotAllowed, Code::NoSuchRoute]),
        _ => operation.description("`Accept: application/octet-stream` has the same effect as `raw`."),
    }
}

fn delete(route: Route) -> Operation {
    let operation =
        Operation::new("DELETE", route, "Keys", id(route, "deleteRootKey", "deleteKey"), "Delete a key")
            .description("Deleting a key that does not exist is not an error.")
            .query(query::KEY_DELETE)
            .header("IfMatch")
            .header("IfAbsent")
            .writes()
            .fails(KEY)
            .fails(&[Code::PreconditionFailed])
            .response(
                "The key was deleted, or did not exist",
                "DeleteAnswer",
                json!({ "key": "app/config", "deleted": true, "revision": 18 }),
            )
            .with_headers(&["Idempotency-Replayed"]);
    match route {
        Route::RootKey => operation.fails(&[Code::ReservedName]),
        _ => operation,
    }
}

fn increment() -> Operation {
    Operation::new("POST", Route::Increment, "Keys", "increment", "Add to a counter atomically")
        .description(
            "A missing key counts as 0. A key without a lease gets the `ttl`, and any other keeps \
             its lease. The content type stays. The caller must be allowed to read and write the key.",
        )
        .query(query::INCREMENT)
        .writes()
        .needs_space()
        .fails(KEY)
        .fails(&[Code::TableFull])
        .fails_with(ExtraCode::NotACounter)
        .response(
            "The counter's new value",
            "IncrementAnswer",
            json!({ "key": "visits", "value": 1, "revision": 19 }),
        )
        .with_headers(&["ETag", "Idempotency-Replayed"])
}

fn get_range() -> Operation {
    Operation::new("GET", Route::Kv, "Ranges", "getRange", "Read a range of keys, page by page")
        .description("All pages show the same revision. Use `prefix`, `start` and `end` to select keys; without them, all keys are read.")
        .query(query::RANGE_GET)
        .reads()
        .fails(PAST)
        .fails(&[Code::InvalidCondition])
        .response(
            "A page of at most 1,000 items or 4 MiB",
            "RangeAnswer",
            json!({ "items": [item()], "more": false, "revision": 18 }),
        )
        .with_headers(&["Balsa-Applied-Age-Ms"])
}

fn delete_range() -> Operation {
    Operation::new("DELETE", Route::Kv, "Ranges", "deleteRange", "Delete a range of keys")
        .description(
            "Keys are deleted in batches of 1,000, each at its own revision. Use either `prefix`, or `start` and `end`; to delete \
             every key, use only `all`. The node's request timeout applies to each batch, or with `Balsa-Timeout-Ms` to all \
             together. A client that retries should set `one_batch`, and send a new request with each response's `cursor` \
             until there is none.",
        )
        .query(query::RANGE_DELETE)
        .writes()
        .response("The keys were deleted", "RangeDeleteAnswer", json!({ "deleted": 2, "revision": 19, "revisions": "19" }))
        .with_headers(&["Idempotency-Replayed"])
}

fn clear() -> Operation {
    Operation::new("POST", Route::Clear, "Keys", "clear", "Delete every key")
        .description("Deletes only keys, not leases, locks or the responses recorded for retries.")
        .body("Empty", false, &[])
        .writes()
        .response("All keys were deleted", "ClearAnswer", json!({ "deleted": 3, "revision": 20 }))
        .with_headers(&["Idempotency-Replayed"])
}

fn txn() -> Operation {
    let moves = json!({
        "if": [{ "key": "app/config", "exists": true }],
        "then": [
            { "put": { "key": "app/config", "value": 4 } },
            { "put": { "key": "app/raw", "value_base64": "aGk=", "content_type": "text/plain" } },
            { "delete": { "key": "app/old" } },
            { "range": { "prefix": "app/", "limit": 10 } },
        ],
        "else": [{ "get": { "key": "app/config" } }],
    });
    Operation::new("POST", Route::Txn, "Transactions", "txn", "Run several operations atomically")
        .description(
            "If all conditions in `if` hold, `then` is run, otherwise `else`. The branch is applied atomically, at one revision. Conditions \
             and reads see the state before the transaction. Each key may be written once. At most 128 conditions, and \
             128 operations in each branch.",
        )
        .body("TxnRequest", false, &[("move", moves)])
        .writes()
        .needs_space()
        .fails(&[Code::InvalidTxn, Code::LeaseNotFound, Code::TableFull])
        .response(
            "One result for each operation of the branch that was run",
            "TxnAnswer",
            json!({ "succeeded": true, "revision": 19, "results": [{ "put": { "key": "app/config" } }] }),
        )
        .with_headers(&["Idempotency-Replayed"])
}

fn bulk() -> Operation {
    let changes = json!({ "changes": [{ "key": "app/new", "revision": 0, "value": 1 }] });
    Operation::new("POST", Route::Bulk, "Transactions", "bulk", "Change up to 10,000 keys atomically")
        .description(
            "Applies all changes at one revision, or none if a key has another revision or `unchanged` does not hold. Keys and values may \
             have about 3 MiB together.",
        )
        .body("BulkRequest", true, &[("create", changes)])
        .reads()
        .writes()
        .needs_space()
        .fails(&[Code::InvalidTxn, Code::PreconditionFailed])
        .response("The changes were applied", "BulkAnswer", json!({ "revision": 19 }))
        .with_headers(&["Idempotency-Replayed"])
}

fn watch() -> Operation {
    Operation::new("GET", Route::Watch, "Watch", "watch", "Watch changes as server-sent events")
        .description(
            "Events: `put` (an `Item`, with `prev`), `delete` (a `DeleteEvent`), `progress` (a `ProgressEvent`: all events up to \
             this revision have been sent) and `compacted` (a `CompactedEvent`: the next events were compacted, and \
             the stream ends). The events of a revision are sent together, and only the last has `id: REVISION`; to resume, send that ID as \
             `Last-Event-ID`. Exactly one of `key` and `prefix` is required. With `Accept: text/event-stream`, the node sends a 200 \
             with a `retry` field instead of a 503, so that browsers reconnect.",
        )
        .query(query::WATCH)
        .header("LastEventId")
        .reads()
        .fails(KEY)
        .fails(&[Code::Compacted, Code::InvalidCondition, Code::InvalidHeader])
        .response_with(
            200,
            "A stream of server-sent events",
            json!({ "text/event-stream": {
                "schema": {},
                "example": "event: progress\ndata: {\"revision\":17}\n\n",
            } }),
        )
}

fn history() -> Operation {
    let summary = json!({ "revision": 17, "time_ms": 1_772_373_720_000_u64, "author": "web", "put": 0, "deleted": 1, "keys": ["app/config"] });
    let description = "Summarizes each revision that changed `key` or keys with `prefix`, or else any key. Returns up to 250 revisions, newest first.";
    Operation::new(
        "GET",
        Route::History,
        "History",
        "getHistory",
        "List revisions with their authors and times",
    )
    .description(description)
    .query(query::HISTORY)
    .with_param_schema(query::Param::Limit, json!({ "type": "integer", "minimum": 1, "maximum": u64::MAX }))
    .reads()
    .response("A page of revisions", "HistoryPage", json!({ "revisions": [summary] }))
    .fails(KEY)
}

fn revision() -> Operation {
    Operation::new(
        "GET",
        Route::Revision,
        "History",
        "getRevision",
        "Get the revision at a time, or the time of a revision",
    )
    .description("With `key`, also searches the history that a prefix rule keeps for that key.")
    .query(query::REVISION)
    .with_param_schema(query::Param::Key, json!({ "type": "string", "maxLength": 4096 }))
    .reads()
    .response(
        "The revision; without `at`, the newest one",
        "RevisionTime",
        json!({ "revision": 17, "time_ms": 1_772_373_720_000_u64 }),
    )
    .fails(PAST)
}

fn usage() -> [Operation; 3] {
    let space =
        json!({ "prefix": "app/", "keys": 1, "bytes": 20, "history_versions": 2, "history_bytes": 40 });
    let load = json!({ "requests": 2.0, "writes": 1.0, "received_bytes": 50.0, "sent_bytes": 90.0 });
    let traffic = json!([{ "caller": "web", "address": "10.0.0.7", "prefix": "app/", "per_second": load }]);
    [
        Operation::new("GET", Route::Usage, "Keys", "getUsage", "Measure the space under a prefix")
            .description("Scans the keys and their history, for up to ten minutes.")
            .query(query::USAGE)
            .reads()
            .response(
                "The space by folder",
                "UsageAnswer",
                json!({ "revision": 3, "total": space, "folders": [space], "more": false }),
            ),
        Operation::new("GET", Route::Top, "Cluster", "getTop", "Rank callers and prefixes by traffic")
            .description("For administrators. Works without a leader.")
            .response(
                "The traffic of all members",
                "TopAnswer",
                json!({ "callers": traffic, "prefixes": traffic, "missing": [] }),
            ),
        Operation::new("GET", Route::LocalTop, "Cluster", "getLocalTop", "Get this node's traffic")
            .description("For administrators.")
            .response("The traffic of this node", "NodeTraffic", json!({ "traffic": traffic })),
    ]
}

fn undo() -> Operation {
    let example = json!({ "put": ["a"], "deleted": [], "already_reverted": [], "changed_since": ["b"], "leased": [], "revision": 18, "revisions": "18" });
    let description = "Handles up to 10,000 keys atomically. Send the request again with `cursor` until there is none. Repeating a request is safe.";
    Operation::new("POST", Route::Undo, "History", "undo", "Revert revisions, and keep other writes")
        .description(description)
        .body("UndoRequest", true, &[("preview", json!({ "revisions": "2", "dry_run": true }))])
        .reads()
        .writes()
        .needs_space()
        .response("The keys of this batch", "UndoAnswer", example)
        .fails(PAST)
}

fn compact() -> Operation {
    Operation::new("POST", Route::Compact, "History", "compact", "Compact the history below a revision")
        .description("Prefixes that keep their history are spared, except the one that `prefix` names.")
        .query(query::PREFIX)
        .rule_prefix(false, "Also discard the history that the rule of this prefix keeps")
        .body("CompactRequest", true, &[("all but one", json!({ "revision": 1 }))])
        .writes()
        .response(
            "Revisions below this one can no longer be read",
            "CompactAnswer",
            json!({ "oldest_revision": 1 }),
        )
        .with_headers(&["Idempotency-Replayed"])
        .fails(&[Code::FutureRevision])
}
