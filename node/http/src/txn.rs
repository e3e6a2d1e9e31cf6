//! `POST /v1/txn`: a transaction, with conditions and operations on several keys at one revision.
//!
//! Each condition and operation is parsed separately, so that an error can name the invalid one by its JSON
//! path.

use crate::body::{self, BodyError};
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::{Replayed, Revision};
use crate::item::Item;
use crate::large_read::within_budget;
use crate::middleware::ReadOnly;
use crate::receive;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use balsa_engine::limit::Limit;
use balsa_service::{Error, KeyInterval, Limits, RequestContext, TXN_BYTES_MAX, unescaped_len};
use balsa_store::command::{
    Operation, TXN_RANGE_ITEMS_MAX, Txn, TxnCondition, TxnDone, TxnItem, TxnOp, TxnOpKind, TxnPut, TxnRange,
    TxnRejected, TxnResult, TxnResultKind, TxnTest, TxnValue,
};
use balsa_wire::base64;
use balsa_wire::txn::{Condition, KeyOp, Op, PutOp, RangeOp};
use bytes::Bytes;
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// How many bytes the JSON around the values may add to a transaction's request body.
const ENVELOPE_BYTES: usize = 128 << 10;
/// Maximum total number of keys that the range reads in one branch of a transaction may return.
const RANGE_ITEMS_MAX: u64 = 16_000;

/// A transaction request whose conditions and operations are not parsed yet.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawTxn {
    #[serde(default, rename = "if")]
    conditions: Vec<Box<RawValue>>,
    #[serde(default)]
    then: Vec<Box<RawValue>>,
    #[serde(default, rename = "else")]
    otherwise: Vec<Box<RawValue>>,
}

/// Handles `POST /v1/txn`, which runs a transaction.
pub(crate) async fn post(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let limits = context.limits();
    let write = receive::admit_and_read_body(&context, &head, body, body_bytes_max(limits)).await?;

    let parts: RawTxn =
        body::parse(&write.body, "{\"if\"?: [CONDITION], \"then\"?: [OPERATION], \"else\"?: [OPERATION]}")?;
    let txn = parse_txn(&context, &parts)?;
    check_values(&txn, limits)?;
    if txn.encoded_len() > TXN_BYTES_MAX {
        return Err(BodyError::TooLarge {
            limit: Limit::EntryBytes,
            what: "sum of all keys and values",
            limit_bytes: TXN_BYTES_MAX,
        }
        .into());
    }
    txn.check().map_err(rejected)?;
    check_ranges(&txn).map_err(rejected)?;

    // Only a transaction that changes nothing can run again if its response has to wait for memory.
    if txn.changes() {
        run(&context, &head, &write, &txn).await
    } else {
        within_budget(&context, || run(&context, &head, &write, &txn)).await
    }
}

/// Executes a transaction, and builds its response.
async fn run(
    context: &RequestContext,
    head: &RequestHead,
    write: &receive::AdmittedWrite<'_>,
    txn: &Txn,
) -> Result<Response, HttpError> {
    // A transaction that only reads can simply be repeated, so its response is not recorded for retries.
    let only_reads = !txn.changes();
    let request_id = write.request_id.clone().filter(|_| !only_reads);
    let (done, replayed) = write.execute_as::<TxnDone>(request_id, Operation::Txn(txn.clone())).await?;
    if let Some(operation) = head.operation().filter(|_| done.succeeded && !only_reads) {
        context.audit_batch(operation, done.revision);
    }

    let branch = if done.succeeded { &txn.then } else { &txn.otherwise };
    let results = done.results.iter().zip(branch).map(|(result, op)| op_result(result, op)).collect();
    let response = TxnResponse { succeeded: done.succeeded, revision: done.revision, results };
    let read_only = only_reads.then_some(Extension(ReadOnly));
    Ok((Revision(done.revision), Replayed(replayed), read_only, Json(response)).into_response())
}

/// Returns the size limit of a transaction's request body.
pub(crate) fn body_bytes_max(limits: &Limits) -> usize {
    base64::encoded_len(limits.untyped_value_bytes()).max(limits.escaped_value_bytes()) + ENVELOPE_BYTES
}

/// Checks that all values that a transaction writes or compares together fit within the size limit of a
/// single value.
fn check_values(txn: &Txn, limits: &Limits) -> Result<(), BodyError> {
    let size = |value: &[u8], is_json: bool| if is_json { unescaped_len(value) } else { value.len() };
    let mut bytes = 0;
    let mut limit_bytes = limits.value_bytes;

    for condition in &txn.conditions {
        if let Some(TxnTest::Value(compared)) = &condition.test {
            bytes += size(&compared.value, compared.json);
        }
    }
    for op in txn.then.iter().chain(&txn.otherwise) {
        if let Some(TxnOpKind::Put(put)) = &op.kind {
            bytes += size(&put.value, put.content_type.is_none());
            limit_bytes = limit_bytes.max(limits.value_bytes_for(put.content_type.as_deref()));
        }
    }

    if bytes > limit_bytes {
        return Err(BodyError::TooLarge { limit: Limit::ValueBytes, what: "sum of all values", limit_bytes });
    }
    Ok(())
}

/// Limits the range reads in each branch of a transaction. Their results are recorded for retries, and must
/// fit into a message between nodes, including each item's metadata.
fn check_ranges(txn: &Txn) -> Result<(), TxnRejected> {
    for (branch, ops) in [("then", &txn.then), ("else", &txn.otherwise)] {
        let mut items = 0;
        for (at, op) in ops.iter().enumerate() {
            if let Some(TxnOpKind::Range(range)) = &op.kind {
                items += u64::from(range.limit);
            }
            if items > RANGE_ITEMS_MAX {
                let why =
                    format!("the limits of this branch's ranges add up to more than {RANGE_ITEMS_MAX} keys");
                return Err(TxnRejected { path: format!("/{branch}/{at}"), why });
            }
        }
    }
    Ok(())
}

pub(crate) fn rejected(TxnRejected { path, why }: TxnRejected) -> HttpError {
    Error::Txn { path, why }.into()
}

fn parse_txn(context: &RequestContext, parts: &RawTxn) -> Result<Txn, HttpError> {
    let mut txn = Txn::default();
    for (at, part) in parts.conditions.iter().enumerate() {
        let path = format!("/if/{at}");
        let condition = parse_condition(context, parse_part(&path, part)?);
        txn.conditions.push(condition.map_err(|why| at_path(&path, why))?);
    }

    for (branch, raw_ops, ops) in
        [("then", &parts.then, &mut txn.then), ("else", &parts.otherwise, &mut txn.otherwise)]
    {
        for (at, part) in raw_ops.iter().enumerate() {
            let path = format!("/{branch}/{at}");
            let kind = parse_operation(context, parse_op(&path, part)?).map_err(|why| at_path(&path, why))?;
            ops.push(TxnOp { kind: Some(kind) });
        }
    }
    Ok(txn)
}

fn parse_part<T: DeserializeOwned>(path: &str, part: &RawValue) -> Result<T, HttpError> {
    serde_json::from_str(part.get()).map_err(|error| {
        let why = body::describe_json_error(&error);
        // Drop the JSON parser's line and column, which are relative to one condition or operation instead of
        // the whole request.
        at_path(path, invalid("", why.rsplit_once(" at line ").map_or(&why[..], |(why, _)| why)))
    })
}

/// Parses the JSON of one operation.
fn parse_op(path: &str, part: &RawValue) -> Result<Op, HttpError> {
    if let Ok(op) = serde_json::from_str(part.get()) {
        return Ok(op);
    }

    // The operation is invalid. If it names a known kind, parse that alone for an error with a longer path.
    let fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(part.get()).unwrap_or_default();
    if fields.len() == 1
        && let Some((name, part)) = fields.first_key_value()
    {
        let below = format!("{path}/{name}");
        match &name[..] {
            "get" | "delete" => drop(parse_part::<KeyOp>(&below, part)?),
            "put" => drop(parse_part::<PutOp>(&below, part)?),
            "range" => drop(parse_part::<RangeOp>(&below, part)?),
            _ => {}
        }
    }

    let why = "an operation must be an object with one of `get`, `put`, `delete` and `range`, such as {\"get\":{\"key\":KEY}}";
    Err(at_path(path, invalid("", why)))
}

/// An invalid condition, operation or field of a transaction: its JSON path relative to its parent, and the
/// reason.
type Invalid = (String, String);

fn at_path(path: &str, (below, why): Invalid) -> HttpError {
    Error::Txn { path: format!("{path}{below}"), why }.into()
}

fn invalid(below: &str, why: impl Into<String>) -> Invalid {
    (below.to_owned(), why.into())
}

fn parse_key(context: &RequestContext, below: &str, key: &str) -> Result<Bytes, Invalid> {
    context.check_key(key).map_err(|error| invalid(below, error.to_string()))?;
    Ok(Bytes::copy_from_slice(key.as_bytes()))
}

/// Validates a condition on a lock or a key, and converts it to its form in the log.
fn parse_condition(context: &RequestContext, condition: Condition) -> Result<TxnCondition, Invalid> {
    let Condition { key, revision, version, value, value_base64, exists, lock, token } = condition;

    if let Some(name) = lock {
        let has_key_fields = key.is_some()
            || revision.is_some()
            || version.is_some()
            || value.is_some()
            || value_base64.is_some()
            || exists.is_some();
        return match token {
            Some(token) if !has_key_fields => Ok(TxnCondition {
                subject: parse_key(context, "/lock", &name)?,
                test: Some(TxnTest::Lock(token)),
            }),
            _ => Err(invalid("", "a condition on a lock must have `lock` and `token`, and nothing else")),
        };
    }

    let Some(name) = key else { return Err(invalid("", "`key` or `lock` is missing")) };
    let raw = match value_base64 {
        Some(text) => Some(base64::decode(&text).ok_or_else(|| invalid("/value_base64", "invalid base64"))?),
        None => None,
    };
    let json =
        value.map(|value| TxnValue { value: Bytes::copy_from_slice(value.get().as_bytes()), json: true });

    // `token` belongs to a lock, and is listed only so that it is rejected.
    let tests = [
        revision.map(TxnTest::Revision),
        version.map(TxnTest::Version),
        json.map(TxnTest::Value),
        raw.map(|raw| TxnTest::Value(TxnValue { value: raw.into(), json: false })),
        exists.map(TxnTest::Exists),
        token.map(TxnTest::Lock),
    ];
    let mut tests = tests.into_iter().flatten();
    match (tests.next(), tests.next()) {
        (Some(test), None) if !matches!(test, TxnTest::Lock(_)) => {
            Ok(TxnCondition { subject: parse_key(context, "/key", &name)?, test: Some(test) })
        }
        _ => Err(invalid(
            "",
            "a condition on a key must have exactly one of `revision`, `version`, `value`, `value_base64` and `exists`",
        )),
    }
}

/// Validates an operation, and converts it to its form in the log.
fn parse_operation(context: &RequestContext, op: Op) -> Result<TxnOpKind, Invalid> {
    Ok(match op {
        Op::Get(get) => TxnOpKind::Get(parse_key(context, "/get/key", &get.key)?),
        Op::Delete(delete) => TxnOpKind::Delete(parse_key(context, "/delete/key", &delete.key)?),
        Op::Put(put) => TxnOpKind::Put(parse_put(context, put)?),
        Op::Range(range) => {
            let KeyInterval { start, end } =
                KeyInterval::new(range.prefix.as_deref(), range.start.as_deref(), range.end.as_deref());
            let limit = range.limit.unwrap_or(TXN_RANGE_ITEMS_MAX);
            if !(1..=TXN_RANGE_ITEMS_MAX).contains(&limit) {
                return Err(invalid("/range/limit", format!("it must be 1 to {TXN_RANGE_ITEMS_MAX}")));
            }
            TxnOpKind::Range(TxnRange { start, end, limit })
        }
    })
}

/// Validates a put, and converts it to its form in the log.
pub(crate) fn parse_put(context: &RequestContext, put: PutOp) -> Result<TxnPut, Invalid> {
    let key = parse_key(context, "/put/key", &put.key)?;

    let (value, content_type) = match (put.value, put.value_base64, put.content_type) {
        (Some(value), None, None) => (Bytes::copy_from_slice(value.get().as_bytes()), None),
        (None, Some(text), content_type) => {
            let raw = base64::decode(&text).ok_or_else(|| invalid("/put/value_base64", "invalid base64"))?;
            let content_type = content_type.unwrap_or_else(|| "application/octet-stream".to_owned());
            if !body::is_storable_type(&content_type) {
                return Err(invalid(
                    "/put/content_type",
                    "it must have at most 255 visible ASCII characters and not be JSON; for JSON, use `value`",
                ));
            }
            (raw.into(), Some(content_type))
        }
        _ => {
            return Err(invalid(
                "/put",
                "use either `value`, or `value_base64` with an optional `content_type`",
            ));
        }
    };

    let size = context.limits().check_value(&value, content_type.as_deref());
    size.map_err(|error| invalid("/put/value", error.to_string()))?;
    if put.lease == Some(0) {
        return Err(invalid("/put/lease", "lease numbers begin at 1"));
    }
    Ok(TxnPut { key, value, content_type, lease: put.lease.unwrap_or_default() })
}

#[derive(Serialize)]
struct TxnResponse<'a> {
    succeeded: bool,
    revision: u64,
    results: Vec<Option<OpResult<'a>>>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum OpResult<'a> {
    Get(Option<Item<'a>>),
    Put { key: Cow<'a, str> },
    Delete { key: Cow<'a, str>, deleted: bool },
    Range { items: Vec<Item<'a>>, more: bool },
}

/// Combines the result of a transaction's operation with the operation's key, which the store does not
/// repeat.
fn op_result<'a>(result: &'a TxnResult, op: &'a TxnOp) -> Option<OpResult<'a>> {
    let key: &[u8] = match &op.kind {
        Some(TxnOpKind::Get(key) | TxnOpKind::Delete(key)) => key,
        Some(TxnOpKind::Put(put)) => &put.key,
        _ => &[],
    };
    Some(match result.kind.as_ref()? {
        TxnResultKind::Get(got) => OpResult::Get(got.value.as_ref().map(|value| Item::new(key, value))),
        TxnResultKind::Put(_) => OpResult::Put { key: String::from_utf8_lossy(key) },
        TxnResultKind::Delete(deleted) => {
            OpResult::Delete { key: String::from_utf8_lossy(key), deleted: *deleted }
        }
        TxnResultKind::Range(found) => {
            let items =
                found.items.iter().filter_map(|TxnItem { key, value }| Some(Item::new(key, value.as_ref()?)));
            OpResult::Range { items: items.collect(), more: found.more }
        }
    })
}
