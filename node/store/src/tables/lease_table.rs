//! Leases and locks, in a form that readers can access while the single writer changes them.
//!
//! These are ordered maps, walked without a lock. If an entry were replaced, it would be missing for a moment. So
//! whatever changes within an entry is a number that is updated in place, and readers always find existing entries.
//!
//! Entries are removed while the map lives. So it must never be walked with the map's own `range`, which keeps the memory
//! of all entries that it passes, but with [`from`].

use std::ops::Bound;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use crossbeam_skiplist::map::Entry;

use crate::command::AcquireLock;

/// The purpose of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum LeaseKind {
    /// Requested by a client.
    Granted = 0,
    /// Created for one key with a time to live.
    OfKey = 1,
    /// Created for one lock.
    OfLock = 2,
}

/// A lease.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Lease {
    /// How long it lasts unless it is kept alive, in milliseconds of cluster time.
    #[prost(uint64, tag = "1")]
    pub(crate) ttl_ms: u64,
    /// When it is due, in milliseconds of cluster time.
    #[prost(uint64, tag = "2")]
    pub(crate) deadline_ms: u64,
    #[prost(enumeration = "LeaseKind", tag = "3")]
    pub(crate) kind: i32,
    /// It has ended, but some of its keys have not been deleted yet.
    #[prost(bool, tag = "4")]
    pub(crate) ended: bool,
    /// The name that it belongs to; empty: none yet.
    #[prost(string, tag = "5")]
    pub(crate) owner: String,
}

/// A place in a lock's queue.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Place {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) lease: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) ttl_ms: u64,
    /// When it leaves the queue, in milliseconds of cluster time.
    #[prost(uint64, tag = "4")]
    pub(crate) wait_until_ms: u64,
    /// The key that shows the place while it holds the lock; empty: none.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) value: Bytes,
    #[prost(bool, tag = "7")]
    pub(crate) held: bool,
    /// The name that asked for it; empty: none.
    #[prost(string, tag = "8")]
    pub(crate) owner: String,
    /// What the holder calls itself; empty: nothing.
    #[prost(string, tag = "9")]
    pub(crate) holder: String,
    /// When it came to hold the lock, in milliseconds of cluster time; 0: it does not yet, or nobody noted it.
    #[prost(uint64, tag = "10")]
    pub(crate) held_since_ms: u64,
    /// The ID of the access token that the owner presented; empty if there was none, or below [`crate::EFFECTS_LEVEL`].
    #[prost(string, tag = "11")]
    pub(crate) token_id: String,
}

impl Place {
    pub(crate) fn asked(asked: &AcquireLock, token: u64, now_ms: u64, by: &str) -> Place {
        // Copy the bytes: slices would keep the whole entry and its neighbours alive.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        Place {
            name: own(&asked.name),
            lease: if asked.lease == 0 { token } else { asked.lease },
            ttl_ms: asked.ttl_ms,
            wait_until_ms: now_ms.saturating_add(asked.wait_ms),
            key: own(&asked.key),
            value: own(&asked.value),
            held: false,
            owner: by.to_owned(),
            holder: asked.holder.clone(),
            held_since_ms: 0,
            token_id: String::new(),
        }
    }

    /// The memory that its name, key and value take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.name.len() + self.key.len() + self.value.len()
    }

    /// Whether the lease belongs to this place itself.
    pub(crate) fn owns_lease(&self, token: u64) -> bool {
        self.lease == token
    }
}

/// A lease in the table.
pub(crate) struct LeaseEntry {
    ttl_ms: u64,
    kind: LeaseKind,
    deadline_ms: AtomicU64,
    ended: AtomicBool,
    owner: OnceLock<Box<str>>,
}

impl LeaseEntry {
    fn new(lease: &Lease) -> LeaseEntry {
        let entry = LeaseEntry {
            ttl_ms: lease.ttl_ms,
            kind: lease.kind(),
            deadline_ms: AtomicU64::new(lease.deadline_ms),
            ended: AtomicBool::new(lease.ended),
            owner: OnceLock::new(),
        };
        entry.belongs_to(&lease.owner);
        entry
    }

    fn belongs_to(&self, owner: &str) {
        if !owner.is_empty() {
            self.owner.get_or_init(|| owner.into());
        }
    }

    /// The present state of the lease.
    pub(crate) fn lease(&self) -> Lease {
        Lease {
            ttl_ms: self.ttl_ms,
            deadline_ms: self.deadline_ms.load(Ordering::Relaxed),
            kind: self.kind as i32,
            ended: self.ended.load(Ordering::Relaxed),
            owner: self.owner.get().map(|owner| owner.to_string()).unwrap_or_default(),
        }
    }
}

/// A place in the table.
pub(crate) struct PlaceEntry {
    place: Place,
    held: AtomicBool,
    held_since_ms: AtomicU64,
}

impl PlaceEntry {
    /// The present state of the place.
    pub(crate) fn place(&self) -> Place {
        Place {
            held: self.held.load(Ordering::Relaxed),
            held_since_ms: self.held_since_ms.load(Ordering::Relaxed),
            ..self.place.clone()
        }
    }
}

/// The data that readers can access.
#[derive(Default)]
pub(crate) struct Table {
    pub(crate) leases: SkipMap<u64, LeaseEntry>,
    /// By lease and key: the revision at which the key was attached.
    pub(crate) keys: SkipMap<(u64, Bytes), AtomicU64>,
    /// By name and token, and so in queue order.
    pub(crate) places: SkipMap<(Bytes, u64), PlaceEntry>,
    /// The lock name of each place, by lease and token.
    by_lease: SkipMap<(u64, u64), Bytes>,
    /// The number of places in each queue; no entry for empty queues.
    lengths: SkipMap<Bytes, AtomicU64>,
}

impl Table {
    /// The present state of a lease.
    pub(crate) fn lease(&self, number: u64) -> Option<Lease> {
        self.leases.get(&number).map(|entry| entry.value().lease())
    }

    /// Adds or updates a lease. Its purpose and duration never change.
    pub(crate) fn set_lease(&self, number: u64, lease: &Lease) {
        match self.leases.get(&number) {
            Some(entry) => {
                entry.value().deadline_ms.store(lease.deadline_ms, Ordering::Relaxed);
                entry.value().ended.store(lease.ended, Ordering::Relaxed);
                entry.value().belongs_to(&lease.owner);
            }
            None => drop(self.leases.insert(number, LeaseEntry::new(lease))),
        }
    }

    /// Attaches a key to a lease, or updates the attachment.
    pub(crate) fn attach(&self, lease: u64, key: Bytes, revision: u64) {
        let at = (lease, key);
        match self.keys.get(&at) {
            Some(entry) => entry.value().store(revision, Ordering::Relaxed),
            None => drop(self.keys.insert(at, AtomicU64::new(revision))),
        }
    }

    /// The revision at which a key was attached to a lease, if it is attached.
    pub(crate) fn attached(&self, lease: u64, key: &Bytes) -> Option<u64> {
        self.keys.get(&(lease, key.clone())).map(|entry| entry.value().load(Ordering::Relaxed))
    }

    /// Detaches a key. Returns the revision at which it was attached.
    pub(crate) fn detach(&self, lease: u64, key: &Bytes) -> Option<u64> {
        self.keys.remove(&(lease, key.clone())).map(|entry| entry.value().load(Ordering::Relaxed))
    }

    /// The keys of a lease with the revisions of their attachments, in order.
    pub(crate) fn attachments(&self, lease: u64) -> impl Iterator<Item = (Bytes, u64)> + '_ {
        let start = Bound::Included((lease, Bytes::new()));
        let of_lease = from(&self.keys, start).take_while(move |entry| entry.key().0 == lease);
        of_lease.map(|entry| (entry.key().1.clone(), entry.value().load(Ordering::Relaxed)))
    }

    /// The keys of a lease, without void attachments.
    pub(crate) fn keys_of(&self, lease: u64, last_clear: u64) -> impl Iterator<Item = Bytes> + '_ {
        self.attachments(lease).filter(move |(_, attached)| *attached > last_clear).map(|(key, _)| key)
    }

    /// Adds a place.
    pub(crate) fn add_place(&self, token: u64, place: Place) {
        let name = place.name.clone();
        self.by_lease.insert((place.lease, token), name.clone());
        let held_since_ms = AtomicU64::new(place.held_since_ms);
        let entry = PlaceEntry { held: AtomicBool::new(place.held), held_since_ms, place };
        self.places.insert((name.clone(), token), entry);
        match self.lengths.get(&name) {
            Some(length) => drop(length.value().fetch_add(1, Ordering::Relaxed)),
            None => drop(self.lengths.insert(name, AtomicU64::new(1))),
        }
    }

    /// Marks a place as holding its lock.
    pub(crate) fn hold(&self, name: &Bytes, token: u64, since_ms: u64) {
        if let Some(entry) = self.places.get(&(name.clone(), token)) {
            entry.value().held_since_ms.store(since_ms, Ordering::Relaxed);
            entry.value().held.store(true, Ordering::Relaxed);
        }
    }

    /// Removes a place.
    pub(crate) fn remove_place(&self, name: Bytes, token: u64) -> Option<Place> {
        let removed = self.places.remove(&(name.clone(), token))?.value().place();
        self.by_lease.remove(&(removed.lease, token));
        if let Some(length) = self.lengths.get(&name)
            && length.value().fetch_sub(1, Ordering::Relaxed) == 1
        {
            length.remove();
        }
        Some(removed)
    }

    /// Returns a place in the queue of a lock.
    pub(crate) fn place(&self, name: &Bytes, token: u64) -> Option<Place> {
        self.places.get(&(name.clone(), token)).map(|entry| entry.value().place())
    }

    /// Returns the token and lock name of each place that ends with a lease, in order of token.
    pub(crate) fn places_of(&self, lease: u64) -> impl Iterator<Item = (u64, Bytes)> + '_ {
        let all = from(&self.by_lease, Bound::Included((lease, 0)));
        all.take_while(move |entry| entry.key().0 == lease)
            .map(|entry| (entry.key().1, entry.value().clone()))
    }

    /// Returns whether a name waits for any lock. Scans all queues.
    pub(crate) fn is_waiting(&self, owner: &str) -> bool {
        from(&self.places, Bound::Unbounded)
            .any(|entry| entry.value().place.owner == owner && !entry.value().held.load(Ordering::Relaxed))
    }

    /// The queue of a lock.
    pub(crate) fn queue<'a>(&'a self, name: &Bytes) -> impl Iterator<Item = (u64, Place)> + use<'a> {
        let (start, name) = (Bound::Included((name.clone(), 0)), name.clone());
        let of_lock = from(&self.places, start).take_while(move |entry| entry.key().0 == name);
        of_lock.map(|entry| (entry.key().1, entry.value().place()))
    }

    /// The number of places in a lock's queue.
    pub(crate) fn queue_length(&self, name: &Bytes) -> u64 {
        self.lengths.get(name).map_or(0, |length| length.value().load(Ordering::Relaxed))
    }
}

/// The entries from a key on, in order.
pub(crate) fn from<K: Ord, V>(map: &SkipMap<K, V>, start: Bound<K>) -> impl Iterator<Item = Entry<'_, K, V>> {
    std::iter::successors(map.lower_bound(start.as_ref()), Entry::next)
}
