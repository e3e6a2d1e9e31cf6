//! Commands and replies for leases and locks.

use bytes::Bytes;

/// Grants a lease.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GrantLease {
    /// The lease's time to live, in milliseconds of cluster time.
    #[prost(uint64, tag = "1")]
    pub ttl_ms: u64,
    /// The lease's number, which must satisfy [`super::is_client_lease_id`], or 0 to use the log entry's
    /// index.
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

/// Renews a lease for its full time to live.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeepLease {
    /// The lease's number.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
}

/// Renews several leases, each like [`KeepLease`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeepLeases {
    /// The leases' numbers.
    #[prost(uint64, repeated, tag = "1")]
    pub leases: Vec<u64>,
}

/// The result of [`KeepLeases`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeasesKept {
    /// The reply for each lease.
    #[prost(message, repeated, tag = "1")]
    pub replies: Vec<super::Reply>,
}

/// Revokes a lease, which deletes its keys and releases its locks.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RevokeLease {
    /// The lease's number.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// The maximum number of the lease's keys to delete now. The next [`Expire`] deletes the rest.
    #[prost(uint32, tag = "2")]
    pub keys_max: u32,
}

/// An expiry's limit applies to each owner, and all owners together get this multiple of it.
pub(crate) const EXPIRY_SHARES: usize = 4;

/// Expires all leases and waiting lock requests that are due at the log entry's timestamp. A lease that was
/// renewed earlier in the log survives, even if the renewal came after its deadline.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Expire {
    /// The maximum number of leases and waiting lock requests to expire, and of keys to delete.
    #[prost(uint32, tag = "1")]
    pub limit: u32,
}

/// Requests a lock. Requests are granted in FIFO order, and the fencing token is the log entry's index.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AcquireLock {
    /// The lock's name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The lease to attach the lock request to. If 0, the request gets its own lease, which has the fencing
    /// token as its number and starts when the lock is granted.
    #[prost(uint64, tag = "2")]
    pub lease: u64,
    /// The time to live of the lock request's own lease, in milliseconds of cluster time.
    #[prost(uint64, tag = "3")]
    pub ttl_ms: u64,
    /// The maximum time in the lock's queue, in milliseconds of cluster time. If 0, the request is rejected
    /// unless the lock is free.
    #[prost(uint64, tag = "4")]
    pub wait_ms: u64,
    /// The holder key, which is set while the request holds the lock. Empty if there is none.
    #[prost(bytes = "bytes", tag = "5")]
    pub key: Bytes,
    /// The JSON value of the holder key.
    #[prost(bytes = "bytes", tag = "6")]
    pub value: Bytes,
    /// An optional, human-readable description of the lock holder. Older builds do not store it, so the state
    /// digest excludes it.
    #[prost(string, tag = "7")]
    pub holder: String,
}

/// The condition that a lock is held with a fencing token.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Fence {
    /// The lock's name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The holder's fencing token.
    #[prost(uint64, tag = "2")]
    pub token: u64,
}

/// Releases a lock, or withdraws a waiting request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReleaseLock {
    /// The lock's name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The lock request's fencing token, from [`LockQueued::token`].
    #[prost(uint64, tag = "2")]
    pub token: u64,
}

/// A lease was granted or renewed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaseActive {
    /// The lease's number.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// The lease's time to live from now, in milliseconds of cluster time.
    #[prost(uint64, tag = "2")]
    pub ttl_ms: u64,
}

/// A lease was revoked.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaseRevoked {
    /// The lease's number.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// The number of keys deleted with the lease so far.
    #[prost(uint64, tag = "2")]
    pub deleted: u64,
    /// The store's revision.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// The lease has expired, was revoked or never existed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NoLease {
    /// The lease's number.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// In a transaction, the path of the request field that names the lease. Otherwise empty.
    #[prost(string, tag = "2")]
    pub path: String,
}

/// The leases and waiting lock requests that were due have expired.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Expired {
    /// The number of leases and waiting lock requests that expired.
    #[prost(uint64, tag = "1")]
    pub ended: u64,
    /// The number of keys deleted by the expiry.
    #[prost(uint64, tag = "2")]
    pub deleted: u64,
    /// The store's revision.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// A lock request was added to the lock's queue. The first request in the queue holds the lock.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LockQueued {
    /// The lock request's fencing token.
    #[prost(uint64, tag = "1")]
    pub token: u64,
    /// The lease that the lock request is attached to.
    #[prost(uint64, tag = "2")]
    pub lease: u64,
    /// The time to live of the lock request's lease, in milliseconds of cluster time.
    #[prost(uint64, tag = "3")]
    pub ttl_ms: u64,
    /// The number of requests ahead of this one in the lock's queue. If 0, this request holds the lock.
    #[prost(uint64, tag = "4")]
    pub ahead: u64,
    /// The store's revision.
    #[prost(uint64, tag = "5")]
    pub revision: u64,
}

/// The lock is held, and the request did not allow waiting.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LockBusy {
    /// The lock holder's fencing token.
    #[prost(uint64, tag = "1")]
    pub token: u64,
}

/// A lock was released, or a waiting request was withdrawn.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LockReleased {
    /// Whether the lock request to release existed.
    #[prost(bool, tag = "1")]
    pub released: bool,
    /// Whether the released request held the lock, as opposed to waiting for it.
    #[prost(bool, tag = "2")]
    pub held: bool,
    /// The store's revision.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// A resource limit was reached. The command had no effect.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LimitReached {
    /// The resource limit that was reached.
    #[prost(enumeration = "Limit", tag = "1")]
    pub limit: i32,
}

/// The resources that are limited in number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Limit {
    /// The limit on the number of leases.
    Leases = 0,
    /// The limit on the number of keys that are attached to a lease.
    LeasedKeys = 1,
    /// The limit on the number of requests in all lock queues together.
    Locks = 2,
    /// The limit on the number of roles.
    Roles = 3,
    /// The limit on the number of access tokens.
    Tokens = 4,
    /// The limit on the number of users.
    Users = 5,
    /// The limit on the number of prefix rules.
    PrefixRules = 6,
    /// The limit on the number of top-level folders while each has a quota.
    Folders = 7,
}
