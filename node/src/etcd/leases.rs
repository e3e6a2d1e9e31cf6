//! Leases. Clients choose their IDs, or get random ones.

use super::call::Call;
use super::messages::{
    Done, Empty, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use super::protocol::Messages;
use super::refusal::Refusal;
use crate::http::problem::Failure;
use balsa_engine::request::{Unavailable, WriteError};
use balsa_store::access::{ALL, Over};
use balsa_store::command::{
    Answer, Can, GrantLease, KeepLease, Operation, RevokeLease, lease_id, lease_of_id, may_be_chosen,
};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use tonic::Code;

/// Shorter leases last this long, in seconds.
const TTL_SECONDS_MIN: i64 = 2;
/// The longest lease, in seconds.
const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// How many keys of a revoked lease are deleted at once; the others follow, as after its time.
const REVOKED_AT_ONCE: u32 = 100_000;
/// How many leases of a stream are kept alive at once.
const KEPT_AT_ONCE: usize = 256;
/// How long a keep-alive that has failed waits for its next attempt.
const KEEP_PAUSE: Duration = Duration::from_millis(50);

/// Grants a lease.
pub(super) async fn grant(
    call: Arc<Call>,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Refusal> {
    if request.TTL > TTL_SECONDS_MAX {
        return Err(Refusal::new(Code::OutOfRange, "too large lease TTL"));
    }
    let seconds = request.TTL.max(TTL_SECONDS_MIN);
    let number = match request.ID {
        0 => random_number()?,
        id => lease_of_id(id),
    };
    if !may_be_chosen(number) {
        return Err(Refusal::new(Code::FailedPrecondition, "lease already exists")); // kept for those that are numbered here
    }
    let grant = GrantLease { ttl_ms: seconds.unsigned_abs() * 1_000, number };
    match call.apply(Operation::GrantLease(grant), 0).await? {
        Answer::LeaseLasts(lasts) => Ok(LeaseGrantResponse {
            header: call.header(call.view().revision()),
            ID: lease_id(lasts.lease),
            TTL: seconds,
            error: String::new(),
        }),
        other => Err(Refusal::of_answer(other)),
    }
}

/// A number that is its own ID, and that JavaScript reads and prints exactly: an even one just above 2^53.
fn random_number() -> Result<u64, Refusal> {
    let drawn = getrandom::u64().map_err(|error| Refusal::plain(Code::Internal, error))?;
    Ok(1 << 53 | drawn >> 16 << 1)
}

/// Ends a lease with all its keys.
pub(super) async fn revoke(call: Arc<Call>, request: LeaseRequest) -> Result<Done, Refusal> {
    let revoke = RevokeLease { lease: lease_of_id(request.ID), keys_max: REVOKED_AT_ONCE };
    match call.apply(Operation::RevokeLease(revoke), 0).await? {
        Answer::LeaseEnded(ended) => Ok(Done { header: call.header(ended.revision) }),
        other => Err(Refusal::of_answer(other)),
    }
}

/// Keeps leases alive. A client sends all its leases on one stream, so several are under way at once; the answers keep their order.
pub(super) fn keep_alive(
    call: Arc<Call>,
    requests: Messages<LeaseRequest>,
) -> Messages<LeaseKeepAliveResponse> {
    let mut stops = Box::pin(call.hub().closed().fuse());
    let mut answers =
        requests.map_ok(move |request| Box::pin(keep(Arc::clone(&call), request))).try_buffered(KEPT_AT_ONCE);
    // No client ends its stream, so a node that stops would wait in vain.
    Box::pin(stream::poll_fn(move |context| match answers.poll_next_unpin(context) {
        Poll::Pending => stops.poll_unpin(context).map(|()| Some(Err(Refusal::stopped()))),
        answer => answer,
    }))
}

async fn keep(stream: Arc<Call>, request: LeaseRequest) -> Result<LeaseKeepAliveResponse, Refusal> {
    let call = stream.again();
    if call.caller.name() != stream.caller.name() {
        // Its token has ended. Without a name, it would hear that its lease is gone.
        return Err(Refusal::invalid_token());
    }
    call.begin().await?;
    let ttl_ms = match renew(&call, lease_of_id(request.ID)).await? {
        Answer::LeaseLasts(lasts) => lasts.ttl_ms,
        Answer::NoLease(_) => 0,
        other => return Err(Refusal::of_answer(other)),
    };
    let header = call.header(call.view().revision());
    Ok(LeaseKeepAliveResponse { header, ID: request.ID, TTL: ttl_ms.div_ceil(1_000).cast_signed() })
}

/// A failure ends the stream for all its leases. So a keep-alive needs no place among the writes in flight, and is tried until its
/// deadline, also if it may have been applied: twice does no harm.
async fn renew(call: &Call, lease: u64) -> Result<Answer, Failure> {
    loop {
        match call.write(None, Operation::KeepLease(KeepLease { lease })).await {
            Err(Failure::Write(
                WriteError::Unavailable(Unavailable::Overloaded { .. })
                | WriteError::Unknown { .. }
                | WriteError::Overwritten,
            )) if Instant::now() + KEEP_PAUSE < call.deadline() => {}
            written => return Ok(written?.0),
        }
        tokio::time::sleep(KEEP_PAUSE).await;
    }
}

fn seconds(ms: u64) -> i64 {
    (ms / 1_000).cast_signed()
}

/// How long a lease still lasts.
pub(super) async fn time_to_live(
    call: Arc<Call>,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Refusal> {
    let view = call.newest(|caller| caller.check(Can::Anything, Over::Any)).await?;
    let header = call.header(view.revision());
    let number = lease_of_id(request.ID);
    let caller = call.caller.judged_anew(&view);
    let is_own = view.owner_of_lease(number).is_none_or(|owner| owner == caller.name());
    let may_see = is_own || caller.check(Can::Read, ALL).is_ok();
    let Some(lease) = view.lease(number).filter(|_| may_see) else {
        return Ok(LeaseTimeToLiveResponse {
            header,
            ID: request.ID,
            TTL: -1,
            ..LeaseTimeToLiveResponse::default()
        });
    };
    let left_ms = lease.deadline_ms.saturating_sub(call.status().cluster_time_ms);
    let keys = match request.keys {
        true => call.read_many(move || view.keys_of_lease(number, usize::MAX)).await?,
        false => Vec::new(),
    };
    let keys = keys.into_iter().filter(|key| caller.check(Can::Read, Over::One(key)).is_ok()).collect();
    Ok(LeaseTimeToLiveResponse {
        header,
        ID: request.ID,
        TTL: seconds(left_ms),
        grantedTTL: seconds(lease.ttl_ms),
        keys,
    })
}

/// All leases.
pub(super) async fn list(call: Arc<Call>, _: Empty) -> Result<LeaseLeasesResponse, Refusal> {
    let view = call.newest(|caller| caller.check(Can::Read, ALL)).await?;
    let leases = view.leases_above(0, usize::MAX);
    let leases = leases.iter().map(|lease| LeaseStatus { ID: lease_id(lease.number) }).collect();
    Ok(LeaseLeasesResponse { header: call.header(view.revision()), leases })
}
