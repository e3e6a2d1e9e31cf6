//! Low-level lease and lock methods, each a single call. Guards that renew a lease automatically are in
//! [`crate::recipes`].

use crate::client::{Client, with_json};
use crate::error::{ReadError, WriteError};
use crate::transport::{Retry, parse, plain};
use balsa_wire::duration::format_ms;
use balsa_wire::leases::{
    GrantLease, LeaseAnswer, LeaseState, LeasesAnswer, LockState, LocksAnswer, ReleaseAnswer, RevokeAnswer,
};
use balsa_wire::percent;
use balsa_wire::problem::Code;
use reqwest::Method;
use std::time::Duration;

impl Client {
    /// Grants a lease that is not renewed automatically. For automatic renewal, use [`Client::session`].
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseAnswer, WriteError> {
        let body = GrantLease { ttl: duration_text(ttl) };
        self.write(&with_json(Method::POST, "/v1/leases".to_owned(), Retry::Deduplicated, &body)?).await
    }

    /// Renews a lease once, restarting its TTL.
    pub async fn keep_lease(&self, lease: u64) -> Result<LeaseAnswer, WriteError> {
        self.keep_lease_within(lease, self.timeout()).await
    }

    #[doc(hidden)]
    pub async fn keep_lease_within(&self, lease: u64, timeout: Duration) -> Result<LeaseAnswer, WriteError> {
        // A keep-alive is idempotent, so it needs no deduplication.
        let mut request = plain(Method::POST, format!("/v1/leases/{lease}/keepalive"), Retry::Idempotent);
        request.is_urgent = true;
        self.write_within(&request, timeout).await
    }

    /// Revokes a lease, which deletes its keys and releases its locks.
    pub async fn revoke_lease(&self, lease: u64) -> Result<RevokeAnswer, WriteError> {
        self.write(&plain(Method::DELETE, format!("/v1/leases/{lease}"), Retry::Deduplicated)).await
    }

    /// Returns a lease's state and keys, or `None` if the lease has expired, was revoked or never existed.
    pub async fn lease(&self, lease: u64) -> Result<Option<LeaseState>, ReadError> {
        match self.read(format!("/v1/leases/{lease}")).await {
            Ok(state) => Ok(Some(state)),
            Err(ReadError { cause }) if cause.code() == Some(Code::LeaseNotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists one page of leases in ID order, starting after the ID `after`.
    pub async fn leases(&self, after: Option<u64>) -> Result<LeasesAnswer, ReadError> {
        self.read(after.map_or("/v1/leases".to_owned(), |after| format!("/v1/leases?after={after}"))).await
    }

    /// Returns a lock's holder and the number of clients that are waiting for the lock.
    pub async fn lock_state(&self, name: &str) -> Result<LockState, ReadError> {
        self.read(lock_target(name)).await
    }

    /// Returns whether the lock is held with this fencing token. The read is linearizable, and bypasses the
    /// client's connection queue.
    #[doc(hidden)]
    pub async fn holds_lock(&self, name: &str, token: u64, timeout: Duration) -> Result<bool, ReadError> {
        let mut request = plain(Method::GET, lock_target(name), Retry::Idempotent);
        request.is_urgent = true;
        let response =
            self.transport().call(&request, timeout).await.map_err(|(_, cause)| ReadError { cause })?;
        let state: LockState = parse(&response).map_err(|cause| ReadError { cause })?;
        Ok(state.holder.is_some_and(|holder| holder.token == token))
    }

    /// Lists one page of the held locks with `prefix` in name order, starting after the name `after`.
    pub async fn locks(&self, prefix: &str, after: &str) -> Result<LocksAnswer, ReadError> {
        let [prefix, after] = [prefix, after].map(percent::encode_segment);
        self.read(format!("/v1/locks?prefix={prefix}&after={after}")).await
    }

    /// Releases a lock, or leaves its queue. `token` is the fencing token that the holder or waiter was
    /// given.
    pub async fn release_lock(&self, name: &str, token: u64) -> Result<ReleaseAnswer, WriteError> {
        let target = format!("{}?token={token}", lock_target(name));
        self.write(&plain(Method::DELETE, target, Retry::Deduplicated)).await
    }
}

/// Returns the URL path of a lock.
pub(crate) fn lock_target(name: &str) -> String {
    format!("/v1/locks/{}", percent::encode_path(name))
}

/// Formats a duration in the syntax of the HTTP API.
pub(crate) fn duration_text(duration: Duration) -> String {
    format_ms(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
