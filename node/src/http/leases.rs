//! Leases: `/v1/leases` and `/v1/leases/{id}`.

use super::answer::Answer;
use super::body;
use super::call::{Asked, Call, WithBody, freshness};
use super::cluster::to_json;
use super::history;
use super::problem::{Failure, refusal};
use super::query::{self, Param};
use balsa_store::access::{ALL, Over};
use balsa_store::command::{Answer as Applied, Can, GrantLease, KeepLease, Operation, RevokeLease};
use balsa_store::{LeaseInfo, View};
use balsa_wire::duration;
use balsa_wire::leases::{GrantLease as Grant, LeaseAnswer, LeaseState, LeasesAnswer, RevokeAnswer};
use bytes::Bytes;

/// The shortest and the longest time to live, in milliseconds.
pub(super) const TTL_MS: std::ops::RangeInclusive<u64> = 100..=365 * 86_400_000;
/// What a time to live must be.
pub(super) const TTL_RIGHT: &str = "a number with the unit ms, s, m or h, from 100ms to 8760h";
/// How many keys one log entry deletes. The remaining keys of a larger lease follow gradually.
const KEYS_MAX: u32 = 256;
/// The most leases, or keys of a lease, in one answer.
const LIST_MAX: usize = 1_000;

/// The parameters of a read of a lease.
pub(super) const READ: &[Param] = &[Param::Consistency];
/// The parameters of the list.
pub(super) const LIST: &[Param] = &[Param::Consistency, Param::After];

/// Parses a time to live.
pub(super) fn ttl_ms(text: &str) -> Option<u64> {
    duration::parse_ms(text).filter(|ms| TTL_MS.contains(ms))
}

/// Parses the member `ttl` of a body.
pub(super) fn ttl_member(text: &str) -> Result<u64, Failure> {
    ttl_ms(text).ok_or_else(|| Failure::Member(format!("`ttl` is `{text}`; it must be {TTL_RIGHT}")))
}

/// `POST /v1/leases`.
pub(super) async fn grant(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    let Asked { body, request, admitted: _place } = call.read_write(&mut body, body::SMALL_BYTES).await?;
    let Grant { ttl } = body::members(&body, "{\"ttl\": \"10s\"}")?;
    let operation = Operation::GrantLease(GrantLease { ttl_ms: ttl_member(&ttl)?, number: 0 });
    let (applied, replayed) = call.write(request, operation).await?;
    lasts(applied, replayed)
}

/// `POST /v1/leases/{id}/keepalive`.
pub(super) async fn keep(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    let operation = Operation::KeepLease(KeepLease { lease: number(call.part())? });
    let (applied, replayed) = call.write_without_body(&mut body, operation).await?;
    lasts(applied, replayed)
}

fn lasts(applied: Applied, replayed: bool) -> Result<Answer, Failure> {
    let Applied::LeaseLasts(lasts) = applied else {
        return Err(refusal(applied, replayed));
    };
    let mut answer = to_json(&LeaseAnswer { lease: lasts.lease, ttl_ms: lasts.ttl_ms })?;
    answer.replayed = replayed;
    Ok(answer)
}

/// `DELETE /v1/leases/{id}`.
pub(super) async fn revoke(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    let operation = Operation::RevokeLease(RevokeLease { lease: number(call.part())?, keys_max: KEYS_MAX });
    let (applied, replayed) = call.write_without_body(&mut body, operation).await?;
    let Applied::LeaseEnded(ended) = applied else {
        return Err(refusal(applied, replayed));
    };
    until_keys_are_gone(&call, ended.lease, ended.revision).await;
    let mut answer =
        to_json(&RevokeAnswer { lease: ended.lease, deleted: ended.deleted, revision: ended.revision })?;
    answer.revision = ended.revision;
    answer.replayed = replayed;
    Ok(answer)
}

/// Waits until all keys of a lease that ended at `revision` are gone, so that later reads do not find them. If this takes
/// longer than the request may, the remaining keys are still deleted afterwards.
pub(super) async fn until_keys_are_gone(call: &Call, lease: u64, revision: u64) {
    let published = call.state.hub.published().listen();
    let look =
        |view: View| (view.revision() >= revision && view.keys_of_lease(lease, 1).is_empty()).then_some(());
    let _ = call.wait_for(call.deadline(), || published.next(), look).await;
}

/// `GET /v1/leases/{id}`.
pub(super) async fn get(call: Call) -> Result<Answer, Failure> {
    let query = query::parse(call.parts.uri.query(), READ)?;
    let lease = number(call.part())?;
    let age_ms = freshness(&call, query.consistency, Can::Anything, Over::Any).await?;
    let view = call.view_for(Can::Anything, Over::Any)?;
    let no_lease = || Failure::NoLease { lease, path: None };
    let caller = call.caller.judged_anew(&view);
    let rights = caller.rights();
    let is_own = view.owner_of_lease(lease).map(|owner| owner == caller.name());
    let found = view.lease(lease).filter(|_| is_own != Some(false) || rights.is_admin());
    let found = found.ok_or_else(no_lease)?;
    // This may be slow after very many keys were cleared, because each is passed over.
    let mut keys = history::read(&call, move || Ok(view.keys_of_lease(lease, LIST_MAX + 1))).await?;
    let may_read = |key: &Bytes| rights.check(Can::Read, Over::One(key)).is_ok();
    if is_own.is_none() && !keys.iter().all(may_read) {
        return Err(no_lease()); // nobody's yet, and it has keys of others
    }
    let more = keys.len() > LIST_MAX;
    keys.truncate(LIST_MAX);
    keys.retain(may_read);
    let keys = keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect();
    let mut answer = to_json(&LeaseState { keys, more, ..state(&call, &found) })?;
    answer.age_ms = age_ms;
    Ok(answer)
}

/// `GET /v1/leases`.
pub(super) async fn list(call: Call) -> Result<Answer, Failure> {
    let query = query::parse(call.parts.uri.query(), LIST)?;
    let above = match query.after.as_deref() {
        None => 0,
        Some(text) => number(text)?,
    };
    let age_ms = freshness(&call, query.consistency, Can::Read, ALL).await?;
    let mut found = call.view_for(Can::Read, ALL)?.leases_above(above, LIST_MAX + 1);
    let more = found.len() > LIST_MAX;
    found.truncate(LIST_MAX);
    let leases = found.iter().map(|lease| state(&call, lease)).collect();
    let mut answer = to_json(&LeasesAnswer { leases, more })?;
    answer.age_ms = age_ms;
    Ok(answer)
}

fn state(call: &Call, lease: &LeaseInfo) -> LeaseState {
    LeaseState {
        lease: lease.number,
        ttl_ms: lease.ttl_ms,
        remaining_ms: remaining_ms(call, lease),
        keys: Vec::new(),
        more: false,
    }
}

/// The remaining time of a lease, as far as this node knows.
fn remaining_ms(call: &Call, lease: &LeaseInfo) -> u64 {
    lease.deadline_ms.saturating_sub(call.state.handle.status().cluster_time_ms)
}

/// The remaining time of a key's lease.
pub(super) fn left_of(call: &Call, view: &View, lease: u64) -> Option<u64> {
    if lease == 0 {
        return None;
    }
    view.lease(lease).map(|lease| remaining_ms(call, &lease))
}

/// Parses a lease's number from a path or parameter.
pub(super) fn number(text: &str) -> Result<u64, Failure> {
    let valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|number| valid && *number > 0);
    number.ok_or(Failure::Parameters("invalid lease; expected its decimal number, from 1"))
}
