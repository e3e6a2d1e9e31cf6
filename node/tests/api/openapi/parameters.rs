//! OpenAPI descriptions of path parameters, query parameters and headers.

use super::schemas::{duration_pattern, key};
use balsa_http::LAST_EVENT_ID;
use balsa_http::TTL_MS;
use balsa_http::query::Param;
use balsa_wire::header;
use serde_json::{Value, json};

/// The largest integer that the API accepts.
const NUMBER_MAX: u64 = u64::MAX;

/// Returns the OpenAPI description of the path parameter (the name in braces) in `path`, if there is one.
pub(super) fn of_path(path: &str) -> Vec<Value> {
    let is_member = path.contains("/members/");
    let (name, description, schema, example) = if path.contains("{key}") {
        let description = "The key, percent-encoded; it is not normalized. At the root, it must be a single path segment and not a \
                           reserved name; under `/v1/kv/`, it is the rest of the path, including slashes. At most 4,096 bytes of \
                           UTF-8.";
        let schema = if path == "/{key}" { root_key() } else { key() };
        let example = match path {
            "/{key}" => "exampleKey",
            "/v1/increment/{key}" => "visits",
            _ => "app/config",
        };
        ("key", description, schema, Some(example))
    } else if path.starts_with("/ui/") {
        ("file", "The file's name.", json!({ "type": "string", "minLength": 1 }), Some("app.js"))
    } else if path.starts_with("/v1/roles/") {
        let schema = json!({ "type": "string", "pattern": "^[A-Za-z0-9._@-]{1,128}$" });
        ("name", "The role's name.", schema, Some("shop"))
    } else if path.starts_with("/v1/tokens/") {
        (
            "id",
            "The token's ID, or the whole token, for example if it has leaked.",
            json!({ "type": "string", "minLength": 1 }),
            Some("k3f7m2xq9a"),
        )
    } else if path.contains("{name}") {
        let description =
            "The lock's name, percent-encoded; it may contain slashes. At most 4,096 bytes of UTF-8.";
        ("name", description, key(), Some("jobs/nightly"))
    } else if is_member {
        let schema = json!({ "type": "string", "pattern": "^(?!0+$)[0-9a-fA-F]{1,16}$" });
        ("id", "The member's ID, in hexadecimal digits.", schema, None)
    } else if path.contains("{id}") {
        ("id", "The lease ID.", number(), None)
    } else {
        return Vec::new();
    };
    let mut parameter = json!({
        "name": name, "in": "path", "required": true, "description": description, "schema": schema,
    });
    if let Some(example) = example {
        parameter["example"] = example.into();
    }
    vec![parameter]
}

/// Returns the JSON schema of a key in the route `/{key}`, which excludes the reserved path names.
fn root_key() -> Value {
    let mut schema = key();
    let reserved: Vec<&str> = balsa_http::RESERVED.to_vec();
    schema["not"] = json!({ "enum": reserved });
    schema
}

/// Returns the schema of a positive integer.
pub(super) fn number() -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": NUMBER_MAX })
}

/// Returns the OpenAPI description of a query parameter.
pub(super) fn of_query(param: Param) -> Value {
    let flag = || json!({ "type": "boolean" });
    let text = || json!({ "type": "string" });
    let (schema, description) = match param {
        Param::Prev => (flag(), "Also return the previous value."),
        Param::Raw => (
            flag(),
            "The body is the value itself, with its content type, instead of a JSON object around it.",
        ),
        Param::By => (
            json!({ "type": "integer", "format": "int64", "default": 1 }),
            "The amount to add, which may be negative.",
        ),
        Param::Consistency => (
            json!({ "enum": ["linearizable", "stale"], "default": "linearizable" }),
            "`linearizable`: the newest state, confirmed by a quorum. `stale`: this node's state, with its age in \
             `Balsa-Applied-Age-Ms`.",
        ),
        Param::Revision => (
            number(),
            "Read the state at this revision. If it is in the future, wait for it until the request's deadline.",
        ),
        Param::At => (
            text(),
            "A revision, or a past time such as `14:02` (UTC), `1h ago` or `2026-03-01T14:02:00Z`. Cannot be combined with `revision`.",
        ),
        Param::Since => (
            text(),
            "List only the changes after this revision, or from this time on. The format is that of `at`.",
        ),
        Param::Key => (key(), "A single key. A watch needs either `key` or `prefix`."),
        Param::Prefix => {
            (text(), "All keys with this prefix; if empty, all keys. Cannot be combined with `key`.")
        }
        Param::From => (
            number(),
            "The first revision to watch; it may be in the future. By default, only new events are sent.",
        ),
        Param::Events => (json!({ "enum": ["put", "delete"] }), "Only events of this kind."),
        Param::Delimiter => (
            text(),
            "List one level of the key hierarchy. Keys that contain the delimiter after the prefix are grouped into `folders`, each with \
             its number of keys. Cannot be combined with `count_only` or `order=desc`.",
        ),
        Param::Until => {
            (number(), "The last revision to include. A watch then ends with a `progress` event.")
        }
        Param::Start => (text(), "The inclusive start of the range."),
        Param::End => (text(), "The exclusive end of the range."),
        Param::Limit => (
            json!({ "type": "integer", "minimum": 1, "maximum": 100_000 }),
            "The maximum number of items to return: 1 to 1,000, or 1 to 100,000 with `count_only`.",
        ),
        Param::Cursor => (
            json!({ "type": "string", "pattern": "^([0-9]{1,19}\\.([0-9a-f]{2})*)?$" }),
            "The `cursor` from the previous page; if empty, the first page. Repeat that page's other parameters.",
        ),
        Param::Order => (json!({ "enum": ["asc", "desc"], "default": "asc" }), "The order of the keys."),
        Param::KeysOnly => (flag(), "Omit the values. Cannot be combined with `count_only`."),
        Param::CountOnly => (flag(), "Return only the number of keys."),
        Param::OneBatch => (flag(), "Deletes at most 1,000 keys, and returns a `cursor` if more remain."),
        Param::All => (
            flag(),
            "Confirms that every key is to be deleted. Required for that, and cannot be combined with a narrower range.",
        ),
        Param::Ttl => (
            json!({ "type": "string", "pattern": duration_pattern(*TTL_MS.start(), *TTL_MS.end()) }),
            "Delete the key after this time: a number with the unit ms, s, m, h or d, from 100ms to 8760h. Cannot be combined with \
             `lease`.",
        ),
        Param::Lease => (
            json!({ "anyOf": [number(), { "const": "keep" }] }),
            "Attach the key to this lease, so that it is deleted when the lease expires. `keep` retains the key's current lease, if it has one.",
        ),
        Param::Token => (number(), "The fencing token of the lock's holder, or of a waiter."),
        Param::After => (
            text(),
            "Return only items after this one: the last lock name, lease ID or timestamp of the previous response.",
        ),
        Param::Name => (text(), "The caller name whose tokens to revoke."),
        // `verbose` accepts any string, because a health check must never fail on its parameters.
        Param::Verbose => (
            json!({ "type": ["boolean", "string"] }),
            "Return the result of each check, as JSON: `verbose` or `verbose=true`. Other values are ignored.",
        ),
    };
    let mut parameter =
        json!({ "name": param.name(), "in": "query", "description": description, "schema": schema });
    if parameter["schema"]["type"] == "boolean" || param == Param::Verbose {
        // `?prev` is the same as `?prev=true`.
        parameter["allowEmptyValue"] = true.into();
    }
    if param == Param::After {
        parameter["allowEmptyValue"] = true.into(); // an empty value requests the first page of results
    }
    if param == Param::Prefix {
        parameter["example"] = "app/".into();
    }
    if param == Param::Name {
        parameter["example"] = "web".into();
    }
    if matches!(param, Param::Token | Param::Name) {
        parameter["required"] = true.into();
    }
    parameter
}

/// Describes the request headers, keyed by the component names that operations refer to.
pub(super) fn request_headers() -> Value {
    let one = |name: &str, description: &str, pattern: &str| {
        let schema = json!({ "type": "string", "pattern": pattern });
        json!({ "name": name, "in": "header", "description": description, "schema": schema })
    };
    json!({
        "IdempotencyKey": one(
            "Idempotency-Key",
            "Makes the write safe to retry: it is applied once, and a retry gets the original response with `Idempotency-Replayed`. \
             The response is kept for 10 minutes. 1 to 255 visible ASCII characters.",
            "^[!-~]{1,255}$",
        ),
        "BalsaSession": one(
            "Balsa-Session",
            "`NUMBER:SEQ:LOWEST_UNFINISHED`: makes the write safe to retry within a session, instead of `Idempotency-Key`. `SEQ` \
             counts the session's requests from 1; `LOWEST_UNFINISHED`, from 1 to `SEQ`, is the lowest `SEQ` that has no response yet.",
            "^[0-9]{1,19}:[1-9][0-9]{0,18}:[1-9][0-9]{0,18}$",
        ),
        "BalsaFences": one(
            "Balsa-Fences",
            "The value of `BALSA_FENCES`, which `balsa lock` sets for its command: `CLUSTER:TOKEN:NAME` for each lock, separated by \
             spaces. Unless the locks of this cluster are still held, the write fails with `lock_lost`. Leases and locks are exempt.",
            "^[0-9a-f]{16}:[0-9]{1,19}:[A-Za-z0-9%._~-]+( [0-9a-f]{16}:[0-9]{1,19}:[A-Za-z0-9%._~-]+){0,127}$",
        ),
        "BalsaLeasedKeys": one(
            "Balsa-Leased-Keys",
            "The value of `BALSA_LEASED_KEYS`, which `balsa register` sets for its command: percent-encoded keys, separated by \
             spaces. A put of such a key keeps its lease, or fails with `lease_not_found` if the key has none.",
            "^[A-Za-z0-9%._~-]+( [A-Za-z0-9%._~-]+){0,127}$",
        ),
        "BalsaKeepText": one(
            "Balsa-Keep-Text",
            "`true`: a JSON string that replaces plain text is stored as plain text, with the key's content type.",
            "^true$",
        ),
        "BalsaTimeoutMs": one(
            "Balsa-Timeout-Ms",
            "The client's timeout in milliseconds, at least 1,000. The node responds within this time, and always \
             within its `--request-timeout-ms`, so that the client learns whether the write was applied.",
            "^[1-9][0-9]{3,6}$",
        ),
        "ExpectedCluster": {
            "name": header::EXPECTED_CLUSTER_PARAMETER,
            "in": "query",
            "description": "Fail with `wrong_cluster` unless the node belongs to the cluster with this ID, as in `Balsa-Cluster`.",
            "schema": { "type": "string" },
        },
        "IfMatch": one(
            "If-Match",
            "Write only if the key has this revision, in quotes; `*`: only if the key exists.",
            "^(\"[1-9][0-9]{0,18}\"|\\*)$",
        ),
        "IfRolesMatch": one(
            "If-Match",
            "Write only if no role or token has changed since the read that returned this `ETag`.",
            "^\"[1-9][0-9]{0,18}\"$",
        ),
        "IfAbsent": one("If-None-Match", "`*`: write only if the key does not exist. Cannot be combined with `If-Match`.", "^\\*$"),
        "IfChanged": one(
            "If-None-Match",
            "One or more cached revisions, each in quotes, or `*` for any. If the key's revision matches, the response is a 304.",
            "^(\\*|([ ,]*(W/)?\"[ !#-~]*\")*[ ,]*)$",
        ),
        "BalsaOwner": one(
            "Balsa-Owner",
            "A human-readable label for the lock's holder: percent-encoded text of at most 256 bytes.",
            "^[ -~]{0,256}$",
        ),
        "LastEventId": one(
            LAST_EVENT_ID.as_str(),
            "The last revision that the client received; the watch continues after it. If `from` is given too, the later \
             of the two applies.",
            "^[0-9]{0,19}$",
        ),
    })
}

/// Returns the OpenAPI descriptions of the response headers.
pub(super) fn response_headers() -> Value {
    let one = |description: &str, schema: Value| json!({ "description": description, "schema": schema });
    let number = || json!({ "type": "integer", "minimum": 0 });
    let text = || json!({ "type": "string" });
    let mut headers = json!({
        "ETag": one("The key's revision, or the version of all roles, in quotes.", json!({ "type": "string", "pattern": "^\"[1-9][0-9]*\"$" })),
        "Vary": one("The representation depends on `Accept`.", json!({ "const": "Accept" })),
        "Retry-After": one("Seconds to wait before trying again.", number()),
        "Server-Timing": one("On a request that took 500 ms or more: the milliseconds that it spent in each stage.", text()),
        "Content-Disposition": one("A name for the downloaded file.", text()),
    });
    for (name, description, schema) in [
        (header::CLUSTER, "The cluster's ID; missing on a node that has no cluster yet.", text()),
        (
            header::ANCESTORS,
            "The IDs of the clusters that this one was restored or recovered from, separated by spaces.",
            text(),
        ),
        (header::LEADER, "The leader's client address, `host:port`, as far as the node knows.", text()),
        (
            header::REVISION,
            "The newest revision on the node; at least the revision in the response body.",
            number(),
        ),
        (header::TERM, "The node's term.", number()),
        (
            header::APPLIED_AGE_MS,
            "For stale reads: an upper bound on the age of the data, in milliseconds.",
            number(),
        ),
        (header::BACKUP_REVISION, "The revision of the backup.", number()),
        (
            header::IDEMPOTENCY_REPLAYED,
            "The response was replayed from an earlier, identical request.",
            json!({ "const": "true" }),
        ),
    ] {
        headers[title_case(name)] = one(description, schema);
    }
    for name in ["Balsa-Revision", "Balsa-Term"] {
        headers[name]["required"] = true.into();
    }
    headers
}

/// Converts a lowercase header name to its conventional capitalization, such as `Balsa-Term`.
fn title_case(name: &str) -> String {
    let parts = name.split('-').map(|part| format!("{}{}", part[..1].to_uppercase(), &part[1..]));
    parts.collect::<Vec<_>>().join("-")
}
