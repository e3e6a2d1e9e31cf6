//! The lock endpoints: `/v1/locks` and `/v1/locks/{name}`, where names may contain slashes. [`LockWaiter`]
//! waits for a lock that is held.

use crate::activity::Activity;
use crate::body::{self, BodyError};
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::{AppliedAge, Replayed, Revision};
use crate::leases::{remaining_ms_of, ttl_field};
use crate::query;
use crate::receive;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use balsa_service::{Caller, Error, KeyInterval, LockWaiter, RequestContext};
use balsa_store::access::Scope;
use balsa_store::command::{AcquireLock, LockQueued, LockReleased, Operation, Permission, ReleaseLock};
use balsa_store::{LockInfo, View};
use balsa_wire::leases::{
    AcquireLock as Acquire, HeldLock, LockAnswer, LockHolder, LockState, LocksAnswer, ReleaseAnswer, Waiter,
};
use balsa_wire::{duration, header, percent};
use bytes::Bytes;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

/// The most waiters that `GET /v1/locks` names for each lock, which bounds the size of a page.
const LISTED_WAITERS_MAX: usize = 10;

/// The default time to live of the lease that is created for a lock, in milliseconds.
const TTL_MS: u64 = 10_000;
/// Maximum time that a client without a lease may wait for a lock, in milliseconds. Only this timeout removes
/// such a client from the lock's queue once it is gone.
const WAIT_MS_MAX: u64 = 600_000;
/// Maximum time that a client with a lease may wait for a lock, in milliseconds: a year.
pub const LEASED_WAIT_MS_MAX: u64 = 8_760 * 3_600_000;
/// Maximum number of locks in one response.
const LIST_MAX: usize = 1_000;

/// Handles `POST /v1/locks/{name}`, which acquires a lock.
pub(crate) async fn acquire(
    context: RequestContext,
    head: RequestHead,
    connection: Option<Extension<Arc<Activity>>>,
    body: Body,
) -> Result<Response, HttpError> {
    let name = &*head.name()?;
    head.query(&[])?;
    head.reject_conditions()?;
    context.check_key(name)?;

    let bytes_max = context.limits().escaped_value_bytes() + body::SMALL_BYTES;
    let write = receive::admit_and_read_body(&context, &head, body, bytes_max).await?;
    let expected = "{\"ttl\"?: \"10s\", \"wait\"?: \"30s\", \"lease\"?: N, \"key\"?: KEY, \"value\"?: JSON}";
    let request: Acquire = body::parse(&write.body, expected)?;
    let command = AcquireLock { holder: owner(&head)?, ..to_command(&context, name, &request)? };

    // Join the lock's queue.
    let wait = Duration::from_millis(command.wait_ms);
    let is_resumable = write.request_id.is_some();
    let (entry, replayed) = write.execute::<LockQueued>(Operation::AcquireLock(command)).await?;

    // Release the write's admission permit before waiting for the lock: lock waiters are limited by the size
    // of the lock queues, not by write admission control.
    drop((request, write));

    // Wait until the request is first in the queue.
    let waiter = LockWaiter {
        context: &context,
        name: Bytes::copy_from_slice(name.as_bytes()),
        entry: &entry,
        wait,
        is_resumable,
        replayed,
    };
    // A request that did not arrive on a client connection gets a placeholder connection state, which never
    // reports a disconnect.
    let client = connection
        .map_or_else(|| Arc::new(Activity::new(context.trace.connection)), |Extension(activity)| activity);
    waiter.acquire(&*client).await?;

    let LockQueued { token, lease, ttl_ms, .. } = entry;
    Ok((Replayed(replayed), Json(LockAnswer { name: name.to_owned(), token, lease, ttl_ms })).into_response())
}

/// Validates a request for a lock, and converts it to a command without a holder.
fn to_command(context: &RequestContext, name: &str, request: &Acquire) -> Result<AcquireLock, HttpError> {
    let invalid = |why: &str| HttpError::Field(why.to_owned());
    if request.lease.is_some() && request.ttl.is_some() {
        return Err(invalid(
            "`ttl` and `lease` cannot be combined, because the lease has its own time to live",
        ));
    }
    if request.lease == Some(0) {
        return Err(invalid("`lease` is 0; lease numbers begin at 1"));
    }

    let wait_ms_max = if request.lease.is_some() { LEASED_WAIT_MS_MAX } else { WAIT_MS_MAX };
    let wait_ms = match request.wait.as_deref() {
        None => 0,
        Some(text) => duration::parse_ms(text).filter(|ms| *ms <= wait_ms_max).ok_or_else(|| {
            HttpError::Field(format!(
                "`wait` is `{text}`; it must be a number with the unit ms, s, m, h or d, up to 10m, or with `lease` up to 8760h"
            ))
        })?,
    };

    // The key is set while the lock is held. An empty key stands for none.
    let (key, value) = match &request.key {
        None if request.value.is_some() => {
            return Err(invalid("`value` needs `key`, the key to write it to"));
        }
        None => (Bytes::new(), Bytes::new()),
        Some(key) => {
            context.check_key(key)?;
            let value = request.value.as_ref().map_or("null", |value| value.get());
            context.limits().check_value(value.as_bytes(), None).map_err(BodyError::from)?;
            (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()))
        }
    };

    Ok(AcquireLock {
        name: Bytes::copy_from_slice(name.as_bytes()),
        lease: request.lease.unwrap_or_default(),
        ttl_ms: request.ttl.as_deref().map_or(Ok(TTL_MS), ttl_field)?,
        wait_ms,
        key,
        value,
        holder: String::new(),
    })
}

/// Parses the `Balsa-Owner` header, with which a client names itself as a lock's holder.
fn owner(head: &RequestHead) -> Result<String, HttpError> {
    let Some(owner) = head.headers.get(header::OWNER) else { return Ok(String::new()) };
    // An owner name that cannot be percent-decoded is taken literally, because it may contain a literal
    // percent sign.
    let decoded = owner.to_str().ok().map(|owner| percent::decode(owner).unwrap_or(Cow::Borrowed(owner)));
    decoded
        .filter(|owner| owner.len() <= header::OWNER_BYTES_MAX)
        .map(Cow::into_owned)
        .ok_or(HttpError::Owner)
}

/// Handles `DELETE /v1/locks/{name}?token=N`, which releases a lock.
pub(crate) async fn release(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let name = &*head.name()?;
    let query = head.query(query::LOCK_RELEASE)?;
    head.reject_conditions()?;
    context.check_key(name)?;
    let Some(token) = query.token else {
        return Err(HttpError::Parameters("`token` is missing; add the lock's token as ?token=N"));
    };

    let release = ReleaseLock { name: Bytes::copy_from_slice(name.as_bytes()), token };
    let (done, replayed) =
        receive::write_without_body::<LockReleased>(&context, &head, body, Operation::ReleaseLock(release))
            .await?;
    let LockReleased { released, revision, .. } = done;
    if released {
        // A lease that was created for the lock has the lock's token as its ID.
        context.wait_for_lease_cleanup(token, revision).await;
    }

    let response = ReleaseAnswer { name: name.to_owned(), released, revision };
    Ok((Revision(revision), Replayed(replayed), Json(response)).into_response())
}

/// Handles `GET /v1/locks/{name}`, which returns one lock.
pub(crate) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let name = &*head.name()?;
    let query = head.query(query::LOCK_GET)?;
    context.check_key(name)?;

    let scope = Scope::One(name.as_bytes());
    let read = context.read(query.consistency, Permission::Lock, scope).await?;
    let view = read.view();

    // The permission on a lock does not cover the key that its holder has set.
    let caller = read.caller();
    let is_shown = |key: &Bytes| !key.is_empty() && caller.check(Permission::Read, Scope::One(key)).is_ok();
    let mut state = LockState::default();
    state.name = name.to_owned();
    state.holder = view.lock(name.as_bytes()).next().map(|entry| {
        let mut holder = describe_holder(&context, view, &entry);
        holder.key = is_shown(&entry.shown.0).then(|| String::from_utf8_lossy(&entry.shown.0).into_owned());
        holder
    });
    state.waiting = view.lock_length(name.as_bytes()).saturating_sub(1);
    state.waiters = describe_waiters(view, name.as_bytes(), LIST_MAX);
    if state.holder.is_none() {
        let (view, name) = (view.clone(), Bytes::copy_from_slice(name.as_bytes()));
        let is_held = context.read_small(move || view.is_held_through_etcd(&name)).await?;
        state.held_through_etcd = is_held.map_err(Error::from)?;
    }
    Ok((AppliedAge(read.age_ms()), Json(state)).into_response())
}

/// Describes a lock's holder, without its key, which needs a permission of its own.
fn describe_holder(context: &RequestContext, view: &View, entry: &LockInfo) -> LockHolder {
    let now_ms = context.status().cluster_time_ms;
    let mut holder = LockHolder::default();
    holder.token = entry.token;
    holder.lease = entry.lease;
    holder.ttl_ms = entry.ttl_ms;
    holder.owner = known(&entry.holder);
    holder.principal = known(&entry.principal);
    holder.held_ms = (entry.held_since_ms != 0).then(|| now_ms.saturating_sub(entry.held_since_ms));
    holder.remaining_ms = remaining_ms_of(context, view, entry.lease);
    holder
}

/// Describes the first `at_most` requests that wait for a lock.
fn describe_waiters(view: &View, name: &[u8], at_most: usize) -> Vec<Waiter> {
    let describe = |entry: LockInfo| {
        let mut waiter = Waiter::default();
        waiter.owner = known(&entry.holder);
        waiter.principal = known(&entry.principal);
        waiter
    };
    view.lock(name).skip(1).take(at_most).map(describe).collect()
}

/// Converts a name from the store, where an unknown one is empty.
fn known(name: &str) -> Option<String> {
    (!name.is_empty()).then(|| name.to_owned())
}

/// Handles `GET /v1/locks`, which lists the locks.
pub(crate) async fn list(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let query = head.query(query::LOCK_LIST)?;
    let span = KeyInterval::from_prefix(&query.prefix.unwrap_or_default());

    let check = |caller: &Caller| {
        caller
            .permit(Permission::Read, span.scope())
            .or_else(|_| caller.permit(Permission::Lock, span.scope()))
    };
    let read = context.read_if(query.consistency, check).await?;
    let view = read.view();

    // The prefix itself may be the name of a lock, which `locks_above` would skip.
    let after = Bytes::from(query.after.unwrap_or_default());
    let mut found = Vec::new();
    if after < span.start
        && let Some(holder) = view.lock(&span.start).next()
    {
        found.push((span.start.clone(), holder.token));
    }
    found.extend(view.locks_above((&after).max(&span.start), LIST_MAX + 1));

    // The search runs past the prefix. Drop those locks first, so that not even `more` reveals them.
    found.retain(|(name, _)| span.contains(name));
    let more = found.len() > LIST_MAX;
    found.truncate(LIST_MAX);

    let listed = |(name, token): &(Bytes, u64)| {
        let holder =
            view.lock(name).next().map(|entry| describe_holder(&context, view, &entry)).unwrap_or_default();
        let mut lock = HeldLock::default();
        lock.name = String::from_utf8_lossy(name).into_owned();
        lock.token = *token;
        lock.waiting = view.lock_length(name).saturating_sub(1);
        if read.caller().check(Permission::Lock, Scope::One(name)).is_ok() {
            lock.waiters = describe_waiters(view, name, LISTED_WAITERS_MAX);
        }
        lock.owner = holder.owner;
        lock.principal = holder.principal;
        lock.held_ms = holder.held_ms;
        lock.remaining_ms = holder.remaining_ms;
        lock
    };

    let mut response = LocksAnswer::default();
    response.locks = found.iter().map(listed).collect();
    response.more = more;
    Ok((AppliedAge(read.age_ms()), Json(response)).into_response())
}
