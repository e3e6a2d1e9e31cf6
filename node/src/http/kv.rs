//! Keys: `/{key}` and `/v1/kv/{key}`, and `POST /clear`.
//!
//! A read asks the engine only for permission, then reads the store's published state. A write sends a command to the
//! engine, and makes the answer from its reply. This module contains no rules of the engine or the store.

use super::answer::Answer;
use super::answer_body::AnswerBody;
use super::body::{self, BodyError, Dialect};
use super::call::{Call, WithBody, freshness};
use super::conditions::{self, Verdict};
use super::history;
use super::json::Writer;
use super::leases;
use super::problem::{Failure, refusal};
use super::query::{self, Param, QueryError};
use super::request_id;
use crate::routes::Route;
use balsa_store::access::Over;
use balsa_store::command::{Answer as Applied, Can, Clear, Delete, Operation, Put, Value};
use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderMap, HeaderValue};

/// The parameters of reads of a key.
pub(super) const READ: &[Param] = &[Param::Raw, Param::Consistency, Param::Revision];
/// The parameters of a PUT.
pub(super) const WRITE: &[Param] = &[Param::Prev, Param::Ttl, Param::Lease];
/// The parameters of a DELETE.
pub(super) const DELETE: &[Param] = &[Param::Prev];

/// GET and HEAD.
pub(super) async fn get(call: Call) -> Result<Answer, Failure> {
    let key = &*call.name()?;
    call.check_key(key)?;
    let query = query::parse(call.parts.uri.query(), READ)?;
    let conditions = conditions::of_read(&call.parts.headers)?;
    let age_ms = freshness(&call, query.consistency, Can::Read, Over::One(key.as_bytes())).await?;
    let (view, found) = match query.revision {
        None => {
            let view = call.view_for(Can::Read, Over::One(key.as_bytes()))?;
            let found = call.state.reads.get(&view, key, call.deadline()).await?;
            (view, found)
        }
        Some(revision) => history::value_at(&call, key, revision).await?,
    };
    let Some(value) = found else {
        let revision = query.revision.unwrap_or_else(|| view.revision());
        return Err(Failure::KeyNotFound { revision, age_ms, instead: instead_of(call.parts.uri.path()) });
    };
    let raw = query.raw || accepts_raw(&call.parts.headers);
    let mut answer = match conditions.verdict(value.revision) {
        Verdict::Failed => {
            let current_revision = value.revision;
            return Err(Failure::PreconditionFailed { current_revision, replayed: false });
        }
        Verdict::NotModified => Answer::new(StatusCode::NOT_MODIFIED),
        Verdict::Send if raw => raw_answer(&value),
        Verdict::Send => {
            let mut json = Writer::with_capacity(key.len() + value.value.len() + 128);
            json.item(key.as_bytes(), &value);
            if let Some(left_ms) = leases::left_of(&call, &view, value.lease) {
                json.reopen().raw(",\"ttl_ms\":").number(left_ms).raw("}");
            }
            Answer::json(json.finish())
        }
    };
    answer.revision = view.revision();
    answer.etag = Some(value.revision);
    answer.vary_accept = true;
    answer.age_ms = age_ms;
    Ok(answer)
}

/// What else the path of a missing key may have meant: other systems have their health checks at names that are keys here.
fn instead_of(path: &str) -> &'static str {
    match path {
        "/health" | "/healthcheck" | "/health_check" | "/_health" | "/live" | "/ready" | "/ping"
        | "/status" => "; health checks are at /livez and /readyz",
        _ => "",
    }
}

/// PUT.
pub(super) async fn put(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let key = &*call.name()?;
    let dialect = if call.route == Route::RootKey { Dialect::Root } else { Dialect::Full };
    call.check_key(key)?;
    let query = query::parse(call.parts.uri.query(), WRITE)?;
    let condition = conditions::of_write(&call.parts.headers)?;
    if query.ttl.is_some() && (query.lease.is_some() || query.keep_lease) {
        return Err(Failure::Parameters(
            "`ttl` and `lease` cannot be combined, because `ttl` gives the key its own lease",
        ));
    }
    let ttl_ms = query.ttl.as_deref().map_or(Ok(0), |ttl| {
        let wrong = || QueryError::Value { name: "ttl", value: ttl.to_owned(), right: leases::TTL_RIGHT };
        leases::ttl_ms(ttl).ok_or_else(wrong)
    })?;
    let claim = request_id::claim(&call.parts.headers)?;
    let format = body::format(dialect, &call.parts.headers)?;
    let value_bytes_max = call.state.limits.value_bytes;
    let body_bytes_max = format.body_bytes_max(&call.state.limits);

    let (_admitted, body) = call.admit(&mut body, body_bytes_max).await.map_err(|failure| match failure {
        // The limit of values is more useful to the client than that of bodies.
        Failure::Body(BodyError::TooLarge { .. }) => too_large(value_bytes_max),
        failure => failure,
    })?;
    let request = claim.map(|claim| claim.into_request_id(&call.parts, &body));
    let new = body::value(format, &body, &call.state.limits)?;
    let put = Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: new.value,
        content_type: new.content_type,
        condition,
        want_previous: query.prev,
        lease: query.lease.unwrap_or_default(),
        ttl_ms,
        keep_lease: query.keep_lease,
    };
    let (applied, replayed) = call.write(request, Operation::Put(put)).await?;
    let Applied::Put(done) = applied else {
        return Err(refusal(applied, replayed));
    };
    let mut json = Writer::with_capacity(key.len() + 48);
    json.raw("{\"key\":").string(key).raw(",\"revision\":").number(done.revision);
    write_previous(&mut json, query.prev, key, done.previous.as_ref());
    let mut answer = Answer::json(json.raw("}").finish());
    answer.revision = done.revision;
    answer.etag = Some(done.revision);
    answer.replayed = replayed;
    Ok(answer)
}

/// DELETE.
pub(super) async fn delete(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let key = &*call.name()?;
    call.check_key(key)?;
    let query = query::parse(call.parts.uri.query(), DELETE)?;
    let condition = conditions::of_write(&call.parts.headers)?;
    let delete = Delete { key: Bytes::copy_from_slice(key.as_bytes()), condition, want_previous: query.prev };
    let (applied, replayed) = call.write_without_body(&mut body, Operation::Delete(delete)).await?;
    let Applied::Delete(done) = applied else {
        return Err(refusal(applied, replayed));
    };
    let mut json = Writer::with_capacity(key.len() + 64);
    json.raw("{\"key\":").string(key);
    json.raw(if done.deleted { ",\"deleted\":true" } else { ",\"deleted\":false" });
    json.raw(",\"revision\":").number(done.revision);
    write_previous(&mut json, query.prev, key, done.previous.as_ref());
    let mut answer = Answer::json(json.raw("}").finish());
    answer.revision = done.revision;
    answer.replayed = replayed;
    Ok(answer)
}

/// `POST /clear`.
pub(super) async fn clear(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    let (applied, replayed) = call.write_without_body(&mut body, Operation::Clear(Clear {})).await?;
    let Applied::Clear(done) = applied else {
        return Err(refusal(applied, replayed));
    };
    let mut json = Writer::with_capacity(64);
    json.raw("{\"deleted\":").number(done.deleted).raw(",\"revision\":").number(done.revision).raw("}");
    let mut answer = Answer::json(json.finish());
    answer.revision = done.revision;
    answer.replayed = replayed;
    Ok(answer)
}

fn too_large(limit_bytes: usize) -> Failure {
    BodyError::TooLarge { what: "value", limit_bytes }.into()
}

fn write_previous(json: &mut Writer, asked: bool, key: &str, previous: Option<&Value>) {
    match previous {
        _ if !asked => {}
        None => {
            json.raw(",\"prev\":null");
        }
        Some(previous) => {
            json.raw(",\"prev\":").item(key.as_bytes(), previous);
        }
    }
}

fn raw_answer(value: &Value) -> Answer {
    let mut answer = Answer::new(StatusCode::OK);
    answer.content_type = match &value.content_type {
        None => Some(HeaderValue::from_static("application/json")),
        // By etcd's API, values have no type.
        Some(none) if none.is_empty() => Some(HeaderValue::from_static("application/octet-stream")),
        // It came from a header; if it is no valid header value any more, it is left out.
        Some(content_type) => HeaderValue::from_str(content_type).ok(),
    };
    answer.body = AnswerBody::Whole(value.value.clone());
    answer.user_content = true;
    answer
}

/// Whether `Accept` asks for the value's bytes instead of the envelope: it names `application/octet-stream` with a greater
/// weight than `application/json` (RFC 9110 section 12.5.1).
fn accepts_raw(headers: &HeaderMap) -> bool {
    let weight_of = |wanted: &str| {
        let ranges = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let ranges = ranges.flat_map(|value| value.split(','));
        ranges.filter_map(|range| weight(range, wanted)).max().unwrap_or(0)
    };
    headers.contains_key(ACCEPT) && weight_of("application/octet-stream") > weight_of("application/json")
}

/// The weight of a media range in thousandths, if it names `wanted`.
fn weight(range: &str, wanted: &str) -> Option<u32> {
    let mut parts = range.split(';').map(str::trim);
    if !parts.next()?.eq_ignore_ascii_case(wanted) {
        return None;
    }
    let q = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
    let weight: f32 = q.map_or(Some(1.0), |q| q.parse().ok())?;
    Some((weight.clamp(0.0, 1.0) * 1000.0) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept() {
        for (accept, raw) in [
            (None, false),
            (Some("*/*"), false),
            (Some("application/json"), false),
            (Some("application/octet-stream"), true),
            (Some("Application/Octet-Stream"), true),
            (Some("application/octet-stream, */*"), true),
            (Some("application/octet-stream, application/json"), false),
            (Some("application/octet-stream, application/json;q=0.5"), true),
            (Some("application/json, application/octet-stream;q=0.5"), false),
            (Some("application/octet-stream;q=0"), false),
            (Some("text/html, application/octet-stream ; q=0.1"), true),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(accept) = accept {
                headers.insert(ACCEPT, HeaderValue::from_static(accept));
            }
            assert_eq!(accepts_raw(&headers), raw, "{accept:?}");
        }
    }
}
