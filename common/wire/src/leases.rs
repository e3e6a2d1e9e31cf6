//! Requests and responses for leases and locks.

use crate::kv::present;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The body of `POST /v1/leases`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GrantLease {
    /// The time to live (TTL), such as `10s`. The lease expires unless it is renewed within this time.
    pub ttl: String,
}

/// The response to granting or renewing a lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseAnswer {
    /// The lease ID.
    pub lease: u64,
    /// The lease's time to live, counted from now, in milliseconds.
    pub ttl_ms: u64,
}

/// The response to `GET /v1/leases/{id}`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LeaseState {
    /// The lease ID.
    pub lease: u64,
    /// The lease's full time to live, in milliseconds.
    pub ttl_ms: u64,
    /// The responding node's estimate of the time until the lease expires, in milliseconds.
    pub remaining_ms: u64,
    /// The keys attached to the lease. `GET /v1/leases` omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// Whether the lease has more keys than `keys` lists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// The name of the caller that owns the lease. Absent on a cluster without roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub owner: Option<String>,
    /// The lease's held and waiting lock requests, oldest first. `GET /v1/leases` omits them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub locks: Option<Vec<LeaseLock>>,
}

/// A lock that a lease holds or waits for.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LeaseLock {
    /// The lock's name.
    pub name: String,
    /// The request's fencing token, with which it can be released.
    pub token: u64,
    /// The label from the request's `Balsa-Owner` header, or else the caller's name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub owner: String,
}

/// The response to `GET /v1/leases`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LeasesAnswer {
    /// One page of leases, ordered by ID.
    pub leases: Vec<LeaseState>,
    /// Whether more leases follow. To get them, repeat the request with the last lease ID as `after`.
    pub more: bool,
}

/// The response to `DELETE /v1/leases/{id}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RevokeAnswer {
    /// The ID of the revoked lease.
    pub lease: u64,
    /// The number of the revoked lease's keys that were deleted in the first batch of deletions. The remaining keys are
    /// deleted immediately afterwards.
    pub deleted: u64,
    /// The store's revision.
    pub revision: u64,
}

/// The body of `POST /v1/locks/{name}`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AcquireLock {
    /// The time to live of the lease that is created for the lock, such as `10s`. Defaults to 10 s. Cannot be combined
    /// with `lease`.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// The ID of an existing lease to attach the lock to. By default, the lock gets a lease of its own.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// How long to wait for the lock, such as `30s`: up to 10 minutes, or with `lease` up to a year. Default: do not wait.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub wait: Option<String>,
    /// A key that is set to `value` for as long as the lock is held. Use it to publish the winner of a leader election.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The value to store in `key` while the lock is held.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: Option<Box<RawValue>>,
}

/// The response to acquiring a lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockAnswer {
    /// The lock's name.
    pub name: String,
    /// The fencing token, which is greater than the token of every earlier holder of the lock.
    pub token: u64,
    /// The ID of the lock's lease. The lock is released when the lease expires.
    pub lease: u64,
    /// The lease's time to live, in milliseconds.
    pub ttl_ms: u64,
}

/// The response to `DELETE /v1/locks/{name}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseAnswer {
    /// The lock's name.
    pub name: String,
    /// Whether the fencing token in the release request belonged to the lock's holder or to a client waiting for the
    /// lock.
    pub released: bool,
    /// The store's revision.
    pub revision: u64,
}

/// The response to `GET /v1/locks/{name}`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LockState {
    /// The lock's name.
    pub name: String,
    /// The lock's holder, or `None` if the lock is free.
    pub holder: Option<LockHolder>,
    /// The number of requests that are waiting for the lock.
    pub waiting: u64,
    /// The first 1,000 waiting requests, in the order in which they will get the lock.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiters: Vec<Waiter>,
    /// Whether a client of the etcd API holds a lock with this name, which excludes the clients of this API.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held_through_etcd: bool,
}

/// The holder of a lock.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LockHolder {
    /// The lock holder's fencing token.
    pub token: u64,
    /// The ID of the lock's lease. The lock is released when the lease expires.
    pub lease: u64,
    /// The lease's time to live, in milliseconds.
    pub ttl_ms: u64,
    /// The key in which the lock's holder publishes a value while it holds the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The lock holder's label from the `Balsa-Owner` header, or else the name of the caller that acquired the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The name of the caller that acquired the lock. Absent if that caller had no credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// The time since the lock was acquired, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_ms: Option<u64>,
    /// The time until the lock is released unless its lease is renewed, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
}

/// A request that waits for a lock.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Waiter {
    /// The label from the request's `Balsa-Owner` header, or else the caller's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The caller's name. Absent if the caller had no credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
}

/// The response to `GET /v1/locks`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LocksAnswer {
    /// The held locks, ordered by name.
    pub locks: Vec<HeldLock>,
    /// Whether more locks follow. To get them, repeat the request with the last lock name as `after`.
    pub more: bool,
}

/// A held lock in the response to `GET /v1/locks`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct HeldLock {
    /// The lock's name.
    pub name: String,
    /// The fencing token of the lock's holder.
    pub token: u64,
    /// The number of requests that are waiting for the lock.
    #[serde(default)]
    pub waiting: u64,
    /// The first 10 waiting requests, in the order in which they will get the lock. Only a caller with the `lock` permission sees them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiters: Vec<Waiter>,
    /// The lock holder's label from the `Balsa-Owner` header, or else the name of the caller that acquired the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The name of the caller that acquired the lock. Absent if that caller had no credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// The time since the lock was acquired, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_ms: Option<u64>,
    /// The time until the lock is released unless its lease is renewed, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
}
