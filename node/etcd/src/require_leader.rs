//! etcd's require-leader flag (`hasleader`), with which a client asks a member without a leader to fail fast.
//!
//! etcd rejects every such call while an election is in progress. Balsa does so only for calls that etcd's
//! client retries. Any other call waits for the election before it starts, for at most three election
//! timeouts.
//!
//! Invariant: a unary KV or Lease call that fails with "no leader" has changed nothing.

use crate::call::Call;
use crate::error::EtcdError;
use balsa_service::Service;
use futures_util::future::{BoxFuture, FutureExt, pending};
use futures_util::stream::{self, BoxStream, StreamExt};
use hyper::header::HeaderMap;
use std::sync::Arc;
use std::task::Poll;

/// The gRPC metadata key that the etcd client's `WithRequireLeader` option sets, and its name at the JSON
/// gateway.
const HEADERS: [&str; 2] = ["hasleader", "grpc-metadata-hasleader"];

/// The path prefixes of the calls that etcd's Go client retries on another member after "no leader".
const RETRIED: [&str; 8] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/",
    "/etcdserverpb.Auth/",
];

/// Returns whether a request has the require-leader flag.
pub(crate) fn needs_leader(headers: &HeaderMap) -> bool {
    HEADERS.iter().any(|name| headers.get(*name).is_some_and(|value| value == "true"))
}

/// Rejects a call to `path` that has not started yet, unless this node has a leader.
pub(crate) async fn check(service: &Service, path: &str) -> Result<(), EtcdError> {
    if !RETRIED.iter().any(|prefix| path.starts_with(prefix)) {
        service.wait_for_election().await;
    }
    if service.has_leader() { Ok(()) } else { Err(EtcdError::no_leader()) }
}

/// Runs `work`, and cancels it if the leader is lost before `call` has submitted a write. A submitted write
/// may still be committed, so it runs until its outcome is known or its deadline passes.
pub(crate) async fn cancel_unless_written<T>(
    call: &Call,
    work: impl Future<Output = Result<T, EtcdError>>,
) -> Result<T, EtcdError> {
    let is_cancelled = async {
        call.context.service.leader_lost().await;
        !call.has_written()
    };
    tokio::select! {
        biased;
        result = work => result,
        true = is_cancelled => Err(EtcdError::no_leader()),
    }
}

/// Returns a future that resolves when the leader is lost, or never if `call` does not require a leader.
pub(crate) fn lost(call: &Call) -> BoxFuture<'static, ()> {
    if !call.needs_leader {
        return pending().boxed();
    }
    let service = Arc::clone(&call.context.service);
    async move { service.leader_lost().await }.boxed()
}

/// Ends a stream that requires a leader when the leader is lost. Responses that are ready are sent first.
pub(crate) fn end_when_lost<M: 'static>(
    call: &Call,
    mut responses: BoxStream<'static, Result<M, EtcdError>>,
) -> BoxStream<'static, Result<M, EtcdError>> {
    if !call.needs_leader {
        return responses;
    }

    let mut lost = lost(call);
    let mut has_failed = false;
    Box::pin(stream::poll_fn(move |context| {
        if has_failed {
            return Poll::Ready(None);
        }
        let response = match responses.poll_next_unpin(context) {
            Poll::Pending => lost.poll_unpin(context).map(|()| Some(Err(EtcdError::no_leader()))),
            response => response,
        };
        has_failed = matches!(response, Poll::Ready(Some(Err(_))));
        response
    }))
}
