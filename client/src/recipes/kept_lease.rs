//! A lease that lives as long as its owner, for keys and locks that should end with it.

use super::keep_alive::KeepAlive;
use crate::boot_clock::BootInstant;
use crate::client::Client;
use crate::error::WriteError;
use std::sync::Arc;
use std::time::Duration;

/// A lease that is kept alive as long as this value exists. Dropping it revokes the lease in the background, and with it its
/// keys and locks.
#[derive(Debug)]
pub struct KeptLease {
    client: Client,
    keep_alive: Arc<KeepAlive>,
    is_closed: bool,
}

impl Client {
    /// Grants a lease and keeps it alive in the background. Use it for keys and locks that should expire with this process.
    pub async fn session(&self, ttl: Duration) -> Result<KeptLease, WriteError> {
        let sent_at = BootInstant::now();
        let granted = self.grant_lease(ttl).await?;
        Ok(KeptLease::of(self.clone(), granted.lease, ttl, sent_at))
    }
}

impl KeptLease {
    /// Takes over a lease. `asked`: when the request that granted it was sent.
    pub(super) fn of(client: Client, lease: u64, ttl: Duration, asked: BootInstant) -> KeptLease {
        let keep_alive = Arc::new(KeepAlive::start(client.clone(), lease, ttl, asked));
        KeptLease { client, keep_alive, is_closed: false }
    }

    /// The lease: give it to [`crate::Put::lease`], or to [`super::LockRequest::session`].
    pub fn lease(&self) -> u64 {
        self.keep_alive.lease()
    }

    /// Whether the lease can no longer be relied on.
    pub fn is_lost(&self) -> bool {
        self.keep_alive.is_lost()
    }

    /// Resolves when the lease can no longer be relied on.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.keep_alive.lost()
    }

    /// Revokes the lease, and waits until that is done.
    pub async fn close(mut self) -> Result<(), WriteError> {
        self.keep_alive.give_up(); // its locks count as lost from here on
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
        self.keep_alive.give_up();
        let (client, lease) = (self.client.clone(), self.lease());
        self.keep_alive.in_background(async move {
            let _ = client.revoke_lease(lease).await; // if this fails, the lease ends by itself
        });
    }
}
