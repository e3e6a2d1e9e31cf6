//! `POST /v1/txn`: conditions and operations on several keys at one revision.
//!
//! Each part is parsed separately, so that an error can name the invalid part by its path into the request.

use super::answer::Answer;
use super::body::{self, BodyError};
use super::call::{Asked, Call, WithBody};
use super::json::Writer;
use super::limits::Limits;
use super::problem::{Failure, refusal};
use super::query;
use super::range::Span;
use super::value_size::unescaped_len;
use balsa_log::RECORD_BYTES_MAX;
use balsa_store::command::{
    Answer as Applied, Operation, TXN_RANGE_ITEMS_MAX, Txn, TxnCondition, TxnDone, TxnItem, TxnOp, TxnOpKind,
    TxnPut, TxnRange, TxnRefused, TxnResult, TxnResultKind, TxnTest, TxnValue,
};
use balsa_wire::base64;
use balsa_wire::txn::{Condition, KeyOp, Op, PutOp, RangeOp};
use bytes::Bytes;
use prost::Message;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// How many bytes the envelopes around the values may add.
const ENVELOPE_BYTES: usize = 128 << 10;
/// The largest transaction in the log, in bytes. The rest of a record is for the request's ID and time.
const ENCODED_BYTES_MAX: usize = RECORD_BYTES_MAX - (16 << 10);
/// The most keys that all ranges of a branch together may return.
const RANGE_ITEMS_MAX: u64 = 16_000;

/// The request, with its parts not parsed yet.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parts {
    #[serde(default, rename = "if")]
    conditions: Vec<Box<RawValue>>,
    #[serde(default)]
    then: Vec<Box<RawValue>>,
    #[serde(default, rename = "else")]
    otherwise: Vec<Box<RawValue>>,
}

/// POST.
pub(super) async fn post(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    let limits = &call.state.limits;
    let values_max = base64::encoded_len(limits.untyped_value_bytes()).max(limits.escaped_value_bytes());
    let bytes_max = values_max + ENVELOPE_BYTES;
    let Asked { body, request, admitted: _place } = call.read_write(&mut body, bytes_max).await?;
    let parts: Parts =
        body::members(&body, "{\"if\"?: [CONDITION], \"then\"?: [OPERATION], \"else\"?: [OPERATION]}")?;
    let txn = read(&call, &parts)?;
    check_values(&txn, limits)?;
    if txn.encoded_len() > ENCODED_BYTES_MAX {
        return Err(BodyError::TooLarge {
            what: "sum of all keys and values",
            limit_bytes: ENCODED_BYTES_MAX,
        }
        .into());
    }
    txn.check().map_err(refused)?;
    check_ranges(&txn).map_err(refused)?;
    let ops = (txn.then.clone(), txn.otherwise.clone());
    // A transaction that only reads can simply be repeated, so its answer is not recorded.
    let only_reads = !txn.changes();
    let request = request.filter(|_| !only_reads);
    let (applied, replayed) = call.write(request, Operation::Txn(txn)).await?;
    let Applied::Txn(done) = applied else {
        return Err(refusal(applied, replayed));
    };
    let mut answer = Answer::json(written(&done, if done.succeeded { &ops.0 } else { &ops.1 }));
    answer.revision = done.revision;
    answer.only_read = only_reads;
    answer.replayed = replayed;
    Ok(answer)
}

/// Limits the total size of the values that are written or compared to the limit of a single value.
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
        return Err(BodyError::TooLarge { what: "sum of all values", limit_bytes });
    }
    Ok(())
}

/// Limits the ranges of each branch: their results are recorded, and must fit into a message between nodes, including what
/// each item has besides its key and value.
fn check_ranges(txn: &Txn) -> Result<(), TxnRefused> {
    for (branch, ops) in [("then", &txn.then), ("else", &txn.otherwise)] {
        let mut items = 0;
        for (at, op) in ops.iter().enumerate() {
            if let Some(TxnOpKind::Range(range)) = &op.kind {
                items += u64::from(range.limit);
            }
            if items > RANGE_ITEMS_MAX {
                let why =
                    format!("the limits of this branch's ranges add up to more than {RANGE_ITEMS_MAX} keys");
                return Err(TxnRefused { path: format!("/{branch}/{at}"), why });
            }
        }
    }
    Ok(())
}

fn refused(TxnRefused { path, why }: TxnRefused) -> Failure {
    Failure::Txn { path, why }
}

fn read(call: &Call, parts: &Parts) -> Result<Txn, Failure> {
    let mut txn = Txn::default();
    for (at, part) in parts.conditions.iter().enumerate() {
        let path = format!("/if/{at}");
        txn.conditions.push(condition(call, part_of(&path, part)?).map_err(|why| at_path(&path, why))?);
    }
    for (branch, from, to) in
        [("then", &parts.then, &mut txn.then), ("else", &parts.otherwise, &mut txn.otherwise)]
    {
        for (at, part) in from.iter().enumerate() {
            let path = format!("/{branch}/{at}");
            let kind = operation(call, op_of(&path, part)?).map_err(|why| at_path(&path, why))?;
            to.push(TxnOp { kind: Some(kind) });
        }
    }
    Ok(txn)
}

fn part_of<T: DeserializeOwned>(path: &str, part: &RawValue) -> Result<T, Failure> {
    serde_json::from_str(part.get()).map_err(|error| {
        let why = body::in_words(&error);
        // The position in this part means nothing to the sender of the whole request.
        at_path(path, wrong("", why.rsplit_once(" at line ").map_or(&why[..], |(why, _)| why)))
    })
}

fn op_of(path: &str, part: &RawValue) -> Result<Op, Failure> {
    serde_json::from_str(part.get()).or_else(|_| {
        let named: BTreeMap<String, Box<RawValue>> = serde_json::from_str(part.get()).unwrap_or_default();
        let mut named = named.iter();
        if let (Some((name, part)), None) = (named.next(), named.next()) {
            let below = format!("{path}/{name}");
            match &name[..] {
                "get" | "delete" => drop(part_of::<KeyOp>(&below, part)?),
                "put" => drop(part_of::<PutOp>(&below, part)?),
                "range" => drop(part_of::<RangeOp>(&below, part)?),
                _ => {}
            }
        }
        let why = "an operation must be an object with one of `get`, `put`, `delete` and `range`, such as {\"get\":{\"key\":KEY}}";
        Err(at_path(path, wrong("", why)))
    })
}

/// What is wrong, and where below the part's path.
type Wrong = (String, String);

fn at_path(path: &str, (below, why): Wrong) -> Failure {
    Failure::Txn { path: format!("{path}{below}"), why }
}

fn wrong(below: &str, why: impl Into<String>) -> Wrong {
    (below.to_owned(), why.into())
}

fn key(call: &Call, below: &str, key: &str) -> Result<Bytes, Wrong> {
    call.check_key(key).map_err(|failure| wrong(below, failure.to_string()))?;
    Ok(Bytes::copy_from_slice(key.as_bytes()))
}

fn condition(call: &Call, asked: Condition) -> Result<TxnCondition, Wrong> {
    let Condition { key: of_key, revision, version, value, value_base64, exists, lock, token } = asked;
    if let Some(name) = lock {
        let others = revision.is_some() || version.is_some() || value.is_some() || value_base64.is_some();
        return match token {
            Some(token) if of_key.is_none() && exists.is_none() && !others => {
                Ok(TxnCondition { subject: key(call, "/lock", &name)?, test: Some(TxnTest::Lock(token)) })
            }
            _ => Err(wrong("", "a condition on a lock must have `lock` and `token`, and nothing else")),
        };
    }
    let Some(name) = of_key else { return Err(wrong("", "`key` or `lock` is missing")) };
    let raw = match value_base64 {
        Some(text) => Some(base64::decode(&text).ok_or_else(|| wrong("/value_base64", "invalid base64"))?),
        None => None,
    };
    let json =
        value.map(|value| TxnValue { value: Bytes::copy_from_slice(value.get().as_bytes()), json: true });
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
            Ok(TxnCondition { subject: key(call, "/key", &name)?, test: Some(test) })
        }
        _ => Err(wrong(
            "",
            "a condition on a key must have exactly one of `revision`, `version`, `value`, `value_base64` and `exists`",
        )),
    }
}

fn operation(call: &Call, op: Op) -> Result<TxnOpKind, Wrong> {
    Ok(match op {
        Op::Get(get) => TxnOpKind::Get(key(call, "/get/key", &get.key)?),
        Op::Delete(delete) => TxnOpKind::Delete(key(call, "/delete/key", &delete.key)?),
        Op::Put(put) => TxnOpKind::Put(to_put(call, put)?),
        Op::Range(range) => {
            let span = Span::of(range.prefix.as_deref(), range.start.as_deref(), range.end.as_deref());
            let Some(Span { start, end }) = span else {
                return Err(wrong("/range", "use either `prefix`, or `start` and `end`"));
            };
            let limit = range.limit.unwrap_or(TXN_RANGE_ITEMS_MAX);
            if !(1..=TXN_RANGE_ITEMS_MAX).contains(&limit) {
                return Err(wrong("/range/limit", format!("it must be 1 to {TXN_RANGE_ITEMS_MAX}")));
            }
            TxnOpKind::Range(TxnRange { start, end, limit })
        }
    })
}

fn to_put(call: &Call, put: PutOp) -> Result<TxnPut, Wrong> {
    let name = key(call, "/put/key", &put.key)?;
    let (value, content_type) = match (put.value, put.value_base64, put.content_type) {
        (Some(value), None, None) => (Bytes::copy_from_slice(value.get().as_bytes()), None),
        (None, Some(text), content_type) => {
            let raw = base64::decode(&text).ok_or_else(|| wrong("/put/value_base64", "invalid base64"))?;
            let content_type = content_type.unwrap_or_else(|| "application/octet-stream".to_owned());
            if body::is_storable_type(&content_type) {
                (raw.into(), Some(content_type))
            } else {
                return Err(wrong(
                    "/put/content_type",
                    "it must have at most 255 visible ASCII characters and not be JSON; for JSON, use `value`",
                ));
            }
        }
        _ => {
            return Err(wrong(
                "/put",
                "use either `value`, or `value_base64` with an optional `content_type`",
            ));
        }
    };
    let size = call.state.limits.check_value(&value, content_type.as_deref());
    size.map_err(|error| wrong("/put/value", error.to_string()))?;
    if put.lease == Some(0) {
        return Err(wrong("/put/lease", "lease numbers begin at 1"));
    }
    Ok(TxnPut { key: name, value, content_type, lease: put.lease.unwrap_or_default() })
}

fn written(done: &TxnDone, ops: &[TxnOp]) -> Vec<u8> {
    let mut json = Writer::with_capacity(256);
    json.raw(if done.succeeded { "{\"succeeded\":true" } else { "{\"succeeded\":false" });
    json.raw(",\"revision\":").number(done.revision).raw(",\"results\":[");
    for (at, (result, op)) in done.results.iter().zip(ops).enumerate() {
        if at > 0 {
            json.raw(",");
        }
        write_result(&mut json, result, op);
    }
    json.raw("]}").finish()
}

fn write_result(json: &mut Writer, result: &TxnResult, op: &TxnOp) {
    let key = match &op.kind {
        Some(TxnOpKind::Get(key) | TxnOpKind::Delete(key)) => String::from_utf8_lossy(key),
        Some(TxnOpKind::Put(put)) => String::from_utf8_lossy(&put.key),
        _ => "".into(),
    };
    match &result.kind {
        Some(TxnResultKind::Get(got)) => {
            json.raw("{\"get\":");
            match &got.value {
                Some(value) => json.item(key.as_bytes(), value),
                None => json.raw("null"),
            };
            json.raw("}");
        }
        Some(TxnResultKind::Put(_)) => {
            json.raw("{\"put\":{\"key\":").string(&key).raw("}}");
        }
        Some(TxnResultKind::Delete(deleted)) => {
            json.raw("{\"delete\":{\"key\":").string(&key);
            json.raw(if *deleted { ",\"deleted\":true}}" } else { ",\"deleted\":false}}" });
        }
        Some(TxnResultKind::Range(found)) => {
            json.raw("{\"range\":{\"items\":[");
            let items = found.items.iter().filter_map(|TxnItem { key, value }| Some((key, value.as_ref()?)));
            for (at, (key, value)) in items.enumerate() {
                if at > 0 {
                    json.raw(",");
                }
                json.item(key, value);
            }
            json.raw(if found.more { "],\"more\":true}}" } else { "],\"more\":false}}" });
        }
        None => {
            json.raw("null");
        }
    }
}
