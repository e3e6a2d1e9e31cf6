//! Requests about leases and locks, one call each. Guards that keep them alive are in [`crate::recipes`].

use crate::client::{Client, with_json};
use crate::error::{ReadError, WriteError};
use crate::transport::{Retry, parse, plain};
use balsa_wire::duration::format_ms;
use balsa_wire::leases::{
    DetailedLockState, DetailedLocksAnswer, GrantLease, LeaseAnswer, LeaseState, LeasesAnswer, LockState,
    ReleaseAnswer, RevokeAnswer,
};
use balsa_wire::percent;
use balsa_wire::problem::Code;
use reqwest::Method;
use std::time::Duration;

impl Client {
    /// Grants a lease. It is not kept alive automatically; see [`Client::session`] for that.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseAnswer, WriteError> {
        let body = GrantLease { ttl: duration_text(ttl) };
        self.write(&with_json(Method::POST, "/v1/leases".to_owned(), Retry::Recognised, &body)?).await
    }

    /// Keeps a lease alive, once: its full time starts again.
    pub async fn keep_lease(&self, lease: u64) -> Result<LeaseAnswer, WriteError> {
        self.keep_lease_within(lease, self.timeout()).await
    }

    pub(crate) async fn keep_lease_within(
        &self,
        lease: u64,
        timeout: Duration,
    ) -> Result<LeaseAnswer, WriteError> {
        // Doing it twice does no harm.
        let mut request = plain(Method::POST, format!("/v1/leases/{lease}/keepalive"), Retry::Harmless);
        request.is_urgent = true;
        self.write_within(&request, timeout).await
    }

    /// Ends a lease, and with it its keys and locks.
    pub async fn revoke_lease(&self, lease: u64) -> Result<RevokeAnswer, WriteError> {
        self.write(&plain(Method::DELETE, format!("/v1/leases/{lease}"), Retry::Recognised)).await
    }

    /// A lease and its keys. `None`: it has ended or never existed.
    pub async fn lease(&self, lease: u64) -> Result<Option<LeaseState>, ReadError> {
        match self.read(format!("/v1/leases/{lease}")).await {
            Ok(state) => Ok(Some(state)),
            Err(ReadError { cause }) if cause.code() == Some(Code::LeaseNotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Leases with numbers above `after`, in order.
    pub async fn leases(&self, after: Option<u64>) -> Result<LeasesAnswer, ReadError> {
        self.read(after.map_or("/v1/leases".to_owned(), |after| format!("/v1/leases?after={after}"))).await
    }

    /// Who holds a lock, and how many wait for it.
    pub async fn lock_state(&self, name: &str) -> Result<LockState, ReadError> {
        self.read(lock_target(name)).await
    }

    /// Returns whether the lock is held with this fencing token. The read is linearizable, and skips the queue of calls.
    pub(crate) async fn holds_lock(
        &self,
        name: &str,
        token: u64,
        timeout: Duration,
    ) -> Result<bool, ReadError> {
        let mut request = plain(Method::GET, lock_target(name), Retry::Harmless);
        request.is_urgent = true;
        let answer =
            self.transport().call(&request, timeout).await.map_err(|(_, cause)| ReadError { cause })?;
        let state: LockState = parse(&answer).map_err(|cause| ReadError { cause })?;
        Ok(state.holder.is_some_and(|holder| holder.token == token))
    }

    /// Who holds a lock, by its own word, and since when.
    pub async fn lock_details(&self, name: &str) -> Result<DetailedLockState, ReadError> {
        self.read(lock_target(name)).await
    }

    /// Held locks with names above `after`, in order.
    pub async fn locks(&self, after: &str) -> Result<DetailedLocksAnswer, ReadError> {
        self.read(format!("/v1/locks?after={}", percent::encode_segment(after))).await
    }

    /// Releases a lock, or gives up a place in its queue. `token`: the one it was given.
    pub async fn release_lock(&self, name: &str, token: u64) -> Result<ReleaseAnswer, WriteError> {
        let target = format!("{}?token={token}", lock_target(name));
        self.write(&plain(Method::DELETE, target, Retry::Recognised)).await
    }
}

/// The path of a lock.
pub(crate) fn lock_target(name: &str) -> String {
    format!("/v1/locks/{}", percent::encode_path(name))
}

/// A duration as the API reads it.
pub(crate) fn duration_text(duration: Duration) -> String {
    format_ms(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
