//! Leases, the keys that end with them, and the queues of locks: everything that ends by itself.
//!
//! All of it is in memory, with the limits of `StoreConfig`, and in rows of the small tables. Readers may access a part
//! of it ([`Table`]) while the single writer changes it. So they see the applied state, which may be slightly newer than
//! the published one. Nothing here changes keys: the effects on keys when a lease ends are collected for the caller, who
//! writes them ([`crate::batch`]).
//!
//! Invariants: `order` contains each lease and each waiting place once, under the time when it is due. A key is attached
//! to at most one lease, and `lease_of` is the inverse of `table.keys`. Of the places of a lock, only the first one is
//! held. An attachment at or below the last clear is void, because the clear deleted the key without updating it.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::lease_table::{Lease, LeaseKind, Place, Table};
use super::system_rows::SmallTableLayers;
use crate::command::Limit;
use crate::error::StoreError;
use crate::format::rows::{self, TABLE_LEASE_KEYS, TABLE_LEASES, TABLE_LOCKS};
use crate::row_store::RowSnapshot;

/// The limits from `StoreConfig`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseLimits {
    pub(crate) leases: usize,
    pub(crate) keys: usize,
    pub(crate) places: usize,
    pub(crate) place_bytes: usize,
}

/// Something that is due at a certain time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    /// A lease, by its number.
    Lease(u64),
    /// A waiting place, by its token.
    Wait(u64),
}

/// Leases and locks, as the writer sees them.
pub(crate) struct Leases {
    limits: LeaseLimits,
    pub(crate) table: Arc<Table>,
    lease_of: HashMap<Bytes, u64>,
    order: BTreeSet<(u64, Due)>,
    lock_of: HashMap<u64, Bytes>,
    /// The total size of all places, in bytes.
    place_bytes: usize,
    /// Places that were added, became held or were removed since the last call of `take_moved_places`.
    moved_places: Vec<u64>,
}

impl Leases {
    /// Reads everything from the row store.
    pub(crate) fn open(row_store: &dyn RowSnapshot, limits: LeaseLimits) -> Result<Self, StoreError> {
        let mut open = Leases {
            limits,
            table: Arc::default(),
            lease_of: HashMap::new(),
            order: BTreeSet::new(),
            lock_of: HashMap::new(),
            place_bytes: 0,
            moved_places: Vec::new(),
        };
        for row in rows_of(row_store, TABLE_LEASES) {
            let (row_key, row) = row?;
            let number = rows::read_number(&row_key[1..])?;
            let lease: Lease = rows::decode(&row_key, row)?;
            open.order.insert((lease.deadline_ms, Due::Lease(number)));
            open.table.set_lease(number, &lease);
        }
        for row in rows_of(row_store, TABLE_LEASE_KEYS) {
            let (row_key, row) = row?;
            let (lease, key) = (rows::read_number(&row_key[1..])?, row_key.slice(9..));
            open.table.attach(lease, key.clone(), rows::read_number(&row)?);
            open.lease_of.insert(key, lease);
        }
        for row in rows_of(row_store, TABLE_LOCKS) {
            let (row_key, row) = row?;
            let token = rows::read_number(&row_key[1..])?;
            open.note_place(token, rows::decode(&row_key, row)?);
        }
        Ok(open)
    }

    fn note_place(&mut self, token: u64, place: Place) {
        self.lock_of.insert(token, place.name.clone());
        if !place.held {
            self.order.insert((place.wait_until_ms, Due::Wait(token)));
        }
        self.place_bytes += place.bytes();
        self.table.add_place(token, place);
    }

    /// The numbers of leases, of keys with a lease, and of places in queues.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        (self.table.leases.len(), self.lease_of.len(), self.lock_of.len())
    }

    /// When the next lease or wait is due, in milliseconds of cluster time.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.order.first().map(|(due_ms, _)| *due_ms)
    }

    /// The first lease or wait, if it is due by now.
    pub(crate) fn first_due(&self, now_ms: u64) -> Option<Due> {
        self.order.first().filter(|(due_ms, _)| *due_ms <= now_ms).map(|(_, due)| *due)
    }

    /// A lease that has not ended.
    pub(crate) fn living(&self, number: u64) -> Option<Lease> {
        self.table.lease(number).filter(|lease| !lease.ended)
    }

    /// An active lease that keys and locks may use. Excludes the own lease of a key with a time to live, which ends with
    /// that key.
    pub(crate) fn usable(&self, number: u64) -> Option<Lease> {
        self.living(number).filter(|lease| lease.kind != LeaseKind::OfKey as i32)
    }

    /// Checks that there may be another lease.
    pub(crate) fn room_for_lease(&self) -> Result<(), Limit> {
        if self.table.leases.len() < self.limits.leases { Ok(()) } else { Err(Limit::Leases) }
    }

    /// Checks that `keys` more keys may have a lease.
    pub(crate) fn room_for_keys(&self, keys: usize) -> Result<(), Limit> {
        if self.lease_of.len() + keys <= self.limits.keys { Ok(()) } else { Err(Limit::LeasedKeys) }
    }

    /// Checks that there may be another place.
    pub(crate) fn room_for_place(&self, place: &Place) -> Result<(), Limit> {
        let fits = self.place_bytes + place.bytes() <= self.limits.place_bytes;
        if fits && self.lock_of.len() < self.limits.places { Ok(()) } else { Err(Limit::Locks) }
    }

    /// Creates a lease, for the name `by`. There is none with this number.
    pub(crate) fn grant(
        &mut self,
        small: &mut SmallTableLayers<'_>,
        now_ms: u64,
        number: u64,
        ttl_ms: u64,
        (kind, by): (LeaseKind, &str),
    ) {
        let (deadline_ms, owner) = (now_ms.saturating_add(ttl_ms), by.to_owned());
        let lease = Lease { ttl_ms, deadline_ms, kind: kind as i32, ended: false, owner };
        self.put_lease(small, number, lease, true);
    }

    /// Keeps a lease alive that [`Leases::living`] has returned. One that belongs to nobody now belongs to the name `by`.
    pub(crate) fn keep(
        &mut self,
        small: &mut SmallTableLayers<'_>,
        now_ms: u64,
        number: u64,
        lease: Lease,
        by: &str,
    ) {
        self.order.remove(&(lease.deadline_ms, Due::Lease(number)));
        let owner = if lease.owner.is_empty() { by.to_owned() } else { lease.owner };
        let deadline_ms = now_ms.saturating_add(lease.ttl_ms);
        self.put_lease(small, number, Lease { deadline_ms, owner, ..lease }, false);
    }

    /// Restarts all active leases with their full duration.
    pub(crate) fn renew_all(&mut self, small: &mut SmallTableLayers<'_>, now_ms: u64) {
        let numbers: Vec<u64> = self.table.leases.iter().map(|entry| *entry.key()).collect();
        for number in numbers {
            if let Some(lease) = self.living(number) {
                self.keep(small, now_ms, number, lease, "");
            }
        }
    }

    /// Ends a lease that still has keys. These are due at once.
    pub(crate) fn become_ended(&mut self, small: &mut SmallTableLayers<'_>, number: u64) {
        let Some(lease) = self.table.lease(number) else { return };
        self.order.remove(&(lease.deadline_ms, Due::Lease(number)));
        self.put_lease(small, number, Lease { deadline_ms: 0, ended: true, ..lease }, false);
    }

    fn put_lease(&mut self, small: &mut SmallTableLayers<'_>, number: u64, lease: Lease, is_new: bool) {
        small.put(rows::number_key(TABLE_LEASES, number), lease.encode_to_vec(), is_new);
        self.order.insert((lease.deadline_ms, Due::Lease(number)));
        self.table.set_lease(number, &lease);
    }

    /// Removes a lease that has no keys left.
    pub(crate) fn drop_lease(&mut self, small: &mut SmallTableLayers<'_>, number: u64) {
        if let Some(entry) = self.table.leases.remove(&number) {
            self.order.remove(&(entry.value().lease().deadline_ms, Due::Lease(number)));
            small.delete(rows::number_key(TABLE_LEASES, number));
        }
    }

    /// The lease that a key ends with, unless the attachment is void.
    pub(crate) fn lease_of(&self, key: &Bytes, last_clear: u64) -> Option<u64> {
        let lease = *self.lease_of.get(key)?;
        (self.table.attached(lease, key)? > last_clear).then_some(lease)
    }

    /// The keys of a lease and the revisions of their attachments, including void ones.
    pub(crate) fn attached(&self, lease: u64, at_most: usize) -> Vec<(Bytes, u64)> {
        self.table.attachments(lease).take(at_most).collect()
    }

    /// Whether no key has a lease.
    pub(crate) fn has_no_keys(&self) -> bool {
        self.lease_of.is_empty()
    }

    /// Notes that a key was set with this lease (0: none), or deleted.
    pub(crate) fn note_change(
        &mut self,
        small: &mut SmallTableLayers<'_>,
        key: &Bytes,
        lease: u64,
        revision: u64,
        last_clear: u64,
    ) {
        if self.lease_of.get(key).is_some_and(|old| *old != lease) {
            self.detach(small, key, last_clear);
        }
        if lease != 0 {
            self.attach(small, key, lease, revision);
        }
    }

    fn attach(&mut self, small: &mut SmallTableLayers<'_>, key: &Bytes, lease: u64, revision: u64) {
        let row_key = rows::row_key(TABLE_LEASE_KEYS, &rows::lease_key(lease, key));
        // The row may exist beneath, if the key already had this lease.
        small.put(row_key, revision.to_be_bytes().to_vec(), false);
        // Copy the key: the overlay's copy would keep its neighbours alive.
        let key = Bytes::copy_from_slice(key);
        self.table.attach(lease, key.clone(), revision);
        self.lease_of.insert(key, lease);
    }

    /// Detaches a key that was set or deleted, or no longer belongs to its lease. If the lease existed only for this key,
    /// it is removed too.
    pub(crate) fn detach(&mut self, small: &mut SmallTableLayers<'_>, key: &Bytes, last_clear: u64) {
        let Some(lease) = self.lease_of.remove(key) else { return };
        small.delete(rows::row_key(TABLE_LEASE_KEYS, &rows::lease_key(lease, key)));
        let was_valid = self.table.detach(lease, key).is_some_and(|attached| attached > last_clear);
        let of_key = self.living(lease).is_some_and(|lease| lease.kind == LeaseKind::OfKey as i32);
        // Other leases may have very many void attachments, which would all be walked here.
        if !was_valid || !of_key {
            return;
        }
        if self.table.keys_of(lease, last_clear).next().is_none() && self.tokens_of(lease).is_empty() {
            // Any void attachments of this lease no longer matter: remove them too.
            for (void, _) in self.attached(lease, usize::MAX) {
                self.lease_of.remove(&void);
                self.table.detach(lease, &void);
                small.delete(rows::row_key(TABLE_LEASE_KEYS, &rows::lease_key(lease, &void)));
            }
            self.drop_lease(small, lease);
        }
    }

    /// The tokens of places that end with a lease.
    pub(crate) fn tokens_of(&self, lease: u64) -> Vec<u64> {
        self.table.places_of(lease).map(|(token, _)| token).collect()
    }

    /// Whether a place holds its lock.
    pub(crate) fn is_held(&self, token: u64) -> bool {
        let place = self.lock_of(token).and_then(|name| self.table.places.get(&(name, token)));
        place.is_some_and(|place| place.value().place().held)
    }

    /// The name of the lock that a token belongs to.
    pub(crate) fn lock_of(&self, token: u64) -> Option<Bytes> {
        self.lock_of.get(&token).cloned()
    }

    /// Adds a place at the end of a queue. Tokens only increase.
    pub(crate) fn add_place(&mut self, small: &mut SmallTableLayers<'_>, token: u64, place: Place) {
        small.put(rows::number_key(TABLE_LOCKS, token), place.encode_to_vec(), true);
        self.note_place(token, place);
        self.moved_places.push(token);
    }

    /// The place has become first in its queue, so it now holds the lock.
    pub(crate) fn hold(&mut self, small: &mut SmallTableLayers<'_>, now_ms: u64, token: u64, place: Place) {
        self.order.remove(&(place.wait_until_ms, Due::Wait(token)));
        let place = Place { held: true, held_since_ms: now_ms, ..place };
        small.put(rows::number_key(TABLE_LOCKS, token), place.encode_to_vec(), false);
        self.table.hold(&place.name, token, now_ms);
        self.moved_places.push(token);
    }

    /// Removes a place from its queue.
    pub(crate) fn remove_place(&mut self, small: &mut SmallTableLayers<'_>, token: u64) -> Option<Place> {
        let name = self.lock_of.remove(&token)?;
        let place = self.table.remove_place(name, token)?;
        self.place_bytes -= place.bytes();
        if !place.held {
            self.order.remove(&(place.wait_until_ms, Due::Wait(token)));
        }
        small.delete(rows::number_key(TABLE_LOCKS, token));
        self.moved_places.push(token);
        Some(place)
    }

    /// See [`crate::Store::take_moved_places`].
    pub(crate) fn take_moved_places(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.moved_places)
    }

    /// The token and the place that hold a lock.
    pub(crate) fn holder(&self, name: &Bytes) -> Option<(u64, Place)> {
        self.table.queue(name).next()
    }
}

fn rows_of(row_store: &dyn RowSnapshot, table: u8) -> crate::row_store::RowIter {
    row_store.scan(Bound::Included(&[table]), Bound::Excluded(&[table + 1]))
}
