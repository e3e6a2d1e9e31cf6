//! The lease operations that both APIs share, other than writes.

use crate::context::RequestContext;
use crate::error::Error;
use crate::read::authorized_view::AuthorizedView;
use balsa_store::access::{ALL, ANONYMOUS, Scope};
use balsa_store::command::Permission;
use balsa_store::{LeaseInfo, View};

impl RequestContext {
    /// Returns the remaining time of a lease, as far as this node knows. The status may be older than the
    /// last renewal.
    pub fn remaining_ms(&self, lease: &LeaseInfo) -> u64 {
        lease.deadline_ms.saturating_sub(self.status().cluster_time_ms).min(lease.ttl_ms)
    }

    /// Returns whether this node knows a lease, to explain a rejected write.
    pub fn has_lease(&self, lease: u64) -> bool {
        self.view().lease(lease).is_some()
    }

    /// Waits until all keys of a lease that expired or was revoked at `revision` are deleted, so that later
    /// reads do not find them. If the deadline passes first, the remaining keys are still deleted afterwards.
    pub async fn wait_for_lease_cleanup(&self, lease: u64, revision: u64) {
        let published = self.service.hub.published().listen();
        let is_done = |view: View| {
            let is_deleted = view.revision() >= revision && view.keys_of_lease(lease, 1).is_empty();
            // A damaged store applies nothing, so waiting would be in vain.
            (is_deleted || view.damage().is_some()).then_some(())
        };
        let _ = self.wait_for(self.deadline(), || published.next(), is_done).await;
    }

    /// Fails with a permission error if a lease is alive but belongs to another caller. The store reports
    /// such a lease as missing, which a client would take for expiry.
    pub async fn check_lease_owner(&self, lease: u64) -> Result<(), Error> {
        if self.caller.rights().is_admin() {
            return Ok(());
        }

        self.confirm_read().await?;
        let (view, caller) = self.latest().into_parts();
        if view.lease(lease).is_none() {
            return Ok(());
        }

        // As in the store, a lease without an owner is open to whoever may write all its keys.
        let may_write = |key: &[u8]| caller.rights().check(Permission::Write, Scope::One(key)).is_ok();
        let may_use = match view.owner_of_lease(lease) {
            Some(owner) => owner == caller.name(),
            None => {
                let keys = self.read_large(move || view.keys_of_lease(lease, usize::MAX)).await?;
                keys.iter().all(|key| may_write(key))
            }
        };

        // Only an administrator may use another caller's lease, so that is the permission to report.
        if may_use { Ok(()) } else { Ok(caller.check(Permission::Admin, ALL)?) }
    }

    /// Returns up to `limit` leases with numbers above `above`. A caller that may not read all keys sees only
    /// its own leases.
    pub async fn visible_leases(
        &self,
        read: &AuthorizedView<'_>,
        above: u64,
        limit: usize,
    ) -> Result<Vec<LeaseInfo>, Error> {
        let view = read.view().clone();
        let caller = read.caller().clone();
        match caller.check(Permission::Read, ALL) {
            Ok(()) => Ok(view.leases_above(above, limit)),
            // Anonymous callers own no leases, and an empty list would hide that they must authenticate.
            Err(denied) if caller.name() == ANONYMOUS => Err(denied.into()),
            Err(_) => self.read_large(move || view.leases_of(Some(caller.name()), above, limit)).await,
        }
    }
}
