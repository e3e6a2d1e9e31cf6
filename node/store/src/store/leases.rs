//! Operations on leases and locks, including their effects on keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::batch::{Staged, Staging, limit_reached, no_lease};
use super::{Store, system_tables};
use crate::access::Identity;
use crate::access::Scope;
use crate::command::{
    AcquireLock, CommandResult, EXPIRY_SHARES, Expire, Expired, GrantLease, KeepLease, KeepLeases,
    LeaseActive, LeaseRevoked, LeasesKept, LockBusy, LockQueued, LockReleased, Permission, RejectReason,
    ReleaseLock, Reply, RevokeLease,
};
use crate::error::StoreError;
use crate::level::{EXCLUSION_LEVEL, SHARES_LEVEL, UNOWNED_LEASES_LEVEL};
use crate::mvcc::layers::Values;
use crate::tables::deadlines::Due;
use crate::tables::lease_table::{Lease, LeaseKind, LockRequest};

/// The work that an expiry may still do.
#[derive(Clone, Copy)]
struct ExpiryBudget {
    /// The number of leases and lock waits to end.
    ends: usize,
    keys: usize,
}

impl Store {
    pub(crate) fn grant_lease(
        &mut self,
        index: u64,
        grant: &GrantLease,
        caller: Identity<'_>,
    ) -> CommandResult {
        let lease = if grant.number == 0 { index } else { grant.number };
        if self.leases.table.lease(lease).is_some() {
            return CommandResult::Rejection(RejectReason::LeaseExists.into());
        }
        if let Err(limit) = self.leases.check_lease_limit(self.claimant(caller.name)) {
            return limit_reached(limit);
        }

        let now_ms = self.position.time_ms;
        let mut system = system_tables!(self);
        self.leases.grant(&mut system, now_ms, lease, grant.ttl_ms, LeaseKind::Granted, caller.name);
        CommandResult::LeaseActive(LeaseActive { lease, ttl_ms: grant.ttl_ms })
    }

    /// Returns whether a caller may use a lease. The caller must be an administrator, own the lease, or, if
    /// the lease has no owner yet, have write permission on all its keys.
    fn may_use(&self, number: u64, owner: &str, caller: Identity<'_>) -> bool {
        if !owner.is_empty() && owner == caller.name {
            return true;
        }

        let rights = self.access.rights_of(caller);
        if rights.is_admin() {
            return true;
        }
        if !owner.is_empty() {
            return false;
        }

        // Keys that a clear has deleted may still be attached, and do not count.
        let attached = self.leases.attached(number, usize::MAX);
        let mut keys = attached.iter().filter(|(_, revision)| *revision > self.position.last_clear);
        keys.all(|(key, _)| rights.check(Permission::Write, Scope::One(key)).is_ok())
    }

    /// Returns the lease if this caller may attach keys and locks to it.
    pub(crate) fn usable_lease(&self, number: u64, caller: Identity<'_>) -> Option<Lease> {
        self.leases.usable(number).filter(|lease| self.may_use(number, &lease.owner, caller))
    }

    /// Renews a lease. A lease that the caller may not use is reported as missing.
    pub(crate) fn keep_lease(
        &mut self,
        keep: &KeepLease,
        caller: Identity<'_>,
        token_expiry_ms: Option<u64>,
    ) -> CommandResult {
        let lease = keep.lease;
        let usable = self.leases.active(lease).filter(|found| self.may_use(lease, &found.owner, caller));
        let Some(found) = usable else { return no_lease(lease) };
        let renewed = LeaseActive { lease, ttl_ms: found.ttl_ms };

        // An administrator needs no ownership, and may be renewing the lease for its holder.
        let leaves_unowned = found.owner.is_empty()
            && self.position.level() >= UNOWNED_LEASES_LEVEL
            && !self.access.anonymous().is_admin()
            && self.access.rights_of(caller).is_admin();
        let claiming_name = if leaves_unowned { "" } else { caller.name };

        let mut system = system_tables!(self);
        self.leases.keep(&mut system, self.position.time_ms, lease, found, claiming_name);
        self.leases.set_token_expiry(&mut system, lease, caller.name, token_expiry_ms);
        CommandResult::LeaseActive(renewed)
    }

    pub(crate) fn keep_leases(
        &mut self,
        keep: &KeepLeases,
        caller: Identity<'_>,
        token_expiry_ms: Option<u64>,
    ) -> CommandResult {
        let results =
            keep.leases.iter().map(|&lease| self.keep_lease(&KeepLease { lease }, caller, token_expiry_ms));
        let replies = results.map(|result| Reply { result: Some(result), replayed: false }).collect();
        CommandResult::LeasesKept(LeasesKept { replies })
    }

    pub(crate) fn revoke_lease(
        &mut self,
        revoke: &RevokeLease,
        caller: Identity<'_>,
    ) -> Result<CommandResult, StoreError> {
        let lease = revoke.lease;
        if !self.leases.active(lease).is_some_and(|found| self.may_use(lease, &found.owner, caller)) {
            return Ok(no_lease(lease));
        }

        // If the lease has more keys than this, it stays due, and the next expiry continues.
        let mut staged = Staging::new();
        let mut key_budget = revoke.keys_max as usize;
        self.end_lease(lease, &mut key_budget, &mut staged)?;
        let deleted = self.write_staged(staged)?.len() as u64;
        Ok(CommandResult::LeaseRevoked(LeaseRevoked { lease, deleted, revision: self.position.revision }))
    }

    /// Expires the leases and waiting lock requests that are due at the entry's timestamp, in deadline order.
    /// It passes over an owner that has had its share, so a backlog delays no other owner.
    pub(crate) fn expire_due(&mut self, expire: &Expire) -> Result<CommandResult, StoreError> {
        let now_ms = self.position.time_ms;
        let limit = expire.limit as usize;
        let total = if self.position.level() >= SHARES_LEVEL { EXPIRY_SHARES * limit } else { limit };
        let mut all = ExpiryBudget { ends: total, keys: total };
        let mut owners = BTreeMap::<Arc<str>, ExpiryBudget>::new();
        let mut staged = Staging::new();

        while all.ends > 0 {
            // Take the earliest deadline among the owners that have budget left.
            let next =
                self.leases.due(now_ms).find(|(owner, _)| owners.get(owner).is_none_or(|own| own.ends > 0));
            let Some((owner, due)) = next else { break };
            let own = owners.entry(owner).or_insert(ExpiryBudget { ends: limit, keys: limit });

            let keys_max = own.keys.min(all.keys);
            let mut keys_left = keys_max;
            let is_complete = match due {
                Due::Lease(lease) => self.end_lease(lease, &mut keys_left, &mut staged)?,
                Due::Wait(token) => {
                    self.remove_lock_request(token, &mut staged)?;
                    true
                }
            };

            for budget in [&mut *own, &mut all] {
                budget.keys -= keys_max - keys_left;
                budget.ends -= usize::from(is_complete);
            }

            // A lease with keys left stays due, so skip its owner for the rest of this command.
            if !is_complete {
                own.ends = 0;
                if all.keys == 0 {
                    break;
                }
            }
        }

        let deleted = self.write_staged(staged)?.len() as u64;

        // The leader also proposes expiries to count the existing keys of a new quota.
        self.count_for_quota()?;

        let ended = (total - all.ends) as u64;
        Ok(CommandResult::Expired(Expired { ended, deleted, revision: self.position.revision }))
    }

    /// Ends a lease, releases its locks and deletes up to `key_budget` of its keys. Returns whether no keys
    /// are left.
    fn end_lease(
        &mut self,
        lease: u64,
        key_budget: &mut usize,
        staged: &mut Staging,
    ) -> Result<bool, StoreError> {
        // Fetch one key more than the budget allows, to learn whether any will remain.
        let mut attached = self.leases.attached(lease, key_budget.saturating_add(1));
        let is_complete = attached.len() <= *key_budget;
        attached.truncate(*key_budget);
        *key_budget -= attached.len();

        let last_clear = self.position.last_clear;
        let mut system = system_tables!(self);
        for (key, revision) in attached {
            // A clear has already deleted this key, and left only its attachment.
            if revision <= last_clear {
                self.leases.detach(&mut system, &key, last_clear);
                continue;
            }

            // Do not delete a key that a put in the same write batch detaches from this lease.
            let leaves_lease =
                matches!(staged.get(&key), Some(Staged::Put { lease: next, .. }) if *next != lease);
            if !leaves_lease {
                staged.insert(key, Staged::Delete);
            }
        }

        if is_complete {
            self.leases.drop_lease(&mut system, lease);
        } else {
            self.leases.mark_ended(&mut system, lease);
        }

        // The ending lease's locks are released at once, even if some of its keys remain to be deleted.
        self.remove_lock_requests_of(lease, staged)?;
        Ok(is_complete)
    }

    /// Removes all lock requests of a lease. Waiting requests go first, so that none of them is granted.
    fn remove_lock_requests_of(&mut self, lease: u64, staged: &mut Staging) -> Result<(), StoreError> {
        let tokens = self.leases.tokens_of(lease).into_iter();
        let (held, waiting): (Vec<u64>, Vec<u64>) = tokens.partition(|token| self.leases.is_held(*token));
        for token in waiting.into_iter().chain(held) {
            self.remove_lock_request(token, staged)?;
        }
        Ok(())
    }

    /// Queues a lock request with the fencing token `index`, and grants the lock if it is free.
    pub(crate) fn acquire_lock(
        &mut self,
        index: u64,
        acquire: &AcquireLock,
        caller: Identity<'_>,
        token_id: &str,
        token_expiry_ms: Option<u64>,
    ) -> Result<CommandResult, StoreError> {
        let ttl_ms = match acquire.lease {
            0 => acquire.ttl_ms,
            lease => match self.usable_lease(lease, caller) {
                Some(lease) => lease.ttl_ms,
                None => return Ok(no_lease(lease)),
            },
        };

        if self.enforces_exclusion()
            && let Some(conflict) = self.applied_view().lock_conflict(acquire)?
        {
            return Ok(CommandResult::Rejection(conflict.into()));
        }

        let ahead = self.leases.table.queue_length(&acquire.name);
        if acquire.wait_ms == 0
            && let Some((token, _)) = self.leases.holder(&acquire.name)
        {
            return Ok(CommandResult::LockBusy(LockBusy { token }));
        }

        // Store the access token's ID only from `EFFECTS_LEVEL` on. An older build would not store it, and
        // the members would later disagree about the lock waiter's authorization.
        let token_id = if self.checks_effects() { token_id.to_owned() } else { String::new() };
        let request = LockRequest {
            ttl_ms,
            token_id,
            ..LockRequest::new(acquire, index, self.position.time_ms, caller)
        };

        if let Err(limit) = self.leases.check_lock_limit(self.claimant(caller.name), &request) {
            return Ok(limit_reached(limit));
        }
        if let Some(rejected) = self.lock_quota_rejection(&request)? {
            return Ok(rejected);
        }

        // This token has authorized only this request, so it does not count for others that already wait.
        let lease = request.lease;
        let mut system = system_tables!(self);
        if ahead > 0 && self.leases.table.requests_of(lease).all(|(token, _)| self.leases.is_held(token)) {
            self.leases.set_token_expiry(&mut system, lease, caller.name, token_expiry_ms);
        }

        // Queue the request. Granting it stages the put of its holder key, if it has one.
        self.leases.add_request(&mut system, index, request.clone());
        let mut staged = Staging::new();
        if ahead == 0 {
            self.grant_lock(index, request, &mut staged);
        }
        self.write_staged(staged)?;

        let revision = self.position.revision;
        Ok(CommandResult::LockQueued(LockQueued { token: index, lease, ttl_ms, ahead, revision }))
    }

    pub(crate) fn release_lock(&mut self, release: &ReleaseLock) -> Result<CommandResult, StoreError> {
        let token = release.token;
        let released = self.leases.lock_of(token).is_some_and(|name| name == release.name);
        let held = released && self.leases.holder(&release.name).is_some_and(|(first, _)| first == token);

        let mut staged = Staging::new();
        if released {
            self.remove_lock_request(token, &mut staged)?;
        }
        self.write_staged(staged)?;
        Ok(CommandResult::LockReleased(LockReleased { released, held, revision: self.position.revision }))
    }

    /// Removes a lock request. If it held the lock, grants the lock to the next authorized waiter.
    fn remove_lock_request(&mut self, token: u64, staged: &mut Staging) -> Result<(), StoreError> {
        let mut system = system_tables!(self);
        let removed = self.leases.remove_request(&mut system, token);
        let Some(request) = removed.filter(|request| request.held) else { return Ok(()) };

        // Clean up after the holder: delete its key, and end the lease that was created for it.
        if !request.key.is_empty() && self.owns_holder_key(&request, staged) {
            staged.insert(request.key.clone(), Staged::Delete);
        }
        if request.owns_lease(token) && self.leases.active(token).is_some() {
            self.end_own_lease(token, &request, staged);
            self.remove_lock_requests_of(token, staged)?;
        }

        // Hand the lock over, and drop the waiters that may no longer hold it.
        while let Some((next, request)) = self.leases.holder(&request.name).filter(|(_, next)| !next.held) {
            let now_ms = self.position.time_ms;
            if self.access.may_hold(next, &request, now_ms)
                && !self.leases.has_expired_token(&request, now_ms)
                && !self.would_replace_permanent_key(&request, staged)?
            {
                self.grant_lock(next, request, staged);
                break;
            }
            let mut system = system_tables!(self);
            self.leases.remove_request(&mut system, next);
        }
        Ok(())
    }

    /// Returns whether a waiter's holder key was created without a lease during the wait.
    fn would_replace_permanent_key(
        &self,
        request: &LockRequest,
        staged: &Staging,
    ) -> Result<bool, StoreError> {
        if !self.enforces_exclusion() || request.key.is_empty() || staged.contains_key(&request.key) {
            return Ok(false);
        }
        Ok(self.value_of(&request.key, Values::LeftOut)?.is_some_and(|value| value.lease == 0))
    }

    /// Returns the lease that a key keeps through a put without one: that of the lock whose holder key it is,
    /// or else 0.
    pub(super) fn holder_lease(&self, key: &Bytes) -> u64 {
        if self.leases.has_no_keys() || !self.enforces_exclusion() {
            return 0;
        }
        let lease = self.leases.lease_of(key, self.position.last_clear);
        lease.filter(|lease| self.leases.table.is_holder_key(*lease, key)).unwrap_or(0)
    }

    pub(super) fn enforces_exclusion(&self) -> bool {
        self.position.level() >= EXCLUSION_LEVEL
    }

    /// Ends the lease that was created for a lock request. Removes the lease at once if its only key is the
    /// one that the request set as lock holder.
    fn end_own_lease(&mut self, lease: u64, request: &LockRequest, staged: &mut Staging) {
        let last_clear = self.position.last_clear;
        let attached = self.leases.attached(lease, 2);
        let has_other_keys = attached.iter().any(|(key, _)| *key != request.key);

        // The next expiry deletes any other keys.
        let mut system = system_tables!(self);
        if has_other_keys {
            self.leases.mark_ended(&mut system, lease);
            return;
        }

        // A key with a staged deletion is detached from its lease when the batch is written.
        if !attached.is_empty() && !matches!(staged.get(&request.key), Some(Staged::Delete)) {
            self.leases.detach(&mut system, &request.key, last_clear);
        }
        self.leases.drop_lease(&mut system, lease);
    }

    /// Returns whether the key that the lock request set as holder is still attached to the request's lease,
    /// taking staged changes into account.
    fn owns_holder_key(&self, request: &LockRequest, staged: &Staging) -> bool {
        match staged.get(&request.key) {
            Some(Staged::Put { lease, .. }) => *lease == request.lease,
            Some(Staged::Delete) => false,
            None => self.leases.lease_of(&request.key, self.position.last_clear) == Some(request.lease),
        }
    }

    /// Grants the lock to the request at the head of its queue.
    fn grant_lock(&mut self, token: u64, request: LockRequest, staged: &mut Staging) {
        let now_ms = self.position.time_ms;
        let mut system = system_tables!(self);

        // A request's own lease starts only here, so that waiting does not use up its TTL.
        if request.owns_lease(token) {
            self.leases.grant(&mut system, now_ms, token, request.ttl_ms, LeaseKind::OfLock, &request.owner);
        }
        self.leases.hold(&mut system, now_ms, token, request.clone());

        if !request.key.is_empty() {
            let LockRequest { key, value, lease, .. } = request;
            staged.insert(key, Staged::Put { value, content_type: None, lease });
        }
    }
}
