//! Leases: `/v1/leases` and `/v1/leases/{id}`.

use crate::body;
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::{AppliedAge, Replayed, Revision};
use crate::query;
use crate::receive;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_service::{Error, RequestContext};
use balsa_store::access::{ALL, Scope};
use balsa_store::command::{
    GrantLease, KeepLease, LeaseActive, LeaseRevoked, Operation, Permission, RevokeLease,
};
use balsa_store::{LeaseInfo, LockInfo, View};
use balsa_wire::duration;
use balsa_wire::leases::{
    GrantLease as Grant, LeaseAnswer, LeaseLock, LeaseState, LeasesAnswer, RevokeAnswer,
};
use bytes::Bytes;

/// The allowed range of a lease's time to live, in milliseconds.
pub const TTL_MS: std::ops::RangeInclusive<u64> = 100..=365 * 86_400_000;
/// Describes a valid time to live, for error messages.
pub(crate) const TTL_EXPECTED: &str = "a number with the unit ms, s, m, h or d, from 100ms to 8760h";
/// Maximum number of a lease's keys that one log entry deletes. The remaining keys of a larger lease are
/// deleted gradually.
const KEYS_MAX: u32 = 256;
/// Maximum number of leases, or of a lease's keys, in one response.
const LIST_MAX: usize = 1_000;

/// Parses a time to live such as `10s` into milliseconds.
pub(crate) fn ttl_ms(text: &str) -> Option<u64> {
    duration::parse_ms(text).filter(|ms| TTL_MS.contains(ms))
}

/// Parses the time to live in the field `ttl` of a request body.
pub(crate) fn ttl_field(text: &str) -> Result<u64, HttpError> {
    ttl_ms(text).ok_or_else(|| HttpError::Field(format!("`ttl` is `{text}`; it must be {TTL_EXPECTED}")))
}

/// Handles `POST /v1/leases`, which creates a lease.
pub(crate) async fn grant(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let write = receive::admit_and_read_body(&context, &head, body, body::SMALL_BYTES).await?;
    let Grant { ttl } = body::parse(&write.body, "{\"ttl\": \"10s\"}")?;
    let operation = Operation::GrantLease(GrantLease { ttl_ms: ttl_field(&ttl)?, number: 0 });
    let (lease, replayed) = write.execute(operation).await?;
    Ok(lease_response(&lease, replayed))
}

/// Handles `POST /v1/leases/{id}/keepalive`, which renews a lease.
pub(crate) async fn keep_alive(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let operation = Operation::KeepLease(KeepLease { lease: number(head.path_parameter())? });
    let (lease, replayed) = receive::write_without_body(&context, &head, body, operation).await?;
    Ok(lease_response(&lease, replayed))
}

fn lease_response(lease: &LeaseActive, replayed: bool) -> Response {
    (Replayed(replayed), Json(LeaseAnswer { lease: lease.lease, ttl_ms: lease.ttl_ms })).into_response()
}

/// Handles `DELETE /v1/leases/{id}`, which revokes a lease.
pub(crate) async fn revoke(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let operation =
        Operation::RevokeLease(RevokeLease { lease: number(head.path_parameter())?, keys_max: KEYS_MAX });
    let (ended, replayed) =
        receive::write_without_body::<LeaseRevoked>(&context, &head, body, operation).await?;

    context.wait_for_lease_cleanup(ended.lease, ended.revision).await;
    let response = RevokeAnswer { lease: ended.lease, deleted: ended.deleted, revision: ended.revision };
    Ok((Revision(ended.revision), Replayed(replayed), Json(response)).into_response())
}

/// Handles `GET /v1/leases/{id}`, which returns a lease with its keys and locks.
pub(crate) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let query = head.query(query::LEASE_GET)?;
    let lease = number(head.path_parameter())?;
    let read = context.read(query.consistency, Permission::Anything, Scope::Any).await?;
    let age_ms = read.age_ms();
    let (view, caller) = read.into_parts();
    let rights = caller.rights();

    // Another caller's lease looks like a missing one, unless this caller may read all keys.
    let no_lease = || Error::NoLease { lease, path: None };
    let owner = view.owner_of_lease(lease);
    let is_foreign = owner.as_ref().is_some_and(|owner| owner != caller.name());
    if is_foreign && rights.check(Permission::Read, ALL).is_err() {
        return Err(no_lease().into());
    }
    let found = view.lease(lease).ok_or_else(no_lease)?;

    let may_lock = |name: &Bytes| rights.check(Permission::Lock, Scope::One(name)).is_ok();
    let locks = view.locks_of_lease(lease).filter(|(name, _)| may_lock(name)).map(describe_lock).collect();

    // Listing the lease's keys may be slow after very many keys were cleared, because the scan skips each
    // cleared key.
    let mut keys = context.read_history(move || Ok(view.keys_of_lease(lease, LIST_MAX + 1))).await?;

    // A lease without an owner looks like a missing one if it has keys that this caller may not read.
    let may_read = |key: &Bytes| rights.check(Permission::Read, Scope::One(key)).is_ok();
    if owner.is_none() && !keys.iter().all(may_read) {
        return Err(no_lease().into());
    }

    // Even its owner may not be allowed to read every key of a lease.
    let more = keys.len() > LIST_MAX;
    keys.truncate(LIST_MAX);
    keys.retain(may_read);

    let mut response = state(&context, &found, owner);
    response.keys = keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect();
    response.more = more;
    response.locks = Some(locks);
    Ok((AppliedAge(age_ms), Json(response)).into_response())
}

fn describe_lock((name, request): (Bytes, LockInfo)) -> LeaseLock {
    let mut lock = LeaseLock::default();
    lock.name = String::from_utf8_lossy(&name).into_owned();
    lock.token = request.token;
    lock.owner = request.holder;
    lock
}

/// Handles `GET /v1/leases`, which lists the leases.
pub(crate) async fn list(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let query = head.query(query::LEASE_LIST)?;
    let above = match query.after.as_deref() {
        None => 0,
        Some(text) => number(text)?,
    };

    let read = context.read(query.consistency, Permission::Anything, Scope::Any).await?;

    // One lease beyond the page shows whether there are more.
    let mut found = context.visible_leases(&read, above, LIST_MAX + 1).await?;
    let more = found.len() > LIST_MAX;
    found.truncate(LIST_MAX);

    let owner_of = |lease: &LeaseInfo| read.view().owner_of_lease(lease.number);
    let mut response = LeasesAnswer::default();
    response.leases = found.iter().map(|lease| state(&context, lease, owner_of(lease))).collect();
    response.more = more;
    Ok((AppliedAge(read.age_ms()), Json(response)).into_response())
}

/// Describes a lease, without its keys.
fn state(context: &RequestContext, lease: &LeaseInfo, owner: Option<String>) -> LeaseState {
    let mut state = LeaseState::default();
    state.lease = lease.number;
    state.ttl_ms = lease.ttl_ms;
    state.remaining_ms = context.remaining_ms(lease);
    state.owner = owner;
    state
}

/// Returns the remaining time of a key's lease. A key without a lease has the lease 0.
pub(crate) fn remaining_ms_of(context: &RequestContext, view: &View, lease: u64) -> Option<u64> {
    if lease == 0 {
        return None;
    }
    view.lease(lease).map(|lease| context.remaining_ms(&lease))
}

/// Parses a lease ID from a request path or query parameter.
pub(crate) fn number(text: &str) -> Result<u64, HttpError> {
    let is_decimal = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|number| is_decimal && *number > 0);
    number.ok_or(HttpError::Parameters("invalid lease; expected its decimal number, from 1"))
}
