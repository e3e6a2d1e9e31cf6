//! The writer's bookkeeping for leases, their keys and lock queues.
//!
//! All of this state is in memory, bounded by `StoreConfig`, and is persisted in the system tables. Readers
//! share a part of it ([`LeaseTable`]). This module never changes keys: the write path deletes the keys of an
//! expired lease.
//!
//! Invariants:
//! - `order` contains each lease and each waiting request once, under its deadline.
//! - A key is attached to at most one lease, and `lease_of` is the inverse of `table.keys`.
//! - Only the first request in a queue holds the lock.
//! - An attachment at or below the last clear is *stale*, because a clear deletes keys without detaching
//!   them.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::deadlines::{Deadlines, Due};
use super::lease_table::{Lease, LeaseKind, LeaseTable, LockRequest};
use super::shares::{Claimant, CrowdedTable, Tally};
use super::system_rows::SystemTables;
use crate::command::Limit;
use crate::config::StoreConfig;
use crate::error::StoreError;
use crate::format::rows::{self, TABLE_LEASE_KEYS, TABLE_LEASES, TABLE_LOCKS};
use crate::row_store::RowSnapshot;

/// The limits on leases and locks, from `StoreConfig`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseLimits {
    pub(crate) leases: usize,
    pub(crate) keys: usize,
    pub(crate) requests: usize,
    pub(crate) request_bytes: usize,
}

impl LeaseLimits {
    pub(crate) fn new(config: &StoreConfig) -> LeaseLimits {
        LeaseLimits {
            leases: config.lease_limit,
            keys: config.leased_key_limit,
            requests: config.lock_limit,
            request_bytes: config.lock_bytes_limit,
        }
    }
}

/// The writer's state for leases and locks.
pub(crate) struct Leases {
    limits: LeaseLimits,
    pub(crate) table: Arc<LeaseTable>,
    lease_of: HashMap<Bytes, u64>,
    order: Deadlines,
    lock_of: HashMap<u64, Bytes>,
    pub(super) leases: Tally,
    /// The attached keys, by the owner of their lease.
    keys: Tally,
    pub(super) requests: Tally,
    /// The size of the lock requests, in bytes.
    pub(super) request_bytes: Tally,
    /// The sum of [`LockRequest::promised_bytes`] over all requests.
    promised_bytes: u64,
    /// The tokens of lock requests that were queued, granted or removed since the last call of
    /// `take_changed_lock_requests`.
    changed_requests: Vec<u64>,
}

impl Leases {
    /// Loads all leases, attachments and lock requests from the row store.
    pub(crate) fn open(row_store: &dyn RowSnapshot, limits: LeaseLimits) -> Result<Self, StoreError> {
        let mut loaded = Leases {
            limits,
            table: Arc::default(),
            lease_of: HashMap::new(),
            order: Deadlines::default(),
            lock_of: HashMap::new(),
            leases: Tally::default(),
            keys: Tally::default(),
            requests: Tally::default(),
            request_bytes: Tally::default(),
            promised_bytes: 0,
            changed_requests: Vec::new(),
        };

        // Load the leases first, because a key counts against the owner of its lease.
        for row in rows_of(row_store, TABLE_LEASES) {
            let (row_key, row) = row?;
            let number = rows::read_number(&row_key[1..])?;
            let lease: Lease = rows::decode(&row_key, row)?;
            loaded.order.insert(&lease.owner, (lease.deadline_ms, Due::Lease(number)));
            loaded.leases.add(&lease.owner, 1);
            loaded.table.set_lease(number, lease);
        }

        for row in rows_of(row_store, TABLE_LEASE_KEYS) {
            let (row_key, row) = row?;
            let lease = rows::read_number(&row_key[1..])?;
            let key = row_key.slice(9..);
            loaded.table.attach(lease, key.clone(), rows::read_number(&row)?);
            loaded.index_key(key, lease);
        }

        for row in rows_of(row_store, TABLE_LOCKS) {
            let (row_key, row) = row?;
            let token = rows::read_number(&row_key[1..])?;
            loaded.index_request(token, rows::decode(&row_key, row)?);
        }

        Ok(loaded)
    }

    fn index_request(&mut self, token: u64, request: LockRequest) {
        self.lock_of.insert(token, request.name.clone());
        if !request.held {
            self.order.insert(&request.owner, (request.wait_until_ms, Due::Wait(token)));
        }
        self.requests.add(&request.owner, 1);
        self.request_bytes.add(&request.owner, request.bytes());
        self.promised_bytes += request.promised_bytes();
        self.table.add_request(token, request);
    }

    fn index_key(&mut self, key: Bytes, lease: u64) {
        if self.lease_of.insert(key, lease).is_none()
            && let Some(lease) = self.table.lease(lease)
        {
            self.keys.add(&lease.owner, 1);
        }
    }

    pub(crate) fn crowding(&self) -> [Option<CrowdedTable>; 4] {
        [
            self.leases.crowding("leases", self.limits.leases),
            self.keys.crowding("keys with leases", self.limits.keys),
            self.requests.crowding("lock requests", self.limits.requests),
            self.request_bytes.crowding("bytes of lock requests", self.limits.request_bytes),
        ]
    }

    /// Returns the numbers of leases, leased keys and lock requests.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        (self.table.lease_count(), self.lease_of.len(), self.lock_of.len())
    }

    /// Returns the earliest deadline of any lease or waiting lock request, in milliseconds of cluster time.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.order.next_ms()
    }

    /// Returns the first lease or lock request of each owner whose deadline has passed, earliest first.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = (Arc<str>, Due)> {
        self.order.due(now_ms)
    }

    /// Returns a lease, unless it has expired or been revoked.
    pub(crate) fn active(&self, number: u64) -> Option<Lease> {
        self.table.lease(number).filter(|lease| !lease.ended)
    }

    /// Returns a lease if keys and locks can be attached to it. This excludes a lease that was created for a
    /// single key's TTL.
    pub(crate) fn usable(&self, number: u64) -> Option<Lease> {
        self.active(number).filter(|lease| lease.kind != LeaseKind::OfKey as i32)
    }

    /// Checks that one more lease is within the claimant's share.
    pub(crate) fn check_lease_limit(&self, claimant: Claimant<'_>) -> Result<(), Limit> {
        if self.leases.admits(claimant, 1, self.limits.leases) { Ok(()) } else { Err(Limit::Leases) }
    }

    /// Checks that `keys` more leased keys are within the claimant's share.
    pub(crate) fn check_key_limit(&self, claimant: Claimant<'_>, keys: usize) -> Result<(), Limit> {
        if self.keys.admits(claimant, keys, self.limits.keys) { Ok(()) } else { Err(Limit::LeasedKeys) }
    }

    /// Checks that one more lock request is within the claimant's shares of their number and their total
    /// size.
    pub(crate) fn check_lock_limit(
        &self,
        claimant: Claimant<'_>,
        request: &LockRequest,
    ) -> Result<(), Limit> {
        let fits = self.request_bytes.admits(claimant, request.bytes(), self.limits.request_bytes)
            && self.requests.admits(claimant, 1, self.limits.requests);
        if fits { Ok(()) } else { Err(Limit::Locks) }
    }

    /// Returns the total size of the lock requests.
    pub(crate) fn request_bytes(&self) -> usize {
        self.request_bytes.total()
    }

    /// Returns an upper bound of the disk space that granting and releasing all lock requests can take.
    pub(crate) fn promised_bytes(&self) -> u64 {
        self.promised_bytes
    }

    /// Returns the total size of an owner's lock requests.
    pub(crate) fn request_bytes_of(&self, owner: &str) -> usize {
        self.request_bytes.of(owner)
    }

    /// Creates a lease. The number must be unused.
    pub(crate) fn grant(
        &mut self,
        system: &mut SystemTables<'_>,
        now_ms: u64,
        number: u64,
        ttl_ms: u64,
        kind: LeaseKind,
        caller_name: &str,
    ) {
        let deadline_ms = now_ms.saturating_add(ttl_ms);
        let owner = caller_name.to_owned();
        let lease = Lease { ttl_ms, deadline_ms, kind: kind as i32, owner, ..Lease::default() };
        self.put_lease(system, number, lease, true);
    }

    /// Renews an active lease. If the lease has no owner, the caller becomes its owner.
    pub(crate) fn keep(
        &mut self,
        system: &mut SystemTables<'_>,
        now_ms: u64,
        number: u64,
        lease: Lease,
        caller_name: &str,
    ) {
        self.order.remove(&lease.owner, (lease.deadline_ms, Due::Lease(number)));
        let owner =
            if lease.owner.is_empty() && !lease.is_shared { caller_name.to_owned() } else { lease.owner };
        let deadline_ms = now_ms.saturating_add(lease.ttl_ms);
        self.put_lease(system, number, Lease { deadline_ms, owner, ..lease }, false);
    }

    /// Records when the token expires with which the owner of an active lease has authorized its lock requests.
    pub(crate) fn set_token_expiry(
        &mut self,
        system: &mut SystemTables<'_>,
        number: u64,
        caller_name: &str,
        token_expiry_ms: Option<u64>,
    ) {
        let is_news = |lease: &Lease| lease.owner == caller_name && lease.token_expiry_ms != token_expiry_ms;
        if let Some(lease) = self.active(number).filter(is_news) {
            self.put_lease(system, number, Lease { token_expiry_ms, ..lease }, false);
        }
    }

    /// Returns whether the signed token behind a waiting lock request has expired without a successor.
    pub(crate) fn has_expired_token(&self, request: &LockRequest, now_ms: u64) -> bool {
        let lease = self.table.lease(request.lease).filter(|lease| lease.owner == request.owner);
        lease.and_then(|lease| lease.token_expiry_ms).is_some_and(|expiry_ms| expiry_ms <= now_ms)
    }

    /// Restarts all active leases with their full TTL.
    pub(crate) fn renew_all(&mut self, system: &mut SystemTables<'_>, now_ms: u64) {
        let numbers: Vec<u64> = self.table.leases_above(0).map(|(number, _)| number).collect();
        for number in numbers {
            if let Some(lease) = self.active(number) {
                self.keep(system, now_ms, number, lease, "");
            }
        }
    }

    /// Marks a lease as ended although it still has keys. The lease stays due for expiry, so the next expiry
    /// command continues to delete its keys.
    pub(crate) fn mark_ended(&mut self, system: &mut SystemTables<'_>, number: u64) {
        let Some(lease) = self.table.lease(number) else { return };
        self.order.remove(&lease.owner, (lease.deadline_ms, Due::Lease(number)));
        self.put_lease(system, number, Lease { deadline_ms: 0, ended: true, ..lease }, false);
    }

    fn put_lease(&mut self, system: &mut SystemTables<'_>, number: u64, lease: Lease, is_new: bool) {
        system.put(rows::number_key(TABLE_LEASES, number), lease.encode_to_vec(), is_new);
        self.order.insert(&lease.owner, (lease.deadline_ms, Due::Lease(number)));

        // A lease that gets an owner moves to that owner's share, with all its keys.
        let owner = lease.owner.clone();
        match self.table.set_lease(number, lease) {
            None => self.leases.add(&owner, 1),
            Some(old) if old.owner == owner => {}
            Some(old) => {
                let keys = self.disown(number, &old.owner);
                self.leases.add(&owner, 1);
                self.keys.add(&owner, keys);
            }
        }
    }

    /// Removes a lease and its keys from their owner's shares, and returns the number of those keys.
    fn disown(&mut self, number: u64, owner: &str) -> usize {
        let keys = self.table.attachments(number).count();
        self.leases.remove(owner, 1);
        self.keys.remove(owner, keys);
        keys
    }

    /// Removes a lease. The same command must detach any keys that it has left.
    pub(crate) fn drop_lease(&mut self, system: &mut SystemTables<'_>, number: u64) {
        if let Some(lease) = self.table.remove_lease(number) {
            self.disown(number, &lease.owner);
            self.order.remove(&lease.owner, (lease.deadline_ms, Due::Lease(number)));
            system.delete(rows::number_key(TABLE_LEASES, number));
        }
    }

    /// Returns the lease that a key is attached to, unless a clear (delete-all) has deleted the key since.
    pub(crate) fn lease_of(&self, key: &Bytes, last_clear: u64) -> Option<u64> {
        let lease = *self.lease_of.get(key)?;
        (self.table.attached(lease, key)? > last_clear).then_some(lease)
    }

    /// Returns the keys of a lease and the revisions of their attachments, including keys that a clear
    /// (delete-all) has deleted since.
    pub(crate) fn attached(&self, lease: u64, at_most: usize) -> Vec<(Bytes, u64)> {
        self.table.attachments(lease).take(at_most).collect()
    }

    /// Returns whether no key has a lease.
    pub(crate) fn has_no_keys(&self) -> bool {
        self.lease_of.is_empty()
    }

    /// Updates the lease attachment of a key that was set or deleted. A lease of 0 detaches the key.
    pub(crate) fn update_key(
        &mut self,
        system: &mut SystemTables<'_>,
        key: &Bytes,
        lease: u64,
        revision: u64,
        last_clear: u64,
    ) {
        if self.lease_of.get(key).is_some_and(|old| *old != lease) {
            self.detach(system, key, last_clear);
        }
        if lease != 0 {
            self.attach(system, key, lease, revision);
        }
    }

    fn attach(&mut self, system: &mut SystemTables<'_>, key: &Bytes, lease: u64, revision: u64) {
        let row_key = rows::row_key(TABLE_LEASE_KEYS, &rows::lease_key(lease, key));
        // If the key already had this lease, the frozen memtable or the row store may already contain the row
        // that attaches the key to the lease.
        system.put(row_key, revision.to_be_bytes().to_vec(), false);

        // Copy the key: the memtable's copy would keep its whole arena chunk in memory.
        let key = Bytes::copy_from_slice(key);
        self.table.attach(lease, key.clone(), revision);
        self.index_key(key, lease);
    }

    /// Detaches a key that was set or deleted, or no longer belongs to its lease. If the lease existed only
    /// for this key, it is removed too.
    pub(crate) fn detach(&mut self, system: &mut SystemTables<'_>, key: &Bytes, last_clear: u64) {
        let Some(lease) = self.lease_of.remove(key) else { return };
        system.delete(rows::row_key(TABLE_LEASE_KEYS, &rows::lease_key(lease, key)));
        let was_valid = self.table.detach(lease, key).is_some_and(|attached| attached > last_clear);

        // If the lease has been removed, its keys have already left the owner's share.
        let Some(Lease { owner, kind, ended, .. }) = self.table.lease(lease) else { return };
        self.keys.remove(&owner, 1);

        // Return early unless the lease exists only for this key. Other leases may have many stale
        // attachments (of cleared keys), which checking for remaining keys would scan.
        let of_key = !ended && kind == LeaseKind::OfKey as i32;
        if !was_valid || !of_key {
            return;
        }
        if self.table.keys_of(lease, last_clear).next().is_some() || !self.tokens_of(lease).is_empty() {
            return;
        }

        // Along with the lease, remove its attachments to keys that a clear (delete-all) has deleted.
        for (stale, _) in self.attached(lease, usize::MAX) {
            self.lease_of.remove(&stale);
            self.keys.remove(&owner, 1);
            self.table.detach(lease, &stale);
            system.delete(rows::row_key(TABLE_LEASE_KEYS, &rows::lease_key(lease, &stale)));
        }
        self.drop_lease(system, lease);
    }

    /// Returns the fencing tokens of the lock requests that are attached to a lease.
    pub(crate) fn tokens_of(&self, lease: u64) -> Vec<u64> {
        self.table.requests_of(lease).map(|(token, _)| token).collect()
    }

    /// Returns whether a request holds its lock.
    pub(crate) fn is_held(&self, token: u64) -> bool {
        let request = self.lock_of(token).and_then(|name| self.table.requests.get(&(name, token)));
        request.is_some_and(|request| request.value().request().held)
    }

    /// Returns whether the lock `name` is held with this fencing token.
    pub(crate) fn is_held_with(&self, name: &Bytes, token: u64) -> bool {
        self.holder(name).is_some_and(|(holder, _)| holder == token)
    }

    /// Returns the name of the lock that a fencing token belongs to.
    pub(crate) fn lock_of(&self, token: u64) -> Option<Bytes> {
        self.lock_of.get(&token).cloned()
    }

    /// Appends a request to its lock's queue. Fencing tokens only increase.
    pub(crate) fn add_request(&mut self, system: &mut SystemTables<'_>, token: u64, request: LockRequest) {
        system.put(rows::number_key(TABLE_LOCKS, token), request.encode_to_vec(), true);
        self.index_request(token, request);
        self.changed_requests.push(token);
    }

    /// Grants the lock to the request at the head of its queue.
    pub(crate) fn hold(
        &mut self,
        system: &mut SystemTables<'_>,
        now_ms: u64,
        token: u64,
        request: LockRequest,
    ) {
        self.order.remove(&request.owner, (request.wait_until_ms, Due::Wait(token)));
        self.promised_bytes -= request.promised_bytes();
        let request = LockRequest { held: true, held_since_ms: now_ms, ..request };
        self.promised_bytes += request.promised_bytes();

        system.put(rows::number_key(TABLE_LOCKS, token), request.encode_to_vec(), false);
        self.table.hold(&request.name, token, now_ms);
        self.changed_requests.push(token);
    }

    /// Removes a request from its lock's queue.
    pub(crate) fn remove_request(
        &mut self,
        system: &mut SystemTables<'_>,
        token: u64,
    ) -> Option<LockRequest> {
        let name = self.lock_of.remove(&token)?;
        let request = self.table.remove_request(name, token)?;

        self.requests.remove(&request.owner, 1);
        self.request_bytes.remove(&request.owner, request.bytes());
        self.promised_bytes -= request.promised_bytes();
        if !request.held {
            self.order.remove(&request.owner, (request.wait_until_ms, Due::Wait(token)));
        }

        system.delete(rows::number_key(TABLE_LOCKS, token));
        self.changed_requests.push(token);
        Some(request)
    }

    /// Returns the tokens of the lock requests that changed since the last call
    /// ([`crate::Store::take_changed_lock_requests`]).
    pub(crate) fn take_changed_lock_requests(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.changed_requests)
    }

    /// Returns the token and the request at the head of a lock's queue.
    pub(crate) fn holder(&self, name: &Bytes) -> Option<(u64, LockRequest)> {
        self.table.queue(name).next()
    }
}

fn rows_of(row_store: &dyn RowSnapshot, table: u8) -> crate::row_store::RowIter {
    row_store.scan(Bound::Included(&[table]), Bound::Excluded(&[table + 1]))
}
