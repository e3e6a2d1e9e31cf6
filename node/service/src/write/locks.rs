//! Waiting for a lock.
//!
//! A log entry gives each request an entry in the lock's queue. The request then watches this node's state
//! until its entry is first. The cluster removes the entry when its waiting time ends, whatever happens to
//! this node. A request with a request ID can be retried and keeps its entry, even on another node. Any other
//! request cannot, so this node releases its entry when the client disconnects. Otherwise the lock would pass
//! to a client that is gone.

use super::WriteOptions;
use crate::auth::access_error::AccessError;
use crate::context::RequestContext;
use crate::error::Error;
use crate::state::Service;
use balsa_engine::request::{Unavailable, WriteError};
use balsa_store::access::Scope;
use balsa_store::command::{
    AcquireLock, Caller, Command, CommandResult, KeepLease, LockQueued, Operation, Permission, ReleaseLock,
};
use balsa_store::{LockStatus, SIGNED_TOKENS_LEVEL, View};
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The tolerated difference between this node's clock and cluster time. A lock queue entry that disappears
/// this close to the end of its waiting time counts as timed out.
const CLOCK_SKEW: Duration = Duration::from_secs(1);
/// How often a request that waits for a lock checks that its node still has contact with the cluster. Without
/// contact, the request fails one request timeout later.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The error message for when a lock request's waiting time is over, but this node has not seen the request's
/// queue entry expire.
const WAIT_EXPIRED: &str = "the wait for the lock timed out, but this node cannot confirm that the request \
                          left the queue: its entry will expire, but may hold the lock until then";
/// The error message for when the state of a lock queue entry could not be confirmed.
const UNCONFIRMED: &str =
    "the request joined the lock's queue, but this node could not confirm whether it acquired the lock";
/// The error message for a client that disconnected while waiting for a lock. The client can still read it if
/// it has only half-closed the connection.
const DISCONNECTED: &str = "the client closed its side of the connection while it waited for the lock, so the request leaves the queue";
/// The error message for when the node is stopping, and the lock request cannot be resumed.
const STOPPING_RELEASED: &str = "this node is stopping, and removes the request from the lock's queue; send the request again to another \
                              node";
/// The error message for when the node is stopping, and the lock request can be resumed on another node.
const STOPPING_KEPT: &str = "this node is stopping; the request stays in the lock's queue: send the request again to another node \
                          to keep waiting";
/// The error message for when the caller's token has expired, and the lock request can be resumed.
const EXPIRED_KEPT: &str = "the token expired while this request waited for the lock; the request stays in the lock's queue: \
                            send it again with a new token within 5 s to keep waiting";
/// The error message for when the caller's token has expired, and the lock request has left the queue.
const EXPIRED_RELEASED: &str = "the token expired while this request waited for the lock; with a lease and an idempotency key, \
                                a retry with a new token keeps its position in the queue";
/// The time within which a client must resume a wait after its token has expired.
const RESUME_WAIT: Duration = Duration::from_secs(5);
/// How long this node tries to release a lock queue entry, since the cluster may have no leader for a while.
/// If the release never succeeds, the entry expires with its waiting time or its lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before retrying a failed release of a lock queue entry.
const RELEASE_BACKOFF: Duration = Duration::from_millis(500);
/// How long a failing lock request waits for the release of its queue entry, so that a stopping node can
/// finish the release.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

impl RequestContext {
    /// Ends a wait for a lock with the caller's signed token. The store cannot know whether such a caller gets
    /// another token. A wait with a lease may last longer, because its renewals show that.
    pub(crate) fn limit_lock_wait(&self, acquire: &mut AcquireLock) {
        if acquire.lease == 0 && self.caller.has_signed_token() {
            acquire.wait_ms = acquire.wait_ms.min(self.caller.remaining_ms().unwrap_or_default() + 1);
        }
    }

    /// Returns the remaining lifetime of the caller's signed token, if the store needs it for an operation.
    pub(crate) fn token_left_s(&self, operation: &Operation) -> Option<u32> {
        let concerns_waiters = matches!(operation, Operation::AcquireLock(_) | Operation::KeepLease(_));
        if !(concerns_waiters
            && self.caller.has_signed_token()
            && self.view().position().level() >= SIGNED_TOKENS_LEVEL)
        {
            return None;
        }

        // Rounding up gives a client the time to resume its wait with a new token.
        u32::try_from(self.caller.remaining_ms()? / 1_000 + 1).ok()
    }
}

/// Detects that a client has disconnected while waiting for a lock.
pub trait Disconnect: Sync {
    /// Resolves when the client disconnects.
    fn disconnected(&self) -> impl Future<Output = ()> + Send;

    /// Returns whether the client has disconnected by now.
    fn is_disconnected(&self) -> impl Future<Output = bool> + Send;
}

/// A request that has an entry in a lock's queue.
pub struct LockWaiter<'a> {
    /// The request that waits.
    pub context: &'a RequestContext,
    /// The lock's name.
    pub name: Bytes,
    /// The store's reply to the command that requested the lock.
    pub entry: &'a LockQueued,
    /// How long the client is willing to wait for the lock.
    pub wait: Duration,
    /// Whether the request has a request ID, so that a retry finds the same lock queue entry.
    pub is_resumable: bool,
    /// Whether an earlier attempt of the request created the lock queue entry.
    pub replayed: bool,
}

impl LockWaiter<'_> {
    /// Waits until the request holds the lock.
    pub async fn acquire(&self, client: &impl Disconnect) -> Result<(), Error> {
        let context = self.context;
        let is_queued = self.entry.ahead > 0;
        if self.replayed {
            // After a ReadIndex, this node's state shows whether the earlier attempt's lock queue entry still
            // exists.
            context.confirm_read().await.map_err(|_| WriteError::Unknown { why: UNCONFIRMED })?;
        }

        // A client that half-closes right after sending still wants its response, so a disconnect counts only
        // after a delay.
        let was_delayed = context.trace.started.elapsed() >= context.limits().request_timeout / 5;
        if self.is_resumable {
            if is_queued || self.replayed {
                self.wait_resumably().await?;
            }
        } else if is_queued || was_delayed {
            self.wait_while_connected(client).await?;
        }

        if is_queued && self.release_if_revoked() {
            return Err(Error::LockLost { replayed: self.replayed });
        }
        Ok(())
    }

    /// Waits until the request's entry is first in the lock's queue. If the caller's signed token expires, the
    /// entry stays only if its lease is renewed soon, which needs a valid token. A retry does that itself,
    /// because it may reach another node.
    async fn wait_resumably(&self) -> Result<(), Error> {
        let (context, lease) = (self.context, self.entry.lease);
        let is_waiting = matches!(
            context.view().lock_standing(&self.name, self.entry.token),
            LockStatus::Waits | LockStatus::Held
        );
        if self.replayed && is_waiting && context.caller.has_signed_token() {
            let renewal = context
                .write::<CommandResult>(Operation::KeepLease(KeepLease { lease }), WriteOptions::default());
            renewal.await.map_err(|_| WriteError::Unknown { why: UNCONFIRMED })?;
        }

        let result = self.wait_until_first(STOPPING_KEPT).await;
        if result.is_err() && context.caller.has_expired_signed_token() {
            let service = Arc::clone(&context.service);
            let deadline_ms = move || service.view().lease(lease).map(|lease| lease.deadline_ms);
            let (before, release) = (deadline_ms(), self.release_as(Some(root())));
            tokio::spawn(async move {
                tokio::time::sleep(RESUME_WAIT).await;
                if before.is_some() && deadline_ms() == before {
                    release.await;
                }
            });
        }
        result
    }

    /// Waits until the request's entry is first in the lock's queue. Releases the entry if this node cannot
    /// wait any longer or the client disconnects, even if the entry has just become first. Once the response
    /// is sent, only the lease ends the lock, because a broken connection does not show whether the client
    /// has read the response.
    async fn wait_while_connected(&self, client: &impl Disconnect) -> Result<(), Error> {
        let disconnected = || Err(WriteError::Unknown { why: DISCONNECTED }.into());
        let result = tokio::select! {
            biased;
            () = client.disconnected() => disconnected(),
            result = self.wait_until_first(STOPPING_RELEASED) => result,
        };
        let result = match result {
            Ok(()) if client.is_disconnected().await => disconnected(),
            result => result,
        };

        // After any other result, the entry may still be in the queue.
        if !matches!(result, Ok(()) | Err(Error::LockLost { .. } | Error::LockBusy { .. })) {
            // Release the lock queue entry in a separate task, because this request may be dropped with its
            // connection.
            let releasing = tokio::spawn(self.release_as(self.context.caller.for_log()));
            let _ = tokio::time::timeout(RELEASE_WAIT, releasing).await;
        }
        result
    }

    /// Waits until the request's entry is first in the lock's queue, without changing anything. `if_stopping`
    /// is the error message if this node stops first.
    async fn wait_until_first(&self, if_stopping: &'static str) -> Result<(), Error> {
        let context = self.context;
        let token = self.entry.token;
        let published = context.service.hub.published();
        let check = |view: View| self.outcome_in(&view, if_stopping);
        let request_timeout = context.limits().request_timeout;
        let deadline = context.trace.started + self.wait + request_timeout;

        loop {
            // A signed token's expiry ends the wait, so that the client can resume it before its turn.
            let token_left_ms = context.caller.remaining_ms().filter(|_| context.caller.has_signed_token());
            let token_left =
                token_left_ms.map_or(Duration::MAX, |left_ms| Duration::from_millis(left_ms + 1));
            let next_check = Instant::now() + CONTACT_CHECK_INTERVAL.min(token_left);
            if let Some(result) =
                context.wait_for(next_check.min(deadline), || published.next_move(token), check).await
            {
                return result;
            }
            if next_check >= deadline {
                return Err(WriteError::Unknown { why: WAIT_EXPIRED }.into());
            }

            // Check contact with the cluster: on a partitioned node, the request would keep waiting although
            // it may already hold the lock.
            let contact = context.confirm_read_by(Instant::now() + request_timeout);
            contact.await.map_err(|_| WriteError::Unknown { why: UNCONFIRMED })?;
        }
    }

    /// Returns the outcome of the wait according to `view`, or `None` if the request must keep waiting.
    fn outcome_in(&self, view: &View, if_stopping: &'static str) -> Option<Result<(), Error>> {
        let token = self.entry.token;
        let standing = view.lock_standing(&self.name, token);

        // A missing lock queue entry counts as gone only once this node has applied the log entry that created
        // it. The token is the index of that log entry.
        if matches!(standing, LockStatus::Gone) && view.applied_index() >= token {
            return Some(Err(self.entry_gone()));
        }

        // Only a new token shows whether the caller still has its permissions.
        if self.context.caller.has_expired_signed_token() {
            let can_resume = self.is_resumable && !self.has_outlived_token();
            return Some(Err(if can_resume {
                WriteError::Unknown { why: EXPIRED_KEPT }.into()
            } else {
                AccessError::ExpiredToken(EXPIRED_RELEASED.to_owned()).into()
            }));
        }

        if matches!(standing, LockStatus::Held) {
            return Some(Ok(()));
        }
        if view.damage().is_some() {
            return Some(Err(WriteError::Unknown { why: UNCONFIRMED }.into()));
        }
        if self.context.service.is_stopping() {
            return Some(Err(WriteError::Unknown { why: if_stopping }.into()));
        }
        None
    }

    /// Returns the error for a request whose entry has left the queue. The store does not record why it left.
    fn entry_gone(&self) -> Error {
        // A retry cannot tell whether it timed out, because its entry's wait began with an earlier attempt.
        let has_timed_out = !self.replayed && self.context.trace.started.elapsed() + CLOCK_SKEW >= self.wait;
        if has_timed_out {
            Error::LockBusy { advice: ", and was not released while this request waited" }
        } else if self.has_outlived_token() {
            AccessError::ExpiredToken(EXPIRED_RELEASED.to_owned()).into()
        } else {
            Error::LockLost { replayed: self.replayed }
        }
    }

    /// Returns whether [`RequestContext::limit_lock_wait`] has ended the wait.
    fn has_outlived_token(&self) -> bool {
        let caller = &self.context.caller;
        let has_own_lease = self.entry.lease == self.entry.token;
        let is_over = caller.remaining_ms().is_some_and(|ms| Duration::from_millis(ms) <= CLOCK_SKEW);
        has_own_lease && caller.has_signed_token() && is_over
    }

    /// Releases a lock that was granted to a lock waiter whose access token is no longer valid, and returns
    /// whether it did. The store skips such a waiter, unless its token was still valid at the handover, or it
    /// was queued before an upgrade.
    fn release_if_revoked(&self) -> bool {
        let caller = &self.context.caller;
        let has_token = caller.for_log().is_some_and(|caller| !caller.token.is_empty());
        if !has_token {
            return false;
        }

        let current = caller.reauthorized(&self.context.view());
        if current.check(Permission::Lock, Scope::One(&self.name)).is_ok() {
            return false;
        }

        // The caller has lost the permission to release the lock itself.
        tokio::spawn(self.release_as(Some(root())));
        true
    }

    /// Returns a future that removes the request's entry on behalf of `caller`, and can outlive the request.
    fn release_as(&self, caller: Option<Caller>) -> impl Future<Output = ()> + use<> {
        let operation =
            Operation::ReleaseLock(ReleaseLock { name: self.name.clone(), token: self.entry.token });
        let command = Command { caller, ..Command::of(operation) };
        release(Arc::clone(&self.context.service), command, Some(RELEASE_TIMEOUT))
    }
}

/// Runs an idempotent operation that removes what a failed request has left in a lock's queue. It runs with
/// the node's own authority, because the caller may have lost its permissions. It is retried until the node
/// stops, because the request's key has no waiting time after which it would expire.
pub async fn release_as_node(service: Arc<Service>, operation: Operation) {
    let has_roles = service.view().position().access != 0;
    let caller = has_roles.then(root);
    release(service, Command { caller, ..Command::of(operation) }, None).await;
}

/// Returns the caller of a command that the node runs with its own authority.
fn root() -> Caller {
    Caller { name: "root".to_owned(), ..Caller::default() }
}

/// Removes a lock queue entry, or releases the lock if the entry holds it by now. The command is idempotent,
/// so it is retried on failure, for up to `timeout`.
async fn release(service: Arc<Service>, command: Command, timeout: Option<Duration>) {
    let started = Instant::now();
    loop {
        match service.handle.write(&command, Instant::now() + service.limits.request_timeout).await {
            Ok(_) => return,
            // This node will not propose anything again.
            Err(WriteError::Unavailable(
                Unavailable::Stopping | Unavailable::Removed { .. } | Unavailable::Diverged { .. },
            )) => return,
            Err(_) if timeout.is_some_and(|timeout| started.elapsed() >= timeout) => return,
            Err(_) => tokio::time::sleep(RELEASE_BACKOFF).await,
        }
    }
}
