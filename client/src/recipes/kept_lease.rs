//! A lease with automatic renewal, for keys and locks that should expire when their process dies.

use super::keep_alive::{KeepAlive, RENEWALS_PER_TTL};
use crate::boot_clock::BootInstant;
use crate::client::Client;
use crate::error::WriteError;
use std::sync::Arc;
use std::time::Duration;

/// A lease that is renewed for as long as this value exists. Dropping it revokes the lease in the background,
/// which deletes its keys and releases its locks.
#[derive(Debug)]
pub struct KeptLease {
    client: Client,
    keep_alive: Arc<KeepAlive>,
    is_closed: bool,
}

impl Client {
    /// Grants a lease and keeps it alive in the background. Use it for keys and locks that should expire with
    /// this process.
    pub async fn session(&self, ttl: Duration) -> Result<KeptLease, WriteError> {
        let sent_at = BootInstant::now();
        let granted = self.grant_lease(ttl).await?;
        Ok(KeptLease::of(self.clone(), granted.lease, ttl, sent_at).await)
    }
}

impl KeptLease {
    /// Starts renewing an existing lease. `sent_at` is the time at which the request that granted the lease
    /// was sent.
    pub(super) async fn of(client: Client, lease: u64, ttl: Duration, mut sent_at: BootInstant) -> KeptLease {
        // After a slow grant, a valid lease could count as lost before its first renewal is confirmed.
        let now = BootInstant::now();
        let is_renewal_overdue = sent_at.after(ttl / RENEWALS_PER_TTL) < now;
        if is_renewal_overdue && client.keep_lease_within(lease, ttl).await.is_ok() {
            sent_at = now;
        }

        let keep_alive = Arc::new(KeepAlive::start(client.clone(), lease, ttl, sent_at));
        KeptLease { client, keep_alive, is_closed: false }
    }

    /// Returns the lease ID, as [`crate::Put::lease`] takes it. To tie a lock to this lease, use
    /// [`super::LockRequest::session`].
    pub fn lease(&self) -> u64 {
        self.keep_alive.lease()
    }

    /// Returns whether the lease may have expired.
    pub fn is_lost(&self) -> bool {
        self.keep_alive.is_lost()
    }

    /// Returns why the last renewal failed, unless one has succeeded since.
    pub fn error(&self) -> Option<crate::Cause> {
        self.keep_alive.error()
    }

    /// Resolves as soon as the lease may have expired.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.keep_alive.lost()
    }

    /// Revokes the lease, and waits for the cluster to confirm it.
    pub async fn close(mut self) -> Result<(), WriteError> {
        self.keep_alive.stop(); // from here on, the lease's locks count as lost
        self.client.revoke_lease(self.lease()).await?;
        self.is_closed = true;
        Ok(())
    }

    pub(super) fn keep_alive(&self) -> Arc<KeepAlive> {
        Arc::clone(&self.keep_alive)
    }
}

impl Drop for KeptLease {
    fn drop(&mut self) {
        if self.is_closed {
            return;
        }
        self.keep_alive.stop();

        let client = self.client.clone();
        let lease = self.lease();
        self.keep_alive.in_background(async move {
            let _ = client.revoke_lease(lease).await; // if revoking fails, the lease still expires
        });
    }
}
