//! etcd's Lease service. A client chooses the ID of a new lease, or gets a random one.

use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{
    Done, Empty, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::protocol::Messages;
use balsa_engine::limit::Limit;
use balsa_engine::request::{Unavailable, WriteError};
use balsa_service::{Error, WriteOptions};
use balsa_store::access::Scope;
use balsa_store::command::{
    CommandResult, GrantLease, KeepLease, Operation, Permission, RevokeLease, is_client_lease_id, lease_id,
    lease_of_id,
};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use tonic::Code;

/// Minimum time to live of a lease, in seconds. A shorter one is raised to this minimum.
pub const TTL_SECONDS_MIN: i64 = 2;
/// Maximum time to live of a lease, in seconds.
pub const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// Maximum number of keys that revoking a lease deletes at once. Any remaining keys are deleted gradually, as
/// when a lease expires.
const REVOKE_KEYS_MAX: u32 = 100_000;
/// Maximum number of keys that a revocation deletes at once if the disks have no space for more.
const FULL_STORE_KEYS_MAX: u32 = 256;
/// Maximum number of lease keep-alives in flight on one stream.
const KEEP_ALIVES_IN_FLIGHT: usize = 256;
/// Delay before a failed lease keep-alive is retried.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Handles etcd's `LeaseGrant`, which creates a lease.
pub(crate) async fn grant(
    call: Arc<Call>,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, EtcdError> {
    if request.TTL > TTL_SECONDS_MAX {
        return Err(EtcdError::new(Code::OutOfRange, "too large lease TTL"));
    }
    let seconds = request.TTL.max(TTL_SECONDS_MIN);

    let number = match request.ID {
        0 => random_number()?,
        id => lease_of_id(id),
    };
    if !is_client_lease_id(number) {
        // The requested lease ID is in the range that is reserved for IDs that the store assigns.
        return Err(EtcdError::new(Code::FailedPrecondition, "lease already exists"));
    }

    let grant = GrantLease { ttl_ms: seconds.unsigned_abs() * 1_000, number };
    match call.apply(Operation::GrantLease(grant)).await? {
        CommandResult::LeaseActive(active) => Ok(LeaseGrantResponse {
            header: call.header(call.newest_revision()),
            ID: lease_id(active.lease),
            TTL: seconds,
            error: String::new(),
        }),
        other => Err(EtcdError::from_reply(other)),
    }
}

/// Returns a random lease ID that JavaScript represents exactly: an even number just above 2^53.
fn random_number() -> Result<u64, EtcdError> {
    let drawn = getrandom::u64().map_err(|error| EtcdError::plain(Code::Internal, error))?;
    Ok((1 << 53) | ((drawn >> 16) << 1))
}

/// Handles etcd's `LeaseRevoke`, which deletes a lease and all its keys.
pub(crate) async fn revoke(call: Arc<Call>, request: LeaseRequest) -> Result<Done, EtcdError> {
    let revoke = |keys_max| Operation::RevokeLease(RevokeLease { lease: lease_of_id(request.ID), keys_max });
    let request_id = call.request_id(&revoke(REVOKE_KEYS_MAX));

    // A revocation may be the only way to free a full store, which has no space to delete all keys at once.
    let result = match call.apply_as(request_id.clone(), revoke(REVOKE_KEYS_MAX)).await {
        Err(error) if error.is_storage_full() => call.apply_as(request_id, revoke(FULL_STORE_KEYS_MAX)).await,
        result => result,
    };
    match result? {
        CommandResult::LeaseRevoked(revoked) => Ok(Done { header: call.header(revoked.revision) }),
        other => Err(EtcdError::from_reply(other)),
    }
}

/// Handles etcd's `LeaseKeepAlive`. A client renews all its leases on one stream, so several renewals run
/// concurrently. The responses keep the order of the requests.
pub(crate) fn keep_alive(
    call: Arc<Call>,
    requests: Messages<LeaseRequest>,
) -> Messages<LeaseKeepAliveResponse> {
    let mut stops = Box::pin(call.context.service.stopping().fuse());
    let mut responses = requests
        .map_ok(move |request| Box::pin(handle_keep_alive(Arc::clone(&call), request)))
        .try_buffered(KEEP_ALIVES_IN_FLIGHT);
    // Clients never close the keep-alive stream, so a stopping node has to end it.
    Box::pin(stream::poll_fn(move |context| match responses.poll_next_unpin(context) {
        Poll::Pending => stops.poll_unpin(context).map(|()| Some(Err(EtcdError::stopped()))),
        response => response,
    }))
}

/// Handles one request of a keep-alive stream, and records it in the metrics and logs.
async fn handle_keep_alive(
    stream: Arc<Call>,
    request: LeaseRequest,
) -> Result<LeaseKeepAliveResponse, EtcdError> {
    let call = stream.next_request();
    let result = keep_lease_alive(&stream, &call, request).await;
    call.finish("/etcdserverpb.Lease/LeaseKeepAlive", result.as_ref().err());
    result
}

async fn keep_lease_alive(
    stream: &Call,
    call: &Call,
    request: LeaseRequest,
) -> Result<LeaseKeepAliveResponse, EtcdError> {
    if call.context.caller.name() != stream.context.caller.name() {
        // The stream's token is no longer valid. Report the invalid token, because a renewal as an anonymous
        // caller would tell the client that its lease is gone.
        return Err(EtcdError::invalid_token());
    }

    call.ensure_revision().await?;
    let ttl_ms = match renew(call, lease_of_id(request.ID)).await? {
        CommandResult::LeaseActive(active) => active.ttl_ms,
        CommandResult::NoLease(missing) => {
            Box::pin(call.context.check_lease_owner(missing.lease)).await?;
            // A time to live of 0 tells the client that its lease has expired.
            0
        }
        other => return Err(EtcdError::from_reply(other)),
    };

    let header = call.header(call.newest_revision());
    Ok(LeaseKeepAliveResponse { header, ID: request.ID, TTL: ttl_ms.div_ceil(1_000).cast_signed() })
}

/// Renews a lease. An error ends the keep-alive stream for all its leases, so a renewal is retried until its
/// deadline. Renewal is idempotent, so a retry is safe even if an earlier attempt was applied.
async fn renew(call: &Call, lease: u64) -> Result<CommandResult, Error> {
    loop {
        match call.context.write(Operation::KeepLease(KeepLease { lease }), WriteOptions::default()).await {
            Err(
                Error::Limit(Limit::WritesInFlight | Limit::WriteBytesInFlight)
                | Error::Write(
                    WriteError::Unavailable(Unavailable::Overloaded(_))
                    | WriteError::Unknown { .. }
                    | WriteError::Overwritten,
                ),
            ) if Instant::now() + RETRY_BACKOFF < call.context.deadline() => {}
            written => return Ok(written?.0),
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

fn seconds(ms: u64) -> i64 {
    (ms / 1_000).cast_signed()
}

/// Handles etcd's `LeaseTimeToLive`, which returns the remaining time of any caller's lease, and those of its
/// keys that this caller may read.
pub(crate) async fn time_to_live(
    call: Arc<Call>,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, EtcdError> {
    let read = call.linearizable_view(|caller| caller.permit(Permission::Anything, Scope::Any)).await?;
    let (view, caller) = read.into_parts();
    let header = call.header(view.revision());
    let number = lease_of_id(request.ID);
    let Some(lease) = view.lease(number) else {
        // etcd reports a missing lease with a time to live of -1, and not as an error.
        return Ok(LeaseTimeToLiveResponse {
            header,
            ID: request.ID,
            TTL: -1,
            ..LeaseTimeToLiveResponse::default()
        });
    };

    let remaining_ms = call.context.remaining_ms(&lease);
    let keys = if request.keys {
        call.context.read_large(move || view.keys_of_lease(number, usize::MAX)).await?
    } else {
        Vec::new()
    };
    let keys =
        keys.into_iter().filter(|key| caller.check(Permission::Read, Scope::One(key)).is_ok()).collect();

    Ok(LeaseTimeToLiveResponse {
        header,
        ID: request.ID,
        TTL: seconds(remaining_ms),
        grantedTTL: seconds(lease.ttl_ms),
        keys,
    })
}

/// Lists all leases.
pub(crate) async fn list(call: Arc<Call>, _: Empty) -> Result<LeaseLeasesResponse, EtcdError> {
    let read = call.linearizable_view(|caller| caller.permit(Permission::Anything, Scope::Any)).await?;
    let leases = call.context.visible_leases(&read, 0, usize::MAX).await?;
    let leases = leases.iter().map(|lease| LeaseStatus { ID: lease_id(lease.number) }).collect();
    Ok(LeaseLeasesResponse { header: call.header(read.view().revision()), leases })
}
