//! The concurrent table of leases and lock queues, which readers access while the single writer changes it.
//!
//! Leases are in a hash map, because every renewal looks one up. Its lock is held for one lookup at a time.
//! The rest consists of lock-free skip lists. Replacing an entry there would make it disappear for a moment,
//! so all mutable fields are atomics that are updated in place.
//!
//! Never iterate with the skip list's own `range`: it keeps every entry that it passes from being freed. Use
//! [`entries_from`].

use parking_lot::{RwLock, RwLockReadGuard};
use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use crossbeam_skiplist::map::Entry;
use prost::Message;

use crate::command::{AcquireLock, Claims, Identity, lease_id};
use crate::space_bound::{handover_bytes, release_bytes};

/// The purpose of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum LeaseKind {
    /// A lease that a client requested explicitly.
    Granted = 0,
    /// A lease created for one key with a time to live.
    OfKey = 1,
    /// A lease created for one lock request.
    OfLock = 2,
}

/// A lease, as stored in its row.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Lease {
    /// The time to live, in milliseconds of cluster time.
    #[prost(uint64, tag = "1")]
    pub(crate) ttl_ms: u64,
    /// The expiry time, in milliseconds of cluster time.
    #[prost(uint64, tag = "2")]
    pub(crate) deadline_ms: u64,
    #[prost(enumeration = "LeaseKind", tag = "3")]
    pub(crate) kind: i32,
    /// Whether the lease has expired or been revoked, but still has keys to delete.
    #[prost(bool, tag = "4")]
    pub(crate) ended: bool,
    /// The name of the caller that owns the lease, or empty if the lease has no owner yet.
    #[prost(string, tag = "5")]
    pub(crate) owner: String,
    /// Whether the lease never gets an owner. etcd records none, so any of the callers of an imported lease
    /// may be its holder.
    #[prost(bool, tag = "6")]
    pub(crate) is_shared: bool,
    /// The expiry of the signed token that has last authorized the lease's waiting lock requests, in
    /// milliseconds of cluster time.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) token_expiry_ms: Option<u64>,
}

/// A held or waiting request in a lock's queue, as stored in its row. The public API calls this a *place*.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) lease: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) ttl_ms: u64,
    /// The time at which a waiting lock request times out, in milliseconds of cluster time.
    #[prost(uint64, tag = "4")]
    pub(crate) wait_until_ms: u64,
    /// The *holder key*, which is set to `value` while the request holds the lock. Empty if there is none.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) value: Bytes,
    #[prost(bool, tag = "7")]
    pub(crate) held: bool,
    /// The name of the caller that requested the lock, or empty if the caller was anonymous.
    #[prost(string, tag = "8")]
    pub(crate) owner: String,
    /// The lock holder's description of itself. May be empty.
    #[prost(string, tag = "9")]
    pub(crate) holder: String,
    /// The time at which the lock was granted, in milliseconds of cluster time. 0 if the request is waiting
    /// or the time was not recorded.
    #[prost(uint64, tag = "10")]
    pub(crate) held_since_ms: u64,
    /// The ID of the access token that the caller presented when it requested the lock; empty if there was
    /// none, or if the feature level was below [`crate::EFFECTS_LEVEL`].
    #[prost(string, tag = "11")]
    pub(crate) token_id: String,
    /// The caller's claims, if a token issuer has authenticated it.
    #[prost(message, optional, tag = "12")]
    pub(crate) claims: Option<Claims>,
}

impl LockRequest {
    pub(crate) fn new(acquire: &AcquireLock, token: u64, now_ms: u64, caller: Identity<'_>) -> LockRequest {
        // Copy the bytes: slices would keep the whole log entry and its neighbours in memory.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        LockRequest {
            name: own(&acquire.name),
            lease: if acquire.lease == 0 { token } else { acquire.lease },
            ttl_ms: acquire.ttl_ms,
            wait_until_ms: now_ms.saturating_add(acquire.wait_ms),
            key: own(&acquire.key),
            value: own(&acquire.value),
            held: false,
            owner: caller.name.to_owned(),
            holder: acquire.holder.clone(),
            held_since_ms: 0,
            token_id: String::new(),
            claims: caller.claims.cloned(),
        }
    }

    /// Returns the total size of the lock request's name, key and value.
    pub(crate) fn bytes(&self) -> usize {
        self.name.len() + self.key.len() + self.value.len()
    }

    /// Returns an upper bound of the disk space that granting and releasing this request can still take.
    pub(crate) fn promised_bytes(&self) -> u64 {
        let release_bytes = release_bytes(&self.key);
        if self.held {
            return release_bytes;
        }
        release_bytes + handover_bytes(self.encoded_len(), &self.key, self.value.len())
    }

    /// Returns whether the lock request's lease was created just for this request.
    pub(crate) fn owns_lease(&self, token: u64) -> bool {
        self.lease == token
    }
}

/// A lock request that can be updated in place.
pub(crate) struct SharedLockRequest {
    request: LockRequest,
    held: AtomicBool,
    held_since_ms: AtomicU64,
}

impl SharedLockRequest {
    /// Returns a copy of the lock request's current state.
    pub(crate) fn request(&self) -> LockRequest {
        LockRequest {
            held: self.held.load(Ordering::Relaxed),
            held_since_ms: self.held_since_ms.load(Ordering::Relaxed),
            ..self.request.clone()
        }
    }
}

/// All leases by number, and their numbers in order.
#[derive(Default)]
struct LeaseMap {
    by_number: HashMap<u64, Lease>,
    numbers: BTreeSet<u64>,
}

/// Leases, their keys and lock queues, shared between the writer and readers.
#[derive(Default)]
pub(crate) struct LeaseTable {
    leases: RwLock<LeaseMap>,
    /// The revision at which each key was attached to its lease, by lease and key.
    pub(crate) keys: SkipMap<(u64, Bytes), AtomicU64>,
    /// Lock requests by lock name and fencing token, which is queue order.
    pub(crate) requests: SkipMap<(Bytes, u64), SharedLockRequest>,
    /// The lock name of each lock request, by lease and fencing token.
    by_lease: SkipMap<(u64, u64), Bytes>,
    /// The length of each non-empty lock queue, by lock name.
    lengths: SkipMap<Bytes, AtomicU64>,
    /// The attached keys that have the form of [an etcd lock's](etcd_lock_name), by lock name and lease.
    etcd_contenders: SkipMap<(Bytes, u64), Bytes>,
}

impl LeaseTable {
    /// Returns the current state of a lease.
    pub(crate) fn lease(&self, number: u64) -> Option<Lease> {
        self.leases().by_number.get(&number).cloned()
    }

    /// Returns the number of leases.
    pub(crate) fn lease_count(&self) -> usize {
        self.leases().numbers.len()
    }

    /// Returns the leases whose numbers are above `number`, in order.
    pub(crate) fn leases_above(&self, number: u64) -> impl Iterator<Item = (u64, Lease)> + '_ {
        let next = |after: u64| {
            let leases = self.leases();
            let number = leases.numbers.range((Bound::Excluded(after), Bound::Unbounded)).next()?;
            Some((*number, leases.by_number[number].clone()))
        };
        std::iter::successors(next(number), move |(number, _)| next(*number))
    }

    /// Adds or replaces a lease, and returns the replaced one.
    pub(crate) fn set_lease(&self, number: u64, lease: Lease) -> Option<Lease> {
        let mut leases = self.leases.write();
        let replaced = leases.by_number.insert(number, lease);
        if replaced.is_none() {
            leases.numbers.insert(number);
        }
        replaced
    }

    /// Removes a lease, and returns it. Frees memory after a mass expiry.
    pub(crate) fn remove_lease(&self, number: u64) -> Option<Lease> {
        let mut leases = self.leases.write();
        leases.numbers.remove(&number);
        let lease = leases.by_number.remove(&number);

        let count = leases.by_number.len();
        if leases.by_number.capacity() > 8 * count {
            leases.by_number.shrink_to(2 * count);
        }
        lease
    }

    fn leases(&self) -> RwLockReadGuard<'_, LeaseMap> {
        self.leases.read()
    }

    /// Attaches a key to a lease, or updates the attachment.
    pub(crate) fn attach(&self, lease: u64, key: Bytes, revision: u64) {
        let at = (lease, key);
        match self.keys.get(&at) {
            Some(entry) => entry.value().store(revision, Ordering::Relaxed),
            None => {
                if let Some(name) = etcd_lock_name(&at.1, lease) {
                    self.etcd_contenders.insert((name, lease), at.1.clone());
                }
                self.keys.insert(at, AtomicU64::new(revision));
            }
        }
    }

    /// Returns the revision at which a key was attached to a lease, if it is attached.
    pub(crate) fn attached(&self, lease: u64, key: &Bytes) -> Option<u64> {
        self.keys.get(&(lease, key.clone())).map(|entry| entry.value().load(Ordering::Relaxed))
    }

    /// Detaches a key from a lease. Returns the revision at which the key was attached.
    pub(crate) fn detach(&self, lease: u64, key: &Bytes) -> Option<u64> {
        if let Some(name) = etcd_lock_name(key, lease) {
            self.etcd_contenders.remove(&(name, lease));
        }
        self.keys.remove(&(lease, key.clone())).map(|entry| entry.value().load(Ordering::Relaxed))
    }

    /// Returns the keys of a lease with the revisions of their attachments, in order.
    pub(crate) fn attachments(&self, lease: u64) -> impl Iterator<Item = (Bytes, u64)> + '_ {
        self.attachments_from(lease, Bytes::new())
    }

    /// Returns a lease's attachments like [`LeaseTable::attachments`], from the key `start` on.
    pub(crate) fn attachments_from(
        &self,
        lease: u64,
        start: Bytes,
    ) -> impl Iterator<Item = (Bytes, u64)> + '_ {
        let start = Bound::Included((lease, start));
        let of_lease = entries_from(&self.keys, start).take_while(move |entry| entry.key().0 == lease);
        of_lease.map(|entry| (entry.key().1.clone(), entry.value().load(Ordering::Relaxed)))
    }

    /// Returns the keys of a lease, except those that a clear (delete-all) has deleted.
    pub(crate) fn keys_of(&self, lease: u64, last_clear: u64) -> impl Iterator<Item = Bytes> + '_ {
        self.attachments(lease).filter(move |(_, attached)| *attached > last_clear).map(|(key, _)| key)
    }

    /// Returns the attached keys that have the form of the etcd lock `name`, each after its lease.
    pub(crate) fn etcd_contenders<'a>(&'a self, name: &'a Bytes) -> impl Iterator<Item = (u64, Bytes)> + 'a {
        let all = entries_from(&self.etcd_contenders, Bound::Included((name.clone(), 0)));
        all.take_while(move |entry| entry.key().0 == name).map(|entry| (entry.key().1, entry.value().clone()))
    }

    /// Returns whether `key` is the holder key of a lock that is held with this lease.
    pub(crate) fn is_holder_key(&self, lease: u64, key: &Bytes) -> bool {
        let mut requests = self.requests_of(lease).filter_map(|(token, name)| self.request(&name, token));
        requests.any(|request| request.held && request.key == key)
    }

    /// Appends a request to its lock's queue.
    pub(crate) fn add_request(&self, token: u64, request: LockRequest) {
        let name = request.name.clone();
        self.by_lease.insert((request.lease, token), name.clone());
        let held_since_ms = AtomicU64::new(request.held_since_ms);
        let entry = SharedLockRequest { held: AtomicBool::new(request.held), held_since_ms, request };
        self.requests.insert((name.clone(), token), entry);

        match self.lengths.get(&name) {
            Some(length) => drop(length.value().fetch_add(1, Ordering::Relaxed)),
            None => drop(self.lengths.insert(name, AtomicU64::new(1))),
        }
    }

    /// Marks a request as holding its lock.
    pub(crate) fn hold(&self, name: &Bytes, token: u64, since_ms: u64) {
        if let Some(entry) = self.requests.get(&(name.clone(), token)) {
            entry.value().held_since_ms.store(since_ms, Ordering::Relaxed);
            entry.value().held.store(true, Ordering::Relaxed);
        }
    }

    /// Removes a request from its lock's queue.
    pub(crate) fn remove_request(&self, name: Bytes, token: u64) -> Option<LockRequest> {
        let removed = self.requests.remove(&(name.clone(), token))?.value().request();
        self.by_lease.remove(&(removed.lease, token));

        if let Some(length) = self.lengths.get(&name)
            && length.value().fetch_sub(1, Ordering::Relaxed) == 1
        {
            length.remove();
        }
        Some(removed)
    }

    /// Returns a request in the queue of a lock.
    pub(crate) fn request(&self, name: &Bytes, token: u64) -> Option<LockRequest> {
        self.requests.get(&(name.clone(), token)).map(|entry| entry.value().request())
    }

    /// Returns the fencing token and lock name of each lock request that is attached to a lease, in token
    /// order.
    pub(crate) fn requests_of(&self, lease: u64) -> impl Iterator<Item = (u64, Bytes)> + '_ {
        let all = entries_from(&self.by_lease, Bound::Included((lease, 0)));
        all.take_while(move |entry| entry.key().0 == lease)
            .map(|entry| (entry.key().1, entry.value().clone()))
    }

    /// Returns the queue of a lock.
    pub(crate) fn queue<'a>(&'a self, name: &Bytes) -> impl Iterator<Item = (u64, LockRequest)> + use<'a> {
        let start = Bound::Included((name.clone(), 0));
        let name = name.clone();
        let of_lock = entries_from(&self.requests, start).take_while(move |entry| entry.key().0 == name);
        of_lock.map(|entry| (entry.key().1, entry.value().request()))
    }

    /// Returns the number of requests in a lock's queue.
    pub(crate) fn queue_length(&self, name: &Bytes) -> u64 {
        self.lengths.get(name).map_or(0, |length| length.value().load(Ordering::Relaxed))
    }
}

/// Returns the name of the etcd lock or election that a key with this lease would contend for. Such a key is
/// `NAME/ID`, with the ID of its own lease in hexadecimal, as Go formats it.
pub(crate) fn etcd_lock_name(key: &Bytes, lease: u64) -> Option<Bytes> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let suffix = str::from_utf8(&key[slash + 1..]).ok()?;
    let id = i64::from_str_radix(suffix, 16).ok().filter(|id| lease != 0 && *id == lease_id(lease))?;

    // The parser also accepts capitals, leading zeros and a plus sign.
    let sign = if id < 0 { "-" } else { "" };
    (suffix == format!("{sign}{:x}", id.unsigned_abs())).then(|| key.slice(..slash))
}

/// Iterates over a skip list's entries from `start` on, holding only one entry at a time.
pub(crate) fn entries_from<K: Ord, V>(
    map: &SkipMap<K, V>,
    start: Bound<K>,
) -> impl Iterator<Item = Entry<'_, K, V>> {
    std::iter::successors(map.lower_bound(start.as_ref()), Entry::next)
}
