//! Reads of leases and locks. They see the applied state, which may be slightly newer than the rest of the view.

use std::ops::Bound;

use bytes::Bytes;

use super::view::View;
use crate::tables::lease_table::{Lease, LeaseKind, from};

/// A lease, as readers see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseInfo {
    /// Its number.
    pub number: u64,
    /// How long it lasts unless it is kept alive, in milliseconds of cluster time.
    pub ttl_ms: u64,
    /// When it is due, in milliseconds of cluster time.
    pub deadline_ms: u64,
    /// Its purpose.
    pub kind: LeaseKind,
}

/// A place in a lock's queue, as readers see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// Its token.
    pub token: u64,
    /// The lease that it ends with.
    pub lease: u64,
    /// The duration of that lease, in milliseconds of cluster time.
    pub ttl_ms: u64,
    /// The key that shows the holder, and its value; an empty key: none.
    pub shown: (Bytes, Bytes),
    /// What the holder calls itself, or else the name that asked; empty: unknown.
    pub holder: String,
    /// When it came to hold the lock, in milliseconds of cluster time; 0: unknown.
    pub held_since_ms: u64,
}

/// The position of a place in the queue of its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockStanding {
    /// It is first, and holds the lock.
    Held,
    /// Others are ahead of it.
    Waits,
    /// It does not exist: it was released, or never requested.
    Gone,
}

impl View {
    /// A lease that has not ended. Like everything about leases and locks, this is the applied state, which may be
    /// slightly newer than the rest of the view.
    pub fn lease(&self, number: u64) -> Option<LeaseInfo> {
        let lease = self.state.table.lease(number)?;
        (!lease.ended).then(|| info(number, &lease))
    }

    /// Whose lease this is; `None`: nobody's yet.
    pub fn owner_of_lease(&self, number: u64) -> Option<String> {
        self.state.table.lease(number).map(|lease| lease.owner).filter(|owner| !owner.is_empty())
    }

    /// Up to `at_most` leases with higher numbers, in order.
    pub fn leases_above(&self, number: u64, at_most: usize) -> Vec<LeaseInfo> {
        let all = from(&self.state.table.leases, Bound::Excluded(number));
        let living = all.map(|entry| (*entry.key(), entry.value().lease())).filter(|(_, lease)| !lease.ended);
        living.take(at_most).map(|(number, lease)| info(number, &lease)).collect()
    }

    /// Up to `at_most` keys of a lease, in order.
    pub fn keys_of_lease(&self, number: u64, at_most: usize) -> Vec<Bytes> {
        self.state.table.keys_of(number, self.state.position.last_clear).take(at_most).collect()
    }

    /// The queue of a lock. The first place holds the lock.
    pub fn lock(&self, name: &[u8]) -> impl Iterator<Item = LockInfo> + '_ {
        let queue = self.state.table.queue(&Bytes::copy_from_slice(name));
        queue.map(|(token, place)| LockInfo {
            token,
            lease: place.lease,
            ttl_ms: place.ttl_ms,
            shown: (place.key, place.value),
            holder: if place.holder.is_empty() { place.owner } else { place.holder },
            held_since_ms: place.held_since_ms,
        })
    }

    /// The number of places in a lock's queue.
    pub fn lock_length(&self, name: &[u8]) -> u64 {
        self.state.table.queue_length(&Bytes::copy_from_slice(name))
    }

    /// The position of a place in the queue of its lock.
    pub fn lock_standing(&self, name: &Bytes, token: u64) -> LockStanding {
        let table = &self.state.table;
        let first = table.places.lower_bound(Bound::Included(&(name.clone(), 0)));
        match first {
            Some(first) if *first.key() == (name.clone(), token) => LockStanding::Held,
            _ if table.places.contains_key(&(name.clone(), token)) => LockStanding::Waits,
            _ => LockStanding::Gone,
        }
    }

    /// Up to `at_most` locks with higher names, in order, with the tokens of their holders.
    pub fn locks_above(&self, name: &[u8], at_most: usize) -> Vec<(Bytes, u64)> {
        let mut locks: Vec<(Bytes, u64)> = Vec::new();
        let mut above = Bytes::copy_from_slice(name);
        while locks.len() < at_most {
            let next = self.state.table.places.lower_bound(Bound::Excluded(&(above, u64::MAX)));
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
