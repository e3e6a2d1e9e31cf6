//! Locks: `/v1/locks` and `/v1/locks/{name}`, where names may contain slashes.
//!
//! A log entry gives each request a place in the lock's queue. A waiting request looks at this node's state whenever its
//! place moves, until it is first. The place ends with its waiting time, whatever happens to this node. A recognised retry
//! continues to wait for the same place, perhaps at another node. Nobody can come back for the place of any other request, so
//! this node gives it up when the client hangs up: otherwise the lock would pass to a client that is gone.

use super::answer::Answer;
use super::body;
use super::call::{Asked, Call, WithBody, freshness};
use super::cluster::to_json;
use super::leases::{left_of, ttl_member, until_keys_are_gone};
use super::problem::{Failure, refusal};
use super::query::{self, Param};
use super::state::Shared;
use balsa_engine::request::{Unavailable, WriteError};
use balsa_store::access::{ALL, Over};
use balsa_store::command::{
    AcquireLock, Answer as Applied, Caller, Can, Command, LockPlace, Operation, ReleaseLock,
};
use balsa_store::{LockInfo, LockStanding, View};
use balsa_wire::leases::{
    AcquireLock as Acquire, Detailed, DetailedLockState, DetailedLocksAnswer, HeldLock, HolderDetails,
    ListedLock, LockAnswer, LockHolder, ReleaseAnswer,
};
use balsa_wire::{duration, header, percent};
use bytes::Bytes;
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The default time to live of a lock's own lease, in milliseconds.
const TTL_MS: u64 = 10_000;
/// The longest wait without a lease, in milliseconds. Nothing else ends the queue entry of a client that is gone.
const WAIT_MS_MAX: u64 = 600_000;
/// The longest wait with a lease, in milliseconds: a year.
pub(super) const LEASED_WAIT_MS_MAX: u64 = 8_760 * 3_600_000;
/// How far this node's clock and cluster time may differ: a place that disappears this shortly before the end of its waiting
/// time, by this node's clock, may have reached that end.
const CLOCKS_APART: Duration = Duration::from_secs(1);
/// How often a waiting request checks that its node still has contact with the cluster. If not, it fails one request timeout
/// later.
const PROOF_INTERVAL: Duration = Duration::from_secs(5);
/// The waiting time is over, but this node does not see that the place has ended.
const PLACE_KEPT: &str = "the time to wait for the lock is over, but this node cannot see what became of the request's place in the \
                          queue: it will end by itself, but may hold the lock for a while first";
/// The state of a place could not be confirmed.
const PLACE_UNSEEN: &str =
    "the request has taken a place in the lock's queue, but this node could not confirm what became of it";
/// The client has hung up. It can read this if it has closed only its side of the connection.
const HUNG_UP: &str = "the client closed its side of the connection while it waited for the lock, and so gives up its place in the queue";
/// The node stops, and nobody can come back for the place.
const PLACE_GIVEN_UP: &str = "this node is stopping, and gives up the request's place in the lock's queue; send the request again to another \
                              node";
/// The node stops, and the request can be sent again as the same one.
const PLACE_LEFT: &str = "this node is stopping; the request's place in the lock's queue remains: send the request again to another node \
                          to keep waiting";
/// How long this node tries to give up a place; the cluster may have no leader for a while. After that, the place ends with its
/// waiting time or its lease.
const GIVING_UP_TIME: Duration = Duration::from_secs(60);
/// The pause after an attempt that failed.
const GIVING_UP_PAUSE: Duration = Duration::from_millis(500);
/// How long a request that ends waits for that, so that a node that stops can finish it.
const GIVEN_UP_WITHIN: Duration = Duration::from_secs(1);
/// The most locks in one answer.
const LIST_MAX: usize = 1_000;

/// The parameters of a read of a lock.
pub(super) const READ: &[Param] = &[Param::Consistency];
/// The parameters of the list.
pub(super) const LIST: &[Param] = &[Param::Consistency, Param::After];
/// The parameters of a release.
pub(super) const RELEASE: &[Param] = &[Param::Token];

/// POST.
pub(super) async fn acquire(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let name = &*call.name()?;
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    call.check_key(name)?;
    let bytes_max = call.state.limits.escaped_value_bytes() + body::SMALL_BYTES;
    let Asked { body, request, admitted } = call.read_write(&mut body, bytes_max).await?;
    let expected = "{\"ttl\"?: \"10s\", \"wait\"?: \"30s\", \"lease\"?: N, \"key\"?: KEY, \"value\"?: JSON}";
    let asked: Acquire = body::members(&body, expected)?;
    let command = AcquireLock { holder: owner(&call)?, ..to_command(&call, name, &asked)? };
    let wait = Duration::from_millis(command.wait_ms);
    let can_come_back = request.is_some();
    let (applied, replayed) = call.write(request, Operation::AcquireLock(command)).await?;
    drop((admitted, asked, body)); // the number of waiting requests is limited by the places in queues
    let Applied::LockPlace(place) = applied else {
        return Err(refusal(applied, replayed));
    };
    if replayed {
        // An earlier attempt took the place. After this, the node's state shows whether it still exists.
        call.confirm_read().await.map_err(|_| WriteError::Unknown { why: PLACE_UNSEEN })?;
    }
    if can_come_back {
        if place.ahead > 0 || replayed {
            wait_for(&call, name, &place, replayed, wait, PLACE_LEFT).await?;
        }
    } else if place.ahead > 0 || call.has_kept_waiting() {
        wait_with_client(&call, name, &place, wait).await?;
    }
    if place.ahead > 0 && release_if_revoked(&call, name, &place) {
        return Err(Failure::LockLost { replayed });
    }
    let LockPlace { token, lease, ttl_ms, .. } = place;
    let mut answer = to_json(&LockAnswer { name: name.to_owned(), token, lease, ttl_ms })?;
    answer.replayed = replayed;
    Ok(answer)
}

fn to_command(call: &Call, name: &str, asked: &Acquire) -> Result<AcquireLock, Failure> {
    let member = |why: &str| Failure::Member(why.to_owned());
    if asked.lease.is_some() && asked.ttl.is_some() {
        return Err(member(
            "`ttl` and `lease` cannot be combined, because the lease has its own time to live",
        ));
    }
    if asked.lease == Some(0) {
        return Err(member("`lease` is 0; lease numbers begin at 1"));
    }
    let wait_ms_max = if asked.lease.is_some() { LEASED_WAIT_MS_MAX } else { WAIT_MS_MAX };
    let wait_ms = match asked.wait.as_deref() {
        None => 0,
        Some(text) => duration::parse_ms(text).filter(|ms| *ms <= wait_ms_max).ok_or_else(|| {
            Failure::Member(format!(
                "`wait` is `{text}`; it must be a number with the unit ms, s, m or h, up to 10m, or with `lease` up to 8760h"
            ))
        })?,
    };
    if let Some(key) = &asked.key {
        call.check_key(key)?;
    } else if asked.value.is_some() {
        return Err(member("`value` needs `key`, the key to write it to"));
    }
    let value = asked.value.as_ref().map_or("null", |value| value.get());
    if asked.key.is_some() {
        call.state.limits.check_value(value.as_bytes(), None)?;
    }
    Ok(AcquireLock {
        name: Bytes::copy_from_slice(name.as_bytes()),
        lease: asked.lease.unwrap_or_default(),
        ttl_ms: asked.ttl.as_deref().map_or(Ok(TTL_MS), ttl_member)?,
        wait_ms,
        key: asked.key.as_ref().map(|key| Bytes::copy_from_slice(key.as_bytes())).unwrap_or_default(),
        value: match asked.key {
            Some(_) => Bytes::copy_from_slice(value.as_bytes()),
            None => Bytes::new(),
        },
        holder: String::new(),
    })
}

/// What the client calls itself.
fn owner(call: &Call) -> Result<String, Failure> {
    let Some(owner) = call.parts.headers.get(header::OWNER) else { return Ok(String::new()) };
    // Whoever types it may mean a percent sign.
    let decoded = owner.to_str().ok().map(|owner| percent::decode(owner).unwrap_or(Cow::Borrowed(owner)));
    decoded.filter(|owner| owner.len() <= header::OWNER_BYTES_MAX).map(Cow::into_owned).ok_or(Failure::Owner)
}

/// Waits until the place is the first of its queue, or gives it up: when the client hangs up, even if the place has become first
/// at the same time, and when this node cannot wait any longer. Once the answer has left, only the lease ends the lock, since a
/// connection that breaks then does not tell whether the client has read it.
async fn wait_with_client(call: &Call, name: &str, place: &LockPlace, wait: Duration) -> Result<(), Failure> {
    let hung_up = || Err(WriteError::Unknown { why: HUNG_UP }.into());
    let waited = tokio::select! {
        biased;
        () = call.activity.hang_up().comes() => hung_up(),
        waited = wait_for(call, name, place, false, wait, PLACE_GIVEN_UP) => waited,
    };
    let waited = match waited {
        Ok(()) if call.activity.hang_up().has_come().await => hung_up(),
        waited => waited,
    };
    if !matches!(waited, Ok(()) | Err(Failure::LockLost { .. } | Failure::LockBusy { .. })) {
        // In a task, because this request may be dropped with its connection.
        let release = ReleaseLock { name: name.to_owned().into(), token: place.token };
        let operation = Some(Operation::ReleaseLock(release));
        let command = Command { request: None, operation, caller: call.caller.for_log() };
        let giving_up = tokio::spawn(give_up(Arc::clone(&call.state), command));
        let _ = tokio::time::timeout(GIVEN_UP_WITHIN, giving_up).await;
    }
    waited
}

/// Releases a lock that was granted to a waiter whose access token is no longer valid, and returns whether it did. The store skips
/// such a waiter, unless it was queued while the feature level could not be raised.
fn release_if_revoked(call: &Call, name: &str, place: &LockPlace) -> bool {
    let has_token = call.caller.for_log().is_some_and(|caller| !caller.token.is_empty());
    if !has_token
        || call.caller.judged_anew(&call.view()).check(Can::Lock, Over::One(name.as_bytes())).is_ok()
    {
        return false;
    }
    let release = Operation::ReleaseLock(ReleaseLock { name: name.to_owned().into(), token: place.token });
    let root = Caller { name: "root".to_owned(), ..Caller::default() };
    tokio::spawn(give_up(Arc::clone(&call.state), Command { caller: Some(root), ..Command::of(release) }));
    true
}

/// Gives up a place in a lock's queue, or releases the lock if it has come to hold it.
async fn give_up(state: Arc<Shared>, command: Command) {
    let latest = Instant::now() + GIVING_UP_TIME;
    loop {
        match state.handle.write(&command, Instant::now() + state.limits.request_timeout).await {
            Ok(_) | Err(WriteError::Unavailable(Unavailable::Stopping | Unavailable::Removed { .. })) => {
                return;
            }
            Err(_) if Instant::now() >= latest => return,
            Err(_) => tokio::time::sleep(GIVING_UP_PAUSE).await, // doing it twice does no harm
        }
    }
}

/// Waits until the place is the first of its queue. This only observes: the cluster ends the place when its waiting time is
/// over, whatever happens to this node. `left`: what to answer if this node stops first.
async fn wait_for(
    call: &Call,
    name: &str,
    place: &LockPlace,
    replayed: bool,
    wait: Duration,
    left: &'static str,
) -> Result<(), Failure> {
    let (name, token) = (Bytes::copy_from_slice(name.as_bytes()), place.token);
    let published = call.state.hub.published();
    let gone = || match call.started.elapsed() + CLOCKS_APART >= wait {
        true if !replayed => Failure::LockBusy { advice: ", and was not released while this request waited" },
        _ => Failure::LockLost { replayed },
    };
    let look = |view: View| match view.lock_standing(&name, token) {
        LockStanding::Held => Some(Ok(())),
        // Without this condition, the place might not have been applied here yet.
        LockStanding::Gone if view.applied_index() >= token => Some(Err(gone())),
        LockStanding::Waits | LockStanding::Gone => {
            let is_leaving = call.state.is_leaving.load(Ordering::Relaxed);
            is_leaving.then_some(Err(WriteError::Unknown { why: left }.into()))
        }
    };
    let request_timeout = call.state.limits.request_timeout;
    let latest = call.started + wait + request_timeout;
    loop {
        let proof_due = Instant::now() + PROOF_INTERVAL;
        if let Some(waited) = call.wait_for(proof_due.min(latest), || published.next_move(token), look).await
        {
            return waited;
        }
        if proof_due >= latest {
            return Err(WriteError::Unknown { why: PLACE_KEPT }.into());
        }
        // On a node without contact to the cluster, the request might hold the lock and still wait.
        let proof = call.confirm_read_by(Instant::now() + request_timeout);
        proof.await.map_err(|_| WriteError::Unknown { why: PLACE_UNSEEN })?;
    }
}

/// `DELETE ?token=N`.
pub(super) async fn release(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let name = &*call.name()?;
    let query = query::parse(call.parts.uri.query(), RELEASE)?;
    call.refuse_conditions()?;
    call.check_key(name)?;
    let Some(token) = query.token else {
        return Err(Failure::Parameters("`token` is missing; add the lock's token as ?token=N"));
    };
    let release = ReleaseLock { name: Bytes::copy_from_slice(name.as_bytes()), token };
    let (applied, replayed) = call.write_without_body(&mut body, Operation::ReleaseLock(release)).await?;
    let Applied::LockReleased(done) = applied else {
        return Err(refusal(applied, replayed));
    };
    let (released, revision) = (done.released, done.revision);
    if released {
        until_keys_are_gone(&call, token, revision).await; // the number of a lock's own lease is the token
    }
    let mut answer = to_json(&ReleaseAnswer { name: name.to_owned(), released, revision })?;
    answer.revision = done.revision;
    answer.replayed = replayed;
    Ok(answer)
}

/// GET of one lock.
pub(super) async fn get(call: Call) -> Result<Answer, Failure> {
    let name = &*call.name()?;
    let query = query::parse(call.parts.uri.query(), READ)?;
    call.check_key(name)?;
    let age_ms = freshness(&call, query.consistency, Can::Lock, Over::One(name.as_bytes())).await?;
    let view = call.view_for(Can::Lock, Over::One(name.as_bytes()))?;
    let caller = call.caller.judged_anew(&view);
    let is_shown = |key: &Bytes| !key.is_empty() && caller.check(Can::Read, Over::One(key)).is_ok();
    let holder = view.lock(name.as_bytes()).next().map(|place| Detailed {
        details: details(&call, &view, &place),
        known: LockHolder {
            token: place.token,
            lease: place.lease,
            ttl_ms: place.ttl_ms,
            key: is_shown(&place.shown.0).then(|| String::from_utf8_lossy(&place.shown.0).into_owned()),
        },
    });
    let waiting = view.lock_length(name.as_bytes()).saturating_sub(1);
    let mut answer = to_json(&DetailedLockState { name: name.to_owned(), holder, waiting })?;
    answer.age_ms = age_ms;
    Ok(answer)
}

fn details(call: &Call, view: &View, place: &LockInfo) -> HolderDetails {
    let now_ms = call.state.handle.status().cluster_time_ms;
    HolderDetails {
        owner: Some(place.holder.clone()).filter(|owner| !owner.is_empty()),
        held_ms: (place.held_since_ms != 0).then(|| now_ms.saturating_sub(place.held_since_ms)),
        remaining_ms: left_of(call, view, place.lease),
    }
}

/// GET of the list.
pub(super) async fn list(call: Call) -> Result<Answer, Failure> {
    let query = query::parse(call.parts.uri.query(), LIST)?;
    let age_ms = freshness(&call, query.consistency, Can::Read, ALL).await?;
    let above = query.after.unwrap_or_default();
    let view = call.view_for(Can::Read, ALL)?;
    let mut found = view.locks_above(above.as_bytes(), LIST_MAX + 1);
    let more = found.len() > LIST_MAX;
    found.truncate(LIST_MAX);
    let listed = |(name, token): &(Bytes, u64)| ListedLock {
        held: HeldLock { name: String::from_utf8_lossy(name).into_owned(), token: *token },
        waiting: view.lock_length(name).saturating_sub(1),
        details: view.lock(name).next().map(|place| details(&call, &view, &place)).unwrap_or_default(),
    };
    let mut answer = to_json(&DetailedLocksAnswer { locks: found.iter().map(listed).collect(), more })?;
    answer.age_ms = age_ms;
    Ok(answer)
}
