//! JSON schemas, derived from the types in `balsa-wire` and extended with constraints that the derive macro
//! cannot express.

use balsa_http::LEASED_WAIT_MS_MAX;
use balsa_http::TTL_MS;
use balsa_store::access::{ADMINISTRATORS, ANONYMOUS};
use balsa_store::command::{TXN_OPS_MAX, TXN_RANGE_ITEMS_MAX};
use balsa_wire::{access, bulk, cluster, history, kv, leases, problem, recent, txn, usage};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

/// The maximum key length, in bytes. JSON Schema limits characters instead of bytes, so the schema is more
/// permissive than the node.
const KEY_BYTES_MAX: u64 = 4096;

/// Request types whose optional fields may be omitted but must not be `null`.
const REQUESTS: &[&str] = &[
    "AcquireLock",
    "AddMember",
    "BulkRequest",
    "CompactRequest",
    "GrantLease",
    "KeyOp",
    "NewToken",
    "PutOp",
    "RangeOp",
    "TransferLeadership",
    "TxnRequest",
];

/// Returns all JSON schemas of the OpenAPI document, keyed by name.
pub(super) fn all() -> Map<String, Value> {
    let mut all = Map::new();
    derive::<kv::Item>(&mut all);
    derive::<kv::PutAnswer>(&mut all);
    derive::<kv::IncrementAnswer>(&mut all);
    derive::<kv::DeleteAnswer>(&mut all);
    derive::<kv::ClearAnswer>(&mut all);
    derive::<kv::SessionAnswer>(&mut all);
    derive::<txn::TxnRequest>(&mut all);
    derive::<bulk::BulkRequest>(&mut all);
    derive::<bulk::BulkAnswer>(&mut all);
    derive::<txn::TxnAnswer>(&mut all);
    derive::<txn::RangeAnswer>(&mut all);
    derive::<txn::RangeDeleteAnswer>(&mut all);
    derive::<leases::GrantLease>(&mut all);
    derive::<leases::LeaseAnswer>(&mut all);
    derive::<leases::LeaseState>(&mut all);
    derive::<leases::LeaseLock>(&mut all);
    derive::<leases::LeasesAnswer>(&mut all);
    derive::<leases::RevokeAnswer>(&mut all);
    derive::<leases::AcquireLock>(&mut all);
    derive::<leases::LockAnswer>(&mut all);
    derive::<leases::LockState>(&mut all);
    derive::<leases::LocksAnswer>(&mut all);
    derive::<leases::ReleaseAnswer>(&mut all);
    derive::<history::HistoryPage>(&mut all);
    derive::<history::RevisionTime>(&mut all);
    derive::<usage::UsageAnswer>(&mut all);
    derive::<usage::Usage>(&mut all);
    derive::<usage::TopAnswer>(&mut all);
    derive::<usage::NodeTraffic>(&mut all);
    derive::<usage::Traffic>(&mut all);
    derive::<usage::Load>(&mut all);
    derive::<history::UndoRequest>(&mut all);
    derive::<history::UndoAnswer>(&mut all);
    derive::<history::Denial>(&mut all);
    derive::<cluster::FeatureLevel>(&mut all);
    derive::<history::CompactRequest>(&mut all);
    derive::<history::CompactAnswer>(&mut all);
    derive::<history::DeleteEvent>(&mut all);
    derive::<history::ProgressEvent>(&mut all);
    derive::<history::CompactedEvent>(&mut all);
    derive::<cluster::ClusterAnswer>(&mut all);
    derive::<balsa_wire::backup_status::BackupStatus>(&mut all);
    derive::<recent::SamplesAnswer>(&mut all);
    derive::<cluster::AddMember>(&mut all);
    derive::<cluster::TransferLeadership>(&mut all);
    derive::<cluster::MembershipAnswer>(&mut all);
    derive::<cluster::ReadyAnswer>(&mut all);
    derive::<problem::Problem>(&mut all);
    derive::<access::Whoami>(&mut all);
    derive::<balsa_wire::issuers::Issuers>(&mut all);
    derive::<access::PutRole>(&mut all);
    derive::<access::Roles>(&mut all);
    derive::<access::RoleDeleted>(&mut all);
    derive::<access::NewToken>(&mut all);
    derive::<access::TokenMade>(&mut all);
    derive::<access::Tokens>(&mut all);
    derive::<balsa_wire::prefixes::PrefixChanged>(&mut all);
    derive::<balsa_wire::prefixes::PrefixRule>(&mut all);
    derive::<balsa_wire::prefixes::PrefixStatus>(&mut all);
    derive::<balsa_wire::prefixes::Prefixes>(&mut all);
    derive::<balsa_wire::bulk::StoreSpace>(&mut all);
    derive::<balsa_wire::prefixes::QuotaEffect>(&mut all);
    derive::<balsa_wire::principals::CredentialKind>(&mut all);
    derive::<balsa_wire::principals::Principal>(&mut all);
    derive::<balsa_wire::principals::Principals>(&mut all);
    derive::<access::TokensRevoked>(&mut all);
    derive::<access::Needs>(&mut all);
    for (name, schema) in &mut all {
        replace_integer_formats(schema);
        remove_other_variants(schema);
        remove_rustdoc_syntax(schema);
        if REQUESTS.contains(&name.as_str()) {
            without_null(schema);
        }
    }
    narrow(&mut all);
    for pointer in ["/properties/revision", "/properties/along_with/items"] {
        all["UndoRequest"].pointer_mut(pointer).unwrap()["minimum"] = json!(1);
    }
    all["UndoRequest"]["properties"]["revisions"]["pattern"] =
        json!("^[1-9][0-9]*(-[1-9][0-9]*)?(,[1-9][0-9]*(-[1-9][0-9]*)?)*$");
    all["FeatureLevel"]["properties"]["level"]["minimum"] = json!(balsa_store::FIRST_LEVEL);
    all["FeatureLevel"]["properties"]["level"]["maximum"] = json!(balsa_store::FEATURE_LEVEL);
    all["Problem"]["properties"]["needs"] = reference("schemas", "Needs");
    for name in ["Item", "DeleteEvent"] {
        let description = "The key in base64. Present only if the key is not valid UTF-8, which the etcd API allows; `key` then has U+FFFD in place of the invalid bytes.";
        all[name]["properties"]["key_base64"] = json!({ "type": "string", "description": description });
    }
    all
}

fn derive<T: ToSchema>(all: &mut Map<String, Value>) {
    let mut schemas = vec![(T::name().into_owned(), T::schema())];
    T::schemas(&mut schemas);
    for (name, schema) in schemas {
        if let Ok(schema) = serde_json::to_value(schema) {
            all.insert(name, schema);
        }
    }
}

/// Calls `with` for `schema` and, recursively, for every object inside it.
fn each(schema: &mut Value, with: &mut impl FnMut(&mut Map<String, Value>)) {
    match schema {
        Value::Object(members) => {
            with(members);
            members.values_mut().for_each(|member| each(member, with));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| each(item, with)),
        _ => {}
    }
}

/// Replaces the formats `int32` and `int64`, which tools read as signed, with explicit unsigned maximums.
fn replace_integer_formats(schema: &mut Value) {
    each(schema, &mut |members| {
        let max = match members.get("format").and_then(Value::as_str) {
            Some("int64") => u64::MAX,
            Some("int32") if members.get("type") == Some(&json!("integer")) => u64::from(u32::MAX),
            Some("int32") => u64::from(u32::MAX),
            _ => return,
        };
        members.remove("format");
        members.insert("maximum".into(), max.into());
    });
}

/// Removes the enum value `other`. Nodes never send it; clients use it for values that they do not know.
fn remove_other_variants(schema: &mut Value) {
    each(schema, &mut |members| {
        if let Some(Value::Array(values)) = members.get_mut("enum") {
            values.retain(|value| value != "other");
        }
    });
}

/// Removes Rust syntax from the descriptions, which are derived from doc comments.
fn remove_rustdoc_syntax(schema: &mut Value) {
    each(schema, &mut |members| {
        if let Some(Value::String(text)) = members.get_mut("description") {
            *text =
                text.replace("`None`", "none").replace("Code::", "").replace("[`", "`").replace("`]", "`");
        }
    });
}

fn without_null(schema: &mut Value) {
    each(schema, &mut |members| {
        if let Some(Value::Array(types)) = members.get_mut("type") {
            types.retain(|kind| kind != "null");
            if let [only] = &types[..] {
                let only = only.clone();
                members.insert("type".into(), only);
            }
        }
    });
}

/// Returns the schema of a key or a lock name.
pub(super) fn key() -> Value {
    json!({ "type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX })
}

/// Adds validation constraints that the Rust types cannot express.
fn narrow(all: &mut Map<String, Value>) {
    let mut put = |name: &str, value: Value| all.insert(name.to_owned(), value);
    let number = |minimum: u64| json!({ "type": "integer", "minimum": minimum, "maximum": u64::MAX });
    let object = |required: &[&str], properties: Value| json!({ "type": "object", "required": required, "properties": properties, "additionalProperties": false });
    let base64 = || json!({ "type": "string", "pattern": BASE64 });

    let codes: Vec<&str> = problem::all_codes().map(|about| about.code).collect();
    put(
        "Code",
        json!({
            "description": "Stable error codes. New codes may be added; existing ones keep their meaning.",
            "type": "string",
            "enum": codes,
        }),
    );
    put("NewValue", {
        let mut schema = object(&["value"], json!({ "value": {} }));
        schema["description"] = "A value: any JSON, kept byte for byte.".into();
        schema
    });
    put(
        "Empty",
        json!({ "type": "object", "additionalProperties": false, "description": "No content; the body may be omitted." }),
    );

    let of_key = |name: &str, schema: Value| object(&["key", name], json!({ "key": key(), name: schema }));
    put(
        "Condition",
        json!({
            "description": "A condition on a key's revision, version (0: it does not exist), value or existence, or on a lock's token.",
            "oneOf": [
                of_key("revision", number(0)),
                of_key("version", number(0)),
                of_key("value", json!({})),
                of_key("value_base64", base64()),
                of_key("exists", json!({ "type": "boolean" })),
                object(&["lock", "token"], json!({ "lock": key(), "token": number(0) })),
            ],
        }),
    );
    let change = |name: &str, mut fields: Value| {
        (fields["key"], fields["revision"]) = (key(), number(0));
        object(&["key", "revision", name], fields)
    };
    put(
        "BulkChange",
        json!({
            "description": "A put or delete of a key that has this revision (0: it does not exist). A put keeps the key's lease.",
            "oneOf": [
                change("value", json!({ "value": {} })),
                change("value_base64", json!({ "value_base64": base64(), "content_type": { "type": "string", "pattern": CONTENT_TYPE } })),
                change("delete", json!({ "delete": { "type": "boolean", "const": true } })),
            ],
        }),
    );
    let reserved = [&[ANONYMOUS][..], &ADMINISTRATORS].concat();
    let name =
        json!({ "type": "string", "pattern": "^[A-Za-z0-9._@-]{1,128}$", "not": { "enum": reserved } });
    let ttl = json!({ "type": "string", "pattern": duration_pattern(*TTL_MS.start(), *TTL_MS.end()) });
    put("NewToken", object(&["name"], json!({ "name": name, "ttl": ttl })));
    let rule = json!({
        "oneOf": [
            object(&["prefix", "can"], json!({
                "prefix": { "type": "string" },
                "can": { "type": "array", "items": { "enum": ["read", "write", "lock"] } },
            })),
            object(&["prefix", "can"], json!({
                "prefix": { "const": "" },
                "can": { "type": "array", "items": { "enum": ["read", "write", "lock", "admin"] }, "contains": { "const": "admin" } },
            })),
        ],
    });
    let member = json!({
        "type": "string",
        "not": { "const": "anonymous" },
        "pattern": "^([A-Za-z0-9._@-]{1,128}|kubernetes:(\\*|[A-Za-z0-9._@-]{1,128})/(\\*|[A-Za-z0-9._@-]{1,128}))$",
    });
    put(
        "PutRole",
        json!({
            "type": "object",
            "additionalProperties": false,
            "properties": { "allow": { "type": "array", "items": rule }, "members": { "type": "array", "items": member } },
        }),
    );
    put("KeyOp", object(&["key"], json!({ "key": key() })));
    put(
        "PutOp",
        json!({
            "description": "Writes a key: a JSON value, or raw bytes in base64 with their content type.",
            "oneOf": [
                object(&["key", "value"], json!({ "key": key(), "value": {}, "lease": number(1) })),
                object(
                    &["key", "value_base64"],
                    json!({
                        "key": key(),
                        "value_base64": base64(),
                        "content_type": { "type": "string", "pattern": CONTENT_TYPE },
                        "lease": number(1),
                    }),
                ),
            ],
        }),
    );
    let limit = || json!({ "type": "integer", "minimum": 1, "maximum": TXN_RANGE_ITEMS_MAX });
    let text = || json!({ "type": "string" });
    put(
        "RangeOp",
        json!({
            "description": "Reads a range: all keys with a prefix, or from `start` (inclusive) to `end` (exclusive).",
            "oneOf": [
                object(&["prefix"], json!({ "prefix": text(), "limit": limit() })),
                object(&[], json!({ "start": text(), "end": text(), "limit": limit() })),
            ],
        }),
    );
    let op = |name: &str, of: &str| object(&[name], json!({ name: reference("schemas", of) }));
    put(
        "Op",
        json!({
            "description": "An operation of a transaction. Each key may be written once.",
            "oneOf": [op("get", "KeyOp"), op("put", "PutOp"), op("delete", "KeyOp"), op("range", "RangeOp")],
        }),
    );
    for part in ["if", "then", "else"] {
        all["TxnRequest"]["properties"][part]["maxItems"] = TXN_OPS_MAX.into();
    }

    let ttl = duration_pattern(*TTL_MS.start(), *TTL_MS.end());
    all["GrantLease"]["properties"]["ttl"]["pattern"] = ttl.clone().into();
    let acquire = &mut all["AcquireLock"]["properties"];
    acquire["ttl"]["pattern"] = ttl.into();
    acquire["wait"]["pattern"] = duration_pattern(0, LEASED_WAIT_MS_MAX).into();
    acquire["lease"]["minimum"] = 1.into();
    acquire["key"]["minLength"] = 1.into();
    acquire["key"]["maxLength"] = KEY_BYTES_MAX.into();
    all["AcquireLock"]["dependentRequired"] = json!({ "value": ["key"] });
    all["AcquireLock"]["not"] = json!({ "required": ["ttl", "lease"] });

    let add = &mut all["AddMember"]["properties"];
    add["id"]["pattern"] = ID.into();
    for address in ["peer_address", "client_address"] {
        add[address]["pattern"] = ADDRESS.into();
    }
    all["TransferLeadership"]["properties"]["to"]["pattern"] = ID.into();
}

const ID: &str = "^(?!0+$)[0-9a-fA-F]{1,16}$";
const ADDRESS: &str = "^[A-Za-z0-9._-]{1,200}:[1-9][0-9]{0,3}$";
/// A pattern for the content type of a raw value: empty, or visible ASCII characters other than
/// `application/json`.
const CONTENT_TYPE: &str = "^$|^(?! *(;|$|[aA]pplication/[jJ][sS][oO][nN] *(;|$)))[ -~]{1,255}$";
const BASE64: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";

/// Returns a regular expression that matches durations from `least_ms` to `most_ms`.
pub(super) fn duration_pattern(least_ms: u64, most_ms: u64) -> String {
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)].map(|(unit, ms)| {
        let least = least_ms.div_ceil(ms);
        format!("({}){unit}", numbers(least, most_ms / ms).join("|"))
    });
    format!("^0*({})$", units.join("|"))
}

/// Returns regular expressions that together match the integers from `least` to `most`. `least` must be 0 or
/// a power of ten.
fn numbers(least: u64, most: u64) -> Vec<String> {
    let mut patterns = Vec::new();
    if least == 0 {
        patterns.push("0".to_owned());
        if most == 0 {
            return patterns;
        }
    }
    let digits = most.to_string();
    let fewest = least.max(1).to_string().len();
    if fewest < digits.len() {
        patterns.push(format!("[1-9][0-9]{{{},{}}}", fewest - 1, digits.len() - 2));
    }
    // Match the numbers with as many digits as `most`: a common prefix, then one smaller digit, then any
    // digits.
    for (at, digit) in digits.bytes().enumerate() {
        let lowest = if at == 0 { b'1' } else { b'0' };
        if digit > lowest {
            let (low, high) = (char::from(lowest), char::from(digit - 1));
            patterns.push(format!("{}[{low}-{high}][0-9]{{{}}}", &digits[..at], digits.len() - at - 1));
        }
    }
    patterns.push(digits);
    patterns
}

/// Returns a `$ref` to a component of the OpenAPI document.
pub(super) fn reference(kind: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{kind}/{name}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_of_numbers() {
        assert_eq!(numbers(0, 0), ["0"]);
        assert_eq!(numbers(0, 10), ["0", "[1-9][0-9]{0,0}", "10"]);
        assert_eq!(
            numbers(100, 8760),
            ["[1-9][0-9]{2,2}", "[1-7][0-9]{3}", "8[0-6][0-9]{2}", "87[0-5][0-9]{1}", "8760"]
        );
    }
}
