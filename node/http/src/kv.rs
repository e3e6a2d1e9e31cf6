//! The endpoints for single keys (`/{key}` and `/v1/kv/{key}`), and `POST /clear`.

use crate::body::{self, BodyError, Dialect};
use crate::conditions::{self, Evaluation};
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::{AppliedAge, Etag, Replayed, Revision, VARY_ACCEPT};
use crate::item::{self, Item, Previous};
use crate::large_read::within_budget;
use crate::leases;
use crate::moment;
use crate::query::{self, QueryError};
use crate::receive;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_engine::limit::Limit;
use balsa_service::{Error, RequestContext};
use balsa_shell::routes::Route;
use balsa_store::access::Scope;
use balsa_store::command::{
    Clear, ClearDone, Delete, DeleteDone, Increment, Incremented, Operation, Permission, Put, PutDone, Value,
};
use balsa_wire::kv::{ClearAnswer, IncrementAnswer};
use bytes::Bytes;
use hyper::header::{
    ACCEPT, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderMap, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};
use serde::Serialize;
use std::ops::Bound;

/// The media type of a raw value with its metadata: one line of JSON, and then the value's bytes.
const ITEM_WITH_BYTES: &str = "application/vnd.balsa.item";

#[derive(Serialize)]
struct PutResponse<'a> {
    key: &'a str,
    revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev: Previous<'a>,
}

#[derive(Serialize)]
struct DeleteResponse<'a> {
    key: &'a str,
    deleted: bool,
    revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev: Previous<'a>,
}

/// Handles GET and HEAD of a single key.
pub(crate) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    within_budget(&context, || read(&context, &head)).await
}

/// Reads a key, at the current revision or a past one, and builds the response.
async fn read(context: &RequestContext, head: &RequestHead) -> Result<Response, HttpError> {
    let key = &*head.name()?;
    context.check_key(key)?;
    let query = head.query(query::KEY_GET)?;
    let conditions = conditions::for_read(&head.headers)?;

    let scope = Scope::One(key.as_bytes());
    let current = context.read(query.consistency, Permission::Read, scope).await?;
    let age_ms = current.age_ms();

    let keys = (Bound::Included(key.as_bytes()), Bound::Included(key.as_bytes()));
    let past_revision = moment::revision_to_read(context, &current, &query, keys).await?;
    let (view, found) = match past_revision {
        None => {
            let view = current.into_view();
            let found = context.read_key(&view, key).await?;
            (view, found)
        }
        Some(revision) => {
            let view = context.advance_to(current, revision, scope).await?.into_view();
            let history = view.clone().reaching(revision, keys);
            let key = key.to_owned();
            (view, context.read_history(move || history.get_at(key.as_bytes(), revision)).await?)
        }
    };
    let Some(value) = found else {
        let revision = past_revision.unwrap_or_else(|| view.revision());
        return Err(HttpError::KeyNotFound { revision, age_ms, hint: not_found_hint(head.uri.path(), key) });
    };

    let response = match conditions.evaluate(value.revision) {
        Evaluation::Failed => {
            let current_revision = value.revision;
            return Err(Error::PreconditionFailed { current_revision, replayed: false }.into());
        }
        Evaluation::NotModified => conditions::not_modified(),
        Evaluation::Send if query.raw || accepts_raw(&head.headers) => raw_response(&value),
        Evaluation::Send => {
            let ttl_ms = leases::remaining_ms_of(context, &view, value.lease);
            if value.content_type.is_some() && weight_in(&head.headers, ITEM_WITH_BYTES) > 0 {
                with_bytes(&Item::before_bytes(key.as_bytes(), &value).with_ttl_ms(ttl_ms), &value.value)
            } else {
                let item = Item::new(key.as_bytes(), &value).with_ttl_ms(ttl_ms);
                sized_json(&item, key.len() + value.value.len())?
            }
        }
    };
    Ok((Revision(view.revision()), Etag(value.revision), AppliedAge(age_ms), VARY_ACCEPT, response)
        .into_response())
}

/// Returns a JSON response with `data_bytes` of keys and values. Unlike [`Json`], it allocates the body and
/// the headers only once.
fn sized_json(body: &impl Serialize, data_bytes: usize) -> Result<Response, Error> {
    // These are only capacities: a larger response allocates again.
    const FIELD_BYTES: usize = 160;
    const HEADERS: usize = 9;

    let mut bytes = Vec::with_capacity(FIELD_BYTES + data_bytes);
    serde_json::to_writer(&mut bytes, body).map_err(|_| Error::UnexpectedReply)?;

    let mut response = Response::new(Body::from(bytes));
    *response.headers_mut() = HeaderMap::with_capacity(HEADERS);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

/// Returns a hint for a missing key that is named like a folder, or like another system's health check.
fn not_found_hint(path: &str, key: &str) -> &'static str {
    match path {
        "/health" | "/healthcheck" | "/health_check" | "/_health" | "/live" | "/ready" | "/ping"
        | "/status" => "; health checks are at /livez and /readyz",
        _ if key.ends_with('/') => "; to list a folder, use GET /v1/kv?prefix=FOLDER/",
        _ => "",
    }
}

/// Handles PUT of a single key.
pub(crate) async fn put(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    // Validate the path, the query and the headers first, so that an invalid request is rejected unread.
    let key = &*head.name()?;
    context.check_key(key)?;
    let query = head.query(query::KEY_PUT)?;
    let condition = conditions::for_write(&head.headers)?;
    if query.ttl.is_some() && (query.lease.is_some() || query.keep_lease) {
        return Err(HttpError::Parameters(
            "`ttl` and `lease` cannot be combined, because `ttl` gives the key its own lease",
        ));
    }
    let ttl_ms = ttl_parameter(query.ttl.as_deref())?;

    let dialect = if head.route == Route::RootKey { Dialect::Root } else { Dialect::Full };
    let format = body::format(dialect, &head.headers)?;
    let format = if query.raw { format.without_envelope(&head.headers) } else { format };

    // Pass admission control, and read the body. The write counts as in flight until `write` is dropped.
    let limits = context.limits();
    let admitted = receive::admit_and_read_body(&context, &head, body, format.body_bytes_max(limits)).await;
    let write = admitted.map_err(|error| match error {
        // Report the size limit on values, which is more useful to the client than the limit on bodies.
        HttpError::Body(BodyError::TooLarge { .. }) => {
            BodyError::TooLarge { limit: Limit::ValueBytes, what: "value", limit_bytes: limits.value_bytes }
                .into()
        }
        error => error,
    })?;
    let new = body::value(format, &write.body, limits)?;

    // Authorize and propose the write, and wait until it is applied.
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
    let (done, replayed) = write.execute::<PutDone>(Operation::Put(put)).await?;
    if let Some(operation) = head.operation() {
        context.audit_batch(operation, done.revision);
    }

    let prev = item::previous(query.prev, key.as_bytes(), done.previous.as_ref());
    let response = sized_json(&PutResponse { key, revision: done.revision, prev }, key.len())?;
    Ok((Revision(done.revision), Etag(done.revision), Replayed(replayed), response).into_response())
}

/// Parses `?ttl` into the `ttl_ms` of a command, which is 0 without a TTL.
fn ttl_parameter(ttl: Option<&str>) -> Result<u64, QueryError> {
    let Some(ttl) = ttl else { return Ok(0) };
    let invalid = || QueryError::Value { name: "ttl", value: ttl.to_owned(), expected: leases::TTL_EXPECTED };
    leases::ttl_ms(ttl).ok_or_else(invalid)
}

/// Handles `POST /v1/increment/{key}`, which adds to a counter.
pub(crate) async fn increment(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let key = head.name()?.into_owned();
    context.check_key(&key)?;
    let query = head.query(query::INCREMENT)?;
    let increment = Increment {
        key: key.clone().into(),
        by: query.by.unwrap_or(1),
        ttl_ms: ttl_parameter(query.ttl.as_deref())?,
    };
    head.reject_conditions()?;

    let write = receive::admit_and_read_body(&context, &head, body, body::SMALL_BYTES).await?;
    body::parse::<body::Empty>(&write.body, "empty, with the amount in ?by=N")?;
    let (Incremented { revision, value }, replayed) = write.execute(Operation::Increment(increment)).await?;

    let response = IncrementAnswer { key, value, revision };
    Ok((Revision(revision), Etag(revision), Replayed(replayed), Json(response)).into_response())
}

/// Handles DELETE of a single key.
pub(crate) async fn delete(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let key = &*head.name()?;
    context.check_key(key)?;
    let query = head.query(query::KEY_DELETE)?;
    let condition = conditions::for_write(&head.headers)?;

    let delete = Delete { key: Bytes::copy_from_slice(key.as_bytes()), condition, want_previous: query.prev };
    let (done, replayed) =
        receive::write_without_body::<DeleteDone>(&context, &head, body, Operation::Delete(delete)).await?;

    let prev = item::previous(query.prev, key.as_bytes(), done.previous.as_ref());
    let response = DeleteResponse { key, deleted: done.deleted, revision: done.revision, prev };
    Ok((Revision(done.revision), Replayed(replayed), Json(response)).into_response())
}

/// Handles `POST /clear`, which deletes all keys.
pub(crate) async fn clear(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let (done, replayed) =
        receive::write_without_body::<ClearDone>(&context, &head, body, Operation::Clear(Clear {})).await?;
    let response = ClearAnswer { deleted: done.deleted, revision: done.revision };
    Ok((Revision(done.revision), Replayed(replayed), Json(response)).into_response())
}

/// Returns a response with a value's bytes and its content type. A user supplied the bytes and the type, so
/// browsers must not run the response as a web page.
fn raw_response(value: &Value) -> Response {
    let content_type = match value.content_type.as_deref() {
        None => Some(HeaderValue::from_static("application/json")),
        // Values that were written through the etcd API have no content type.
        Some("") => Some(HeaderValue::from_static("application/octet-stream")),
        Some(content_type) => HeaderValue::from_bytes(content_type.as_bytes()).ok(),
    };

    let mut response = Response::new(Body::from(value.value.clone()));
    let headers = response.headers_mut();
    headers.extend(content_type.map(|content_type| (CONTENT_TYPE, content_type)));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox; default-src 'none'"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Over plain HTTP, browsers do not report which site loads a script or an image, so tell the browser to
    // block cross-origin loads itself.
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    response
}

/// Returns a response of the type [`ITEM_WITH_BYTES`].
fn with_bytes(item: &Item<'_>, bytes: &[u8]) -> Response {
    let mut body = serde_json::to_vec(item).expect("an item can be serialized");
    body.push(b'\n');
    body.extend_from_slice(bytes);
    ([(CONTENT_TYPE, ITEM_WITH_BYTES), (X_CONTENT_TYPE_OPTIONS, "nosniff")], body).into_response()
}

/// Returns whether the `Accept` header requests the value's bytes instead of the JSON envelope, by giving
/// `application/octet-stream` a greater weight than `application/json` (RFC 9110 section 12.5.1).
fn accepts_raw(headers: &HeaderMap) -> bool {
    headers.contains_key(ACCEPT)
        && weight_in(headers, "application/octet-stream") > weight_in(headers, "application/json")
}

/// Returns the weight that the `Accept` header gives a media type by name, in thousandths.
fn weight_in(headers: &HeaderMap, wanted: &str) -> u32 {
    let ranges = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let ranges = ranges.flat_map(|value| value.split(','));
    ranges.filter_map(|range| weight(range, wanted)).max().unwrap_or(0)
}

/// Returns the weight of a media range in an `Accept` header, in thousandths, if the range names the type
/// `wanted`.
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
