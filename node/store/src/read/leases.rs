//! Reads of leases and locks. They see the applied state, which may be slightly newer than the rest of the
//! view.

use std::ops::Bound;

use bytes::Bytes;

use super::view::View;
use crate::access::effects::Effects;
use crate::command::{Caller, Forbidden};
use crate::tables::lease_table::{Lease, LeaseKind, LockRequest};

/// A description of an active lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The lease's number.
    pub number: u64,
    /// The time to live, in milliseconds of cluster time.
    pub ttl_ms: u64,
    /// The expiry time, in milliseconds of cluster time.
    pub deadline_ms: u64,
    /// The lease's purpose: requested explicitly, or created for one key or lock request.
    pub kind: LeaseKind,
}

/// A description of a request in a lock's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// The request's fencing token.
    pub token: u64,
    /// The lease that the lock request is attached to.
    pub lease: u64,
    /// The time to live of the lock request's lease, in milliseconds of cluster time.
    pub ttl_ms: u64,
    /// The key that is set while the request holds the lock, and its value. The key is empty if there is
    /// none.
    pub shown: (Bytes, Bytes),
    /// The lock holder's description of itself, or else the caller's name. Empty if both are unknown.
    pub holder: String,
    /// The name of the caller that made the request. Empty if the caller was anonymous.
    pub principal: String,
    /// The time at which the lock was granted, in milliseconds of cluster time, or 0 if unknown.
    pub held_since_ms: u64,
}

/// The status of a lock request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockStatus {
    /// The lock request is first in the lock's queue, and holds the lock.
    Held,
    /// The request is waiting behind other requests in the lock's queue.
    Waits,
    /// The lock request was released, has timed out or never existed.
    Gone,
}

impl View {
    /// Fails if the owner of a lease may no longer write its keys or hold its locks. Renewing it would then
    /// keep them from others.
    pub fn check_renewal(&self, caller: Option<&Caller>, lease: u64) -> Result<(), Forbidden> {
        Effects::new(&self.state.table, self.access(), &self.state.position, caller).check_renewal(lease)
    }

    /// Returns a lease, unless it has expired or been revoked.
    pub fn lease(&self, number: u64) -> Option<LeaseInfo> {
        let lease = self.state.table.lease(number)?;
        (!lease.ended).then(|| info(number, &lease))
    }

    /// Returns the name of the caller that owns a lease, or `None` if the lease has no owner yet.
    pub fn owner_of_lease(&self, number: u64) -> Option<String> {
        self.state.table.lease(number).map(|lease| lease.owner).filter(|owner| !owner.is_empty())
    }

    /// Returns up to `at_most` leases whose numbers are above `number`, in order.
    pub fn leases_above(&self, number: u64, at_most: usize) -> Vec<LeaseInfo> {
        self.leases_of(None, number, at_most)
    }

    /// Returns leases like [`View::leases_above`], but only those of `owner`, if one is given.
    pub fn leases_of(&self, owner: Option<&str>, number: u64, at_most: usize) -> Vec<LeaseInfo> {
        let all = self.state.table.leases_above(number);
        let active = all.filter(|(_, lease)| !lease.ended && owner.is_none_or(|owner| owner == lease.owner));
        active.take(at_most).map(|(number, lease)| info(number, &lease)).collect()
    }

    /// Returns up to `at_most` keys of a lease, in order.
    pub fn keys_of_lease(&self, number: u64, at_most: usize) -> Vec<Bytes> {
        self.state.table.keys_of(number, self.state.position.last_clear).take(at_most).collect()
    }

    /// Returns the held and waiting lock requests of a lease, oldest first, each after its lock's name.
    pub fn locks_of_lease(&self, number: u64) -> impl Iterator<Item = (Bytes, LockInfo)> + '_ {
        let table = &self.state.table;
        table.requests_of(number).filter_map(|(token, name)| {
            let request = table.request(&name, token)?;
            Some((name, lock_info(token, request)))
        })
    }

    /// Returns the queue of a lock. The first request holds the lock.
    pub fn lock(&self, name: &[u8]) -> impl Iterator<Item = LockInfo> + '_ {
        let queue = self.state.table.queue(&Bytes::copy_from_slice(name));
        queue.map(|(token, request)| lock_info(token, request))
    }

    /// Returns the number of requests in a lock's queue.
    pub fn lock_length(&self, name: &[u8]) -> u64 {
        self.state.table.queue_length(&Bytes::copy_from_slice(name))
    }

    /// Returns the status of a lock request.
    pub fn lock_standing(&self, name: &Bytes, token: u64) -> LockStatus {
        let table = &self.state.table;
        let first = table.requests.lower_bound(Bound::Included(&(name.clone(), 0)));
        match first {
            Some(first) if *first.key() == (name.clone(), token) => LockStatus::Held,
            _ if table.requests.contains_key(&(name.clone(), token)) => LockStatus::Waits,
            _ => LockStatus::Gone,
        }
    }

    /// Returns up to `at_most` locks whose names sort after `name`, in order, with the fencing tokens of
    /// their holders.
    pub fn locks_above(&self, name: &[u8], at_most: usize) -> Vec<(Bytes, u64)> {
        let mut locks: Vec<(Bytes, u64)> = Vec::new();
        let mut above = Bytes::copy_from_slice(name);
        while locks.len() < at_most {
            // Skip the rest of the previous lock's queue. The first request of the next lock is its holder.
            let next = self.state.table.requests.lower_bound(Bound::Excluded(&(above, u64::MAX)));
            let Some((name, token)) = next.map(|entry| entry.key().clone()) else { break };
            above = name.clone();
            locks.push((name, token));
        }
        locks
    }
}

fn info(number: u64, lease: &Lease) -> LeaseInfo {
    LeaseInfo { number, ttl_ms: lease.ttl_ms, deadline_ms: lease.deadline_ms, kind: lease.kind() }
}

fn lock_info(token: u64, request: LockRequest) -> LockInfo {
    LockInfo {
        token,
        lease: request.lease,
        ttl_ms: request.ttl_ms,
        shown: (request.key, request.value),
        holder: if request.holder.is_empty() { request.owner.clone() } else { request.holder },
        principal: request.owner,
        held_since_ms: request.held_since_ms,
    }
}
